package backend

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"sync"
	"time"

	"golang.org/x/sync/semaphore"

	"pytasks/cluster"
	"pytasks/fsm"
	"pytasks/httpapi"
	"pytasks/node/internal/confirmed"
	"pytasks/node/internal/loops"
	"pytasks/node/storage"
)

// TasksConfig configures NewTasks. All fields are required.
type TasksConfig struct {
	*storage.Queue // sends commands to the leader
	State          *fsm.State
	Confirmed      *confirmed.Writes // of this node
	Cluster        Cluster
	Scheduler      Scheduler
	Executor       Executor
	// PoolFailure says why a pool brings no machine for a task, or returns "". It may be nil.
	PoolFailure func(*fsm.Task) string
	// Accepting ends when the node stops accepting requests. Waiting requests return then.
	Accepting context.Context
}

// Tasks implements httpapi.Tasks and httpapi.Workflows. Writes go through the queue. Reads are
// answered from this node's state if it is recent enough, and by the leader otherwise.
type Tasks struct {
	TasksConfig
	names  *nodeNames
	counts *semaphore.Weighted // see maxCounts
	mail   *mailroom
}

// NewTasks returns the backend for tasks and workflows. It does not call cfg.Cluster.
func NewTasks(cfg TasksConfig) *Tasks {
	names := &nodeNames{state: cfg.State, callLeader: cfg.Cluster.CallLeader}
	mail := &mailroom{waiting: map[string][]*visitor{}}
	return &Tasks{TasksConfig: cfg, names: names, counts: semaphore.NewWeighted(maxCounts), mail: mail}
}

// Handlers returns the functions that answer the Tasks of other nodes, by method.
func (t *Tasks) Handlers() map[string]cluster.Handler {
	return map[string]cluster.Handler{
		methodTask:    taskHandler(t.localTask),
		methodWait:    taskHandler(t.localWait),
		methodWaitAny: t.handleWaitAny,
		methodName: func(_ context.Context, _ string, body []byte) ([]byte, error) {
			if !t.Cluster.IsLeader() {
				return nil, fsm.ErrNoLeader
			}
			if len(body) != 4 {
				return nil, fmt.Errorf("node number has %d bytes, want 4", len(body))
			}
			return []byte(t.State.Node(binary.BigEndian.Uint32(body)).GetName()), nil
		},
		methodAppliedIndex: func(context.Context, string, []byte) ([]byte, error) {
			if !t.Cluster.IsLeader() {
				return nil, fsm.ErrNoLeader
			}
			return binary.BigEndian.AppendUint64(nil, t.State.Applied()), nil
		},
		methodLog:      partHandler(t, Executor.Log),
		methodItems:    partHandler(t, Executor.Items),
		methodStack:    attemptHandler(t.localStack),
		methodOutput:   partHandler(t, Executor.Output),
		methodProgress: attemptHandler(t.localProgress),
		methodSend:     t.localSend,
		methodMailbox:  t.localVisit,
	}
}

// taskHandler answers a task's id with the record that read returns.
func taskHandler(read func(ctx context.Context, id string) (*fsm.Task, error)) cluster.Handler {
	return func(ctx context.Context, _ string, id []byte) ([]byte, error) {
		task, err := read(ctx, string(id))
		if err != nil {
			return nil, err
		}
		return task.MarshalVT()
	}
}

// Task returns the record of a task.
func (t *Tasks) Task(ctx context.Context, id string, c httpapi.Consistency) (*fsm.Task, error) {
	task, err := t.record(ctx, id, c)
	if err != nil || c == httpapi.Stale {
		return task, err
	}
	return t.withProgress(ctx, task), nil
}

// record is Task without what only the node that runs the task knows.
func (t *Tasks) record(ctx context.Context, id string, c httpapi.Consistency) (*fsm.Task, error) {
	if c == httpapi.Linearizable || c == httpapi.Stale {
		if err := t.refresh(ctx, c); err != nil {
			return nil, err
		}
		return t.State.Task(id)
	}
	own := t.ownState(ctx)
	task, err := t.State.Task(id)
	switch {
	case errors.Is(err, fsm.ErrNotFound):
		return t.fromLeader(ctx, methodTask, id)
	case err != nil || task.Status.Final() && own.trusts(task):
		return task, err
	case own.leads:
		return t.withDetails(task), nil
	}
	quick, cancel := context.WithTimeout(ctx, FreshTimeout)
	defer cancel()
	fresh, err := t.tryLeader(quick, methodTask, id)
	switch {
	case err == nil || errors.Is(err, fsm.ErrNotFound):
		return fresh, err
	case !task.Status.Final() && !own.behind:
		return task, nil // at worst, the caller has to ask again
	}
	if err := t.catchUpOrSettle(ctx, own.needs); err != nil {
		return nil, err
	}
	if task, err = t.State.Task(id); errors.Is(err, fsm.ErrNotFound) { // its id may have been used again
		return t.fromLeader(ctx, methodTask, id)
	}
	return task, err
}

// fromLeader gets a task from the leader. method is methodTask or methodWait. If there is no
// leader, it waits for one.
func (t *Tasks) fromLeader(ctx context.Context, method, id string) (*fsm.Task, error) {
	for {
		changed := t.Cluster.LeaderChanged()
		task, err := t.tryLeader(ctx, method, id)
		if err == nil || errors.Is(err, fsm.ErrNotFound) {
			return task, err
		}
		if !loops.WaitEither(ctx, changed, time.After(RetryLeader)) {
			return nil, fsm.ErrNoLeader
		}
	}
}

func (t *Tasks) tryLeader(ctx context.Context, method, id string) (*fsm.Task, error) {
	answer, err := t.Cluster.CallLeader(ctx, method, []byte(id))
	if errors.Is(err, fsm.ErrNotFound) {
		return nil, fsm.ErrNotFound
	}
	if err != nil {
		return nil, err
	}
	task := new(fsm.Task)
	if err := task.UnmarshalVT(answer); err != nil {
		return nil, fmt.Errorf("decode task: %w", err)
	}
	return task, t.names.fetch(ctx, task)
}

// localTask returns the record of a task if this node leads, and fsm.ErrNoLeader otherwise.
func (t *Tasks) localTask(ctx context.Context, id string) (*fsm.Task, error) {
	if !t.Cluster.IsLeader() {
		return nil, fsm.ErrNoLeader
	}
	task, err := t.State.Task(id)
	if err == nil {
		return t.withDetails(task), nil
	}
	if !errors.Is(err, fsm.ErrNotFound) {
		return nil, err
	}
	// Another node may lead by now and have newer entries, so ask a majority before answering that
	// there is no such task.
	index, err := t.Cluster.ReadIndex(ctx)
	if err != nil || t.State.WaitApplied(ctx, index) != nil {
		return nil, fsm.ErrNoLeader
	}
	return t.State.Task(id)
}

// withDetails adds what only the leader knows: the progress of the current attempt, or why the task
// has not started yet or stays on a silent node.
func (t *Tasks) withDetails(task *fsm.Task) *fsm.Task {
	if task.Status == fsm.Status_STARTED && task.Parts == nil {
		if p := t.Scheduler.Progress(fsm.Key(task.Key), task.Attempt); p != nil {
			task = task.WithProgress(p)
		}
	}
	if e := t.Scheduler.Explain(task); e != nil {
		if t.PoolFailure != nil && e.Nodes != nil { // it waits for a node
			if failure := t.PoolFailure(task); failure != "" {
				e.Reason += "; " + failure
			}
		}
		explained := task.WithExplanation(e)
		explained.Progress = task.Progress
		return explained
	}
	return task
}

// localWait waits until a task is finished. Like localTask, it works only on the leader.
func (t *Tasks) localWait(ctx context.Context, id string) (*fsm.Task, error) {
	if _, err := t.localTask(ctx, id); err != nil {
		return nil, err
	}
	return t.State.WaitFinished(ctx, id)
}

// Wait waits until a task is finished. If ctx ends first, or the node shuts down, it returns the
// latest record. It watches this node's state and asks the leader, which knows the result sooner.
func (t *Tasks) Wait(ctx context.Context, id string) (*fsm.Task, error) {
	own := t.ownState(ctx)
	if task, err := t.State.Task(id); err == nil && task.Status.Final() {
		if own.trusts(task) {
			return task, nil
		}
		if task, err := t.latest(ctx, id); err == nil && task.Status.Final() {
			return task, nil
		}
	}
	waitCtx, cancel := context.WithCancel(ctx)
	defer cancel()
	defer context.AfterFunc(t.Accepting, cancel)()
	if t.Cluster.IsLeader() {
		task, err := t.localWait(waitCtx, id)
		if err == nil || errors.Is(err, fsm.ErrNotFound) {
			return task, err
		}
		return t.latest(ctx, id)
	}
	type answer struct {
		task *fsm.Task
		err  error
	}
	answers := make(chan answer, 2)
	go func() {
		task, err := t.State.WaitFinished(waitCtx, id)
		if err == nil && own.trusts(task) {
			answers <- answer{task, nil}
		}
	}()
	go func() {
		task, err := t.fromLeader(waitCtx, methodWait, id)
		if err == nil || errors.Is(err, fsm.ErrNotFound) {
			answers <- answer{task, err}
		}
	}()
	select {
	case a := <-answers:
		return a.task, a.err
	case <-waitCtx.Done():
		return t.latest(ctx, id)
	}
}

// latest returns the latest record of a task, even if ctx has ended.
func (t *Tasks) latest(ctx context.Context, id string) (*fsm.Task, error) {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), latestTimeout)
	defer cancel()
	return t.Task(ctx, id, httpapi.Default)
}

// List returns tasks. Unless c is Stale, the first page includes every change that the leader
// confirmed before the call.
func (t *Tasks) List(ctx context.Context, f fsm.Filter, c httpapi.Consistency) (fsm.Page, error) {
	if err := t.refreshPage(ctx, c, f.Cursor); err != nil {
		return fsm.Page{}, err
	}
	return t.State.List(f)
}

// maxCounts is how many requests can count or group tasks at the same time. Each may read 200,000 records, so
// many of them would slow down the rest of the node.
const maxCounts = 2

// Count counts tasks. It is as fresh as the first page of List.
func (t *Tasks) Count(ctx context.Context, f fsm.Filter, c httpapi.Consistency) (fsm.StatusCounts, error) {
	return scan(ctx, t, c, func() (fsm.StatusCounts, error) { return t.State.Count(f) })
}

// Failures groups failed tasks by their cause. It is as fresh as the first page of List.
func (t *Tasks) Failures(ctx context.Context, f fsm.Filter, c httpapi.Consistency) (fsm.Failures, error) {
	return scan(ctx, t, c, func() (fsm.Failures, error) { return t.State.Failures(f) })
}

// scan waits until the state is fresh enough, and until fewer than maxCounts other calls of scan are running.
// Then it calls read.
func scan[R any](ctx context.Context, t *Tasks, c httpapi.Consistency, read func() (R, error)) (result R, err error) {
	if err := t.refresh(ctx, c); err != nil {
		return result, err
	}
	if err := t.counts.Acquire(ctx, 1); err != nil {
		return result, fmt.Errorf("wait for other requests that count tasks: %w", err)
	}
	defer t.counts.Release(1)
	return read()
}

// NodeName returns the name of a node, "" if there is no such node.
func (t *Tasks) NodeName(number uint32) string { return t.names.get(number) }

// Counts counts the tasks that this node knows.
func (t *Tasks) Counts() fsm.Counts { return t.State.Counts() }

// nodeNames finds the names of nodes by their numbers. A record from the leader may refer to a node
// that this node's own state does not contain yet.
type nodeNames struct {
	state      interface{ Node(number uint32) *fsm.Node }
	callLeader func(ctx context.Context, method string, body []byte) ([]byte, error)

	fetched sync.Map // names from the leader, by number
}

// get returns the name of a node, "" if it is unknown.
func (n *nodeNames) get(number uint32) string {
	if node := n.state.Node(number); node != nil {
		return node.Name
	}
	name, _ := n.fetched.Load(number)
	text, _ := name.(string)
	return text
}

// fetch asks the leader for the names that a task's record needs and that are unknown here.
func (n *nodeNames) fetch(ctx context.Context, t *fsm.Task) error {
	numbers := []uint32{t.NodeBoot.GetNode()}
	for _, p := range t.PastAttempts {
		numbers = append(numbers, p.Node)
	}
	for _, number := range numbers {
		if number == 0 || n.get(number) != "" {
			continue
		}
		name, err := n.callLeader(ctx, methodName, binary.BigEndian.AppendUint32(nil, number))
		if err != nil {
			return err
		}
		n.fetched.Store(number, string(name))
	}
	return nil
}
