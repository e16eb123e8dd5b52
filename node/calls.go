package node

import (
	"context"
	"encoding/binary"
	"fmt"
	"slices"
	"strings"

	"pytasks/cluster"
	"pytasks/fsm"
	"pytasks/node/executor"
)

// Methods that nodes call on each other: arguments -> result. The names never change.
const (
	methodDo           = "do"        // Batch -> Outcomes, on the leader
	methodTask         = "task"      // id -> Task, on the leader
	methodWait         = "wait"      // id -> Task, once it is finished, on the leader
	methodWaitAny      = "waitany"   // ids, one a line -> tasks, once any is finished, on the leader
	methodName         = "name"      // number of a node -> its name, on the leader
	methodHeartbeat    = "heartbeat" // Heartbeat -> index that the leader has applied, on the leader
	methodNotice       = "nudge"     // AssignmentNotice -> nothing, on any node
	methodStepDown     = "stepdown"  // nothing -> id of the next leader, on the leader
	methodWaitApplied  = "apply"     // log index -> nothing, once the node has applied it, on any node
	methodAppliedIndex = "applied"   // nothing -> index that the leader has applied, on the leader
	methodEnvIndex     = "envindex"  // nothing -> index of the last change of a variable, on the leader
	methodLog          = "log"       // logRequest -> part of an attempt's log, on the node that runs it
	methodItems        = "items"     // logRequest -> part of what an attempt has yielded, on the node that runs it
	methodReport       = "report"    // nothing -> report, on any node
	methodStack        = "stack"     // logRequest -> stack trace of an attempt, on the node that runs it
	methodProgress     = "progress"  // logRequest -> Progress of an attempt, on the node that runs it
)

// calls answers calls from other nodes.
type calls struct {
	link   *link
	leader *leader
	exec   *executor.Executor
	report *reporter
}

// handlers returns the functions that answer, by method.
func (c *calls) handlers() map[string]cluster.Handler {
	return map[string]cluster.Handler{
		methodDo: func(ctx context.Context, from string, body []byte) ([]byte, error) {
			b := new(fsm.Batch)
			if err := b.UnmarshalVTUnsafe(body); err != nil {
				return nil, fmt.Errorf("decode commands: %w", err)
			}
			registers := func(c *fsm.Command) bool { return c.GetNodeUp() != nil }
			if slices.ContainsFunc(b.Commands, registers) && !c.link.cluster.IsMember(from) {
				return nil, fsm.ErrNoLeader // it was removed, but does not know that yet
			}
			outs, err := c.leader.sched.Do(ctx, b.Commands)
			if err != nil {
				return nil, err
			}
			return (&fsm.Outcomes{Outcomes: outs}).MarshalVT()
		},
		methodTask: func(ctx context.Context, _ string, body []byte) ([]byte, error) {
			t, err := c.leader.localTask(ctx, string(body))
			if err != nil {
				return nil, err
			}
			return t.MarshalVT()
		},
		methodWait: func(ctx context.Context, _ string, body []byte) ([]byte, error) {
			t, err := c.leader.localWait(ctx, string(body))
			if err != nil {
				return nil, err
			}
			return t.MarshalVT()
		},
		methodWaitAny: func(ctx context.Context, _ string, body []byte) ([]byte, error) {
			tasks, err := c.leader.localWaitAny(ctx, strings.Split(string(body), "\n"))
			if err != nil {
				return nil, err
			}
			return encodeTasks(tasks)
		},
		methodName: func(_ context.Context, _ string, body []byte) ([]byte, error) {
			if !c.link.cluster.IsLeader() {
				return nil, fsm.ErrNoLeader
			}
			if len(body) != 4 {
				return nil, fmt.Errorf("node number has %d bytes, want 4", len(body))
			}
			return []byte(c.link.state.Node(binary.BigEndian.Uint32(body)).GetName()), nil
		},
		methodHeartbeat: func(_ context.Context, from string, body []byte) ([]byte, error) {
			h := new(fsm.Heartbeat)
			if err := h.UnmarshalVT(body); err != nil {
				return nil, fmt.Errorf("decode heartbeat: %w", err)
			}
			if err := c.leader.sched.Heartbeat(h); err != nil {
				return nil, err
			}
			return binary.BigEndian.AppendUint64(nil, c.link.noteHeartbeat(from, h)), nil
		},
		methodNotice: func(_ context.Context, _ string, body []byte) ([]byte, error) {
			n := new(fsm.AssignmentNotice)
			if err := n.UnmarshalVTUnsafe(body); err != nil {
				return nil, fmt.Errorf("decode notice: %w", err)
			}
			// A state that is being rebuilt may show too low a level, and the tasks could then not save checkpoints
			// or files. The log brings them when it has caught up.
			if c.link.state.Level() >= fsm.Level3 || c.report.registered() {
				c.exec.AcceptNotice(n)
			}
			return nil, nil
		},
		methodWaitApplied: func(ctx context.Context, _ string, body []byte) ([]byte, error) {
			if len(body) != 8 {
				return nil, fmt.Errorf("log index has %d bytes, want 8", len(body))
			}
			return nil, c.link.state.WaitApplied(ctx, binary.BigEndian.Uint64(body))
		},
		methodAppliedIndex: func(context.Context, string, []byte) ([]byte, error) {
			if !c.link.cluster.IsLeader() {
				return nil, fsm.ErrNoLeader
			}
			return binary.BigEndian.AppendUint64(nil, c.link.state.Applied()), nil
		},
		methodEnvIndex: func(ctx context.Context, _ string, _ []byte) ([]byte, error) {
			if err := c.link.CatchUp(ctx); err != nil { // a new leader may not have applied its log yet
				return nil, err
			}
			return binary.BigEndian.AppendUint64(nil, c.link.state.EnvIndex()), nil
		},
		methodStepDown: func(ctx context.Context, _ string, _ []byte) ([]byte, error) {
			id, err := c.link.stepDown(ctx)
			return []byte(id), err
		},
		methodLog:      func(ctx context.Context, _ string, body []byte) ([]byte, error) { return c.readLog(ctx, body) },
		methodItems:    func(ctx context.Context, _ string, body []byte) ([]byte, error) { return c.readItems(ctx, body) },
		methodReport:   c.report.handle,
		methodProgress: c.readProgress,
		methodStack:    func(ctx context.Context, _ string, body []byte) ([]byte, error) { return c.readStack(ctx, body) },
	}
}
