package backend

import (
	"bufio"
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"slices"
	"time"

	"pytasks/fsm"
	"pytasks/httpapi"
	"pytasks/taskpacks/rawjson"
)

// Result opens the JSON of the result of a task that has succeeded; see httpapi.Tasks.
func (t *Tasks) Result(ctx context.Context, task *fsm.Task) (io.ReadCloser, error) {
	switch {
	case task.ResultBlob != nil:
		return t.Blob(ctx, task.ResultBlob)
	case task.Parts == nil:
		return io.NopCloser(bytes.NewReader(task.Result)), nil
	}
	// If the record came from the leader, this node may not have the results of the last parts yet.
	if _, err := t.State.WaitFinished(ctx, task.ID()); err != nil {
		return nil, err
	}
	return &partList{total: task.Parts.Total, open: func(part uint32) (io.ReadCloser, error) {
		p, err := t.State.Part(task, part)
		if err != nil {
			return nil, err
		}
		if p.GetStatus() != fsm.Status_SUCCESS {
			return nil, fmt.Errorf("the result of part %d is no longer kept: %w", part, fsm.ErrNotFound)
		}
		return t.Result(ctx, p)
	}}, nil
}

// partResult returns the result of a part of a step as JSON: null if the part has failed, and nil if it is not
// finished.
func (t *Tasks) partResult(ctx context.Context, step *fsm.Task, part uint32) ([]byte, error) {
	p, err := t.State.Part(step, part)
	switch {
	case err != nil || !p.GetStatus().Final():
		return nil, err
	case p.Status != fsm.Status_SUCCESS || p.ResultBlob == nil && len(p.Result) == 0:
		return []byte("null"), nil
	}
	result, err := t.Result(ctx, p)
	if err != nil {
		return nil, err
	}
	defer result.Close()
	return io.ReadAll(result)
}

// partList reads the results of all parts of a step as one JSON list. It opens them one after the other, because
// together they may not fit into memory.
type partList struct {
	total uint32
	open  func(part uint32) (io.ReadCloser, error)

	next uint32        // the part to open next
	part io.ReadCloser // the open part; nil between two parts
	text string        // a bracket or comma that Read returns before it continues
	end  bool          // the list is complete, apart from text
}

// Read fills b, so that small results do not become many small writes.
func (l *partList) Read(b []byte) (n int, err error) {
	for n < len(b) && err == nil {
		var read int
		switch {
		case l.text != "":
			read = copy(b[n:], l.text)
			l.text = l.text[read:]
		case l.part != nil:
			if read, err = l.part.Read(b[n:]); errors.Is(err, io.EOF) {
				err = l.Close()
			}
		case l.end:
			err = io.EOF
		case l.total == 0:
			l.text, l.end = "[]", true
		case l.next == l.total:
			l.text, l.end = "]", true
		default:
			if l.text = ","; l.next == 0 {
				l.text = "["
			}
			l.part, err = l.open(l.next)
			l.next++
		}
		n += read
	}
	if n > 0 && errors.Is(err, io.EOF) {
		err = nil
	}
	return n, err
}

// Close closes the part that is being read.
func (l *partList) Close() error {
	if l.part == nil {
		return nil
	}
	err := l.part.Close()
	l.part = nil
	return err
}

// Items passes what a task has yielded to out; see httpapi.Tasks. While the task runs, its node has
// the items. Afterwards they are the task's result.
func (t *Tasks) Items(
	ctx context.Context, id string, follow bool, out func(attempt uint32, lines []byte) error,
) (*fsm.Task, error) {
	r := &itemReader{
		follow: follow, out: out, part: t.runningPart(methodItems),
		task: func(ctx context.Context) (*fsm.Task, error) {
			task, err := t.record(ctx, id, httpapi.Default)
			if err == nil && task.Parts != nil && task.Status.Final() { // this node may not have the last parts yet
				return t.State.WaitFinished(ctx, id)
			}
			return task, err
		},
		result: t.Result, partResult: t.partResult, lastOut: time.Now(),
	}
	for {
		if task, done, err := r.step(ctx); done || err != nil {
			return task, err
		}
		if err := t.pauseReading(ctx); err != nil {
			return nil, err
		}
	}
}

// itemReader reads what a task yields. It passes each item of an attempt to out once, even if some
// calls fail.
type itemReader struct {
	follow bool
	out    func(attempt uint32, lines []byte) error
	task   func(ctx context.Context) (*fsm.Task, error)
	part   partReader
	result func(ctx context.Context, t *fsm.Task) (io.ReadCloser, error)
	// partResult returns the result of a part of a step, nil if the part has not ended.
	partResult func(ctx context.Context, step *fsm.Task, part uint32) ([]byte, error)

	attempt  uint32 // the attempt that is being read
	at       int64  // position in its items
	line     []byte // the last line that was read, if it has not ended yet
	count    int    // items that were passed to out
	complete bool   // the attempt will yield no more
	lastOut  time.Time
}

// pass passes lines to out. If there are none for streamPulse, it passes an empty line, so that the client
// sees that the connection still works.
func (r *itemReader) pass(lines []byte) error {
	if len(lines) == 0 {
		if !r.follow || time.Since(r.lastOut) < streamPulse {
			return nil
		}
		lines = []byte("\n")
	}
	r.lastOut = time.Now()
	return r.out(r.attempt, lines)
}

// step reads the items that are available now. done is true if there will be no more.
func (r *itemReader) step(ctx context.Context) (task *fsm.Task, done bool, err error) {
	if task, err = r.task(ctx); err != nil {
		return nil, false, err
	}
	if task.Attempt != r.attempt {
		restarted := r.count > 0
		r.attempt, r.at, r.line, r.count, r.complete = task.Attempt, 0, nil, 0, false
		if restarted {
			if err := r.out(task.AttemptsDuring(r.attempt), nil); err != nil {
				return nil, false, err
			}
		}
	}
	if err := r.pass(nil); err != nil {
		return nil, false, err
	}
	switch {
	case task.Parts != nil:
		err = r.readParts(ctx, task)
	case task.Status == fsm.Status_STARTED && !r.complete:
		err = r.readRunning(ctx, task)
	case task.Status == fsm.Status_SUCCESS:
		err = r.readResult(ctx, task)
	}
	return task, task.Status.Final() || !r.follow, err
}

// readRunning reads from the node that runs the attempt, until the attempt ends or the node does not
// answer.
func (r *itemReader) readRunning(ctx context.Context, task *fsm.Task) error {
	for {
		part, err := r.part(ctx, task, r.at, untilPulse(r.follow, r.lastOut))
		if err != nil {
			return ctx.Err() // step tries again, or reads the result if the task has finished
		}
		r.at, r.complete = part.next, part.ended
		r.line = append(r.line, part.output...)
		end := bytes.LastIndexByte(r.line, '\n') + 1
		r.count += bytes.Count(r.line[:end], []byte("\n"))
		if err := r.pass(r.line[:end]); err != nil {
			return err
		}
		r.line = append(r.line[:0], r.line[end:]...)
		if part.ended || !r.follow && len(part.output) == 0 {
			return nil
		}
	}
}

// readParts passes the results of the parts of a step to out, in order. It stops at the first part that is not
// finished.
func (r *itemReader) readParts(ctx context.Context, step *fsm.Task) error {
	var lines bytes.Buffer
	for ; r.count < int(step.Parts.Total); r.count++ {
		result, err := r.partResult(ctx, step, uint32(r.count))
		if err != nil {
			return err
		}
		if result == nil {
			break
		}
		if err := r.add(&lines, result); err != nil {
			return err
		}
	}
	return r.pass(lines.Bytes())
}

// itemsChunk is how many bytes of a result are passed to out together.
const itemsChunk = 64 << 10

// add adds an item to lines, and passes them to out when they are a chunk.
func (r *itemReader) add(lines *bytes.Buffer, item []byte) error {
	if err := json.Compact(lines, item); err != nil {
		return err
	}
	lines.WriteByte('\n')
	if lines.Len() < itemsChunk {
		return nil
	}
	defer lines.Reset()
	return r.pass(lines.Bytes())
}

// maxTaggedList limits a result with a tag around its list, in bytes, because that is read into memory. Workers
// store larger ones as files.
const maxTaggedList = 8 << 20

// readResult passes those items of the result to out that were not read while the task was running.
func (r *itemReader) readResult(ctx context.Context, task *fsm.Task) error {
	result, err := r.result(ctx, task)
	if err != nil {
		return err
	}
	defer result.Close()
	text := bufio.NewReader(result)
	list, lossy := json.NewDecoder(text), false
	if first, _ := text.Peek(1); task.Tagged && string(first) == "{" { // perhaps a tuple or an array
		tag, err := io.ReadAll(io.LimitReader(text, maxTaggedList+1))
		if err != nil {
			return err
		}
		value, inexact := rawjson.Untag(tag)
		if lossy = inexact != nil; len(tag) > maxTaggedList || lossy && inexact.As != "" {
			return httpapi.ErrNoItems
		}
		list = json.NewDecoder(bytes.NewReader(value))
	}
	if begin, err := list.Token(); err != nil || begin != json.Delim('[') {
		return httpapi.ErrNoItems
	}
	var lines bytes.Buffer
	for n := 0; list.More(); n++ {
		var item json.RawMessage
		if err := list.Decode(&item); err != nil {
			return err
		}
		if n < r.count {
			continue
		}
		if lossy { // readers of exact values must not take it for one
			item = slices.Concat([]byte(`{"$pytasks":"inexact","value":`), item, []byte(`,"as":"any"}`))
		}
		if err := r.add(&lines, item); err != nil {
			return err
		}
	}
	return r.pass(lines.Bytes())
}
