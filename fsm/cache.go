package fsm

import (
	"bytes"
	"fmt"
	"strings"

	"github.com/google/btree"

	"pytasks/fsm/internal/record"
)

// A task with a Cache does not run if an equal task of the same user already has a result. Equal tasks
// run the same code with the same arguments.
//
// Each call still has its own task, which can be cancelled, named and tagged like any other. When the
// task becomes ready, it ends at once with a copy of the cached result. If an equal task is running, it
// waits for that result instead. The newest copy becomes the cached result, so a result that is used
// regularly is not purged.
//
// A result that depends on files of the nodes is not copied at once, because Apply cannot look at a disk. The
// task is assigned like any other. Its node compares the files, and either runs it or lets it take the result.
//
// In this file, the outcome of a task is its result, or the error with which its code failed.

// maxCopied limits the results that one log entry copies to equal tasks, in bytes. A small request can
// queue ten thousand such tasks, and every node writes every copy to disk. The remaining tasks get
// their copy in later Ticks.
const maxCopied = 4 << 20

// BeforeWatching is the TaskCache.Outside that offers a result from before Level6. Nobody knows which files that has read.
const BeforeWatching = "\nbefore watching"

func validCache(c *Cache) bool { return c == nil || len(c.Key) == record.DigestLen && c.MaxAgeMs >= 0 }

// newTaskCache returns the Task.Cache of a new task. It shares no memory with the log entry.
func (a *applier) newTaskCache(c *Cache) *TaskCache {
	if c == nil {
		return nil
	}
	// The index must not depend on the level, because a node rebuilds it from the records when it starts.
	options := cloneCache(c)
	options.SameOptions = a.Level() >= Level3
	return &TaskCache{Options: options}
}

func cloneCache(c *Cache) *Cache {
	return &Cache{Key: bytes.Clone(c.Key), MaxAgeMs: c.MaxAgeMs, Renew: c.Renew}
}

// callKey returns the key of a task's outcome in tables.BucketCache. It contains the owner, because permission
// to run a function is not permission to see the results of other users.
func callKey(t *Task) string { return string(t.Cache.Options.Key) + t.Owner }

// waitKey identifies the tasks that can wait for each other. Unlike callKey, it also contains all that
// decides when a task starts and when it gives up. Otherwise, a task could wait for an equal one that
// no node can run or that a limit holds back, or fail with one that had fewer attempts.
func waitKey(t *Task) string {
	n := t.Resources.Needs()
	key := fmt.Sprintf("%s\n%s\n%s\n{%d %d %d}", callKey(t), PackKey(t.Type, t.Release), t.Where, n.CPU, n.Memory, n.GPUs)
	if n.GPUShare > 0 { // other keys are as in earlier releases
		key += fmt.Sprint(n.GPUShare)
	}
	if !t.Cache.Options.SameOptions {
		return key
	}
	limit, _ := t.Limit.MarshalVT() // cannot fail; nil for a nil message
	retry, _ := t.Retry.MarshalVT()
	return fmt.Sprintf("%s\n%d %x %x", key, t.Priority, limit, retry)
}

// EqualTask returns the task for whose outcome t waits, nil if that has just ended.
func (s *State) EqualTask(t *Task) (*Task, error) {
	s.mu.RLock()
	defer s.mu.RUnlock()
	if c := s.index.calls[waitKey(t)]; c != nil && c.runner != nil {
		return s.task(c.runner.Key)
	}
	return nil, nil
}

// call is a group of unfinished tasks with the same waitKey: one that runs, and others that wait for it.
type call struct {
	key     string                         // the waitKey
	runner  *unfinishedTask                // runs, or will run next; nil if it has ended
	waiting *btree.BTreeG[*unfinishedTask] // in the order of the queue
}

func callBefore(a, b *call) bool { return a.key < b.key }

// joinCall adds a task to its call. Tasks that are not ready yet have none, and neither do tasks with
// Renew, which run in any case.
func (x *index) joinCall(t *Task, l *unfinishedTask) {
	if t.Cache.Options.Renew || t.Status == Status_SCHEDULED && !t.Cache.Waiting {
		return
	}
	key := waitKey(t)
	c := x.calls[key]
	if c == nil {
		c = &call{key: key, waiting: btree.NewG(8, orderBefore)}
		x.calls[key] = c
	}
	if l.call = c; t.Cache.Waiting {
		c.waiting.ReplaceOrInsert(l)
	} else {
		c.runner = l
	}
	x.updateCall(c)
}

// leaveCall undoes joinCall, before the task changes.
func (x *index) leaveCall(l *unfinishedTask) {
	c := l.call
	if l.call = nil; c.runner == l {
		c.runner = nil
	} else {
		c.waiting.Delete(l)
	}
	x.updateCall(c)
}

// updateCall updates x.unanswered after a change of c, and removes c if it has no tasks left.
func (x *index) updateCall(c *call) {
	switch {
	case c.runner != nil:
		x.unanswered.Delete(c)
	case c.waiting.Len() > 0:
		x.unanswered.ReplaceOrInsert(c)
	default:
		x.unanswered.Delete(c)
		delete(x.calls, c.key)
	}
}

// useCache is for a task that could start now. If the cache has its result, the task ends with that
// result. If an equal task is running, t waits for it.
func (a *applier) useCache(t *Task) error {
	if t.Cache == nil || t.Cache.Options.Renew {
		return nil
	}
	result, err := a.lastOutcome(callKey(t))
	if err != nil {
		return err
	}
	found := a.fits(result, t)
	c := a.index.calls[waitKey(t)]
	isRunning := c != nil && c.runner != nil
	switch {
	case found && a.copied < maxCopied && !a.needsLook(t, result):
		a.copyOutcome(t, result)
	case found && a.copied >= maxCopied || isRunning: // a later Tick copies or offers the result
		t.Status, t.Cache = Status_SCHEDULED, &TaskCache{Options: t.Cache.Options, Waiting: true}
	default:
		t.Cache = a.offer(result, t)
	}
	return nil
}

// fits reports whether an outcome, which may be nil, is a result that t can take if its files are unchanged.
func (a *applier) fits(result, t *Task) bool {
	return result.GetStatus() == Status_SUCCESS && a.isFresh(result, t) && mayCopy(t, result)
}

// needsLook reports whether the files that a result depends on may have changed before t became ready.
func (a *applier) needsLook(t, result *Task) bool {
	return strings.Contains(a.filesOf(result), "\n") && result.Cache.Covers < t.Order // the second line lists them
}

// filesOf returns the TaskCache.Outside that offers a result.
func (a *applier) filesOf(result *Task) string {
	if result.Cache.Covers == 0 && a.Level() >= Level6 {
		return BeforeWatching
	}
	return result.Outside()
}

// offer returns the Cache of a task that goes to a node. outcome is that of an equal one, or nil.
func (a *applier) offer(outcome, t *Task) *TaskCache {
	if !a.fits(outcome, t) {
		return &TaskCache{Options: t.Cache.Options}
	}
	a.copied += len(outcome.Outside())
	return &TaskCache{Options: t.Cache.Options, Outside: a.filesOf(outcome)}
}

// noteAssigned is for a task that is about to read or compare its files.
func (a *applier) noteAssigned(t *Task) {
	if t.Cache != nil && a.Level() >= Level6 {
		t.Cache = &TaskCache{Options: t.Cache.Options, Outside: t.Cache.Outside, Covers: a.lastOrder}
	}
}

// takeOffered is for a running task whose node has found the files unchanged. If the result is gone or replaced by
// now, the task goes to a node again.
func (a *applier) takeOffered(old *Task) (*Task, error) {
	result, err := a.lastOutcome(callKey(old))
	if err != nil {
		return nil, err
	}
	t := record.CopyTask(old)
	t.GivenBack++
	switch fits := a.fits(result, t); {
	case fits && a.filesOf(result) == t.Cache.Outside:
		a.copyOutcome(t, result)
		t.Cache.Covers = old.Cache.Covers
	case fits && !a.needsLook(t, result):
		a.copyOutcome(t, result)
	default:
		t.Status, t.Cache = Status_PENDING, a.offer(result, t)
	}
	a.putTask(old, t)
	return t, nil
}

// isFresh reports whether the result of an equal task is young enough for t.
func (a *applier) isFresh(result, t *Task) bool {
	maxAge := t.Cache.Options.MaxAgeMs
	return maxAge == 0 || result.Cache.ComputedMs+maxAge > a.now
}

// mayCopy reports whether t can have the outcome of an equal task. A task from before Level3 cannot have tags,
// and its result has null where a later task's has NaN or infinity.
func mayCopy(t *Task, from *Task) bool { return t.Tagged == from.Tagged }

// copyOutcome ends t with the outcome of an equal task.
func (a *applier) copyOutcome(t, from *Task) {
	t.Cache = &TaskCache{
		Options: t.Cache.Options, Source: from.Cache.Source, ComputedMs: from.Cache.ComputedMs,
		Outside: from.Outside(), Covers: from.Cache.Covers,
	}
	if t.Cache.Source == nil {
		t.Cache.Source = from.Key
	}
	a.copied += len(from.Result) + len(from.Outside())
	t.Result, t.ResultBlob, t.ResultFiles, t.Error = from.Result, from.ResultBlob, from.ResultFiles, from.Error
	t.StartedMs = a.clock()
	endTask(t, a.clock(), from.Status, from.Reason)
}

// answerWaiting ends up to limit tasks that have waited for an equal one, with the outcome of that one. If
// it has none, for example because it was cancelled, the first waiting task runs instead, and the
// others wait for that. answerWaiting returns how many tasks it has changed.
func (a *applier) answerWaiting(limit uint32) (answered uint32, err error) {
	for ; answered < limit && a.copied < maxCopied; answered++ {
		c, ok := a.index.unanswered.Min()
		if !ok {
			break
		}
		first, _ := c.waiting.Min()
		old, err := a.task(first.Key)
		if err != nil {
			return answered, err
		}
		outcome, err := a.lastOutcome(callKey(old))
		if err != nil {
			return answered, err
		}
		t := record.CopyTask(old)
		isFailure := outcome != nil && outcome.Status != Status_SUCCESS && mayCopy(t, outcome)
		if isFailure || a.fits(outcome, t) && !a.needsLook(t, outcome) {
			a.copyOutcome(t, outcome)
		} else {
			t.Status, t.Cache = Status_PENDING, a.offer(outcome, t)
		}
		a.putTask(old, t)
	}
	return answered, nil
}

// cacheOutcome stores the outcome of a finished task for equal ones. A failure is only for the tasks
// that are waiting already. Later ones run again.
func (a *applier) cacheOutcome(t *Task) error {
	key := callKey(t)
	if t.Status == Status_SUCCESS {
		if t.Cache.ComputedMs == 0 {
			t.Cache = &TaskCache{Options: t.Cache.Options, ComputedMs: a.now, Covers: t.Cache.Covers}
		}
		a.setOutcome(key, t)
		return nil
	}
	c := a.index.calls[waitKey(t)]
	if c == nil || c.runner == nil || c.runner.Key != Key(t.Key) || c.waiting.Len() == 0 {
		return nil // no task waits for t
	}
	if t.Reason == ReasonError || t.Reason == ReasonPanic {
		t.Cache = &TaskCache{Options: t.Cache.Options, ComputedMs: a.now}
		a.setOutcome(key, t)
		return nil
	}
	return a.forgetFailure(key)
}

// forgetFailure removes an old failure from the cache, which the tasks that wait now must not get.
func (a *applier) forgetFailure(key string) error {
	last, err := a.lastOutcome(key)
	if last != nil && last.Status != Status_SUCCESS {
		a.setOutcome(key, nil)
	}
	return err
}

// leaveCache turns t into a task without a Cache. If equal tasks wait for it, one of them runs instead.
func (a *applier) leaveCache(t *Task) {
	if t.Cache == nil {
		return
	}
	if l := a.index.tasks[Key(t.Key)]; l != nil && l.call != nil && l.call.runner == l {
		a.keepError(a.forgetFailure(callKey(t)))
	}
	if t.Cache.Waiting {
		t.Status = Status_PENDING
	}
	t.Cache = nil
}

// setOutcome makes t the task whose outcome equal ones copy. nil means that there is none.
func (a *applier) setOutcome(key string, t *Task) {
	a.mem.Cache.Put(key, nil)
	if t != nil {
		k := Key(t.Key)
		a.mem.Cache.Put(key, &k)
	}
}

// lastOutcome returns the finished task whose outcome equal ones can copy, nil if there is none. key is
// their callKey. mu is held.
func (s *State) lastOutcome(key string) (*Task, error) {
	k, err := lookUp(s, s.mem.Cache, key)
	if k == nil || err != nil {
		return nil, err
	}
	return s.task(*k)
}

// purgeOutcome is called before t is deleted, and removes its outcome from the cache. If other tasks can
// still use the result, because it is younger than the MaxAgeMs of t, purgeOutcome returns keep, and t
// must not be deleted. tooMany means that there is no room: then even young results go.
func (a *applier) purgeOutcome(t *Task, tooMany bool) (keep bool, err error) {
	if t.Cache == nil {
		return false, nil
	}
	last, err := lookUp(a.State, a.mem.Cache, callKey(t))
	if err != nil || last == nil || *last != Key(t.Key) {
		return false, err
	}
	if t.Status == Status_SUCCESS && !tooMany && t.Cache.ComputedMs+t.Cache.Options.MaxAgeMs > a.now {
		return true, nil
	}
	a.setOutcome(callKey(t), nil)
	return false, nil
}

func validStepCache(c *StepCache) bool { return c == nil || c.Options != nil && validCache(c.Options) }

// cloneStepCache returns a copy that shares no memory with the log entry.
func cloneStepCache(c *StepCache) *StepCache {
	if c == nil {
		return nil
	}
	return &StepCache{Options: cloneCache(c.Options), AnyOrder: c.AnyOrder, Forced: c.Forced}
}
