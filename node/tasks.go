package node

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
	"pytasks/fsm/results"
	"pytasks/httpapi"
	"pytasks/node/internal/light"
	"pytasks/node/storage"
)

// taskAPI implements httpapi.Tasks. Writes go through the queue. Reads are answered from this
// node's state if it is recent enough, and by the leader otherwise.
type taskAPI struct {
	*storage.Queue
	link   *link
	leader *leader
	state  *fsm.State
	names  *nodeNames
	counts *semaphore.Weighted // see maxCounts
	// accepting ends when the node stops accepting requests. Waiting requests return then.
	accepting context.Context
}

// freshTimeout bounds how long a read waits for newer data from the leader.
const freshTimeout = 500 * time.Millisecond

// Task returns the record of a task.
func (t *taskAPI) Task(ctx context.Context, id string, c httpapi.Consistency) (*fsm.Task, error) {
	task, err := t.record(ctx, id, c)
	if err != nil || c == httpapi.Stale {
		return task, err
	}
	return t.withProgress(ctx, task), nil
}

// record is Task without what only the node that runs the task knows.
func (t *taskAPI) record(ctx context.Context, id string, c httpapi.Consistency) (*fsm.Task, error) {
	if c == httpapi.Linearizable {
		if err := t.link.CatchUp(ctx); err != nil {
			return nil, err
		}
		return t.state.Task(id)
	}
	task, err := t.state.Task(id)
	switch {
	case c == httpapi.Stale:
		return task, err
	case errors.Is(err, fsm.ErrNotFound):
		return t.fromLeader(ctx, methodTask, id)
	case err != nil || task.Status.Final():
		return task, err
	case t.link.cluster.IsLeader():
		return t.leader.withDetails(task), nil
	}
	// The leader may know a newer status. If it does not answer, this node's record is good enough.
	ctx, cancel := context.WithTimeout(ctx, freshTimeout)
	defer cancel()
	if fresh, err := t.tryLeader(ctx, methodTask, id); err == nil {
		return fresh, nil
	}
	return task, nil
}

// fromLeader gets a task from the leader. method is methodTask or methodWait. If there is no
// leader, it waits for one.
func (t *taskAPI) fromLeader(ctx context.Context, method, id string) (*fsm.Task, error) {
	for {
		changed := t.link.cluster.LeaderChanged()
		task, err := t.tryLeader(ctx, method, id)
		if err == nil || errors.Is(err, fsm.ErrNotFound) {
			return task, err
		}
		select {
		case <-changed:
		case <-time.After(retryLeader):
		case <-ctx.Done():
			return nil, fsm.ErrNoLeader
		}
	}
}

func (t *taskAPI) tryLeader(ctx context.Context, method, id string) (*fsm.Task, error) {
	answer, err := t.link.cluster.CallLeader(ctx, method, []byte(id))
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

// Wait waits until a task is finished. If ctx ends first, or the node shuts down, it returns the
// latest record. It watches this node's state and asks the leader, which knows the result sooner.
func (t *taskAPI) Wait(ctx context.Context, id string) (*fsm.Task, error) {
	if task, err := t.state.Task(id); err == nil && task.Status.Final() {
		return task, nil
	}
	waitCtx, cancel := context.WithCancel(ctx)
	defer cancel()
	defer context.AfterFunc(t.accepting, cancel)()
	if t.link.cluster.IsLeader() {
		task, err := t.leader.localWait(waitCtx, id)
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
		task, err := t.state.WaitFinished(waitCtx, id)
		if err == nil {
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
func (t *taskAPI) latest(ctx context.Context, id string) (*fsm.Task, error) {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), time.Second)
	defer cancel()
	return t.Task(ctx, id, httpapi.Default)
}

// List returns tasks. Unless c is Stale, the first page includes every change that the leader
// confirmed before the call.
func (t *taskAPI) List(ctx context.Context, f fsm.Filter, c httpapi.Consistency) (fsm.Page, error) {
	if c != httpapi.Default || f.Cursor == "" {
		if err := t.refresh(ctx, c); err != nil {
			return fsm.Page{}, err
		}
	}
	return t.state.List(f)
}

// maxCounts is how many requests can count or group tasks at the same time. Each may read 200,000 records, so
// many of them would slow down the rest of the node.
const maxCounts = 2

// Count counts tasks. It is as fresh as the first page of List.
func (t *taskAPI) Count(ctx context.Context, f fsm.Filter, c httpapi.Consistency) (fsm.StatusCounts, error) {
	return scan(ctx, t, c, func() (fsm.StatusCounts, error) { return t.state.Count(f) })
}

// Failures groups failed tasks by their cause. It is as fresh as the first page of List.
func (t *taskAPI) Failures(ctx context.Context, f fsm.Filter, c httpapi.Consistency) (fsm.Failures, error) {
	return scan(ctx, t, c, func() (fsm.Failures, error) { return t.state.Failures(f) })
}

// scan waits until the state is fresh enough, and until fewer than maxCounts other calls of scan are running.
// Then it calls read.
func scan[R any](ctx context.Context, t *taskAPI, c httpapi.Consistency, read func() (R, error)) (result R, err error) {
	if err := t.refresh(ctx, c); err != nil {
		return result, err
	}
	if err := t.counts.Acquire(ctx, 1); err != nil {
		return result, fmt.Errorf("wait for other requests that count tasks: %w", err)
	}
	defer t.counts.Release(1)
	return read()
}

// refresh waits until this node's state is fresh enough for c.
func (t *taskAPI) refresh(ctx context.Context, c httpapi.Consistency) error {
	switch c {
	case httpapi.Linearizable:
		return t.link.CatchUp(ctx)
	case httpapi.Default:
		_ = t.followLeader(ctx) // after a timeout, slightly old data is fine
	}
	return nil
}

// followLeader waits until this node has applied everything that the leader has applied, for at
// most freshTimeout. Followers learn about commits up to 200 ms late. Unlike CatchUp, followLeader
// does not ask a majority, so the answer may come from a leader that has just been replaced and
// does not know it yet. The error is fsm.ErrNoLeader if no leader has answered.
func (t *taskAPI) followLeader(ctx context.Context) error {
	if t.link.cluster.IsLeader() {
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, freshTimeout)
	defer cancel()
	answer, err := t.link.cluster.CallLeader(ctx, methodAppliedIndex, nil)
	if err != nil || len(answer) != 8 {
		return fsm.ErrNoLeader
	}
	return t.state.WaitApplied(ctx, binary.BigEndian.Uint64(answer))
}

// NodeName returns the name of a node, "" if there is no such node.
func (t *taskAPI) NodeName(number uint32) string { return t.names.get(number) }

// Counts counts the tasks that this node knows.
func (t *taskAPI) Counts() fsm.Counts { return t.state.Counts() }

// nodeNames finds the names of nodes by their numbers. A record from the leader may refer to a node
// that this node's own state does not contain yet.
type nodeNames struct {
	state     interface{ Node(number uint32) *fsm.Node }
	askLeader func(ctx context.Context, number []byte) (name []byte, err error)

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
		name, err := n.askLeader(ctx, binary.BigEndian.AppendUint32(nil, number))
		if err != nil {
			return err
		}
		n.fetched.Store(number, string(name))
	}
	return nil
}

// stepResults implements executor.Results.
type stepResults struct {
	link   *link
	reader results.Reader
}

// Args returns the arguments of a task with results in place of the references to them; see executor.Results.
func (r *stepResults) Args(
	ctx context.Context, index uint64, t *fsm.Task, args []byte, limit int,
) (*results.Filled, error) {
	if r.link.state.IsExcerpt() {
		remote := r.reader
		remote.State = light.NewReader(ctx, r.link.cluster, index)
		return remote.Args(ctx, t, args, limit)
	}
	if err := r.link.state.WaitApplied(ctx, index); err != nil {
		return nil, err
	}
	return r.reader.Args(ctx, t, args, limit)
}

// Stack returns the current stack trace of a running task; see httpapi.Tasks.
func (t *taskAPI) Stack(ctx context.Context, id string) (stack []byte, task *fsm.Task, err error) {
	for {
		task, err = t.record(ctx, id, httpapi.Default)
		if err != nil || task.Status != fsm.Status_STARTED || task.Parts != nil {
			return nil, task, err
		}
		part, err := t.runningPart(methodStack)(ctx, task, 0, 0)
		switch {
		case errors.Is(err, cluster.ErrNoMethod):
			return nil, task, fsm.ErrUpgradeNeeded
		case err == nil || errors.Is(err, fsm.ErrNoStack):
			return part.output, task, err
		}
		// The attempt may have just ended, or its node may be lost. Then the task soon has another
		// status.
		if t.pauseReading(ctx) != nil {
			return nil, task, &codedError{"busy", fmt.Sprintf(
				"Node %s, which runs the task, does not answer. Try again later.", t.NodeName(task.NodeBoot.GetNode()),
			)}
		}
	}
}
