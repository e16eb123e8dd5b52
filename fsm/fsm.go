package fsm

import (
	"errors"
	"fmt"
	"io"

	"github.com/hashicorp/raft"
)

// FSM connects the state to raft. It skips log entries that the state has applied already, which
// raft repeats after a restart.
type FSM struct{ state *State }

var _ raft.BatchingFSM = (*FSM)(nil)

// FSM returns the state as a raft state machine.
func (s *State) FSM() *FSM { return &FSM{s} }

// Apply applies one log entry and returns its outcomes, []*Outcome. An entry that cannot be applied
// stops the node, because otherwise its state would differ from that of the others.
func (f *FSM) Apply(l *raft.Log) any {
	if f.state.broken.Load() != nil {
		return []*Outcome(nil) // the node is about to stop
	}
	if l.Type != raft.LogCommand || len(l.Data) == 0 {
		f.state.skip(l.Index)
		return []*Outcome(nil)
	}
	if l.Index <= f.state.LogApplied() {
		return []*Outcome(nil)
	}
	var outs []*Outcome
	e, err := DecodeEntry(l.Data)
	if err == nil {
		outs, err = f.state.apply(l.Index, e)
	}
	if errors.Is(err, errNewer) {
		f.state.stopAt(l.Index, err)
	}
	if err != nil && f.state.broken.Load() != nil {
		return []*Outcome(nil) // the node stops, and applies the entry after its next start
	}
	if err != nil {
		panic(fmt.Sprintf("log entry %d: %v", l.Index, err))
	}
	return outs
}

// stopAt stops the node before a log entry that this build cannot apply.
func (s *State) stopAt(index uint64, err error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	_ = s.stopStore(fmt.Sprintf("apply log entry %d", index), err) // this also calls Fatal
}

// ApplyBatch applies log entries in order.
func (f *FSM) ApplyBatch(ls []*raft.Log) []any {
	out := make([]any, len(ls))
	for i, l := range ls {
		out[i] = f.Apply(l)
	}
	return out
}

// Snapshot returns a view of the state as it is now.
func (f *FSM) Snapshot() (raft.FSMSnapshot, error) { return f.state.snapshot() }

// Restore replaces the state with a snapshot.
func (f *FSM) Restore(r io.ReadCloser) error {
	defer r.Close()
	return f.state.Restore(r)
}

// skip advances over a log entry that has no commands.
func (s *State) skip(index uint64) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if index > s.applied && s.broken.Load() == nil {
		s.advance(index)
	}
}
