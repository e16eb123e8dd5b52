package placement

import (
	"slices"

	"pytasks/fsm"
)

// This file makes tasks prefer nodes that have their files. It only chooses among nodes that have room,
// so no task waits for a node, and no node stays idle.

const (
	// minLocalFile is the size below which it does not matter where a file is, in bytes.
	minLocalFile = 256 << 10
	// fullFetchCost is how many missing bytes count as much as a fully loaded node. More count the same.
	fullFetchCost = 8 << 20
	// diskCost is how much reading a file from the node's own disk counts, as a share of fetching it.
	diskCost = 0.25
	// maxRemembered is how many files, and how many workflows, the leader remembers at least.
	maxRemembered = 20_000
)

// locality is what the leader knows about where files are. A node holds a file, probably in memory,
// if it received the upload or one of its tasks took or returned it in this term. Voters have all other
// files on their disks, except ephemeral ones. A wrong guess only costs a transfer.
type locality struct {
	isVoter func(id string) bool
	leader  string                                  // its id
	holders recent[[32]byte, []uint32]              // numbers of nodes, by digest
	results recent[fsm.Key, map[uint32][]*fsm.File] // large files in the results of steps, by workflow and step
	outputs recent[string, output]                  // by the id of the task
}

func isLarge(f *fsm.File) bool {
	return f.GetBlob().GetSize() >= minLocalFile && len(f.Blob.Digest) == len([32]byte{})
}

// add records that a node has some files, or is about to fetch them.
func (l *locality) add(node uint32, files []*fsm.File) {
	for _, f := range files {
		if !isLarge(f) {
			continue
		}
		digest := [32]byte(f.Blob.Digest)
		nodes := l.holders.get(digest)
		if !slices.Contains(nodes, node) {
			nodes = append(nodes, node)
		}
		l.holders.put(digest, nodes)
	}
}

// fetchCost returns how much the files that a worker lacks add to its score for a task, from 0 to 1.
func (l *locality) fetchCost(w *Worker, needs fsm.Amounts, files []*fsm.File) float64 {
	if needs.MilliGPUs() == 0 && w.Capacity.GPUs > 0 {
		return 1 // its CPUs are for tasks that need the GPUs, whatever files it has
	}
	var missing, total float64
	for _, f := range files {
		if !isLarge(f) {
			continue
		}
		size := float64(f.Blob.Size)
		switch total += size; {
		case slices.Contains(l.holders.get([32]byte(f.Blob.Digest)), w.Number):
		case l.isVoter(w.ID) && !f.Blob.IsEphemeral():
			missing += diskCost * size
		default:
			missing += size
		}
	}
	return missing / max(total, fullFetchCost)
}

// NoteUpload records which node has received a file.
func (r *Round) NoteUpload(put *fsm.FilePut) {
	if i := slices.IndexFunc(r.workers, func(w *Worker) bool { return w.ID == put.NodeId }); i >= 0 {
		r.locality.add(r.workers[i].Number, []*fsm.File{{Blob: put.Blob}})
	}
}

// pickNear is pick for a task that takes large files, or has inputs.
func (l *locality) pickNear(workers []*Worker, queue fsm.QueueKey, p pace, want wishes) *Worker {
	for _, w := range workers {
		w.fetchCost = l.fetchCost(w, queue.Needs, want.files) + l.inputCost(w, want.inputs)
	}
	best := pick(workers, queue, p, want.avoid)
	for _, w := range workers {
		w.fetchCost = 0
	}
	if best != nil {
		l.add(best.Number, want.files)
	}
	return best
}

// NoteResult records where the files of a result are, and a worker that may have a model.
func (r *Round) NoteResult(f *fsm.Finish) {
	r.noteSlowStart(f)
	if !slices.ContainsFunc(f.Files, isLarge) {
		return
	}
	task := r.endedBy(f)
	if task == nil {
		return
	}
	r.locality.add(task.NodeBoot.GetNode(), f.Files)
	if task.Step == nil {
		return
	}
	for _, w := range r.workers { // the next step starts in the same entry, and may take this one's place
		if w.Number == task.NodeBoot.GetNode() && task.Resources.GetConcurrency() < 2 {
			w.Used = w.Used.Minus(task.Resources.Needs())
		}
	}
	workflow := fsm.Key(task.Step.Workflow)
	steps := r.locality.results.get(workflow)
	if steps == nil {
		steps = map[uint32][]*fsm.File{}
	}
	for _, file := range f.Files { // a step with parts has the files of its first parts
		if isLarge(file) && len(steps[task.Step.Step]) < maxStepFiles {
			blob := &fsm.Blob{Digest: slices.Clone(file.Blob.Digest), Size: file.Blob.Size}
			steps[task.Step.Step] = append(steps[task.Step.Step], &fsm.File{Blob: blob})
		}
	}
	r.locality.results.put(workflow, steps)
}

// maxStepFiles is how many files of a step's result the leader remembers.
const maxStepFiles = 16

// filesOf returns the files that a task probably takes: those in its arguments, and for a step those in
// the results of the steps before it. A part takes only one item of these results, so they do not count.
func (r *Round) filesOf(task *fsm.Task) []*fsm.File {
	if task.Step == nil {
		return task.Files
	}
	results := r.locality.results.get(fsm.Key(task.Step.Workflow))
	if results == nil {
		return task.Files
	}
	w, err := r.state.Workflow(fsm.Key(task.Step.Workflow).String())
	if err != nil || int(task.Step.Step) >= len(w.Steps) || w.Steps[task.Step.Step].Each != nil {
		return task.Files
	}
	files := slices.Clip(task.Files)
	for _, before := range w.Steps[task.Step.Step].After {
		files = append(files, results[before]...)
	}
	return files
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
