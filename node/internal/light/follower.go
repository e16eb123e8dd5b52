package light

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"log/slog"
	"sync"
	"time"

	"pytasks/fsm"
	"pytasks/node/internal/loops"
)

// retryPause is how soon a node asks the same leader again after an error.
const retryPause = 50 * time.Millisecond

// Cluster is what a Follower needs of cluster.Cluster.
type Cluster interface {
	IsLight() bool
	Leader() (id string, known bool)
	LeaderChanged() <-chan struct{} // also when IsLight changes
	ReadIndex(context.Context) (uint64, error)
	Call(ctx context.Context, id, method string, body []byte) ([]byte, error)
	CallLeader(ctx context.Context, method string, body []byte) ([]byte, error)
}

// Executor runs the tasks of this node; see executor.Executor.
type Executor interface {
	AcceptNotice(*fsm.AssignmentNotice)
	Observe(fsm.Changes)
	Resync(index uint64, assigned []*fsm.Task)
}

// Follower keeps the state and the executor up to date for as long as this node is light.
type Follower struct {
	Cluster  Cluster
	State    *fsm.State
	Executor Executor
	Logger   *slog.Logger
	Fatal    func(error) // stops the node
}

// Run follows the leader while this node is light, and switches the state to the node's own log when it no
// longer is. It returns when ctx ends.
func (f *Follower) Run(ctx context.Context) error {
	for ctx.Err() == nil {
		leader, _ := f.Cluster.Leader()
		light := f.Cluster.IsLight()
		period, end := context.WithCancel(ctx)
		var work sync.WaitGroup
		if !light {
			work.Go(func() { _ = f.State.EndExcerpt(period) }) // if it is interrupted, the next period goes on
		} else if leader != "" {
			work.Go(func() { f.follow(period, leader) })
			work.Go(func() { f.hurry(period, leader) })
		}
		f.awaitChange(ctx, leader, light)
		end()
		work.Wait()
	}
	return nil
}

// awaitChange waits until there is another leader, or this node has another role.
func (f *Follower) awaitChange(ctx context.Context, leader string, light bool) {
	for ctx.Err() == nil {
		changed := f.Cluster.LeaderChanged()
		if now, _ := f.Cluster.Leader(); now != leader || f.Cluster.IsLight() != light {
			return
		}
		loops.Wait(ctx, changed)
	}
}

// hurry asks for an update whenever something on this node waits for a later index.
func (f *Follower) hurry(ctx context.Context, leader string) {
	for loops.Wait(ctx, f.State.Awaited()) {
		_, _ = f.Cluster.Call(ctx, leader, methodHurry, nil) // after an error, follow begins a new session
	}
}

func (f *Follower) follow(ctx context.Context, leader string) {
	for {
		err := f.session(ctx, leader)
		if errors.Is(err, fsm.ErrOldUpdate) && f.isAhead(ctx) {
			f.Fatal(errors.New("the cluster has lost changes that this node has seen, because disks went back to " +
				"older copies: start this node again, with an empty data directory if this error repeats"))
			return
		}
		if !loops.Sleep(ctx, retryPause) {
			return
		}
		f.Logger.Debug("updates from the leader were interrupted", "err", err)
	}
}

// isAhead reports whether this node has seen more than the cluster has committed. It could then not tell new
// assignments from old ones.
func (f *Follower) isAhead(ctx context.Context) bool {
	seen := f.State.Applied()
	index, err := f.Cluster.ReadIndex(ctx)
	return err == nil && index < seen
}

// session applies updates until there is an error.
func (f *Follower) session(ctx context.Context, leader string) error {
	ticket := binary.BigEndian.AppendUint64(nil, 0)
	var received []byte
	for {
		answer, err := f.Cluster.Call(ctx, leader, methodFollow, ticket)
		if err != nil {
			return err
		}
		if len(answer) < 9 {
			return fmt.Errorf("answer has %d bytes, want at least 9", len(answer))
		}
		copy(ticket, answer)
		if received = append(received, answer[9:]...); answer[8] == 1 {
			continue
		}
		u, err := fsm.DecodeUpdate(received)
		if err == nil {
			err = f.State.ApplyUpdate(u, func() { f.deliver(u) })
		}
		if err != nil {
			return err
		}
		received = nil
	}
}

// deliver tells the executor about the tasks in an update. They start once the state shows its records.
func (f *Follower) deliver(u *fsm.Update) {
	if len(u.Ended) > 0 {
		ended := fsm.Changes{Index: u.Index}
		for _, t := range u.Ended {
			ended.Tasks = append(ended.Tasks, fsm.Change{Old: t, New: &fsm.Task{Key: t.Key, Status: fsm.Status_PENDING}})
		}
		f.Executor.Observe(ended)
	}
	f.Executor.AcceptNotice(&fsm.AssignmentNotice{Index: u.Index, EnvIndex: u.Index, Tasks: u.Started})
	if u.Complete {
		f.Executor.Resync(u.Index, u.Started)
	}
}
