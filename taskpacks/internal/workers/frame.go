package workers

import (
	"bufio"
	"bytes"
	"context"
	"encoding/binary"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"strconv"
	"strings"
	"time"
	"unicode/utf8"

	"pytasks/taskpacks"
	"pytasks/taskpacks/internal/procgroup"
)

const (
	// frameSlack is how much longer a frame may be than the longest result, in bytes.
	frameSlack = 64 << 10
	// maxText limits the message and the traceback of an error, in bytes each. Every node stores
	// them with the task.
	maxText = 8 << 10
	// maxException limits the description of an exception, in bytes of JSON.
	maxException = 20 << 10
	// maxRetryAfter limits how long a task may wait for its next attempt, in ms.
	maxRetryAfter = 10 * 365 * 24 * 3600 * 1000
)

// Request is a call of a task.
type Request struct {
	ID      string
	Attempt int
	Node    string
	Task    string          // the full name, "<pack>.main.<function>"
	Args    json.RawMessage // a JSON object; empty means {}
	Env     []string        // "KEY=value", environment variables for this call
	Tags    bool            // Args may contain tags, and the worker may write them; see package rawjson

	Step      bool  // other tasks may get the result
	RunsCode  bool  // the caller may send code in Args; see taskpacks.Spec.RunsCode
	MaxResult int64 // the largest result, in bytes; 0 if it is not known
	Saved     bool  // the task has a checkpoint

	Parent      string // the id of the task that submitted this one, or ""
	Traceparent string // the W3C trace context of the task, or ""

	// Concurrency is how many calls with the same value may share a process. 0 and 1 mean that the
	// call has its process to itself.
	Concurrency int
	// StartEnv are environment variables, "KEY=value", that the worker has from its start. Only
	// calls with the same ones get that worker.
	StartEnv []string
	// Start names the start of a program. Calls of different starts never share a worker.
	Start string
	// Keep makes the worker stay past Config.Idle, for later calls with the same owner and Env. Those may bring the
	// folder of another start of the program.
	Keep bool
	// ForkGroup says that the program can be a template: see package workers. It returns a text that is the same for
	// the calls whose workers may be forked from one process, and whether that needs Args. nil makes each worker
	// start afresh.
	ForkGroup func() (group string, needsArgs bool)

	workDir string // in the caller's folder; "" without one
}

// frame encodes the request. dir is the call's working directory, and tmp its folder for temporary
// files. files are the paths of the files in the arguments. They come first, so that arguments cannot
// pretend to be this list.
func (r *Request) frame(dir, tmp string, files []string) []byte {
	b := make([]byte, 4, 4+len(r.ID)+len(r.Node)+len(r.Task)+len(dir)+len(tmp)+len(r.Args)+160)
	b = append(b, '{')
	if len(files) > 0 {
		list, _ := json.Marshal(files) // cannot fail for strings
		b = append(append(append(b, `"files":`...), list...), ',')
	}
	b = appendString(append(b, `"id":`...), r.ID)
	b = strconv.AppendInt(append(b, `,"attempt":`...), int64(r.Attempt), 10)
	b = appendString(append(b, `,"node":`...), r.Node)
	b = appendString(append(b, `,"task":`...), r.Task)
	b = appendString(append(b, `,"dir":`...), dir)
	b = appendString(append(b, `,"tmp":`...), tmp)
	if r.workDir != "" {
		b = appendString(append(b, `,"cwd":`...), r.workDir)
	}
	if r.Parent != "" {
		b = appendString(append(b, `,"parent":`...), r.Parent)
	}
	if r.Traceparent != "" {
		b = appendString(append(b, `,"traceparent":`...), r.Traceparent)
	}
	if r.Tags {
		b = append(b, `,"tags":true`...)
	}
	if r.Saved {
		b = append(b, `,"saved":true`...)
	}
	if r.Step {
		b = append(b, `,"step":true`...)
	}
	if r.RunsCode {
		b = append(b, `,"runs_code":true`...)
	}
	if r.MaxResult > 0 {
		b = strconv.AppendInt(append(b, `,"max_result":`...), r.MaxResult, 10)
	}
	between := `,"env":{`
	for _, variable := range r.Env {
		name, value, _ := strings.Cut(variable, "=")
		b = appendString(append(b, between...), name)
		b = appendString(append(b, ':'), value)
		between = ","
	}
	if len(r.Env) > 0 {
		b = append(b, '}')
	}
	b = append(b, `,"args":`...)
	if len(r.Args) == 0 {
		b = append(b, `{}`...)
	}
	b = append(append(b, r.Args...), '}')
	binary.BigEndian.PutUint32(b, uint32(len(b)-4))
	return b
}

// flagFrame returns the frame {"NAME":true}.
func flagFrame(name string) []byte {
	text := `{"` + name + `":true}`
	return append(binary.BigEndian.AppendUint32(nil, uint32(len(text))), text...)
}

// appendString appends s as a JSON string.
func appendString(b []byte, s string) []byte {
	for i := range len(s) {
		if c := s[i]; c < ' ' || c == '"' || c == '\\' || c >= utf8.RuneSelf {
			text, _ := json.Marshal(s) // cannot fail for a string
			return append(b, text...)
		}
	}
	b = append(append(b, '"'), s...)
	return append(b, '"')
}

// answer is a frame from a worker.
type answer struct {
	Ready    bool              `json:"ready"`
	Fatal    *failure          `json:"fatal"`
	Progress []json.RawMessage `json:"progress"` // a fraction, a text, and perhaps data
	Spent    string            `json:"spent"`
	Files    []string          `json:"files"`   // paths of the files in the next frame, an item or the result
	Item     json.RawMessage   `json:"item"`    // one of the values that become the result
	Yielded  bool              `json:"yielded"` // the result is the list of all items
	Waiting  *bool             `json:"waiting"`
	Result   json.RawMessage   `json:"result"`
	Error    *failure          `json:"error"`

	Checkpoint *question `json:"checkpoint"`
	Move       bool      `json:"move"` // the call is about to end, and wants to continue on another node

	Usage *workerUsage `json:"usage"`

	Helper *int `json:"helper"` // the id of a child process that outlasts calls

	// Only templates send these.
	Loaded   bool    `json:"loaded"`
	Template *Report `json:"template"`

	// Only shared workers send these.
	Started    int     `json:"started"` // the id of the thread that runs the code
	OnLoop     bool    `json:"on_loop"`
	Stopping   bool    `json:"stopping"`
	HeldUp     bool    `json:"held_up"`
	KeepsFiles bool    `json:"keeps_files"`
	Stack      *string `json:"stack"`
}

// callOutput takes the frames that mean the same from both kinds of workers: items, their files, and progress.
type callOutput struct {
	files *callFiles // nil if the call has none
	items *taskpacks.Items
	size  int64 // of the items, in bytes
	limit int64 // for size
}

// isOutput reports whether the frame is one for callOutput.add.
func (a *answer) isOutput() bool { return a.Item != nil || a.Files != nil || a.Progress != nil }

// add passes a frame on to the call of ctx. collect stores the files in an item. After an error, the
// call must be stopped.
func (o *callOutput) add(ctx context.Context, a *answer, collect func(json.RawMessage) (json.RawMessage, error)) error {
	switch {
	case a.Item != nil:
		item, err := collect(a.Item)
		if err != nil || o.size > o.limit { // then the call is being stopped
			return err
		}
		if o.size = o.items.Add(item); o.size > o.limit {
			return TooLarge(o.size, o.limit)
		}
	case a.Files != nil:
		o.files.expect(a.Files)
	case len(a.Progress) >= 2:
		var (
			fraction float64
			text     string
			data     json.RawMessage
		)
		_, _ = json.Unmarshal(a.Progress[0], &fraction), json.Unmarshal(a.Progress[1], &text) // other types count as empty
		if len(a.Progress) > 2 {
			data = a.Progress[2]
		}
		if err := taskpacks.ProgressData(ctx, fraction, head(text), data); err != nil {
			return badFrame("%w", err)
		}
	}
	return nil
}

// failure describes an exception in a worker.
type failure struct {
	Type      string `json:"type"`
	Message   string `json:"message"`
	Traceback string `json:"traceback"`
	Permanent bool   `json:"permanent"`

	Classes   []string        `json:"classes"` // see taskpacks.Error
	Exception json.RawMessage `json:"exception"`

	Retry      bool  `json:"retry"`       // the code asked for another attempt
	RetryAfter int64 `json:"retry_after"` // how long to wait before it, in ms; 0 if the code did not say

	Again   *taskpacks.Again `json:"again"`
	Aborted bool             `json:"aborted"` // see taskpacks.Error
}

// taskError converts a failure to the error of a call.
func (w *Worker) taskError(f *failure) error {
	if f.Type == "MemoryError" && f.Again == nil && w.MemoryLimit() > 0 { // Python raises this if an allocation exceeds the limit
		return w.MemoryError(end(f.Traceback))
	}
	err := error(&taskpacks.Error{
		Reason: taskpacks.ReasonError, Type: head(f.Type), Traceback: end(f.Traceback),
		Message: head(f.Message) + procgroup.ThreadLimitHint(w.Cgroup.ThreadLimitHit()),
		Classes: f.Classes, Exception: f.exception(), Again: f.Again, Aborted: f.Aborted,
	})
	if f.Permanent {
		return taskpacks.Permanent(err)
	}
	if f.Retry {
		return taskpacks.Retry(err, time.Duration(min(max(0, f.RetryAfter), maxRetryAfter))*time.Millisecond)
	}
	return err
}

// exception returns the description of the exception, or nil if the worker has sent none that can be
// stored.
func (f *failure) exception() json.RawMessage {
	var compact bytes.Buffer // without line breaks, which would end a line of a stream
	if json.Compact(&compact, f.Exception) != nil || compact.Len() > maxException ||
		compact.Bytes()[0] != '{' || !utf8.Valid(compact.Bytes()) {
		return nil
	}
	return compact.Bytes()
}

// errFrame means that a worker broke the protocol.
var errFrame = errors.New("the answer on file descriptor 4 is not a valid frame")

// readAnswer reads the next frame. The error is io.EOF if the worker has exited, or describes an
// invalid frame to the pack's author.
func readAnswer(r *bufio.Reader, maxResult int64) (a answer, err error) {
	var length [4]byte
	if _, err := io.ReadFull(r, length[:]); err != nil {
		return a, io.EOF // even in the middle of a frame, because the worker died
	}
	n := int64(binary.BigEndian.Uint32(length[:]))
	if n > maxResult+frameSlack {
		return a, TooLarge(n, maxResult)
	}
	text := make([]byte, n)
	if _, err := io.ReadFull(r, text); err != nil {
		return a, io.EOF
	}
	return parseAnswer(text, maxResult)
}

// parseAnswer decodes a frame without its length.
func parseAnswer(text []byte, maxResult int64) (a answer, err error) {
	// Most frames, and all long ones, are results or items. This way, they are parsed only once.
	a.Result, a.Item = valueOf(text, `{"result":`), valueOf(text, `{"item":`)
	if a.Result == nil && a.Item == nil {
		if err := json.Unmarshal(text, &a); err != nil {
			return a, badFrame("%w: %w", errFrame, err)
		}
	}
	if int64(len(a.Result)) > maxResult {
		return a, TooLarge(int64(len(a.Result)), maxResult)
	}
	if !utf8.Valid(a.Result) || !utf8.Valid(a.Item) {
		return a, badFrame("the result is not UTF-8: encode bytes as text, for example in base64")
	}
	return a, nil
}

// valueOf returns the value of an object that has only one key. It returns nil for other frames.
func valueOf(frame []byte, begin string) json.RawMessage {
	value, ok := bytes.CutPrefix(frame, []byte(begin))
	if !ok || len(value) == 0 || value[len(value)-1] != '}' {
		return nil
	}
	if value = bytes.TrimSpace(value[:len(value)-1]); !json.Valid(value) {
		return nil
	}
	return value
}

func badFrame(format string, args ...any) error {
	return taskpacks.Permanent(&taskpacks.Error{
		Reason: taskpacks.ReasonError, Type: "ProtocolError", Message: head(fmt.Errorf(format, args...).Error()),
		Aborted: true,
	})
}

// TooLarge is the error of a call whose result has n bytes.
func TooLarge(n, limit int64) error {
	return taskpacks.Permanent(&taskpacks.Error{
		Reason: taskpacks.ReasonError, Type: "ResultTooLarge", Aborted: true,
		Message: fmt.Sprintf("the result has %d bytes, but the limit is %d: "+
			"return less, or store the data elsewhere and return its location", n, limit),
	})
}

// head returns the first maxText bytes of a text, without splitting a character.
func head(text string) string {
	if len(text) <= maxText {
		return text
	}
	return strings.ToValidUTF8(text[:maxText], "")
}

// end returns the last maxText bytes of a text, without splitting a character.
func end(text string) string {
	if len(text) <= maxText {
		return text
	}
	return strings.ToValidUTF8(text[len(text)-maxText:], "")
}

// question is what a worker asks about the checkpoint of its call. If it is empty, the worker only wants to know
// whether the node is stopping.
type question struct {
	Load  bool            `json:"load"`
	Save  json.RawMessage `json:"save"`
	Files []string        `json:"files"` // paths of the new files in Save
}

// reply answers a question.
type reply struct {
	Files    []string        `json:"files,omitempty"` // first, as in a request
	Reply    bool            `json:"reply"`           // always true
	Stopping bool            `json:"stopping"`
	Stopped  bool            `json:"stopped,omitempty"` // the attempt has ended
	Error    string          `json:"error,omitempty"`
	Code     string          `json:"code,omitempty"`
	Yielded  int             `json:"yielded,omitempty"` // after Load: the size of all items, in bytes
	State    json.RawMessage `json:"state,omitempty"`
}

// begin does the part of the work that depends on the order of the call's frames. finish waits for the cluster, and
// returns the frame with the reply.
func (q *question) begin(ctx context.Context, files *callFiles) (finish func() []byte) {
	var (
		r    = reply{Reply: true}
		save func() error
		err  error
	)
	switch {
	case q.Load:
		if _, err = taskpacks.Saved(ctx, &r.State); err == nil && files != nil {
			r.State, err = files.add(r.State, map[inputKey]bool{})
		}
		r.Files, r.Yielded = files.paths(), len(taskpacks.ItemsFrom(ctx).List())
	case q.Save != nil:
		if q.Save, err = files.collectPaths("checkpoint", q.Save, q.Files); err == nil {
			save, err = taskpacks.PrepareSave(ctx, q.Save)
		}
		files.removeValues(q.Files)
	}
	return func() []byte {
		if err == nil && save != nil {
			err = save()
		}
		if err != nil {
			r.Error, r.Stopped = head(err.Error()), ctx.Err() != nil
		}
		if errors.Is(err, errors.ErrUnsupported) {
			r.Code = "upgrade_needed"
		}
		r.Stopping = taskpacks.Stopping(ctx)
		text, _ := json.Marshal(r) // cannot fail, because State is valid
		return append(binary.BigEndian.AppendUint32(nil, uint32(len(text))), text...)
	}
}

// StoppedError is the error of a call that was stopped because ctx ended. codeErr is the error that
// the code returned then, if any.
func StoppedError(ctx context.Context, codeErr error) error {
	if codeErr != nil {
		return fmt.Errorf("the code was stopped: %w: %w", ctx.Err(), codeErr)
	}
	return fmt.Errorf("the code was stopped: %w", ctx.Err())
}
