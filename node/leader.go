package node

import (
	"cmp"
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync/atomic"
	"time"

	"pytasks/cluster"
	"pytasks/fsm"
	"pytasks/node/packs"
	"pytasks/scheduler"
)

// Methods that nodes call on each other: arguments -> result. The names never change. Package
// backend has those that serve the API.
const (
	methodDo          = "do"        // Batch -> Outcomes, on the leader
	methodHeartbeat   = "heartbeat" // Heartbeat -> see answerHeartbeat, on the leader
	methodNotice      = "nudge"     // AssignmentNotice -> nothing, on any node
	methodWaitApplied = "apply"     // log index -> nothing, once the node has applied it, on any node
	methodEnvIndex    = "envindex"  // nothing -> index of the last change of a variable, on the leader
)

// leader sends commands and heartbeats to the scheduler on the node that leads the cluster, which
// may be this node. It implements fsm.Log.
type leader struct {
	link  *link
	sched *scheduler.Scheduler // of this node
	fault fsm.Fault            // nil in production

	catalog    *packs.Catalog
	packs      *packs.Loader
	offers     packs.Offers
	diskBudget atomic.Int64 // the last known result of Scheduler.DiskBudget on a leader
}

// Do executes commands on the leader; see fsm.Log.
func (l *leader) Do(ctx context.Context, cmds []*fsm.Command) ([]*fsm.Outcome, error) {
	if l.link.IsLeader() {
		outs, err := l.sched.Do(ctx, cmds)
		if err == nil {
			l.link.confirmed.Note(cmds, l.link.state.Applied())
		}
		return outs, err
	}
	body, err := (&fsm.Batch{Commands: cmds}).MarshalVT()
	if err != nil {
		return nil, fmt.Errorf("encode commands: %w", err)
	}
	answer, err := l.link.CallLeader(ctx, methodDo, body)
	if err != nil {
		return nil, writeError(err)
	}
	_ = l.fault.At("link.forward.after")
	outs := new(fsm.Outcomes)
	if err := outs.UnmarshalVT(answer); err != nil {
		return nil, fmt.Errorf("decode outcomes: %w", err)
	}
	if outs.Index == 0 && l.link.confirmed.Counts(cmds) { // an older leader does not send it
		if outs.Index, err = l.link.ReadIndex(ctx); err != nil {
			return nil, fsm.ErrUnknown // the queue sends the commands again
		}
	}
	l.link.confirmed.Note(cmds, outs.Index)
	return outs.Outcomes, nil
}

// now returns the cluster's time in ms. If the scheduler cannot tell it (see Scheduler.Time), now returns the
// time of the newest log entry.
func (l *leader) now() int64 { return cmp.Or(l.sched.Time(), l.link.state.Now()) }

// heartbeat reports to the leader that this node is alive. It returns the log index that the leader
// has applied.
func (l *leader) heartbeat(ctx context.Context, h *fsm.Heartbeat) (index uint64, err error) {
	h.TimeMs, h.Load = l.sched.Time(), new(uint32(l.link.Load()))
	if l.link.IsLeader() {
		index, err = l.link.noteHeartbeat(l.link.self, h), l.sched.Heartbeat(h)
		l.accept(l.sched.DiskBudget(), l.scriptsFor(h)) // only here, to keep the answers to others cheap
		return index, err
	}
	body, err := h.MarshalVT()
	if err != nil {
		return 0, fmt.Errorf("encode heartbeat: %w", err)
	}
	answer, err := l.link.CallLeader(ctx, methodHeartbeat, body)
	if errors.Is(err, cluster.ErrUnknown) {
		l.link.DoubtLeader()
	}
	if err != nil {
		return 0, err
	}
	if len(answer) < 8 {
		return 0, fmt.Errorf("answer to heartbeat has %d bytes, want at least 8", len(answer))
	}
	if len(answer) >= 16 {
		l.accept(int64(binary.BigEndian.Uint64(answer[8:])), strings.Fields(string(answer[16:])))
	}
	return binary.BigEndian.Uint64(answer), nil
}

// answerHeartbeat returns the index that the leader has applied. At level 6, the disk budget follows, and the scripts that
// the node should prepare. Older nodes would refuse a longer answer.
func (l *leader) answerHeartbeat(from string, h *fsm.Heartbeat) []byte {
	answer := binary.BigEndian.AppendUint64(nil, l.link.noteHeartbeat(from, h))
	if l.link.state.Level() < fsm.Level6 {
		return answer
	}
	answer = binary.BigEndian.AppendUint64(answer, uint64(l.diskBudget.Load()))
	return append(answer, strings.Join(l.scriptsFor(h), " ")...)
}

func (l *leader) scriptsFor(h *fsm.Heartbeat) []string {
	return l.offers.For(l.link.state.Node(h.NodeBoot.GetNode()), l.link.state, l.catalog)
}

// accept takes what the leader has answered to a heartbeat. A budget of 0 is unknown.
func (l *leader) accept(diskBudget int64, scripts []string) {
	if diskBudget > 0 && l.link.state.Level() >= fsm.Level6 { // below that, the nodes could not agree on it
		l.diskBudget.Store(diskBudget)
	}
	for _, key := range scripts {
		l.packs.Want(key)
	}
}

// fileLimit returns the size of the largest file that a task may take or return now, in bytes.
func (n *Node) fileLimit() int64 { return n.cfg.FileLimit(n.leader.diskBudget.Load()) }

// uploadQuota returns the present limits for the uploads of each user and of all users, in bytes.
func (n *Node) uploadQuota() (perUser, total int64) {
	return n.cfg.UploadQuotaFor(n.leader.diskBudget.Load())
}

// CheckLevel refuses commands that not every node can apply yet, and names those nodes; see
// fsm.Log.
func (l *leader) CheckLevel(cmd *fsm.Command) error {
	// At the highest level of this release, all nodes can apply every command that this node
	// creates.
	if l.link.state.Level() == fsm.MaxLevel || l.link.state.CheckLevel(cmd) == nil {
		return nil
	}
	text := explainLevel(buildVersion(), l.link.UpgradeStatus(), l.link.Members(), l.link.state.Nodes())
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

// handlers returns the functions that answer calls from other nodes, by method.
func (l *leader) handlers(acceptNotice func(*fsm.AssignmentNotice)) map[string]cluster.Handler {
	return map[string]cluster.Handler{
		methodDo: func(ctx context.Context, from string, body []byte) ([]byte, error) {
			b := new(fsm.Batch)
			if err := b.UnmarshalVTUnsafe(body); err != nil {
				return nil, fmt.Errorf("decode commands: %w", err)
			}
			registers := func(c *fsm.Command) bool { return c.GetNodeUp() != nil }
			if slices.ContainsFunc(b.Commands, registers) && !l.link.IsMember(from) {
				return nil, fsm.ErrNoLeader // it was removed, but does not know that yet
			}
			outs, err := l.sched.Do(ctx, b.Commands)
			if err != nil {
				return nil, err
			}
			return (&fsm.Outcomes{Outcomes: outs, Index: l.link.state.Applied()}).MarshalVT()
		},
		methodHeartbeat: func(_ context.Context, from string, body []byte) ([]byte, error) {
			h := new(fsm.Heartbeat)
			if err := h.UnmarshalVT(body); err != nil {
				return nil, fmt.Errorf("decode heartbeat: %w", err)
			}
			if err := l.sched.Heartbeat(h); err != nil {
				return nil, err
			}
			return l.answerHeartbeat(from, h), nil
		},
		methodNotice: func(_ context.Context, _ string, body []byte) ([]byte, error) {
			n := new(fsm.AssignmentNotice)
			if err := n.UnmarshalVTUnsafe(body); err != nil {
				return nil, fmt.Errorf("decode notice: %w", err)
			}
			acceptNotice(n)
			return nil, nil
		},
		methodWaitApplied: func(ctx context.Context, _ string, body []byte) ([]byte, error) {
			if len(body) != 8 {
				return nil, fmt.Errorf("log index has %d bytes, want 8", len(body))
			}
			return nil, l.link.state.WaitApplied(ctx, binary.BigEndian.Uint64(body))
		},
		methodEnvIndex: func(ctx context.Context, _ string, _ []byte) ([]byte, error) {
			if err := l.link.CatchUp(ctx); err != nil { // a new leader may not have applied its log yet
				return nil, err
			}
			return binary.BigEndian.AppendUint64(nil, l.link.state.EnvIndex()), nil
		},
	}
}
