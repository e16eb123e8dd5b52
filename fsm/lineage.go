package fsm

import (
	"bytes"
	"encoding/hex"
	"fmt"
	"slices"

	"pytasks/fsm/internal/record"
)

// A node may hold the large parts of an intermediate value instead of copying them to a majority. The value's lineage
// is what it takes to make it again: its task, and that task's inputs. Where those are held, too, it includes their
// lineage. While a task waits for the value, no purge deletes any of that.
//
// A finished task never runs again. If a reader cannot get a value, Apply queues a copy of its task, a remake, and
// moves the remake's result into the original's record. repair.go decides which earlier values that takes.

// MaxDepth limits Held.Depth. A node stores the next value of such a chain durably, so even the loss of all copies costs
// at most so many steps.
const MaxDepth = 100

func validHeld(c *Finish) bool {
	h := c.Held
	return h == nil || c.Error == nil && c.ResultBlob == nil && len(c.Files) == 0 &&
		validBlob(h.Value) && validFiles(h.Files) && h.Depth > 0
}

// hold notes that the node of a task's last attempt holds its result. h may be nil.
func hold(t *Task, h *Held) {
	if h != nil {
		t.Graph = record.CopyGraph(t.Graph)
		t.Graph.Held = record.Detach(h)
		t.Graph.Held.NodeBoot = t.NodeBoot
	}
}

// keepInputs makes the entry of a finished task keep those of its inputs, if a node holds its result. It appends the
// new entries to added.
func (x *index) keepInputs(id *awaitedID, t *Task, added *[]*awaitedID) {
	if t.Graph.GetHeld() == nil || id.keeps != nil {
		return
	}
	for _, name := range record.CloneStrings(t.Inputs()) { // t may point into the store
		input := x.await(ownedID{id.owner, name}, added)
		input.keptBy++
		id.keeps = append(id.keeps, input)
	}
}

// releaseInputs undoes keepInputs. It appends the entries that it deletes to removed.
func (x *index) releaseInputs(id *awaitedID, removed []*awaitedID) []*awaitedID {
	for _, input := range id.keeps {
		input.keptBy--
		removed = x.dropUnused(input, removed)
	}
	id.keeps = nil
	return removed
}

// dropUnused deletes an entry that nothing needs any more, with its lineage. It appends them to removed.
func (x *index) dropUnused(id *awaitedID, removed []*awaitedID) []*awaitedID {
	if id.first != nil || id.keptBy > 0 {
		return removed
	}
	delete(x.awaited, id.ownedID)
	return x.releaseInputs(id, append(removed, id))
}

// updateLineage pins or unpins the lineage of an awaited task whose result has just arrived.
func (a *applier) updateLineage(id *awaitedID, t *Task) error {
	var added, removed []*awaitedID
	if a.index.keepInputs(id, t, &added); t.Graph.GetHeld() == nil {
		removed = a.index.releaseInputs(id, nil)
	}
	return a.repin(added, removed)
}

// putGraph stores a task with another Graph.
func (a *applier) putGraph(old, t *Task) error {
	if !t.Status.Final() {
		a.putTask(old, t)
		return nil
	}
	if err := a.replaceFinished(old, t); err != nil {
		return err
	}
	id := a.index.awaitedID(t)
	if id == nil {
		return nil
	}
	a.index.markFinished(id, t)
	return a.updateLineage(id, t)
}

// withOwnGraph returns a copy of a task in which the caller may change the Graph.
func withOwnGraph(old *Task) *Task {
	t := record.CopyTask(old)
	t.Graph = record.CopyGraph(old.Graph)
	return t
}

// countReaders counts new tasks in the records of the intermediate values that they read.
func (a *applier) countReaders(tasks []*Task) error {
	var ids []string
	type count struct {
		readers uint32
		last    *Task // a task that takes a value twice is one reader
	}
	counts := map[string]count{}
	for _, t := range tasks {
		for _, id := range t.Inputs() {
			c := counts[id]
			if c.last == nil {
				ids = append(ids, id)
			}
			if c.last != t {
				counts[id] = count{c.readers + 1, t}
			}
		}
	}
	for _, id := range ids {
		old, err := a.taskByID(id)
		if g := old.GetGraph(); g.GetReaders() > 0 && g.ReadBy < max(2, g.Readers) { // more make no difference
			t := withOwnGraph(old)
			t.Graph.ReadBy += counts[id].readers
			err = a.putGraph(old, t)
		}
		if err != nil {
			return err
		}
	}
	return nil
}

// awaitLost ends an attempt that has not started, and lets its task wait until some inputs are made again.
func (a *applier) awaitLost(reader *Task, lost []*LostInput) (*Outcome, error) {
	isInput := map[string]bool{}
	for _, id := range reader.Inputs() {
		isInput[id] = true
	}
	t := a.requeueTask(reader, ReasonNotStarted)
	if t.Status.Final() {
		return &Outcome{Status: t.Status}, nil
	}
	for _, l := range lost {
		old, _, err := a.findTask(l.Key)
		g := old.GetGraph()
		if g.GetHeld() != nil && isInput[old.ID()] && g.Remade == l.Remade && !g.Remaking && g.Lost == nil {
			err = a.repair(old, reader)
		}
		if err != nil {
			return nil, err
		}
	}
	waiting := record.CopyTask(t)
	waiting.Status, waiting.DueMs, waiting.ClockOffsetMs = Status_SCHEDULED, a.clock(), a.clockOffset
	a.putTask(t, waiting)
	return &Outcome{Status: waiting.Status}, nil
}

// remake queues a task that makes the value of old again, or notes why that is impossible.
func (a *applier) remake(old *Task, isInCheckpoint bool) error {
	original := withOwnGraph(old)
	if isInCheckpoint { // that of its reader comes from the old value, like the result of another reader
		original.Graph.ReadBy = max(2, old.Graph.ReadBy)
	}
	problem, err := a.problemOfRemake(old)
	if err != nil {
		return err
	}
	if problem != "" {
		original.Graph.Lost = lostValue(old, "it cannot be computed again, because "+problem)
		return a.putGraph(old, original)
	}
	a.lastOrder++ // makes the key unique
	key, t := a.derivedKey(old), asNew(old)
	t.Key, t.Status, t.CreatedMs, t.Parent, t.After = key[:], Status_PENDING, a.clock(), old.ID(), old.Inputs()
	t.Latest, t.Expires, t.Deadline, t.OnAbort, t.Calls, t.Resume = false, nil, nil, nil, 0, nil
	t.Graph = &Graph{Inputs: old.Graph.Inputs, Remakes: old.Key}
	if old.Graph.Remade == 0 { // a second loss may have a cause that lasts, so the value is then stored durably
		t.Graph.Readers = old.Graph.Readers
	}
	if len(t.After) > 0 {
		t.Status, t.DueMs, t.ClockOffsetMs = Status_SCHEDULED, a.clock(), a.clockOffset
	}
	t.RunStart, _ = a.runs.Join(t)
	a.putTask(nil, t) // it takes the original's place in the queue
	original.Graph.Remaking = true
	return a.putGraph(old, original)
}

// problemOfRemake says why a task cannot run again as it has, "" if it can. Nothing has kept its lineage while the
// value had no reader.
func (a *applier) problemOfRemake(t *Task) (string, error) {
	if t.FilesDeleted {
		return "its arguments were deleted", nil
	}
	if t.Release != "" && !a.packs.Accepts(PackOf(t.Type), t.Release) {
		return "its code was removed", nil
	}
	for _, id := range t.Inputs() {
		input, err := a.taskByID(id)
		if err != nil || input.GetStatus() != Status_SUCCESS || input.Owner != t.Owner || input.FilesDeleted ||
			hasTakenID(input, t) {
			return "its input " + id + " is no longer kept", err
		}
	}
	return "", nil
}

// hasTakenID reports whether a task only has the custom id of one of the inputs of t, which was deleted. A real input
// was either queued before t, or was unfinished when t was submitted. Times alone would not do: clocks can be set back.
func hasTakenID(input, t *Task) bool {
	return input.CustomId != "" && input.Order > t.Order && (input.CreatedMs > t.CreatedMs || input.FinishedMs < t.CreatedMs)
}

// lostValue returns the error for the readers of a task. These texts are part of the replicated state, so changing one
// needs a higher cluster level.
func lostValue(t *Task, why string) *Failure {
	return &Failure{Type: "ValueLost", Message: fmt.Sprintf(
		"the intermediate value of task %s (%s) is no longer on its node, and %s", t.ID(), t.Type, why)}
}

// endRemakes gives the outcomes of the remakes that the current command has ended to their originals.
func (a *applier) endRemakes() error {
	remakes := a.remakes
	a.remakes = nil
	for _, remake := range remakes {
		old, err := a.task(remake.ValueKey())
		if old.GetGraph().GetRemaking() { // without readers, it may have been purged
			t := withOwnGraph(old)
			t.Graph.Remaking = false
			takeResult(t, remake)
			err = a.putGraph(old, t)
		}
		if err != nil {
			return err
		}
	}
	return nil
}

// takeResult gives t the result of its remake. A value that comes out differently replaces the old one only if it has a
// single reader: that reader is about to run, or is being made again, in which case the same rule applies to it.
func takeResult(t, remake *Task) {
	g, held := t.Graph, remake.Graph.Held
	made := held
	if held == nil {
		made = &Held{Value: remake.ResultBlob, Files: remake.ResultFiles}
	}
	isSame := slices.EqualFunc(g.Held.Blobs(), made.Blobs(), sameValue)
	switch {
	case remake.Reason == ReasonInputFailed && remake.Status == Status_FAILURE:
		g.Lost = remake.Error
	case remake.Status != Status_SUCCESS:
		g.Lost = lostValue(t, fmt.Sprintf("the task %s, which was to compute it again, has ended with the reason %s",
			remake.ID(), remake.Reason))
		if e := remake.Error; e != nil {
			g.Lost.Message, g.Lost.Traceback = g.Lost.Message+": "+e.Type+": "+e.Message, e.Traceback
		}
	case !isSame && g.ReadBy > 1:
		g.Lost = lostValue(t, "it came out differently the second time, although other tasks may have read the first "+
			"version; make the task deterministic, for example with a seed, or submit it without the option readers")
	default:
		if !isSame { // otherwise the small part stays, too, so that all readers get the same
			t.Result, g.Changed = remake.Result, true
		} else {
			t.Result = renameBlobs(t.Result, g.Held.Blobs(), made.Blobs())
		}
		t.ResultBlob, t.ResultFiles = remake.ResultBlob, remake.ResultFiles
		g.Held = held
		g.Remade++
	}
}

// sameValue is sameBlob for the parts of an intermediate value.
func sameValue(a, b *Blob) bool {
	return sameBlob(a, b) || a.Checksum != 0 && a.Checksum == b.Checksum && a.Size == b.Size
}

// renameBlobs returns a result in which each of some blobs has the name of its copy.
func renameBlobs(result []byte, blobs, copies []*Blob) []byte {
	for i, b := range blobs {
		if !sameBlob(b, copies[i]) {
			result = bytes.ReplaceAll(result, hex.AppendEncode(nil, b.Digest), hex.AppendEncode(nil, copies[i].Digest))
		}
	}
	return result
}
