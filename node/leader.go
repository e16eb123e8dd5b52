package node

import (
	"cmp"
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"pytasks/cluster"
	"pytasks/fsm"
	"pytasks/scheduler"
)

// leader sends commands and heartbeats to the scheduler on the node that leads the cluster, which
// may be this node. It implements fsm.Log.
type leader struct {
	link  *link
	sched *scheduler.Scheduler // of this node
	fault fsm.Fault            // nil in production
}

// localTask returns the record of a task if this node leads, and fsm.ErrNoLeader otherwise.
func (l *leader) localTask(ctx context.Context, id string) (*fsm.Task, error) {
	if !l.link.cluster.IsLeader() {
		return nil, fsm.ErrNoLeader
	}
	t, err := l.link.state.Task(id)
	if err == nil {
		return l.withDetails(t), nil
	}
	if !errors.Is(err, fsm.ErrNotFound) {
		return nil, err
	}
	// Another node may lead by now and have newer entries, so ask a majority before answering that
	// there is no such task.
	index, err := l.link.cluster.ReadIndex(ctx)
	if err != nil {
		return nil, fsm.ErrNoLeader
	}
	if err := l.link.state.WaitApplied(ctx, index); err != nil {
		return nil, fsm.ErrNoLeader
	}
	return l.link.state.Task(id)
}

// withDetails adds what only the leader knows: the progress of the current attempt, or why the task
// has not started yet or stays on a silent node.
func (l *leader) withDetails(t *fsm.Task) *fsm.Task {
	if t.Status == fsm.Status_STARTED && t.Parts == nil {
		if p := l.sched.Progress(fsm.Key(t.Key), t.Attempt); p != nil {
			t = t.WithProgress(p)
		}
	}
	if e := l.sched.Explain(t); e != nil {
		explained := t.WithExplanation(e)
		explained.Progress = t.Progress
		return explained
	}
	return t
}

// localWait waits until a task is finished. Like localTask, it works only on the leader.
func (l *leader) localWait(ctx context.Context, id string) (*fsm.Task, error) {
	if _, err := l.localTask(ctx, id); err != nil {
		return nil, err
	}
	return l.link.state.WaitFinished(ctx, id)
}

// Do executes commands on the leader; see fsm.Log.
func (l *leader) Do(ctx context.Context, cmds []*fsm.Command) ([]*fsm.Outcome, error) {
	if l.link.cluster.IsLeader() {
		return l.sched.Do(ctx, cmds)
	}
	body, err := (&fsm.Batch{Commands: cmds}).MarshalVT()
	if err != nil {
		return nil, fmt.Errorf("encode commands: %w", err)
	}
	answer, err := l.link.cluster.CallLeader(ctx, methodDo, body)
	if err != nil {
		return nil, writeError(err)
	}
	_ = l.fault.At("link.forward.after")
	outs := new(fsm.Outcomes)
	if err := outs.UnmarshalVT(answer); err != nil {
		return nil, fmt.Errorf("decode outcomes: %w", err)
	}
	return outs.Outcomes, nil
}

// now returns the cluster's time in ms. If the scheduler cannot tell it (see Scheduler.Time), now returns the
// time of the newest log entry.
func (l *leader) now() int64 { return cmp.Or(l.sched.Time(), l.link.state.Now()) }

// heartbeat reports to the leader that this node is alive. It returns the log index that the leader
// has applied.
func (l *leader) heartbeat(ctx context.Context, h *fsm.Heartbeat) (index uint64, err error) {
	h.TimeMs, h.Load = l.sched.Time(), new(uint32(l.link.cluster.Load()))
	if l.link.cluster.IsLeader() {
		return l.link.noteHeartbeat(l.link.self, h), l.sched.Heartbeat(h)
	}
	body, err := h.MarshalVT()
	if err != nil {
		return 0, fmt.Errorf("encode heartbeat: %w", err)
	}
	answer, err := l.link.cluster.CallLeader(ctx, methodHeartbeat, body)
	if errors.Is(err, cluster.ErrUnknown) {
		l.link.cluster.DoubtLeader()
	}
	if err != nil {
		return 0, err
	}
	if len(answer) != 8 {
		return 0, fmt.Errorf("answer to heartbeat has %d bytes, want 8", len(answer))
	}
	return binary.BigEndian.Uint64(answer), nil
}

// CheckLevel refuses commands that not every node can apply yet, and names those nodes; see
// fsm.Log.
func (l *leader) CheckLevel(cmd *fsm.Command) error {
	// At the highest level of this release, all nodes can apply every command that this node
	// creates.
	if l.link.state.Level() == fsm.MaxLevel || l.link.state.CheckLevel(cmd) == nil {
		return nil
	}
	c := l.link.cluster
	text := explainLevel(buildVersion(), c.UpgradeStatus(), c.Members(), l.link.state.Nodes())
	return fsm.ErrUpgradeNeeded.WithMessage(text)
}

// explainLevel says which nodes must be upgraded before a request works, or when it will work.
func explainLevel(version string, u cluster.UpgradeStatus, members []cluster.Member, records []*fsm.Node) string {
	var blocking []string
	for _, m := range members {
		if !slices.Contains(u.BlockedBy, m.ID) {
			continue
		}
		status := "is down"
		i := slices.IndexFunc(records, func(n *fsm.Node) bool { return n.Id == m.ID })
		if i >= 0 && m.Status == cluster.Alive {
			status = "runs " + records[i].Version
		}
		blocking = append(blocking, m.Name+" "+status)
	}
	if len(blocking) > 0 {
		return fmt.Sprintf("this needs every node to run %s or a later release: %s",
			version, strings.Join(blocking, ", "))
	}
	return fmt.Sprintf("this works from %s on; until then the nodes can go back to the previous release "+
		"(--upgrade-delay)", u.RaiseAt.UTC().Format(time.RFC3339))
}
