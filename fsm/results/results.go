// Package results reads the results of workflow steps, and replaces references with them, see
// package refs. The leader uses it to decide which steps run, and nodes use it to load the
// arguments of tasks.
package results

import (
	"bytes"
	"context"
	"encoding/hex"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"

	"pytasks/fsm"
	"pytasks/fsm/refs"
	"pytasks/taskpacks/rawjson"
)

// State is what a Reader reads of the replicated state.
type State interface {
	// Workflow returns a workflow, or fsm.ErrNotFound.
	Workflow(id string) (*fsm.Workflow, error)
	// TaskByKey returns a task, nil if there is none.
	TaskByKey(k fsm.Key) (*fsm.Task, error)
	// Part returns the task of a part of a step, from 0; nil if there is none.
	Part(step *fsm.Task, part uint32) (*fsm.Task, error)
}

// Blobs reads large results.
type Blobs interface {
	// Load returns the content of a blob. It fetches the blob from another node if necessary.
	Load(ctx context.Context, b *fsm.Blob) ([]byte, error)
}

// Reader reads the results of steps.
type Reader struct {
	State State
	Blobs Blobs
	// MaxParts is for callers with little time. If a text has more references, or a reference
	// stands for the results of more parts, they get ErrTooLarge. 0 means no limit.
	MaxParts uint32
	// MaxBlob is the size of the largest result to load, in bytes. For a larger one, the caller
	// gets ErrTooLarge, even if it needs only a part of the result. 0 means no limit.
	MaxBlob int64
	// Found remembers small parts of large results. It may be nil.
	Found *Found
}

// Filled is a JSON text with results in place of the references to them.
type Filled struct {
	JSON  []byte
	Files []*fsm.File // of the results, each once
	// Missing means that a step has no result, because it was skipped or has failed. JSON has null
	// in its place.
	Missing bool
}

// ErrTooLarge means that a text has more bytes than the caller can take.
var ErrTooLarge = errors.New("the results are too large")

// InputError says what is wrong with the input of a step, such as a reference that leads nowhere.
// Another attempt would fail, too.
type InputError struct {
	message string
	// NotFound means that the result exists, but has nothing at the path.
	NotFound bool
}

func (e *InputError) Error() string { return e.message }

// Wrong returns an InputError.
func Wrong(format string, args ...any) error {
	return &InputError{message: fmt.Sprintf(format, args...)}
}

// Args returns the arguments of a task with results in place of the references to them. Without
// such references, it returns args unchanged. Its errors are those of Fill.
func (r *Reader) Args(ctx context.Context, t *fsm.Task, args []byte, limit int) (*Filled, error) {
	template, err := refs.Parse(args)
	if err != nil || t.Step == nil || len(template.Steps()) == 0 { // the API has refused invalid references
		return &Filled{JSON: args}, nil
	}
	if r.MaxParts > 0 && template.Len() > int(r.MaxParts) {
		return nil, ErrTooLarge
	}
	w, err := r.State.Workflow(fsm.Key(t.Step.Workflow).String())
	if err != nil {
		return nil, fmt.Errorf("read the workflow: %w", err)
	}
	filled, err := r.Fill(ctx, w, template, limit)
	if err != nil || !template.IsWhole() {
		return filled, err
	}
	if filled.JSON, err = refs.AsArgs(filled.JSON, t.Tagged); err != nil {
		return nil, Wrong("%v", err)
	}
	return filled, nil
}

// Fill returns a text of a step with the results of earlier steps in place of the references to
// them. The error is ErrTooLarge if it would have more than limit bytes, and an *InputError if a
// reference leads nowhere.
func (r *Reader) Fill(ctx context.Context, w *fsm.Workflow, text *refs.Template, limit int) (*Filled, error) {
	return r.fillWith(text, limit, func(f *filler, ref refs.Ref) error { return f.addResult(ctx, w, ref) })
}

// fillWith is Fill with the function that appends the value of a reference.
func (r *Reader) fillWith(text *refs.Template, limit int, add func(*filler, refs.Ref) error) (*Filled, error) {
	filled, err := r.fill(text, limit, false, add)
	if errors.Is(err, ErrTooLarge) && limit > firstTry { // results that fit as plain JSON must fit with tags, too
		return r.fill(text, limit, true, add)
	}
	return filled, err
}

// firstTry is the highest limit with which callers try before they reserve memory for a higher one, in bytes.
const firstTry = 1 << 20

// fill is one try of Fill. For lean, see filler.
func (r *Reader) fill(text *refs.Template, limit int, lean bool, add func(*filler, refs.Ref) error) (*Filled, error) {
	f := &filler{Reader: r, limit: limit, lean: lean, hasFile: map[string]bool{}}
	var err error
	f.JSON, err = text.Fill(nil, func(dst []byte, ref refs.Ref) ([]byte, error) {
		f.JSON = dst
		err := add(f, ref)
		return f.JSON, err
	})
	if err != nil {
		return nil, err
	}
	return &f.Filled, nil
}

// filler builds the result of one Fill.
type filler struct {
	*Reader
	Filled
	limit   int
	lean    bool              // leave out the originals of converted values; see rawjson.WithoutOriginals
	hasFile map[string]bool   // by digest
	last    *fsm.Blob         // the blob that was loaded last, because many references may need it
	content []byte            // of last
	causes  map[uint32]string // see cause
}

// add appends a value, and records which of the files it refers to.
func (f *filler) add(value []byte, files []*fsm.File) error {
	if len(f.JSON)+len(value) > f.limit {
		return ErrTooLarge
	}
	f.JSON = append(f.JSON, refs.AsData(value)...)
	for _, file := range FilesIn(value, files) {
		if digest := string(file.Blob.Digest); !f.hasFile[digest] {
			f.hasFile[digest] = true
			f.Files = append(f.Files, file)
		}
	}
	return nil
}

// addResult appends the value that a reference stands for.
func (f *filler) addResult(ctx context.Context, w *fsm.Workflow, ref refs.Ref) error {
	i := slices.IndexFunc(w.Steps, func(s *fsm.Step) bool { return s.Name == ref.Step })
	if i < 0 {
		return Wrong("there is no step %q", ref.Step)
	}
	if ref.Error {
		text, err := f.cause(w, uint32(i))
		if err != nil {
			return err
		}
		return f.add(rawjson.Quote(text), nil)
	}
	t, err := f.State.TaskByKey(fsm.Key(w.Steps[i].Task))
	if err == nil {
		err = f.addStep(ctx, t, ref.Path)
	}
	var nowhere *nowhereError
	var opaque *refs.OpaqueError
	switch {
	case errors.Is(err, errDeleted):
		return Wrong("the result of step %s is no longer kept; start the workflow anew", ref.Step)
	case errors.As(err, &opaque):
		return Wrong("%q in the result of step %s: %v", ref.Path, ref.Step, opaque)
	case errors.As(err, &nowhere):
		return &InputError{fmt.Sprintf("the result of step %s has no %q: %v", ref.Step, ref.Path, nowhere.error), true}
	case err != nil && !errors.Is(err, ErrTooLarge):
		return fmt.Errorf("read the result of step %s: %w", ref.Step, err)
	}
	return err
}

// cause returns why a step has failed, as text: "ValueError: no orders". If the step was skipped
// because of an earlier failure, cause returns that one. It returns "" for other steps.
func (f *filler) cause(w *fsm.Workflow, step uint32) (text string, err error) {
	if text, ok := f.causes[step]; ok { // search each step only once
		return text, nil
	}
	t, err := f.State.TaskByKey(fsm.Key(w.Steps[step].Task))
	switch {
	case err != nil || t == nil || t.Status == fsm.Status_SUCCESS:
		return "", err
	case t.Reason == fsm.ReasonSkipped && f.MaxParts > 0:
		return "", ErrTooLarge // the caller has no time to search
	case t.Reason == fsm.ReasonSkipped:
		for _, before := range w.Steps[step].After {
			if text, err = f.cause(w, before); err != nil {
				return "", err
			}
			if text != "" {
				if !strings.HasPrefix(text, "step ") {
					text = "step " + w.Steps[before].Name + " has failed: " + text
				}
				break
			}
		}
	case t.Error.GetMessage() == "":
		text = t.Reason
	case t.Error.Type == "":
		text = t.Error.Message
	default:
		text = t.Error.Type + ": " + t.Error.Message
	}
	if f.causes == nil {
		f.causes = map[uint32]string{}
	}
	f.causes[step] = text
	return text, nil
}

// errDeleted means that the record of a task was deleted. That can happen if only some steps of an
// old workflow run again.
var errDeleted = errors.New("deleted")

// nowhereError means that a result has no value at a path. It says where the path ends.
type nowhereError struct{ error }

func (e *nowhereError) Unwrap() error { return e.error }

// addStep appends the value at a path of a step's result. If the step has parts, its result is the
// list of their results, with null for parts that have none.
func (f *filler) addStep(ctx context.Context, step *fsm.Task, path string) error {
	switch {
	case step == nil:
		return errDeleted
	case step.Parts == nil, step.Parts.Earlier != nil && step.Parts.FirstKey == nil: // a rerun that created no parts
		return f.addTask(ctx, step, path)
	}
	if index, rest, ok := refs.SplitPath(path); ok {
		i, ok := refs.Index(index)
		switch {
		case !ok:
			return &nowhereError{refs.NoIndex(index)}
		case i >= int(step.Parts.Total):
			return &nowhereError{refs.OutOfRange(int(step.Parts.Total))}
		}
		return f.addPart(ctx, step, uint32(i), rest)
	}
	if f.MaxParts > 0 && step.Parts.Total > f.MaxParts {
		return ErrTooLarge
	}
	f.JSON = append(f.JSON, '[')
	for i := range step.Parts.Total {
		if i > 0 {
			f.JSON = append(f.JSON, ',')
		}
		if err := f.addPart(ctx, step, i, ""); err != nil {
			return err
		}
	}
	f.JSON = append(f.JSON, ']')
	return nil
}

func (f *filler) addPart(ctx context.Context, step *fsm.Task, part uint32, path string) error {
	t, err := f.State.Part(step, part)
	switch {
	case err != nil:
		return err
	case t == nil && part < step.Parts.Created:
		return errDeleted
	}
	return f.addTask(ctx, t, path)
}

// addTask appends the value at a path of a task's result. If the task has no result, it appends
// null, whatever the path.
func (f *filler) addTask(ctx context.Context, t *fsm.Task, path string) error {
	if t.GetStatus() != fsm.Status_SUCCESS {
		f.Missing = true
		return f.add([]byte("null"), nil)
	}
	value, err := f.valueIn(ctx, t, path)
	if err != nil {
		return err
	}
	if f.lean && t.Tagged {
		value = rawjson.WithoutOriginals(value)
	}
	return f.add(value, t.ResultFiles)
}

// valueIn returns the value at a path of a task's result.
func (f *filler) valueIn(ctx context.Context, t *fsm.Task, path string) ([]byte, error) {
	result := t.Result
	if len(result) == 0 {
		result = []byte("null")
	}
	if b := t.ResultBlob; b != nil {
		if value := f.Found.get(b, path); value != nil {
			return value, nil
		}
		mayShrink := path != "" || f.lean && t.Tagged
		if !mayShrink && b.Size > int64(f.limit-len(f.JSON)) || f.MaxBlob > 0 && b.Size > f.MaxBlob {
			return nil, ErrTooLarge
		}
		if !bytes.Equal(f.last.GetDigest(), b.Digest) {
			content, err := f.Blobs.Load(ctx, b)
			if err != nil {
				return nil, err
			}
			f.last, f.content = b, content
		}
		result = f.content
	}
	value, err := refs.FindIn(result, path, t.Tagged)
	if err != nil {
		return nil, &nowhereError{err}
	}
	if t.ResultBlob != nil {
		f.Found.add(t.ResultBlob, path, value)
	}
	return value, nil
}

// Found caches small parts of large results. The parts of a step often refer to the same value in a
// result, such as a setting, and a node should not read the whole result for each of them. The zero
// value is ready to use.
type Found struct {
	mu     sync.Mutex
	values map[place][]byte // guarded by mu
}

// place is where a value is: the digest of the result, and the path in it.
type place struct{ digest, path string }

const (
	maxFound      = 1000    // values
	maxFoundValue = 4 << 10 // bytes of each
)

// get returns the value at a path of a result, nil if it is not known.
func (f *Found) get(b *fsm.Blob, path string) []byte {
	if f == nil {
		return nil
	}
	f.mu.Lock()
	defer f.mu.Unlock()
	return f.values[place{string(b.Digest), path}]
}

func (f *Found) add(b *fsm.Blob, path string, value []byte) {
	if f == nil || len(value) > maxFoundValue {
		return
	}
	f.mu.Lock()
	defer f.mu.Unlock()
	if f.values == nil || len(f.values) >= maxFound {
		f.values = map[place][]byte{}
	}
	f.values[place{string(b.Digest), path}] = bytes.Clone(value) // value shares the memory of the whole result
}

// fileKey makes a JSON object refer to a file by its digest, see taskpacks.File.
const fileKey = "$file"

// FilesIn returns the files that a JSON value refers to, each once. It looks for them in files.
func FilesIn(value []byte, files []*fsm.File) []*fsm.File {
	if len(files) == 0 || !bytes.Contains(value, []byte(`"`+fileKey+`"`)) {
		return nil
	}
	byDigest := make(map[string]*fsm.File, len(files))
	for _, f := range files {
		byDigest[hex.EncodeToString(f.Blob.Digest)] = f
	}
	var found []*fsm.File
	for start, end := range rawjson.ObjectsWith(value, fileKey) {
		for key, member := range rawjson.Members(value[start:end]) {
			digest, _ := rawjson.Text(member)
			if string(key) != fileKey || byDigest[string(digest)] == nil {
				continue
			}
			found = append(found, byDigest[string(digest)])
			delete(byDigest, string(digest))
		}
	}
	return found
}
