package fsm

import (
	"bytes"
	"cmp"
	"maps"
	"math"
	"slices"
)

// finishedAt is where a purge finds a finished task. Tasks at the same position are deleted together.
type finishedAt struct {
	ms       int64
	index    uint64
	byHolder bool // it has the tasks of one workflow and owner
	workflow string
	owner    string
	written  uint64 // index of the entry that put the task there
}

func (p finishedAt) compare(o finishedAt) int {
	return cmp.Or(cmp.Compare(p.ms, o.ms), cmp.Compare(p.index, o.index), cmp.Compare(p.workflow, o.workflow),
		cmp.Compare(p.owner, o.owner))
}

// file sets the position of a finished task.
func (m *model) file(t *Task, ms int64, index uint64) {
	p := finishedAt{ms: ms, index: index, byHolder: m.byHolder, written: m.index}
	if m.byHolder {
		p.workflow, p.owner = string(t.Step.GetWorkflow()), t.Owner
	}
	m.filed[Key(t.Key)] = p
}

// forget deletes a finished task.
func (m *model) forget(k Key) {
	delete(m.tasks, k)
	delete(m.ended, k)
	delete(m.filed, k)
}

func (m *model) isPinned(t *Task) bool {
	return m.workflows[keyOf(t.Step.GetWorkflow())].GetStatus() == Status_STARTED
}

// usage returns the number and size of the finished tasks that match.
func (m *model) usage(fits func(*Task) bool) (u Usage) {
	files := map[string]int64{}
	for k := range m.ended {
		if t := m.tasks[k]; fits(t) {
			u.Count++
			u.Bytes += finishedSize(t)
			for _, f := range slices.Concat(t.Files, t.ResultFiles) {
				files[string(f.Blob.Digest)] = f.Blob.Size
			}
		}
	}
	for _, size := range files {
		u.FileBytes += size
	}
	return u
}

// drawnOwners are all users who can own something.
var drawnOwners = []string{"", "ann", "bob", "c"}

// overLimits returns a function that says whether a user has too much: more than the highest level at which
// the users, as they are now, would fit into a limit that is still exceeded.
func (m *model) overLimits(c *Purge) func(owner string) bool {
	amounts := func(fits func(*Task) bool) [3]int64 {
		u := m.usage(func(t *Task) bool { return !m.isPinned(t) && fits(t) })
		return [3]int64{u.Count, u.Bytes, u.FileBytes}
	}
	of := func(owner string) [3]int64 { return amounts(func(t *Task) bool { return t.Owner == owner }) }
	limits := [3]int64{int64(c.MaxCount), int64(c.MaxBytes), cmp.Or(int64(c.MaxFileBytes), 1<<20)}
	var owned [][3]int64
	for _, owner := range drawnOwners {
		owned = append(owned, of(owner))
	}
	levels := limits
	for i, limit := range limits {
		for ; c.MaxFileBytes != 0 || i < 2; levels[i]-- {
			sum := int64(0)
			for _, own := range owned {
				sum += min(own[i], levels[i])
			}
			if sum <= limit {
				break
			}
		}
	}
	return func(owner string) bool {
		total, own := amounts(func(*Task) bool { return true }), of(owner)
		return slices.ContainsFunc([]int{0, 1, 2}, func(i int) bool { return total[i] > limits[i] && own[i] > levels[i] })
	}
}

// modelPurge is one Purge of the model.
type modelPurge struct {
	*model
	*Purge
	seen uint32
}

// purge deletes finished tasks that are too old, and others until the rest is within the limits. Tasks that
// finished in the entry of the purge count, but stay.
func (m *model) purge(c *Purge) *Outcome {
	p := &modelPurge{model: m, Purge: c}
	if m.byHolder {
		p.takeFromMost()
	} else {
		p.takeOldest()
	}
	m.purgeAudits(c)
	m.purgeUploads(c)
	m.purgeEvents(c)
	m.purgeRuns(c)
	return &Outcome{Count: uint64(p.seen)}
}

func (p *modelPurge) tooMuch() bool {
	u := p.usage(func(t *Task) bool { return !p.byHolder || !p.isPinned(t) })
	return uint64(u.Count) > p.MaxCount || uint64(u.Bytes) > p.MaxBytes ||
		p.MaxFileBytes != 0 && uint64(u.FileBytes) > p.MaxFileBytes
}

// positions returns the positions of earlier entries, in order.
func (p *modelPurge) positions() []finishedAt {
	all := slices.AppendSeq(slices.Clone(p.deleted), maps.Values(p.filed))
	all = slices.DeleteFunc(all, func(at finishedAt) bool { return at.written == p.index })
	slices.SortFunc(all, finishedAt.compare)
	return slices.Compact(all)
}

func (p *modelPurge) mustStop(at finishedAt) bool {
	return p.seen >= p.Limit || p.KeepFromIndex != 0 && at.index >= p.KeepFromIndex
}

func (p *modelPurge) takeOldest() {
	for _, at := range p.positions() {
		since := p.FinishedBeforeMs
		if p.tooMuch() {
			since = max(since, p.now+1)
		}
		if at.ms >= since || p.mustStop(at) {
			return
		}
		p.take(at, since, p.now+600_000)
	}
}

func (p *modelPurge) takeFromMost() {
	isOver := p.overLimits(p.Purge)
	for _, at := range p.positions() {
		if at.ms >= p.FinishedBeforeMs || p.mustStop(at) {
			break
		}
		if at.byHolder && isOver(at.owner) {
			p.take(at, math.MaxInt64, p.now)
		} else {
			p.take(at, p.FinishedBeforeMs, max(p.now, p.FinishedBeforeMs+600_000))
		}
	}
	if !p.tooMuch() {
		return
	}
	mixed := slices.DeleteFunc(p.positions(), func(at finishedAt) bool { return at.byHolder })
	if p.splitting = p.splitting || len(mixed) > 0; p.splitting {
		for _, at := range mixed {
			if p.seen >= p.Limit {
				return
			}
			for _, t := range p.visit(at) {
				p.file(t, at.ms, at.index)
			}
		}
		return
	}
	isOver = p.overLimits(p.Purge)
	for _, at := range p.positions() {
		if !isOver(at.owner) {
			continue
		}
		if p.mustStop(at) {
			return
		}
		p.take(at, math.MaxInt64, p.now)
	}
}

// visit returns the tasks at a position, in the order of the queue, and forgets the deleted ones there.
func (p *modelPurge) visit(at finishedAt) []*Task {
	deleted := len(p.deleted)
	p.deleted = slices.DeleteFunc(p.deleted, func(d finishedAt) bool { return d == at })
	tasks := p.inOrder(func(t *Task) bool { return p.filed[Key(t.Key)] == at })
	p.seen += uint32(len(tasks) + deleted - len(p.deleted))
	return tasks
}

// take deletes the tasks at a position. Those that are still needed at the time since move to againMs.
func (p *modelPurge) take(at finishedAt, since, againMs int64) {
	for _, t := range p.visit(at) {
		w := p.workflows[keyOf(t.Step.GetWorkflow())]
		if w != nil && (w.Status == Status_STARTED || w.FinishedMs+w.ClockOffsetMs >= since) ||
			p.keepsOutcome(t, since > p.now) {
			p.file(t, againMs, p.index)
			continue
		}
		if bytes.Equal(w.GetLastTask(), t.Key) {
			delete(p.workflows, Key(w.Key))
		}
		p.forget(Key(t.Key))
	}
	p.forgetEvents(at.index)
}

// portions compares what each user has of the queue, of the pinned tasks and of the uploads.
func (c *comparison) portions(s *State, want *model) {
	c.t.Helper()
	kept := want.usage(func(t *Task) bool { return want.level < Level3 || !want.isPinned(t) })
	if got := s.Kept(); got != kept {
		c.t.Fatalf("kept tasks: %+v, want %+v", got, kept)
	}
	for _, owner := range drawnOwners {
		var queued Usage
		var newest Key
		files, uploaded := map[string]int64{}, int64(0)
		for _, t := range want.inOrder(func(t *Task) bool { return t.Owner == owner && !t.Status.Final() }) {
			queued.Count++
			queued.Bytes += int64(len(t.Args)+len(t.Log)+t.Saved.SizeVT()+t.Resume.SizeVT()) + t.ArgsBlob.GetSize()
			for _, f := range t.Files {
				files[string(f.Blob.Digest)] = f.Blob.Size
			}
		}
		for key, w := range want.workflows {
			if w.Owner == owner && !w.Status.Final() {
				queued.Bytes += listBytes(w)
				newest = slices.MaxFunc([]Key{newest, key}, Key.Compare)
			}
		}
		for key, u := range want.uploads {
			if key[1] == owner {
				files[key[0]] = u[0]
			}
		}
		for _, size := range files {
			uploaded += max(size, MinUploadSize)
		}
		pinned := want.usage(func(t *Task) bool { return t.Owner == owner && want.isPinned(t) })
		if got := s.Queued(owner).Own; got != queued {
			c.t.Fatalf("%q has queued %+v, want %+v", owner, got, queued)
		}
		if got, key := s.Pinned(owner); got.Own != pinned || got.Total != want.usage(want.isPinned) || key != newest {
			c.t.Fatalf("%q has pinned %+v, newest workflow %s; want %+v, %s", owner, got, key, pinned, newest)
		}
		if got, _ := s.Uploaded(owner); got != uploaded {
			c.t.Fatalf("%q has uploaded %d bytes, want %d", owner, got, uploaded)
		}
	}
}
