package taskpacks

import (
	"cmp"
	"context"
	"encoding/json"
	"fmt"
	"io"
	"time"

	"pytasks/taskpacks/transcript"
)

// Run is the body of a func. It takes the arguments as a JSON object and returns the result as
// JSON.
type Run func(ctx context.Context, args json.RawMessage) (json.RawMessage, error)

// Func is a function that tasks can call: its signature and its code. Define makes a Func from a Go
// function. Packages that run code in other languages use NewFunc.
type Func struct {
	Spec
	Offline bool // the code cannot use the network, so it gets no token to call the cluster
	Stacks  bool // Call.Stack can read the stack trace of the running func
	Tags    bool // the code reads and writes tags, see package rawjson; other code gets the plain view

	// CallsReady means that the func calls Ready before it runs the task's code. It must limit the time until
	// then itself, and its context has no deadline.
	CallsReady bool
	// InWorker means that the task's code runs in another process, so the func neither computes for long nor
	// changes its thread.
	InWorker bool
	// IsInstalled means that the func is not compiled into the node, so the node's sandbox applies to it.
	IsInstalled bool

	run Run
}

// NewFunc returns a func that calls run. run gets the arguments as the caller sent them. Spec.Check
// has accepted them, but maybe on another node with another version of the spec.
func NewFunc(spec Spec, run Run) Func { return Func{Spec: spec, run: run} }

// Call runs the func and returns its result as JSON. If the func panics, the error is a
// *PanicError. Call does not watch ctx: it returns when the func returns.
func (f *Func) Call(ctx context.Context, args json.RawMessage) (result json.RawMessage, err error) {
	defer func() {
		if v := recover(); v != nil {
			result, err = nil, newPanicError(v)
		}
	}()
	if f.run == nil {
		return nil, Permanent(fmt.Errorf("func %s has a signature but no code", f.Name))
	}
	return f.run(ctx, args)
}

// Option sets how the cluster runs a func.
type Option func(*Spec)

// Protected requires callers to have a token that allows the func.
func Protected() Option { return func(s *Spec) { s.Protected = true } }

// RunsCode requires callers to have the scope packs:write; see Spec.RunsCode.
func RunsCode() Option { return func(s *Spec) { s.RunsCode = true } }

// ReadsNoFiles lets the cache use the results of the func; see Spec.ReadsNoFiles.
func ReadsNoFiles() Option { return func(s *Spec) { s.ReadsNoFiles = true } }

// Timeout limits each attempt. Zero means the node's default.
func Timeout(d time.Duration) Option { return func(s *Spec) { s.Timeout = d } }

// MaxAttempts limits how many attempts a task gets. Zero means the default.
func MaxAttempts(n int) Option { return func(s *Spec) { s.MaxAttempts = n } }

// Doc describes the func for people.
func Doc(text string) Option { return func(s *Spec) { s.Doc = text } }

// Call describes the attempt that a func is running for.
type Call struct {
	ID      string   // the task's id, the same in every attempt
	Type    string   // the task's type, which a func with a pattern as its name cannot know otherwise
	Attempt int      // 1 is the first
	Node    string   // the name of the node that runs the attempt
	Env     []string // "KEY=value", environment variables of the call, which are not in os.Environ of Go code

	Owner     string // the user who submitted the task; "" for a caller without an account
	Account   string // Owner, in a form that no earlier or later user of that name has
	Tagged    bool   // the arguments may contain tags, and so may the result; see Func.Tags
	PassedOn  bool   // other tasks may get the result, through a workflow or the cache
	MaxResult int64  // the largest result, in bytes; 0 outside a node

	Parent      string // the id of the task that submitted this one; "" if none did
	Traceparent string // the W3C trace context of the submission; may be ""
	// ProgramStart differs for each start of the caller's program, whose state must not meet. 0 means none.
	ProgramStart uint64
	// Run is the name of the task's run, or "". Output is nil unless the task is the submitted program of that.
	Run    string
	Output *transcript.Transcript
	// Earlier has the last saves of the programs with whose files a program starts, in their order. Files opens them.
	Earlier [][]File

	// Concurrency is how many calls may share CPU, Memory and GPUs with this one, including itself. 0
	// means that they are its own.
	Concurrency int
	// Reservation is the same for the calls that share them, and differs for all others on the node.
	// It is 0 if Concurrency is.
	Reservation uint64
	// Repeatable means that the task's retry policy lets its code run again after a lost worker.
	Repeatable bool

	CPU    float64  // how many CPUs the attempt may use; 0 outside a node
	Memory int64    // how much memory it asked for, in bytes; 0 means no limit of its own
	GPUs   []string // names of its GPUs, as CUDA_VISIBLE_DEVICES needs them
	// GPUShare is its part of its only GPU, below 1. 0 means that its GPUs are its own.
	GPUShare float64

	Log      io.Writer                           // receives what the func prints; nil discards it
	Progress func(fraction float64, text string) // receives the func's progress; may be nil
	Items    *Items                              // receives what the func yields; may be nil
	Stack    *Stack                              // reads the stack trace of the func; may be nil
	Waiting  func() (resume func(), err error)   // implements Waiting; may be nil
	Files    Files                               // has the files of the call; may be nil
	Folder   Folder                              // of the caller; nil unless it has sent one
	Usage    *Usage                              // receives what the func has used; may be nil

	// Outside is nil unless the result may be reused, and the call can read more than its own files and the system's.
	Outside *Outside

	Ready func() error // implements Ready; may be nil

	// ProgressData is Progress with a JSON value, which may be nil. It may be nil itself.
	ProgressData func(fraction float64, text string, data json.RawMessage)

	// Saved is the newest checkpoint of an earlier attempt, as JSON, or nil. Files opens the files in it.
	Saved []byte
	// Save replaces the task's checkpoint with a JSON value, and returns when a majority of the cluster has
	// it on disk. The value may refer to files of Files, like a result. Save may be nil.
	Save func(state []byte) error
	// Stopping is closed when a drain, a shutdown or the node's time limit is going to stop the attempt. It
	// may be nil.
	Stopping <-chan struct{}
}

type callKey struct{}

// WithCall returns a context that carries c.
func WithCall(ctx context.Context, c Call) context.Context {
	return context.WithValue(ctx, callKey{}, c)
}

// CallFrom returns the call that ctx belongs to. It returns false outside a node, as in a unit
// test.
func CallFrom(ctx context.Context) (Call, bool) {
	c, ok := ctx.Value(callKey{}).(Call)
	return c, ok
}

// Log returns a writer for the task's log, which people read with `pytasks task logs`. Outside a
// node, the writer discards everything.
func Log(ctx context.Context) io.Writer {
	if c, ok := CallFrom(ctx); ok && c.Log != nil {
		return c.Log
	}
	return io.Discard
}

// Progress reports the progress of the task: a fraction from 0 to 1 and a short text. You can call
// it often. The cluster keeps only the latest report, and only while the task runs.
func Progress(ctx context.Context, fraction float64, text string) {
	if c, ok := CallFrom(ctx); ok && c.Progress != nil {
		c.Progress(min(1, max(0, fraction)), text)
	}
}

// MaxProgressData limits the data of a progress report, in bytes.
const MaxProgressData = 64 << 10

// ProgressData is Progress with a JSON value for programs that watch the task. It reports nothing and
// returns an error if data is larger than MaxProgressData or not JSON. data may be nil.
func ProgressData(ctx context.Context, fraction float64, text string, data json.RawMessage) error {
	if len(data) > MaxProgressData {
		return fmt.Errorf("the progress data has %d bytes, but the limit is %d", len(data), MaxProgressData)
	}
	if len(data) > 0 && !json.Valid(data) {
		return fmt.Errorf("the progress data %.40q is not JSON", data)
	}
	if c, ok := CallFrom(ctx); ok && c.ProgressData != nil {
		c.ProgressData(min(1, max(0, fraction)), text, data)
	} else {
		Progress(ctx, fraction, text)
	}
	return nil
}

// Ready tells the node that a func with CallsReady has prepared everything, for example started a process,
// and now runs the task's code. The timeout of the attempt starts here. If Ready returns an error, the func
// must return without running the code. For other funcs, and after it has succeeded, Ready does nothing.
func Ready(ctx context.Context) error {
	if c, ok := CallFrom(ctx); ok && c.Ready != nil {
		return c.Ready()
	}
	return nil
}

// Waiting tells the node that the func now waits for other tasks. Meanwhile they can use its CPUs, but
// not its memory and GPUs. When you have their results, call resume. It returns as soon as there are
// CPUs for the func again, or when ctx ends. If too many tasks wait on the node, Waiting returns an
// error, and the func should return it.
func Waiting(ctx context.Context) (resume func(), err error) {
	if c, ok := CallFrom(ctx); ok && c.Waiting != nil {
		return c.Waiting()
	}
	return func() {}, nil
}

// MaxAfter limits the ids in Again.After.
const MaxAfter = 100_000

// maxAgainSeconds limits the times of an Again to 100 years, which a Duration can hold.
const maxAgainSeconds = 100 * 365 * 24 * 3600

// Again asks the cluster to run the same task once more, whatever its retry policy says. The attempt
// does not count against its max_attempts. The zero value runs it again at once, unchanged.
type Again struct {
	Delay    time.Duration     // how long to wait before the next attempt
	Args     json.RawMessage   // the new arguments, a JSON object; nil keeps them
	After    []string          // ids of tasks that must finish before the next attempt
	Priority *int              // the new priority, 0 to 9; nil keeps it
	Where    map[string]string // the new labels that a node must have; nil keeps them, and an empty map removes them
	Timeout  time.Duration     // the new time limit of an attempt; 0 keeps it
}

// UnmarshalJSON reads the form that workers send, in which the times are numbers of seconds. It
// leaves all checks to Validate, except those of the JSON types.
func (a *Again) UnmarshalJSON(text []byte) error {
	var sent struct {
		Delay, Timeout float64
		Args           json.RawMessage
		After          []string
		Priority       *int
		Where          map[string]string
	}
	if err := json.Unmarshal(text, &sent); err != nil {
		return fmt.Errorf("again: %w", err)
	}
	if string(sent.Args) == "null" {
		sent.Args = nil
	}
	duration := func(seconds float64) time.Duration {
		return time.Duration(max(-1, min(seconds, maxAgainSeconds+1)) * float64(time.Second))
	}
	*a = Again{
		Delay: max(0, duration(sent.Delay)), Timeout: duration(sent.Timeout),
		Args: sent.Args, After: sent.After, Priority: sent.Priority, Where: sent.Where,
	}
	return nil
}

// Validate describes the first invalid field to the author of the task.
func (a *Again) Validate() error {
	const longest = maxAgainSeconds * time.Second
	switch {
	case a.Delay < 0 || a.Delay > longest || a.Timeout < 0 || a.Timeout > longest:
		return fmt.Errorf("delay %v, timeout %v: use times from 0 to 100 years", a.Delay, a.Timeout)
	case a.Priority != nil && (*a.Priority < 0 || *a.Priority > maxPriority):
		return fmt.Errorf("priority %d: use a number from 0 to %d", *a.Priority, maxPriority)
	case len(a.After) > MaxAfter:
		return fmt.Errorf("after has %d ids, but the limit is %d", len(a.After), MaxAfter)
	}
	return cmp.Or(checkObject("args", a.Args), (&Resources{Where: a.Where}).Validate())
}

// MinLostAfter and MaxLostAfter are the range of Spec.LostAfter.
const (
	MinLostAfter = 15 * time.Second
	MaxLostAfter = 24 * time.Hour
)

// LostAfter sets how long an attempt may run while its node has no contact with the cluster, from MinLostAfter
// to MaxLostAfter. Zero means a default that grows with the time that the attempt has run.
func LostAfter(d time.Duration) Option { return func(s *Spec) { s.LostAfter = d } }
