package light

import (
	"context"
	"encoding/json"
	"fmt"

	"pytasks/fsm"
)

// maxAhead is how many parts of a step a Reader fetches at once.
const maxAhead = 1024

// Query names what methodRead returns. One of Workflow, Task, Pack and File is set.
type Query struct {
	Index    uint64    `json:"index,omitempty"`    // the answer includes the log up to here
	Workflow string    `json:"workflow,omitempty"` // an id
	Pack     string    `json:"pack,omitempty"`     // an fsm.PackKey, whose unfinished tasks are counted
	Task     []byte    `json:"task,omitempty"`     // a key
	File     *[32]byte `json:"file,omitempty"`     // a digest, whose size is returned if Owner has the file
	Owner    string    `json:"owner,omitempty"`
	// If Parts is not 0, the answer has up to that many parts of Task instead, beginning with From.
	From  uint32 `json:"from,omitempty"`
	Parts uint32 `json:"parts,omitempty"`
}

// Reply is the answer to a Query.
type Reply struct {
	Records [][]byte `json:"records"` // an empty one does not exist
	Count   int      `json:"count"`
	Size    int64    `json:"size"`
}

func (s *Source) read(ctx context.Context, _ string, body []byte) ([]byte, error) {
	var q Query
	if err := json.Unmarshal(body, &q); err != nil {
		return nil, fmt.Errorf("decode query: %w", err)
	}
	return s.Read(ctx, q, func(t *fsm.Task) *fsm.Task { return t })
}

// Read returns the encoded Reply to a query. show returns what the caller may see of a task, which may be nil.
func (s *Source) Read(ctx context.Context, q Query, show func(*fsm.Task) *fsm.Task) ([]byte, error) {
	if s.state.IsExcerpt() {
		return nil, fsm.ErrNoLog
	}
	if err := s.state.WaitApplied(ctx, q.Index); err != nil {
		return nil, err
	}
	var r Reply
	size := 0
	add := func(record interface{ MarshalVT() ([]byte, error) }, err error) error {
		if err != nil {
			return err
		}
		b, err := record.MarshalVT()
		r.Records, size = append(r.Records, b), size+len(b)
		return err
	}
	addTask := func(t *fsm.Task, err error) error { return add(show(t), err) }
	var err error
	switch {
	case q.Pack != "":
		r.Count = s.state.PackTasks(q.Pack)
	case q.File != nil:
		r.Size, err = s.state.FindFile(*q.File, q.Owner, func(owner string) bool { return owner == q.Owner })
	case q.Workflow != "":
		err = add(s.state.Workflow(q.Workflow))
	case len(q.Task) != len(fsm.Key{}):
		err = fsm.ErrInvalid
	case q.Parts == 0:
		err = addTask(s.state.TaskByKey(fsm.Key(q.Task)))
	default:
		var step *fsm.Task
		step, err = s.state.TaskByKey(fsm.Key(q.Task))
		end := min(q.From+q.Parts, step.GetParts().GetTotal())
		for part := q.From; part < end && size < maxPart && err == nil; part++ {
			err = addTask(s.state.Part(step, part))
		}
	}
	if err != nil {
		return nil, err
	}
	return json.Marshal(r)
}

// Reader reads records from the leader, for one operation of one goroutine. It implements results.State.
type Reader struct {
	ask func(Query) (Reply, error)

	lastTask *fsm.Task // arguments often refer to one step many times
	step     fsm.Key   // whose parts were fetched last
	from     uint32    // number of the first of them
	parts    [][]byte
}

// NewReader returns a reader that sees the log up to index, and works until ctx ends.
func NewReader(ctx context.Context, c Cluster, index uint64) *Reader {
	return &Reader{ask: func(q Query) (r Reply, err error) {
		q.Index = index
		body, err := json.Marshal(q)
		if err == nil {
			body, err = c.CallLeader(ctx, methodRead, body)
		}
		if err == nil {
			err = json.Unmarshal(body, &r)
		}
		if len(r.Records) == 0 {
			r.Records = [][]byte{nil}
		}
		return r, err
	}}
}

// PackTasks returns the number of unfinished tasks that need an fsm.PackKey.
func (r *Reader) PackTasks(key string) (int, error) {
	answer, err := r.ask(Query{Pack: key})
	return answer.Count, err
}

// OwnFile returns the size of a file that belongs to a user, or fsm.ErrNotFound.
func (r *Reader) OwnFile(digest [32]byte, owner string) (int64, error) {
	answer, err := r.ask(Query{File: &digest, Owner: owner})
	return answer.Size, err
}

// Workflow returns a workflow, or fsm.ErrNotFound.
func (r *Reader) Workflow(id string) (*fsm.Workflow, error) {
	answer, err := r.ask(Query{Workflow: id})
	if err != nil {
		return nil, err
	}
	w := new(fsm.Workflow)
	return w, w.UnmarshalVT(answer.Records[0])
}

// TaskByKey returns a task, nil if there is none.
func (r *Reader) TaskByKey(k fsm.Key) (*fsm.Task, error) {
	if r.lastTask != nil && fsm.Key(r.lastTask.Key) == k {
		return r.lastTask, nil
	}
	answer, err := r.ask(Query{Task: k[:]})
	if err != nil {
		return nil, err
	}
	r.lastTask, err = decodeTask(answer.Records[0])
	return r.lastTask, err
}

// Part returns the task of a part of a step, nil if there is none. If the caller reads one part after the
// other, Part fetches more and more of them ahead.
func (r *Reader) Part(step *fsm.Task, part uint32) (*fsm.Task, error) {
	key, end := fsm.Key(step.Key), r.from+uint32(len(r.parts))
	if key != r.step || part < r.from || part >= end {
		count := 1
		if key == r.step && part == end {
			count = min(4*len(r.parts), maxAhead)
		}
		answer, err := r.ask(Query{Task: step.Key, From: part, Parts: uint32(count)})
		if err != nil {
			return nil, err
		}
		r.step, r.from, r.parts = key, part, answer.Records
	}
	return decodeTask(r.parts[part-r.from])
}

func decodeTask(record []byte) (*fsm.Task, error) {
	if len(record) == 0 {
		return nil, nil
	}
	t := new(fsm.Task)
	if err := t.UnmarshalVT(record); err != nil {
		return nil, fmt.Errorf("decode task: %w", err)
	}
	return t, nil
}
