package placement

import (
	"slices"
	"time"

	"pytasks/fsm"
)

// This file remembers which nodes have large files and inputs. transfers.go decides whether they move.

const (
	// minLocalFile is the size below which it does not matter where a file is, in bytes.
	minLocalFile = 256 << 10
	// maxRemembered is how many files, and how many workflows, the leader remembers at least.
	maxRemembered = 20_000
	// maxHoldersOfValue and maxHoldersOfTask limit the nodes that the leader looks at because they have a task's values.
	maxHoldersOfValue, maxHoldersOfTask = 8, 32
)

// locality is what the leader knows about where values are. A node holds a value, probably in memory,
// if it received the upload or one of its tasks took or returned it in this term. Voters have all other
// files on their disks, except ephemeral ones. A wrong guess only costs a transfer.
type locality struct {
	files       recent[[32]byte, *value]             // by digest
	results     recent[fsm.Key, map[uint32][]*value] // large files in the results of steps, by workflow and step
	outputs     recent[string, *value]               // by the id of the task
	resultSizes recent[string, *int64]               // of the last output of each type of task, in bytes
}

// value is a large file, or the result of a task that others take.
type value struct {
	size      int64    // in bytes; for a result, that of its large parts
	holders   []uint32 // numbers of nodes, sorted
	isOnDisks bool     // the voters have it
	siblings  []string // ids of the other inputs of its readers, until its task has ended

	work      time.Duration // for how long its readers have kept a whole node busy
	waitUntil time.Time     // when tasks stop waiting for its holders; zero if none waits
}

func (v *value) isOn(node uint32) bool {
	_, found := slices.BinarySearch(v.holders, node)
	return found
}

// add records that a node has the value, or is about to get it.
func (v *value) add(node uint32) {
	if at, found := slices.BinarySearch(v.holders, node); !found {
		v.holders = slices.Insert(v.holders, at, node)
	}
}

// hasValues reports whether a task prefers the nodes with some values.
func (want *wishes) hasValues() bool { return len(want.values) > 0 || len(want.siblings) > 0 }

// holders returns some of the nodes that have the values of a task, or those of its siblings.
func (want *wishes) holders() (nodes []uint32) {
	for _, v := range slices.Concat(want.values, want.siblings) {
		for _, node := range v.holders[:min(len(v.holders), maxHoldersOfValue)] {
			if len(nodes) < maxHoldersOfTask && !slices.Contains(nodes, node) {
				nodes = append(nodes, node)
			}
		}
	}
	return nodes
}

func isLarge(f *fsm.File) bool {
	return f.GetBlob().GetSize() >= minLocalFile && len(f.Blob.Digest) == len([32]byte{})
}

// valuesOf returns the values of those files that are large.
func (l *locality) valuesOf(files []*fsm.File) (values []*value) {
	for _, f := range files {
		if !isLarge(f) {
			continue
		}
		digest := [32]byte(f.Blob.Digest)
		v := l.files.get(digest)
		if v == nil {
			v = &value{size: f.Blob.Size, isOnDisks: !f.Blob.IsEphemeral()}
		}
		l.files.put(digest, v)
		values = append(values, v)
	}
	return values
}

// add records that a node has some files, and returns the values of the large ones.
func (l *locality) add(node uint32, files []*fsm.File) []*value {
	values := l.valuesOf(files)
	for _, v := range values {
		v.add(node)
	}
	return values
}

// NoteUpload records that a node has received a file.
func (r *Round) NoteUpload(node uint32, b *fsm.Blob) { r.locality.add(node, []*fsm.File{{Blob: b}}) }

// NoteResult records where the files of a result are.
func (r *Round) NoteResult(f *fsm.Finish) {
	if !slices.ContainsFunc(f.Files, isLarge) {
		return
	}
	task := r.endedBy(f)
	if task == nil {
		return
	}
	values := r.locality.add(task.NodeBoot.GetNode(), f.Files)
	if task.Step == nil {
		return
	}
	if w := r.worker(task.NodeBoot.GetNode()); w != nil && task.Resources.GetConcurrency() < 2 {
		w.Used = w.Used.Minus(task.Resources.Needs()) // the next step starts in the same entry, and may take its place
	}
	workflow := fsm.Key(task.Step.Workflow)
	steps := r.locality.results.get(workflow)
	if steps == nil {
		steps = map[uint32][]*value{}
	}
	all := append(steps[task.Step.Step], values...) // a step with parts has the files of its first parts
	steps[task.Step.Step] = all[:min(len(all), maxStepFiles)]
	r.locality.results.put(workflow, steps)
}

// maxStepFiles is how many files of a step's result the leader remembers.
const maxStepFiles = 16

// resultsFor returns the files that a step probably takes from the results of the steps before it. A part takes only
// one item of these results, so they do not count.
func (r *Round) resultsFor(step *fsm.StepRef) (values []*value) {
	if step == nil {
		return nil
	}
	results := r.locality.results.get(fsm.Key(step.Workflow))
	if results == nil {
		return nil
	}
	w, err := r.state.Workflow(fsm.Key(step.Workflow).String())
	if err != nil || int(step.Step) >= len(w.Steps) || w.Steps[step.Step].Each != nil {
		return nil
	}
	for _, before := range w.Steps[step.Step].After {
		values = append(values, results[before]...)
	}
	return values
}

// recent is a map that forgets keys after maxRemembered to twice as many others were put. The zero value
// is empty.
type recent[K comparable, V any] struct{ newer, older map[K]V }

func (r *recent[K, V]) get(key K) V {
	if value, ok := r.newer[key]; ok {
		return value
	}
	return r.older[key]
}

func (r *recent[K, V]) put(key K, value V) {
	if r.newer == nil || len(r.newer) >= maxRemembered {
		r.newer, r.older = map[K]V{}, r.newer
	}
	r.newer[key] = value
}
