package confine

import (
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"math"
	"slices"

	"pytasks/cluster/blob"
	"pytasks/fsm"
	"pytasks/node/internal/folders"
	"pytasks/node/internal/light"
)

// scope is the tasks that are assigned to a node, and the steps before them.
type scope struct {
	tasks     []*fsm.Task
	workflows map[string]*fsm.Workflow // by id
	// inputs has the steps that the tasks wait for, whose results they may use. causes has the steps before those, too:
	// a task may be told which of them has failed.
	inputs, causes map[stepID]bool
}

type stepID struct {
	workflow string
	step     uint32
}

func stepOf(t *fsm.Task) stepID {
	if t.Step == nil {
		return stepID{}
	}
	return stepID{fsm.Key(t.Step.Workflow).String(), t.Step.Step}
}

// scopeOf returns the scope of a node. With an owner, it has only the tasks of that user.
func (g *Guard) scopeOf(id string, owner *string) (*scope, error) {
	s := &scope{workflows: map[string]*fsm.Workflow{}, inputs: map[stepID]bool{}, causes: map[stepID]bool{}}
	for _, a := range g.state.Assigned(g.state.NodeByID(id).GetNumber()) {
		t, err := g.state.TaskByKey(a.Key)
		if err != nil {
			return nil, err
		}
		if t == nil || owner != nil && t.Owner != *owner {
			continue
		}
		if s.tasks = append(s.tasks, t); t.Step == nil {
			continue
		}
		step := stepOf(t)
		if s.workflows[step.workflow] == nil {
			if s.workflows[step.workflow], err = g.state.Workflow(step.workflow); err != nil {
				return nil, err
			}
		}
		for _, before := range s.workflows[step.workflow].Steps[step.step].After {
			s.inputs[stepID{step.workflow, before}] = true
			s.addCause(stepID{step.workflow, before})
		}
	}
	return s, nil
}

func (s *scope) addCause(id stepID) {
	if !s.causes[id] {
		s.causes[id] = true
		for _, before := range s.workflows[id.workflow].Steps[id.step].After {
			s.addCause(stepID{id.workflow, before})
		}
	}
}

// stepWithTask returns the step in causes whose task has a key.
func (s *scope) stepWithTask(key []byte) (stepID, bool) {
	for id := range s.causes {
		if bytes.Equal(s.workflows[id.workflow].Steps[id.step].Task, key) {
			return id, true
		}
	}
	return stepID{}, false
}

// isSubTask reports whether one of the node's tasks has queued t, or has waited for it. It may return t's files.
func (s *scope) isSubTask(t *fsm.Task) bool {
	return slices.ContainsFunc(s.tasks, func(own *fsm.Task) bool {
		return own.Owner == t.Owner && (t.Parent == own.ID() || slices.Contains(own.After, t.ID()))
	})
}

// takes reports whether t is an input of one of the node's tasks.
func (s *scope) takes(t *fsm.Task) bool {
	return slices.ContainsFunc(s.tasks, func(own *fsm.Task) bool {
		return own.Owner == t.Owner && slices.Contains(own.Inputs(), t.ID())
	})
}

// blobOf returns the blob with a digest if the tasks in a node's scope may use it, and otherwise nil.
func (g *Guard) blobOf(id string, owner *string, d blob.Digest) (*fsm.Blob, error) {
	s, err := g.scopeOf(id, owner)
	if err != nil {
		return nil, err
	}
	for _, t := range s.tasks {
		if b := cmp.Or(blobIn(d, t.ArgsBlob, t.Files), blobIn(d, t.Saved.GetValueBlob(), t.Saved.GetFiles())); b != nil {
			return b, nil
		}
	}
	keys, err := g.state.TasksWithBlob(d)
	for _, key := range keys {
		var t *fsm.Task
		var b *fsm.Blob
		switch t, err = g.state.TaskByKey(key); {
		case t == nil:
		case s.inputs[stepOf(t)], s.takes(t):
			b = blobIn(d, t.ResultBlob, t.ResultFiles)
		case s.isSubTask(t):
			b = blobIn(d, nil, slices.Concat(t.Files, t.ResultFiles))
		}
		if b != nil || err != nil {
			return b, err
		}
	}
	return nil, err
}

// blobIn returns the value or the file with a digest, nil if there is none.
func blobIn(d blob.Digest, value *fsm.Blob, files []*fsm.File) *fsm.Blob {
	if bytes.Equal(value.GetDigest(), d[:]) {
		return value
	}
	for _, f := range files {
		if bytes.Equal(f.Blob.Digest, d[:]) {
			return f.Blob
		}
	}
	return nil
}

// isArchive reports whether a blob is the archive or a part of a release that a node may have. Only the leader knows which
// ones it has got earlier, but the node asks all voters in turn.
func (g *Guard) isArchive(n *guest, d blob.Digest) bool {
	n.choosing.Lock()
	defer n.choosing.Unlock()
	assigned, waiting := g.workOf(n.id)
	releases := slices.Collect(maps.Values(g.releasesFor(n, append(waiting, assigned...))))
	return slices.ContainsFunc(releases, func(r *fsm.PackRelease) bool {
		return bytes.Equal(r.Digest, d[:]) ||
			slices.ContainsFunc(r.Parts, func(b *fsm.Blob) bool { return bytes.Equal(b.Digest, d[:]) })
	})
}

// readBlob serves a blob that the node's tasks need. The refusal does not tell whether the blob exists.
func (g *Guard) readBlob(ctx context.Context, c call) ([]byte, error) {
	refusal := forbidden("no task of this node needs this blob")
	if len(c.body) < len(blob.Digest{}) {
		return nil, refusal
	}
	d := blob.Digest(c.body)
	return g.allowIf(ctx, c, refusal, func() (bool, error) {
		b, err := g.blobOf(c.from, nil, d)
		return b != nil || g.isArchive(g.guest(c.from), d), err
	})
}

// readFolder serves the folder of a task that the node runs. The node can ask only for blocks whose hashes it knows, and
// it learns those from the version.
func (g *Guard) readFolder(ctx context.Context, c call) ([]byte, error) {
	r, err := folders.ParseRequest(c.body)
	refusal := forbidden("no task of this node needs this folder")
	if err != nil {
		return nil, refusal
	}
	return g.allowIf(ctx, c, refusal, func() (bool, error) {
		s, err := g.scopeOf(c.from, &r.Owner)
		return err == nil && slices.ContainsFunc(s.tasks, func(t *fsm.Task) bool { return bytes.Equal(t.Folder, r.Version[:]) }), err
	})
}

// readInputs serves the inputs of a task that the node runs.
func (g *Guard) readInputs(ctx context.Context, c call) ([]byte, error) {
	if len(c.body) < len(fsm.Key{}) {
		return nil, fsm.ErrStale
	}
	return g.allowIf(ctx, c, fsm.ErrStale, func() (bool, error) {
		a, status, _ := g.state.CurrentAttempt(fsm.Key(c.body))
		return status == fsm.Status_STARTED && g.state.Node(a.NodeBoot.GetNode()).GetId() == c.from, nil
	})
}

// readValue serves an intermediate value that the node's tasks take. This node fetches it first, because the one that
// holds it may lack the log, and then cannot tell who may read it.
func (g *Guard) readValue(ctx context.Context, c call) ([]byte, error) {
	var input *fsm.Input
	err := g.require(ctx, forbidden("no task of this node needs this value"), func() (ok bool, err error) {
		if len(c.body) >= len(blob.Digest{}) {
			input, err = g.inputWith(c.from, blob.Digest(c.body))
		}
		return input != nil, err
	})
	if err != nil {
		return nil, err
	}
	release, err := g.cfg.Values.Fetch(ctx, input)
	if err != nil {
		return nil, err
	}
	defer release()
	return c.next(c.body)
}

// inputWith returns an input of a node's tasks that is held and has a blob, or nil.
func (g *Guard) inputWith(id string, d blob.Digest) (*fsm.Input, error) {
	for _, a := range g.state.Assigned(g.state.NodeByID(id).GetNumber()) {
		inputs, err := g.state.Inputs(a.Key, 0, math.MaxInt)
		if err != nil && !errors.Is(err, fsm.ErrStale) {
			return nil, err
		}
		for _, in := range inputs {
			if in.Depth > 0 && blobIn(d, in.ResultBlob, in.Files) != nil {
				return in, nil
			}
		}
	}
	return nil, nil
}

// readRecords answers a light.Query about the steps before the node's tasks, or about their files.
func (g *Guard) readRecords(ctx context.Context, c call) ([]byte, error) {
	var q light.Query
	if err := json.Unmarshal(c.body, &q); err != nil {
		return nil, fmt.Errorf("decode query: %w", err)
	}
	if q.File != nil {
		var b *fsm.Blob
		err := g.require(ctx, fsm.ErrNotFound, func() (ok bool, err error) {
			b, err = g.blobOf(c.from, &q.Owner, *q.File)
			return b != nil, err
		})
		if err != nil {
			return nil, err
		}
		return json.Marshal(light.Reply{Size: b.Size})
	}
	var s *scope
	var step stepID
	err := g.require(ctx, forbidden("no task of this node needs this record"), func() (ok bool, err error) {
		if s, err = g.scopeOf(c.from, nil); err != nil || q.Workflow != "" {
			return err == nil && s.workflows[q.Workflow] != nil, err
		}
		step, ok = s.stepWithTask(q.Task)
		return ok && (q.Parts == 0 || s.inputs[step]), nil
	})
	switch {
	case err != nil:
		return nil, err
	case q.Workflow != "":
		record, err := outline(s.workflows[q.Workflow]).MarshalVT()
		if err != nil {
			return nil, err
		}
		return json.Marshal(light.Reply{Records: [][]byte{record}})
	}
	return g.cfg.Source.Read(ctx, light.Query{Task: q.Task, From: q.From, Parts: q.Parts},
		func(t *fsm.Task) *fsm.Task { return outcomeOf(t, s.inputs[step]) })
}

// outline returns the names and the order of a workflow's steps, without their lists and conditions.
func outline(w *fsm.Workflow) *fsm.Workflow {
	out := &fsm.Workflow{Key: w.Key}
	for _, s := range w.Steps {
		out.Steps = append(out.Steps, &fsm.Step{Name: s.Name, Task: s.Task, After: s.After})
	}
	return out
}

// outcomeOf returns what package results reads of a task, which may be nil: neither its arguments nor its log.
func outcomeOf(t *fsm.Task, withResult bool) *fsm.Task {
	if t == nil {
		return nil
	}
	out := &fsm.Task{Key: t.Key, Status: t.Status, Reason: t.Reason, Parts: t.Parts, Tagged: t.Tagged}
	if t.Error != nil {
		out.Error = &fsm.Failure{Type: t.Error.Type, Message: t.Error.Message}
	}
	if withResult {
		out.Result, out.ResultBlob, out.ResultFiles = t.Result, t.ResultBlob, t.ResultFiles
	}
	return out
}
