package fsm

import (
	"cmp"
	"fmt"
	"maps"
	"slices"

	"github.com/google/btree"
	"google.golang.org/protobuf/proto"

	"pytasks/fsm/internal/tables"
	"pytasks/fsm/store"
)

// comparison compares a state with the model after every entry.
type comparison struct {
	t        failer
	same     map[Key][2]*Task // records of state and model that were equal; records never change
	packKeys map[string]int   // has every release that was ever installed
}

// check compares everything that a state shows with the model.
func (c *comparison) check(s *State, want *model) {
	c.t.Helper()
	c.records(s, want)
	c.index(s, want)
	c.nodes(s, want)
	c.packs(s, want)
	c.blobs(s, want)
	c.users(s, want)
	c.schedules(s, want)
	c.calls(s, want)
	c.workflows(s, want)
	c.audits(s, want)
	c.limits(s, want)
	c.events(s, want)
	c.webhooks(s, want)
	c.invitations(s, want)
	c.portions(s, want)
	c.runs(s, want)
	c.ledgers(s, want)
}

// steps checks the changes of records without the model: a finished task never changes, and
// counters only grow.
func (c *comparison) steps(changes []Changes) {
	c.t.Helper()
	for _, ch := range changes {
		for _, step := range ch.Tasks {
			old, t := step.Old, step.New
			if old == nil {
				old = new(Task)
			}
			switch {
			case old.Status.Final():
				c.t.Fatalf("a finished task changed: %v to %v", old, t)
			case t.Attempt < old.Attempt || t.Attempt > old.Attempt+1:
				c.t.Fatalf("attempt %d follows attempt %d of %v", t.Attempt, old.Attempt, old)
			case t.Attempt > old.Attempt && t.Status != Status_STARTED:
				c.t.Fatalf("a new attempt that is %v", t.Status)
			case t.Failures < old.Failures || t.Lost < old.Lost && t.Saved == old.Saved:
				c.t.Fatalf("failures or losses shrank: %v to %v", old, t)
			case t.Saved != nil && (t.Status.Final() || t.Saved.Number < old.Saved.GetNumber()):
				c.t.Fatalf("a checkpoint went back, or outlasts its task: %v to %v", old, t)
			case t.Status.Final() != (t.FinishedMs != 0):
				c.t.Fatalf("%v, finished at %d", t.Status, t.FinishedMs)
			}
		}
	}
}

// records compares the record of every task, and the numbers of tasks.
func (c *comparison) records(s *State, want *model) {
	c.t.Helper()
	var counts Counts
	keys := map[Key]bool{}
	for i := range drawnKeys + 1 {
		keys[k(i)] = true
	}
	for key := range want.tasks {
		keys[key] = true
	}
	for key := range keys {
		got, err := s.TaskByKey(key)
		if err != nil {
			c.t.Fatalf("task %s: %v", key, err)
		}
		t := want.tasks[key]
		if pair := [2]*Task{got, t}; c.same[key] != pair {
			if (got == nil) != (t == nil) || t != nil && !proto.Equal(got, t) {
				c.t.Fatalf("task %s is\n  %v, want\n  %v", key, got, t)
			}
			c.same[key] = pair
		}
		switch {
		case t == nil:
		case want.ended[key] != 0:
			counts.Tasks[t.Status]++
			counts.Finished++
			counts.FinishedBytes += finishedSize(t)
		default:
			counts.Tasks[t.Status]++
			counts.Live++
			counts.LiveBytes += int64(len(t.Args)+len(t.Log)+proto.Size(t.Saved)+proto.Size(t.Resume)) + t.ArgsBlob.GetSize()
		}
	}
	for _, w := range want.workflows {
		if !w.Status.Final() {
			for _, step := range w.Steps {
				counts.LiveBytes += int64(len(step.Each) + len(step.Condition))
			}
		}
	}
	if got := s.Counts(); got != counts {
		c.t.Fatalf("counts are %+v, want %+v", got, counts)
	}
}

// nodes compares the records of the nodes.
func (c *comparison) nodes(s *State, want *model) {
	c.t.Helper()
	var there []*Node
	for i := range uint32(len(want.nodes) + 1) {
		n := want.nodes[i+1]
		if got := s.Node(i + 1); (got == nil) != (n == nil) || n != nil && !proto.Equal(got, n) {
			c.t.Fatalf("node %d is %v, want %v", i+1, got, n)
		}
		if n != nil && !n.Gone {
			there = append(there, n)
		}
	}
	if got := s.Nodes(); !slices.EqualFunc(got, there, func(a, b *Node) bool { return proto.Equal(a, b) }) {
		c.t.Fatalf("nodes are %v, want %v", got, there)
	}
}

// packs compares the records of the packs and their entries in the index. No task may need a
// missing release, and nothing may remain of a removed one.
func (c *comparison) packs(s *State, want *model) {
	c.t.Helper()
	there := slices.SortedFunc(maps.Values(want.packs), func(a, b *Pack) int { return cmp.Compare(a.Name, b.Name) })
	if got := s.Packs(); !slices.EqualFunc(got, there, func(a, b *Pack) bool { return proto.Equal(a, b) && s.Pack(a.Name) == a }) {
		c.t.Fatalf("packs are %v, want %v", got, there)
	}
	counts := map[string]int{"p": 0, "q": 0}
	for _, p := range there {
		for _, r := range p.Releases {
			counts[p.Name+"@"+r.Release] = 0
		}
	}
	for key, t := range want.tasks {
		if want.ended[key] != 0 {
			continue
		}
		needs := t.Type[:1]
		if t.Release != "" {
			needs += "@" + t.Release
		}
		if _, ok := counts[needs]; !ok {
			c.t.Fatalf("task %s needs %s, which is not installed", key, needs)
		}
		counts[needs]++
	}
	for key, n := range counts {
		if got := s.PackTasks(key); got != n {
			c.t.Fatalf("%d tasks need %s, want %d", got, key, n)
		}
	}
	for key := range c.packKeys {
		if _, installed := counts[key]; !installed && hasQueue(s, plain(key)) {
			c.t.Fatalf("the index has %s, which is not installed", key)
		}
	}
	if c.packKeys == nil {
		c.packKeys = map[string]int{}
	}
	maps.Copy(c.packKeys, counts)
}

func hasQueue(s *State, key QueueKey) bool {
	ok, _ := s.HasQueue(key)
	return ok
}

// blobs compares the references to blobs. It reads both the store and the memtables and does not flush,
// because the random test decides when to flush.
func (c *comparison) blobs(s *State, want *model) {
	c.t.Helper()
	names := map[string]int64{}
	for key, t := range want.tasks {
		if b := t.ArgsBlob; b != nil {
			names[fmt.Sprintf("%x of %s, %d", b.Digest, key, 0)] = b.Size
		}
		if b := t.ResultBlob; b != nil {
			names[fmt.Sprintf("%x of %s, %d", b.Digest, key, 1)] = b.Size
		}
		for _, f := range t.Files {
			names[fmt.Sprintf("%x of %s, %d", f.Blob.Digest, key, 2)] = f.Blob.Size
		}
		if b := t.Saved.GetValueBlob(); b != nil {
			names[fmt.Sprintf("%x of %s, %d", b.Digest, key, 5)] = b.Size
		}
		for _, f := range t.Saved.GetFiles() {
			names[fmt.Sprintf("%x of %s, %d", f.Blob.Digest, key, 6)] = f.Blob.Size
		}
		for _, f := range t.ResultFiles {
			names[fmt.Sprintf("%x of %s, %d", f.Blob.Digest, key, 3)] = f.Blob.Size
		}
	}
	for key, u := range want.uploads {
		names[fmt.Sprintf("%x of %s, %d%s", key[0], Key{}, 4, key[1])] = u[0]
	}
	got := map[string]int64{}
	if bytes, _ := s.FileUsage(); bytes != int64(want.fileBytes()) {
		c.t.Fatalf("the files of finished tasks have %d bytes, want %d", bytes, want.fileBytes())
	}
	s.mu.RLock()
	defer s.mu.RUnlock()
	err := s.view(func(tx store.Tx) error {
		return tx.Bucket(tables.BucketBlobs).Each(func(k, v []byte) error {
			got[fmt.Sprintf("%x of %s, %d%s", k[:32], Key(k[32:48]), k[48], k[49:])] = int64(tables.ReadU64(v[:8]))
			return nil
		})
	})
	if err != nil {
		c.t.Fatalf("read the blobs: %v", err)
	}
	for r, b := range s.mem.Blobs.Changes {
		name := fmt.Sprintf("%x of %s, %d", r.Digest, r.Task, r.Kind)
		if delete(got, name); b != nil {
			got[name] = b.Size
		}
	}
	for key, u := range s.mem.Uploads.Changes {
		name := fmt.Sprintf("%x of %s, %d%s", key.Digest, Key{}, 4, key.Owner)
		if delete(got, name); u != nil {
			got[name] = u.Size
		}
	}
	if !maps.Equal(got, names) {
		c.t.Fatalf("blobs are named by\n%v\nwant\n%v", got, names)
	}
}

// placed says where the index has an unfinished task, and what it knows about the task.
type placed struct {
	where    string // ready, due or assigned
	pack     string
	wants    string  // labels that it requires
	needs    Amounts // resources
	node     uint32  // if assigned
	kind     string
	status   Status
	priority uint8
	order    uint64
	due      int64
	ends     int64  // when it expires or misses its deadline, 0 for never
	lastNode uint32 // of the current or last attempt
	lastBoot uint64
	attempt  uint32
	size     int
}

// index checks that the index has each unfinished task exactly once, in the right place, and that reads
// of the index match the records.
func (c *comparison) index(s *State, want *model) {
	c.t.Helper()
	places, load, next := map[Key]placed{}, map[uint32]Load{}, int64(0)
	for key, t := range want.tasks {
		if want.ended[key] != 0 {
			continue
		}
		p := placed{
			where: "due", kind: t.Type, status: t.Status, priority: uint8(t.Priority), order: t.Order, due: dueOf(t), ends: endOf(t),
			lastNode: t.NodeBoot.GetNode(), lastBoot: t.NodeBoot.GetBoot(), attempt: t.Attempt, size: len(t.Args) + len(t.Log) + proto.Size(t.Saved) + proto.Size(t.Resume),
		}
		if p.ends != 0 && (next == 0 || p.ends < next) {
			next = p.ends
		}
		p.wants, p.needs = t.Where, t.Resources.Needs()
		if p.pack = t.Type[:1]; t.Release != "" { // the drawn packs have names of one letter
			p.pack += "@" + t.Release
		}
		switch t.Status {
		case Status_PENDING:
			p.where = "ready"
		case Status_STARTED:
			if t.NodeBoot == nil {
				break // a step with parts
			}
			p.where, p.node = "assigned", p.lastNode
			if load[p.node] == nil {
				load[p.node] = Load{}
			}
			load[p.node][Work{Type: t.Type, Needs: p.needs}]++
		default:
			if due := dueOf(t); due != neverDue && (next == 0 || due < next) {
				next = due
			}
		}
		places[key] = p
	}
	if len(want.abandoned()) > 0 || len(want.unanswered()) > 0 {
		next = want.now
	}
	got := c.walk(s.index)
	if !maps.Equal(got, places) {
		c.t.Fatalf("the index has\n%s\nwant\n%s", listed(got), listed(places))
	}
	c.held(s.index, want)
	loads := s.Load()
	for node := uint32(1); node < uint32(len(want.nodes)+2); node++ {
		given := want.inOrder(func(t *Task) bool { return t.Status == Status_STARTED && t.NodeBoot.GetNode() == node })
		sameKey := func(a Assignment, t *Task) bool { return a.Key == Key(t.Key) }
		if !maps.Equal(loads[node], load[node]) || !maps.Equal(s.NodeLoad(node), load[node]) || s.Running(node) != len(given) || !slices.EqualFunc(s.Assigned(node), given, sameKey) {
			c.t.Fatalf("node %d has the load %v, runs %d: %v; want %v: %v", node, loads[node], s.Running(node), s.Assigned(node), load[node], given)
		}
	}
	if opens := want.nextStart(); opens != 0 && (next == 0 || opens < next) {
		next = opens
	}
	if due, ok := s.NextDue(); ok != (next != 0) || due != next {
		c.t.Fatalf("the next is due at %d, %v; want %d", due, ok, next)
	}
}

// walk returns the place of each task in an index, and checks the order.
func (c *comparison) walk(x *index) map[Key]placed {
	c.t.Helper()
	places := map[Key]placed{}
	add := func(p placed, l *unfinishedTask) {
		if old, twice := places[l.Key]; twice || x.tasks[l.Key] != l {
			c.t.Fatalf("task %s is at %+v and at %+v, or the index has another task for its key", Key(l.Key), old, p)
		}
		p.pack, p.wants, p.needs = l.Line.Queue.Pack, l.Line.Queue.Where, l.Line.Queue.Needs
		p.kind, p.status, p.priority, p.order, p.due = l.Line.Type, l.status, l.Line.Priority, l.Order, l.dueMs
		p.ends = l.endsMs
		p.lastNode, p.lastBoot, p.attempt, p.size = l.nodeBoot.GetNode(), l.nodeBoot.GetBoot(), l.attempt, l.bytes
		places[l.Key] = p
	}
	tree := func(tr *btree.BTreeG[*unfinishedTask], p placed, compare func(a, b *unfinishedTask) int) {
		var last *unfinishedTask
		tr.Ascend(func(l *unfinishedTask) bool {
			if last != nil && compare(last, l) >= 0 {
				c.t.Fatalf("%+v: order %d due %d is before order %d due %d", p, last.Order, last.dueMs, l.Order, l.dueMs)
			}
			last = l
			add(p, l)
			return true
		})
	}
	var lines []*Line
	x.ready.EachLine(func(line *Line, _, _ bool) { lines = append(lines, line) })
	for _, line := range lines {
		for _, l := range x.ready.FirstOfPack(line.Queue.Pack, line.Priority, len(x.tasks)) {
			if x.tasks[l.Key] == nil || l != &x.tasks[l.Key].Task {
				c.t.Fatalf("the line %+v has %+v, which the index does not know", l.Line, l)
			}
			if l.Line == line {
				add(placed{where: "ready"}, x.tasks[l.Key])
			}
		}
	}
	tree(x.due, placed{where: "due"}, func(a, b *unfinishedTask) int { return cmp.Or(cmp.Compare(a.dueMs, b.dueMs), compareOrder(a, b)) })
	ending := 0
	for _, l := range x.tasks {
		if l.endsMs != 0 {
			ending++
			if got, ok := x.ending.Get(l); !ok || got != l {
				c.t.Fatalf("task %s ends at %d, but the index does not have it among those that end", Key(l.Key), l.endsMs)
			}
		}
	}
	if x.ending.Len() != ending {
		c.t.Fatalf("%d tasks end by themselves, and the index has %d", ending, x.ending.Len())
	}
	for node, g := range x.byNode {
		for l := g.first; l != nil; l = l.next {
			add(placed{where: "assigned", node: node}, l)
		}
	}
	if len(places) != len(x.tasks) {
		c.t.Fatalf("%d tasks stand somewhere, %d are known", len(places), len(x.tasks))
	}
	return places
}

// held checks the records that the index caches, and their total size.
func (c *comparison) held(x *index, want *model) {
	c.t.Helper()
	held := 0
	for key, l := range x.tasks {
		if l.record == nil {
			continue
		}
		held += recordCost + l.bytes
		if !proto.Equal(l.record, want.tasks[key]) {
			c.t.Fatalf("the index holds %v of task %s, want %v", l.record, key, want.tasks[key])
		}
	}
	if held != x.cachedBytes {
		c.t.Fatalf("records of %d bytes are held, counted as %d", held, x.cachedBytes)
	}
}

func listed(places map[Key]placed) string {
	var out string
	for _, key := range slices.SortedFunc(maps.Keys(places), func(a, b Key) int { return cmp.Compare(a[15], b[15]) }) {
		out += fmt.Sprintf("%s %+v\n", key, places[key])
	}
	return out
}
