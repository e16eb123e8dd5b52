// Package runs keeps the records of runs, and what each user's tasks have used. It follows the changes of tasks,
// so a task costs no log entry of its own. It never changes a task.
//
// The numbers of unfinished tasks are derived. Those of finished tasks are stored, because a purge may delete the
// first tasks of a run before the last ones have started.
package runs

import (
	"bytes"
	"cmp"
	"maps"
	"slices"
	"strings"

	"github.com/google/btree"

	"pytasks/fsm/internal/record"
	"pytasks/fsm/internal/subject"
	"pytasks/fsm/internal/tables"
	"pytasks/fsm/store"
)

const (
	// MaxIdle limits the runs without unfinished tasks that a user keeps. Those that can be resumed count
	// separately, so that the others never push them out. Those with promised results do not count.
	MaxIdle = 1000
	// maxName limits the name of a run, in bytes.
	maxName = 512
	// maxTypes limits Run.types.
	maxTypes = 3
)

// Runs has the runs of all users. The state's lock guards it.
type Runs struct {
	table *tables.Table[string, *record.Run]
	byID  map[id]*run                   // the name "" has the usage of all tasks of its owner
	idle  map[shelf]*btree.BTreeG[*run] // those without unfinished tasks, by the time of their last change

	promise func(owner, name string, isUnfetched bool) (isPromised bool) // see KeepPromises
}

type id struct{ owner, name string }

// shelf is the group of runs to which MaxIdle applies.
type shelf struct {
	owner     string
	resumable bool
	promised  bool
}

type run struct {
	record.RunState
	key        string // in the table
	unfinished int    // tasks
	isIdle     bool   // Runs.idle has it
	isPromised bool   // it has results that must stay until it expires
}

func (r *run) shelf() shelf { return shelf{r.Owner, r.Starts > 0, r.isPromised} }

// Load reads the records from the store. Call Restore for each unfinished task afterwards.
func Load(tx store.Tx, table *tables.Table[string, *record.Run]) (*Runs, error) {
	s := &Runs{table: table, byID: map[id]*run{}, idle: map[shelf]*btree.BTreeG[*run]{}}
	records, err := table.Load(tx, func(key []byte) string { return string(key) })
	for _, r := range records {
		s.shelve(s.add(r))
	}
	return s, err
}

// Restore counts an unfinished task from the store.
func (s *Runs) Restore(t *record.Task) {
	if r := s.of(t); r != nil {
		s.unshelve(r)
		r.count(t, 1)
	}
}

// ValidName reports whether the state can store a run with this name. Package httpapi has the rules for users.
func ValidName(name string) bool { return name != "" && len(name) <= maxName }

func (s *Runs) add(rec *record.Run) *run {
	r := &run{RunState: record.RunState{Run: rec}, key: rec.Owner + "\x00" + rec.Name}
	s.byID[id{rec.Owner, rec.Name}] = r
	return r
}

// of returns the run of a task, nil if it has none.
func (s *Runs) of(t *record.Task) *run {
	if t.Run == "" {
		return nil
	}
	return s.byID[id{t.Owner, t.Run}]
}

// open returns a run to change, and creates it if necessary. Call close afterwards.
func (s *Runs) open(in subject.Input, owner, name string) *run {
	r := s.byID[id{owner, name}]
	if r == nil {
		r = s.add(newRecord(in, strings.Clone(owner), strings.Clone(name)))
	}
	s.unshelve(r)
	s.edit(r)
	return r
}

// edit lets the caller change the fields of a run that do not affect its place on a shelf.
func (s *Runs) edit(r *run) {
	if s.table.Active[r.key] != r.Run { // the flusher may be reading it
		r.Run = record.Detach(r.Run)
		s.table.Put(r.key, r.Run)
	}
}

func newRecord(in subject.Input, owner, name string) *record.Run {
	return &record.Run{
		Owner: owner, Name: name, StartedMs: in.Clock, EndedMs: in.Clock, ChangedMs: in.Now,
		Calls: &record.Ended{}, Subtasks: &record.Ended{}, Used: &record.Used{},
	}
}

// Delete deletes a run, or returns false if its archive is not empty.
func (s *Runs) Delete(r *Entry) bool {
	if r.ArchivedTasks > 0 {
		return false
	}
	if s.unshelve(r); r.isPromised {
		s.promise(r.Owner, r.Name, false)
	}
	delete(s.byID, id{r.Owner, r.Name})
	s.table.Put(r.key, nil)
	return true
}

// close ends a change of a run. If the run is idle now, and its owner has too many such, close deletes one.
func (s *Runs) close(r *run) {
	s.shelve(r)
	if idle := s.idle[r.shelf()]; r.isIdle && !r.isPromised && idle.Len() > MaxIdle {
		s.Delete(leastNeeded(idle)) // if it has an archive, a purge does that
	}
}

// KeepPromises begins the rules of level 6. From now on, promise hears whether each named run is unfetched, and says
// whether it has results, too. Call Review when the latter changes.
func (s *Runs) KeepPromises(promise func(owner, name string, isUnfetched bool) (isPromised bool)) {
	s.promise = promise
	for at := range s.byID {
		s.Review(at.owner, at.name)
	}
}

// Review checks whether a run is promised, if it exists.
func (s *Runs) Review(owner, name string) {
	if r := s.byID[id{owner, name}]; r != nil {
		s.unshelve(r)
		s.shelve(r)
	}
}

// shelve notes whether a run is promised, and lets it be deleted if it has no unfinished tasks.
func (s *Runs) shelve(r *run) {
	r.isPromised = s.promise != nil && r.Starts > 0 && s.promise(r.Owner, r.Name, !r.IsFetched())
	if r.unfinished > 0 || r.Name == "" {
		return
	}
	at := r.shelf()
	if s.idle[at] == nil {
		s.idle[at] = btree.NewG(8, func(a, b *run) bool { return byAge(a, b) < 0 })
	}
	s.idle[at].ReplaceOrInsert(r)
	r.isIdle = true
}

func (s *Runs) unshelve(r *run) {
	if r.isIdle {
		s.idle[r.shelf()].Delete(r)
		r.isIdle = false
	}
}

// count adds an unfinished task (by is 1), or removes it (-1).
func (r *run) count(t *record.Task, by int) {
	if r.unfinished += by; t.Program {
		return
	}
	open, n := &r.OpenCalls, int(t.Calls)
	if t.Open {
		open, n = &r.OpenTasks, 1
	} else if n == 0 {
		open, n = &r.OpenSubtasks, 1
	}
	if t.Status == record.Status_STARTED {
		open.Running += by * n
	} else {
		open.Waiting += by * n
	}
}

// countEnded adds a finished task (by is 1), or removes it (-1). Tasks of earlier starts do not count.
func (r *run) countEnded(t *record.Task, by int64) {
	if t.RunStart != r.Starts || t.Open {
		return
	}
	ended, n := r.Calls, int64(t.Calls)
	if n == 0 {
		ended, n = r.Subtasks, 1
	}
	add := func(count *int64, n int64) { *count = max(0, *count+by*n) }
	switch u := t.Usage; {
	case t.Status == record.Status_REVOKED:
		add(&ended.Cancelled, n)
	case t.Calls > 0 && (u.GetSucceeded() > 0 || u.GetFailed() > 0):
		succeeded := min(n, int64(u.Succeeded))
		add(&ended.Done, succeeded)
		add(&ended.Failed, min(n-succeeded, int64(u.Failed)))
	case t.Status == record.Status_SUCCESS:
		add(&ended.Done, n)
	default:
		add(&ended.Failed, n)
	}
}

// Join returns the Task.run_start of a new task, and whether its run is cancelled.
func (s *Runs) Join(t *record.Task) (start uint32, isCancelled bool) {
	if r := s.of(t); r != nil {
		return r.Starts, r.Cancelled
	}
	return 0, false
}

// Follow counts a change of a task that has a run. old is nil for a new task.
func (s *Runs) Follow(in subject.Input, old, t *record.Task) {
	r := s.open(in, t.Owner, t.Run)
	if t.Program {
		s.followProgram(in, r, old, t)
	}
	r.ChangedMs, r.EndedMs, r.Fetched = in.Now, in.Clock, false
	if old != nil {
		r.count(old, -1)
	} else {
		r.include(t)
	}
	if t.Status.Final() {
		r.countEnded(t, 1)
	} else {
		r.count(t, 1)
	}
	s.close(r)
}

// followProgram starts a run for a submitted program, and again for each further attempt: that counts the finished calls
// as reused.
func (s *Runs) followProgram(in subject.Input, r *run, old, t *record.Task) {
	switch before := r.Run; {
	case old == nil:
		s.start(in, r)
		r.ProgramTask, r.ProgramUnfetched = t.ID(), false
	case r.ProgramTask != t.ID():
		return
	case old.Attempt != t.Attempt && t.Attempts() > 1:
		s.start(in, r)
		r.Cancelled, r.StartedMs, r.Used = before.Cancelled, before.StartedMs, before.Used
		r.ProgramUnfetched = false
	}
	r.ProgramStatus = t.Status
}

// start begins the counts of an open run at zero.
func (s *Runs) start(in subject.Input, r *run) {
	next := newRecord(in, r.Owner, r.Name)
	next.Starts, next.FirstKey, next.LastKey, next.ProgramTask = r.Starts+1, r.FirstKey, r.LastKey, r.ProgramTask
	next.ProgramUnfetched = r.ProgramUnfetched || s.promise != nil && r.ProgramStatus != 0 && !r.Fetched
	next.Types = r.Types // a start may find all of its tasks
	next.ArchivedTasks, next.ArchivedBytes, next.ArchivedFileBytes = r.ArchivedTasks, r.ArchivedBytes, r.ArchivedFileBytes
	r.Run = next
	s.table.Put(r.key, next)
}

// include notes the key and the type of a new task.
func (r *run) include(t *record.Task) {
	if len(r.FirstKey) == 0 || bytes.Compare(t.Key, r.FirstKey) < 0 {
		r.FirstKey = t.Key
	}
	if bytes.Compare(t.Key, r.LastKey) > 0 {
		r.LastKey = t.Key
	}
	if t.Calls > 0 && len(r.Types) < maxTypes && !slices.Contains(r.Types, t.Type) {
		r.Types = append(r.Types, t.Type)
	}
}

// Replace stops counting a finished task, because its retry has joined the same run. It returns false if the run has
// never counted the task, which is then left from a deleted run with the same name.
func (s *Runs) Replace(in subject.Input, old *record.Task) bool {
	if r := s.of(old); r == nil || len(r.FirstKey) == 0 || bytes.Compare(old.Key, r.FirstKey) < 0 {
		return false
	}
	r := s.open(in, old.Owner, old.Run)
	r.countEnded(old, -1)
	s.close(r)
	return true
}

// Use adds an attempt that has reported its usage to the sums of its owner and its run. t is the record after it.
func (s *Runs) Use(in subject.Input, t *record.Task, u *record.Measured) {
	var used record.Used
	u.SetResources(&used)
	if t.Status.Final() {
		t.SetUsed(&used)
	}
	s.open(in, t.Owner, "").Used.Add(&used)
	if r := s.of(t); r != nil { // also for a task of an earlier start, which this one may have waited for
		s.open(in, t.Owner, t.Run).Used.Add(&used)
		s.close(r)
	}
}

// Report stores what the actor's program says about a run.
func (s *Runs) Report(in subject.Input, owner string, c *record.RunReport) record.Code {
	p := c.Program
	if p == nil && c.Fetched {
		return s.markFetched(s.byID[id{owner, c.Name}], c.ProgramTask)
	}
	if !ValidName(c.Name) || p == nil || min(p.Total, p.Reused, p.Failed, p.Dropped, p.Parallel, c.AgeMs) < 0 {
		return record.Code_INVALID
	}
	r := s.open(in, owner, c.Name)
	defer s.close(r)
	if c.StartId != 0 && c.StartId != r.StartId {
		s.start(in, r)
		r.StartId, r.Commit = c.StartId, strings.Clone(c.Commit)
	}
	if !r.Program.Equal(p) || p.Active { // a program repeats that as a sign of life
		r.ChangedMs, r.EndedMs = in.Now, in.Clock
	}
	if r.Program = record.Detach(p); p.Parallel > 0 {
		r.ReportedMs = in.Clock
	}
	r.StartedMs = min(r.StartedMs, in.Clock-c.AgeMs)
	if c.Fetched {
		return s.markFetched(r, c.ProgramTask)
	}
	return record.Code_OK
}

// Cancel marks a run as cancelled, or removes that mark.
func (s *Runs) Cancel(in subject.Input, c *record.RunCancel) record.Code {
	if c.Name == "" || s.byID[id{c.Owner, c.Name}] == nil {
		return record.Code_NOT_FOUND
	}
	r := s.open(in, c.Owner, c.Name)
	r.Cancelled = !c.Undo
	s.close(r)
	return record.Code_OK
}

// Purge deletes the runs without unfinished tasks that have not changed since a time, but named ones only withNamed.
func (s *Runs) Purge(beforeMs int64, withNamed bool) {
	for at, idle := range s.idle {
		for r, ok := idle.Min(); ok && r.ChangedMs < beforeMs; r, ok = idle.Min() {
			if at.resumable && !withNamed || !s.Delete(r) {
				break
			}
		}
		if idle.Len() == 0 {
			delete(s.idle, at)
		}
	}
}

// Oldest returns the time of the first run that Purge would delete, or 0 if there is none.
func (s *Runs) Oldest(withNamed bool) (ms int64) {
	for at, idle := range s.idle {
		if r, ok := idle.Min(); ok && (withNamed || !at.resumable) && (ms == 0 || r.ChangedMs < ms) {
			ms = r.ChangedMs
		}
	}
	return ms
}

// Get returns a copy of a run, nil if there is none.
func (s *Runs) Get(owner, name string) *record.RunState {
	if r := s.byID[id{owner, name}]; r != nil {
		return r.copy()
	}
	return nil
}

// Select returns copies of the runs that match, in a random order.
func (s *Runs) Select(match func(owner, name string) bool) (found []*record.RunState) {
	for _, r := range s.byID {
		if match(r.Owner, r.Name) {
			found = append(found, r.copy())
		}
	}
	return found
}

// copy is necessary because a record changes in place until the flusher gets it.
func (r *run) copy() *record.RunState {
	state := r.RunState
	state.Run = record.Detach(r.Run)
	return &state
}

// Entry is a run itself, not a copy. Other packages only read it.
type Entry = run

func byAge(a, b *run) int {
	return cmp.Or(cmp.Compare(a.ChangedMs, b.ChangedMs), cmp.Compare(a.key, b.key))
}

// Named returns the run of a task if a program has started it by name, and otherwise nil.
func (s *Runs) Named(t *record.Task) *Entry {
	if r := s.of(t); r != nil && r.Starts > 0 {
		return r
	}
	return nil
}

// markFetched notes that the user has the results of a submitted program, or with "", those of the latest start.
func (s *Runs) markFetched(r *run, program string) record.Code {
	if r == nil {
		return record.Code_NOT_FOUND
	}
	s.edit(r)
	if program == r.ProgramTask && r.unfinished == 0 {
		r.ProgramUnfetched = false
	}
	if program == "" || program == r.ProgramTask && r.ProgramStatus != 0 {
		r.Fetched = r.unfinished == 0 && r.Starts > 0
	}
	s.Review(r.Owner, r.Name)
	return record.Code_OK
}

// CountArchived adds an entry to the archive of r, if any (by is 1), or removes it (-1). t is nil if it was deleted.
func (s *Runs) CountArchived(r *Entry, by, size int64, t *record.Task) {
	if r == nil {
		return
	}
	s.edit(r)
	r.ArchivedBytes += by * size
	for _, f := range slices.Concat(t.GetFiles(), t.GetResultFiles()) {
		r.ArchivedFileBytes += by * f.Blob.GetSize()
	}
	if r.ArchivedTasks += by; r.ArchivedTasks == 0 {
		r.ArchivedFileBytes = 0 // nobody has subtracted the files that users have deleted
	}
}

// CountDeleted notes that a purge deletes a task to make room.
func (s *Runs) CountDeleted(t *record.Task) {
	if r := s.Named(t); r != nil {
		s.edit(r)
		r.DeletedEarly++
	}
}

// Archives returns the runs with an archive of each user that matches, oldest first.
func (s *Runs) Archives(match func(owner string) bool) [][]*Entry {
	owned := map[string][]*run{}
	for _, r := range s.byID {
		if r.ArchivedTasks > 0 && match(r.Owner) {
			owned[r.Owner] = append(owned[r.Owner], r)
		}
	}
	for _, runs := range owned {
		slices.SortFunc(runs, byAge)
	}
	return slices.SortedFunc(maps.Values(owned), func(a, b []*run) int { return byAge(a[0], b[0]) })
}

// Expired returns the next named run that has been idle since before a time or exceeds MaxIdle, nil if there is none.
func (s *Runs) Expired(beforeMs int64) (first *Entry) {
	for at, idle := range s.idle {
		r, ok := idle.Min()
		if !ok || !at.resumable || r.ChangedMs >= beforeMs && (at.promised || idle.Len() <= MaxIdle) {
			continue
		}
		if r.ChangedMs >= beforeMs {
			r = leastNeeded(idle)
		}
		if first == nil || byAge(r, first) < 0 {
			first = r
		}
	}
	return first
}

// leastNeeded returns the oldest fetched run of a shelf, or else its oldest run.
func leastNeeded(idle *btree.BTreeG[*run]) (found *run) {
	idle.Ascend(func(r *run) bool {
		if found == nil || r.Fetched {
			found = r
		}
		return r.Starts > 0 && !r.Fetched // only named runs get the mark
	})
	return found
}
