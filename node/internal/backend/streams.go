package backend

import (
	"cmp"
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"pytasks/fsm"
	"pytasks/httpapi"
	"pytasks/node/internal/loops"
)

const (
	// streamPulse is how often a stream shows that it is alive.
	streamPulse = 5 * time.Second
	// cutOffAfter is how long a node may be without a leader before its streams end. Electing a new
	// leader takes less.
	cutOffAfter = 10 * time.Second
	// arrivalTime is how long to wait for tasks that another node has just confirmed. Most of them
	// reach this node in that time.
	arrivalTime = 250 * time.Millisecond
	// maxAsked is the largest number of unfinished tasks for which a stream asks the leader. While there
	// are more, some finish all the time, and each new log entry also tells this node quickly which
	// earlier entries are committed.
	maxAsked = 256
	// maxAnswer is the size, in bytes, at which the leader adds no more tasks to an answer.
	maxAnswer = 1 << 20
)

// WaitEach passes each task to out once it is finished; see httpapi.Tasks. Like Wait, it watches
// this node's state, so that a change of leader does not interrupt it, and asks the leader, which
// knows the results sooner.
func (t *Tasks) WaitEach(ctx context.Context, ids []string, out httpapi.TaskReceiver) error {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	s := &taskStream{
		Tasks: t, out: out, watch: t.State.WatchFinished(), ids: ids, left: make(map[string]struct{}, len(ids)),
		hidden: map[string]bool{}, own: t.ownState(ctx),
	}
	defer s.watch.Close()
	if r, ok := out.(interface{ WaitsForMissing() bool }); ok {
		s.patient = r.WaitsForMissing()
	}
	for _, id := range ids {
		s.left[id] = struct{}{}
	}
	if err := s.look(ctx, false); err != nil {
		return err
	}
	pulse := time.Tick(streamPulse)
	lastLeader := time.Now()
	var newer chan error            // the answer of awaitNewer; nil if it is not running
	var fromLeader chan []*fsm.Task // the answer of finishedAtLeader; nil if it is not running
	var checked chan error          // the answer of check; nil if it has not begun
	catchUp := false                // the argument of awaitNewer
	for {
		if err := out.Flush(); err != nil || len(s.left) == 0 {
			return err
		}
		if s.missing && newer == nil {
			newer = make(chan error, 1)
			go func() { newer <- t.awaitNewer(ctx, catchUp) }()
		}
		if s.doubts && checked == nil {
			checked = make(chan error, 1)
			go func() { checked <- s.check(ctx) }()
		}
		if fromLeader == nil && len(s.left) <= maxAsked && !t.Cluster.IsLeader() {
			fromLeader = make(chan []*fsm.Task, 1)
			ids := slices.DeleteFunc(slices.Collect(maps.Keys(s.left)), func(id string) bool { return s.hidden[id] })
			go func() { fromLeader <- t.finishedAtLeader(ctx, ids) }()
		}
		var err error
		select {
		case <-s.watch.Ready():
			err = s.lookAtChanged(ctx)
		case tasks := <-fromLeader:
			fromLeader = nil
			for _, task := range tasks {
				if err == nil {
					err = s.pass(ctx, task)
				}
			}
		case err = <-newer:
			newer = nil
			if err == nil {
				err = s.look(ctx, catchUp)
				catchUp = !catchUp
			}
		case err = <-checked:
			if s.checked = true; err == nil {
				err = s.look(ctx, false)
			}
		case <-pulse:
			if _, known := t.Cluster.Leader(); known {
				lastLeader = time.Now()
			} else if time.Since(lastLeader) > cutOffAfter {
				err = fsm.ErrNoLeader
			}
		case <-ctx.Done():
			err = context.Cause(ctx)
		case <-t.Accepting.Done():
			err = fsm.ErrNoLeader
		}
		if err != nil {
			return err
		}
	}
}

// awaitNewer waits until this node probably has the tasks that another node has just accepted. With
// catchUp, it certainly has them. But CatchUp writes a log entry, so WaitEach first tries without it.
func (t *Tasks) awaitNewer(ctx context.Context, catchUp bool) error {
	if catchUp {
		return t.Cluster.CatchUp(ctx)
	}
	if !loops.Sleep(ctx, arrivalTime) {
		return context.Cause(ctx)
	}
	return nil
}

// taskStream is the state of one WaitEach.
type taskStream struct {
	*Tasks
	out     httpapi.TaskReceiver
	watch   *fsm.FinishWatch
	ids     []string            // of all tasks
	left    map[string]struct{} // ids of the tasks that out has not received yet
	missing bool                // this node has no record of some of them

	own     ownState // when the stream began
	doubts  bool     // it has held back a record that own does not trust
	checked bool     // the state has caught up since, so all its records count

	patient bool // it waits for tasks that do not exist yet, or that the caller may not see
	// hidden has the ids of the latter. The leader is not asked for them, because it would answer at once
	// each time.
	hidden map[string]bool
}

// look passes on the tasks that are finished, and watches the others. If this node has caught up,
// tasks without a record do not exist.
func (s *taskStream) look(ctx context.Context, caughtUp bool) error {
	s.missing = false
	for _, id := range s.ids {
		if _, ok := s.left[id]; !ok {
			continue
		}
		if s.patient {
			if err := s.lookByID(ctx, id); err != nil {
				return err
			}
			continue
		}
		k, ok, err := s.State.KeyOf(id)
		if err != nil {
			return err
		}
		var task *fsm.Task
		if ok {
			s.watch.Add(k) // before reading the record, so that no change is missed
			if task, err = s.State.TaskByKey(k); err != nil {
				return err
			}
		}
		switch {
		case task != nil && task.ID() == id:
			err = s.passOwn(ctx, task)
		case caughtUp:
			delete(s.left, id)
			err = s.out.NotFound(id)
		default:
			s.missing = true
		}
		if err != nil {
			return err
		}
	}
	return nil
}

// lookByID passes on the task with an id if it exists and is finished. Otherwise it watches the id.
func (s *taskStream) lookByID(ctx context.Context, id string) error {
	s.watch.AddID(id) // before reading the record, so that no change is missed
	task, err := s.State.Task(id)
	if errors.Is(err, fsm.ErrNotFound) {
		return nil
	}
	if err != nil {
		return err
	}
	return s.passOwn(ctx, task)
}

// lookAtChanged passes on the tasks that have finished since the last call.
func (s *taskStream) lookAtChanged(ctx context.Context) error {
	for _, id := range s.watch.ChangedIDs() {
		if err := s.lookByID(ctx, id); err != nil {
			return err
		}
	}
	for _, k := range s.watch.Changed() {
		task, err := s.State.TaskByKey(k)
		switch {
		case err != nil:
			return err
		case task == nil: // its record may have been removed since
			s.missing = true
		default:
			if err := s.passOwn(ctx, task); err != nil {
				return err
			}
		}
	}
	return nil
}

// passOwn is pass for a record from this node's state.
func (s *taskStream) passOwn(ctx context.Context, task *fsm.Task) error {
	if !s.checked && !s.own.trusts(task) {
		s.doubts = true
		return nil
	}
	return s.pass(ctx, task)
}

// check waits until the state has the writes from before the stream began. One check serves all tasks.
func (s *taskStream) check(ctx context.Context) error {
	if s.followLeader(ctx) == nil {
		return nil
	}
	err := s.catchUpOrSettle(ctx, s.own.needs)
	return cmp.Or(context.Cause(ctx), err)
}

// pass passes on a task if it is finished, or if the caller may not see it.
func (s *taskStream) pass(ctx context.Context, task *fsm.Task) error {
	// A slow client may take minutes to receive many tasks.
	switch {
	case ctx.Err() != nil:
		return context.Cause(ctx)
	case s.Accepting.Err() != nil:
		return fsm.ErrNoLeader
	}
	id := task.ID()
	if _, ok := s.left[id]; !ok {
		return nil
	}
	switch visible := s.out.MaySee(task); {
	case !visible && s.patient:
		s.hidden[id] = true
	case !visible:
		delete(s.left, id)
		return s.out.NotFound(id)
	case task.Status.Final():
		delete(s.left, id)
		return s.out.Finished(task)
	}
	return nil
}

// finishedAtLeader waits until the leader knows that at least one of several tasks is finished, and
// returns those that are. If it cannot ask the leader, it returns nothing after a moment.
func (t *Tasks) finishedAtLeader(ctx context.Context, ids []string) []*fsm.Task {
	answer, err := t.Cluster.CallLeader(ctx, methodWaitAny, []byte(strings.Join(ids, "\n")))
	var tasks []*fsm.Task
	if err == nil {
		tasks, err = decodeTasks(answer)
	}
	for _, task := range tasks {
		if err == nil {
			err = t.names.fetch(ctx, task)
		}
	}
	if err == nil {
		return tasks
	}
	loops.Sleep(ctx, RetryLeader)
	return nil
}

// handleWaitAny waits until at least one of several tasks is finished, and answers with those that are,
// up to about maxAnswer bytes. Like localTask, it works only on the leader.
func (t *Tasks) handleWaitAny(ctx context.Context, _ string, body []byte) ([]byte, error) {
	if !t.Cluster.IsLeader() {
		return nil, fsm.ErrNoLeader
	}
	ids := strings.Split(string(body), "\n")
	watch := t.State.WatchFinished()
	defer watch.Close()
	for _, id := range ids {
		watch.AddID(id)
	}
	for {
		var finished []*fsm.Task
		size := 0
		for _, id := range ids {
			task, err := t.State.Task(id)
			if errors.Is(err, fsm.ErrNotFound) {
				continue
			}
			if err != nil {
				return nil, err
			}
			if task.Status.Final() && size < maxAnswer {
				finished = append(finished, task)
				size += task.SizeVT()
			}
		}
		if len(finished) > 0 {
			return encodeTasks(finished)
		}
		if !loops.Wait(ctx, watch.Ready()) {
			return nil, context.Cause(ctx)
		}
		ids = watch.ChangedIDs()
	}
}

// encodeTasks writes each task after its size.
func encodeTasks(tasks []*fsm.Task) (b []byte, err error) {
	for _, task := range tasks {
		record, err := task.MarshalVT()
		if err != nil {
			return nil, err
		}
		b = append(binary.AppendUvarint(b, uint64(len(record))), record...)
	}
	return b, nil
}

func decodeTasks(b []byte) (tasks []*fsm.Task, err error) {
	for len(b) > 0 {
		size, n := binary.Uvarint(b)
		if n <= 0 || size > uint64(len(b)-n) {
			return nil, errors.New("decode tasks: the answer is cut off")
		}
		task := new(fsm.Task)
		if err := task.UnmarshalVT(b[n : n+int(size)]); err != nil {
			return nil, fmt.Errorf("decode task: %w", err)
		}
		tasks, b = append(tasks, task), b[n+int(size):]
	}
	return tasks, nil
}
