package scheduler

import "pytasks/fsm"

// State is the part of fsm.State that the scheduler reads.
type State interface {
	Applied() uint64
	Nodes() []*fsm.Node
	Node(number uint32) *fsm.Node
	Load() map[uint32]fsm.Load
	Running(number uint32) int
	Assigned(number uint32) []fsm.Assignment
	PendingCounts() map[fsm.QueueKey]int
	HasQueue(key fsm.QueueKey) (ok bool, special int)
	PendingLines(queue fsm.QueueKey) []*fsm.Line
	FirstPending(queue fsm.QueueKey) (fsm.PendingTask, bool)
	VisitPending(line *fsm.Line, after uint64, visit func(fsm.PendingTask) bool)
	NextOfKey(p fsm.PendingTask) (fsm.PendingTask, bool)
	LimitsOf(k fsm.Key) []fsm.LimitUse
	TypeLimits() []fsm.LimitUse
	TaskByKey(k fsm.Key) (*fsm.Task, error)
	RepeatedSubmit(c *fsm.Command) (*fsm.Outcome, error)
	CurrentAttempt(k fsm.Key) (fsm.Assignment, fsm.Status, bool)
	NextDue() (ms int64, ok bool)
	HasDelayed() bool
	WaitingSince() (ms int64, err error)
	Oldest() (finishedMs, keyMs int64)
	AuditUsage() (oldestMs, bytes int64)
	IdempotencyKeys() (count int, bytes int64)
	FileUsage() (bytes, uploadMs int64)
	EventUsage() (bytes int64)
	Counts() fsm.Counts
	Workflow(id string) (*fsm.Workflow, error)
	UnfinishedWorkflows() []fsm.Key
	Part(step *fsm.Task, part uint32) (*fsm.Task, error)
	PartCounts(step *fsm.Task) (unfinished, failed int)
	Packs() []*fsm.Pack
	Schedules() []*fsm.Schedule
	User(name string) *fsm.User
	Now() int64
	ClockOffset() int64
	Level() uint32
	CheckLevel(c *fsm.Command) error
}

// Portions is a State that knows what each user has, as fsm.State does. With any other State, the scheduler
// treats all users as one.
type Portions interface {
	Queued(owner string) fsm.Portion
	Queues(owner string) (ready, all fsm.Portion)
	Pinned(owner string) (p fsm.Portion, newest fsm.Key)
	Kept() fsm.Usage
	UncountedEvents() (index uint64)
}

func portionsOf(s State) Portions {
	if p, ok := s.(Portions); ok {
		return p
	}
	return oneUser{s}
}

// oneUser implements Portions for a State that has only totals.
type oneUser struct{ State }

func allOf(u fsm.Usage) fsm.Portion { return fsm.Portion{Own: u, Total: u, Users: 1} }

func (s oneUser) Queued(string) fsm.Portion {
	c := s.Counts()
	return allOf(fsm.Usage{Count: int64(c.Live), Bytes: c.LiveBytes})
}

func (s oneUser) Queues(string) (ready, all fsm.Portion) {
	_, special := s.HasQueue(fsm.QueueKey{})
	return allOf(fsm.Usage{Count: int64(len(s.PendingCounts()))}), allOf(fsm.Usage{Count: int64(special)})
}

func (s oneUser) Pinned(string) (fsm.Portion, fsm.Key) { return fsm.Portion{}, fsm.Key{} }

func (s oneUser) Kept() fsm.Usage {
	c := s.Counts()
	files, _ := s.FileUsage()
	return fsm.Usage{Count: int64(c.Finished), Bytes: c.FinishedBytes, FileBytes: files}
}

func (s oneUser) UncountedEvents() uint64 { return 0 }

// fullState has the methods that fsm.State got after State was released. State cannot get new methods,
// because programs implement it.
type fullState interface {
	State
	AppendLineHeads(heads []fsm.LineHead, queue fsm.QueueKey) []fsm.LineHead
	Schedule(name string) *fsm.Schedule
	LoadByPriority() map[uint32]fsm.Load
	StartableCounts() map[fsm.QueueKey]int
	ExplainAfter(t *fsm.Task) *fsm.Explanation
	EqualTask(t *fsm.Task) (*fsm.Task, error)
}

func fullStateOf(s State) fullState {
	if full, ok := s.(fullState); ok {
		return full
	}
	return basicState{s}
}

// basicState implements fullState for any State. It is slower, and returns nil for what it cannot know.
type basicState struct{ State }

func (s basicState) AppendLineHeads(heads []fsm.LineHead, queue fsm.QueueKey) []fsm.LineHead {
	for _, line := range s.PendingLines(queue) {
		heads = append(heads, fsm.LineHead{Line: line}) // zero is a lower bound for any place and order
	}
	return heads
}

func (s basicState) Schedule(name string) *fsm.Schedule {
	for _, schedule := range s.Schedules() {
		if schedule.Name == name {
			return schedule
		}
	}
	return nil
}

func (basicState) LoadByPriority() map[uint32]fsm.Load     { return nil }
func (basicState) StartableCounts() map[fsm.QueueKey]int   { return nil }
func (basicState) ExplainAfter(*fsm.Task) *fsm.Explanation { return nil }
func (basicState) EqualTask(*fsm.Task) (*fsm.Task, error)  { return nil, nil }
