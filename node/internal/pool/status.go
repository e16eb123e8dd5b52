package pool

import (
	"context"
	"crypto/sha256"
	"encoding/json"
	"fmt"
	"strings"
	"time"

	"pytasks/cluster"
	"pytasks/fsm"
	"pytasks/httpapi/wire"
	"pytasks/scheduler"
)

const (
	methodPools = "pools" // nothing -> report as JSON, on the leader
	askTimeout  = time.Second
)

// report is what the leader says about its pools.
type report struct {
	Digest   [32]byte // of their configuration, whose commands may contain secrets
	Problems []wire.HealthProblem
}

// Handlers returns the functions that answer the Managers of other nodes, by method.
func (m *Manager) Handlers() map[string]cluster.Handler {
	return map[string]cluster.Handler{
		methodPools: func(context.Context, string, []byte) ([]byte, error) { return json.Marshal(m.report()) },
	}
}

// Problems returns warnings about the pools of the leader, or about those of this node if the leader does not answer.
func (m *Manager) Problems(ctx context.Context) []wire.HealthProblem {
	own, leaders := m.report(), report{}
	if m.cfg.Cluster.IsLeader() {
		return own.Problems
	}
	ctx, cancel := context.WithTimeout(ctx, askTimeout)
	defer cancel()
	if body, err := m.cfg.Cluster.CallLeader(ctx, methodPools, nil); err != nil || json.Unmarshal(body, &leaders) != nil {
		return own.Problems
	}
	if leaders.Digest != own.Digest {
		leaders.warn("Any node with the log can come to lead, so give all of them the same fleets, and restart them.",
			"The leader has other fleets in its configuration than the node that answers.")
	}
	return leaders.Problems
}

func (m *Manager) report() report {
	r, now := report{Digest: sha256.Sum256(fmt.Appendf(nil, "%#v", m.pools))}, m.now()
	if err := m.refused.Load(); err != nil {
		r.warn("", "The fleets cannot invite machines: %v.", *err)
	}
	for _, p := range m.read() {
		if failed, retryAt := p.failures(now); len(failed) > 0 {
			r.warn("", "The fleet %s has failed, and pauses until %s: %s", p.Name, retryAt.UTC().Format("15:04:05 UTC"),
				failed[len(failed)-1].Failure)
		}
		var ids []string
		for _, o := range p.orders {
			if o.state(&p.Pool, now) == late {
				ids = append(ids, o.Id)
			}
		}
		if ids != nil {
			r.warn("Give the fleet a cancel command. For a machine that will never start, run: pytasks invite rm ID",
				"The fleet %s keeps %d of its %d places for late machines, with the invitations %s.",
				p.Name, len(ids), p.Max, strings.Join(ids[:min(len(ids), maxFailures)], ", "))
		}
	}
	return r
}

// FailureFor returns the failure of a pool whose machines could run a task, or "". It works only on the leader.
func (m *Manager) FailureFor(task *fsm.Task) string {
	pools := m.lastRound.Load()
	if pools == nil {
		return ""
	}
	queue := fsm.QueueKey{Where: task.Where, Needs: task.Resources.Needs()}
	waiting := scheduler.Waiting{Queue: queue, TimeoutMs: task.TimeoutMs}
	for _, p := range *pools {
		if failed, _ := p.failures(m.now()); len(failed) > 0 && waiting.Suits(machineOf(&p.Pool)) {
			return "the fleet " + p.Name + " has failed: " + failed[len(failed)-1].Failure
		}
	}
	return ""
}

func (r *report) warn(fix, format string, args ...any) {
	r.Problems = append(r.Problems, wire.HealthProblem{Severity: "warning", Message: fmt.Sprintf(format, args...), Fix: fix})
}
