package fsm

import "time"

// Nodes delete a value once no task wants it. So the state can tell which values in a lineage are gone, and the command
// that reports a loss queues remakes for all of them. Two kinds of values stay longer, as spares, for as long as a
// repair could start from them: those with Held.Copied, and those that were made again.
//
// The log does not say which nodes have copies. A repair counts on each value that is wanted or a spare. If no node has
// it after all, its reader reports that, and the repair continues from there.

// awaitReaders is how long a value is kept for readers that have not been submitted yet. Apply uses it, so changing it
// needs a higher cluster level.
const awaitReaders = 10 * time.Minute

// ValueUse says why nodes may have to hold the value of a task.
type ValueUse struct {
	IsWanted bool // it is being made, or a reader is unfinished or still to come
	IsCopied bool // two nodes should have it
	IsRemade bool
}

// useOf describes the value of a task, which may be nil. mu is held.
func (s *State) useOf(t *Task) ValueUse {
	g := t.GetGraph()
	if g.GetHeld() == nil || g.Lost != nil {
		return ValueUse{IsWanted: t != nil && !t.Status.Final()}
	}
	id := s.index.awaitedID(t)
	return ValueUse{
		IsWanted: g.Remaking || id != nil && id.first != nil ||
			g.ReadBy < g.Readers && s.clock() < t.FinishedMs+awaitReaders.Milliseconds(),
		IsCopied: g.Held.Copied, IsRemade: g.Remade > 0,
	}
}

// ValueUse describes the value of a task.
func (s *State) ValueUse(k Key) (ValueUse, error) {
	s.mu.RLock()
	defer s.mu.RUnlock()
	t, err := s.task(k)
	return s.useOf(t), err
}

// Unwanted returns those of some keys whose values no task wants any more.
func (s *State) Unwanted(keys []Key) (unwanted []Key, err error) {
	for _, k := range keys {
		if use, err := s.ValueUse(k); err != nil {
			return nil, err
		} else if !use.IsWanted {
			unwanted = append(unwanted, k)
		}
	}
	return unwanted, nil
}

// repair queues remakes for a value that a reader has lost, and from Level6 on for the values in its lineage that are
// gone. It takes no further value once the log entry has read maxCopied bytes of records.
func (a *applier) repair(lost, reader *Task) error {
	plan, isPlanned, checked := []*Task{lost}, map[string]bool{}, 0
	for ; checked < len(plan) && a.Level() >= Level6 && a.copied < maxCopied; checked++ {
		t := plan[checked]
		if problem, err := a.problemOfRemake(t); err != nil {
			return err
		} else if problem != "" {
			continue // its readers fail, so nothing before it is of use
		}
		for _, id := range t.Inputs() {
			input, err := a.taskByID(id)
			if err != nil {
				return err
			}
			if a.copied += input.SizeVT(); !isPlanned[id] && a.isGone(input, t) {
				plan, isPlanned[id] = append(plan, input), true
			}
		}
	}
	for _, t := range plan[:max(1, checked)] { // only now, because a remake makes its inputs wanted
		if err := a.remake(t, t == lost && reader.Saved != nil); err != nil {
			return err
		}
	}
	return nil
}

// isGone reports whether nodes have deleted a value that is to be read again. It mirrors NeededValues.
func (a *applier) isGone(value, reader *Task) bool {
	use := a.useOf(value)
	return value.Graph.GetHeld() != nil && value.Graph.Lost == nil &&
		!use.IsWanted && !use.IsCopied && !(use.IsRemade && reader.Graph.Remade == 0)
}

// NeededValues marks those of some values that are wanted, and the spares from which a repair would start, of these or
// of any that a task waits for. A remade value counts until its readers are remade, too, so that a repair which is
// reported in parts makes it only once.
func (s *State) NeededValues(keys []Key) (map[Key]bool, error) {
	todo, needed, isSeen := s.takenValues(), map[Key]bool{}, map[Key]bool{}
	for _, key := range keys {
		if use, err := s.ValueUse(key); err != nil {
			return nil, err
		} else if use.IsWanted {
			todo, needed[key] = append(todo, key), true
		}
	}
	for i := 0; i < len(todo); i++ {
		t, err := s.TaskByKey(todo[i])
		if err != nil {
			return nil, err
		}
		if held := t.GetGraph().GetHeld(); held == nil || held.Copied {
			needed[todo[i]] = true
			continue
		}
		for _, id := range t.Inputs() {
			input, ok := ParseKey(id) // an intermediate value has no custom id
			if ok && !isSeen[input] {
				todo, isSeen[input] = append(todo, input), true
			}
			needed[input] = needed[input] || t.Graph.Remade == 0
		}
	}
	return needed, nil
}

// takenValues returns the held values that unfinished tasks wait for, except those without inputs.
func (s *State) takenValues() (keys []Key) {
	s.mu.RLock()
	defer s.mu.RUnlock()
	for _, id := range s.index.awaited {
		if id.first != nil && id.keeps != nil {
			key, _ := ParseKey(id.id)
			keys = append(keys, key)
		}
	}
	return keys
}
