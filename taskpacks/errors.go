package taskpacks

import (
	"encoding/json"
	"errors"
	"fmt"
	"reflect"
	"runtime"
	"strings"
	"time"
	"unicode"
	"unicode/utf8"
)

// ErrNotEligible means that a pack is fine but cannot run on this machine: its program is missing,
// or was built only for other platforms. Errors from opening a pack wrap it. The node then runs
// without the pack.
var ErrNotEligible = errors.New("the pack cannot run on this machine")

// ErrClosed is the error of calls to a pack that was closed, even while they run.
var ErrClosed = errors.New("this code no longer runs on this node: the node is stopping, or the pack was replaced")

// ErrHeldUp means that another call in the same process kept this one from running. If an error wraps both
// ErrHeldUp and an Error with Again, the task runs again even if the attempt has reached its timeout.
var ErrHeldUp = errors.New("another call in the same process held this one up")

// ErrMove is what a func returns after Stopping to continue on another node at once. The attempt does not
// count against max_attempts. If the node is not stopping the attempt, it is an error like any other.
var ErrMove = errors.New("the task asked to move to another node, but its node is not stopping")

// maxPanicText limits each text of a PanicError, in bytes. Every node stores them with the task.
const maxPanicText = 8 << 10

// maxPanicFrames limits the stack of a PanicError. It keeps the innermost frames.
const maxPanicFrames = 64

// PanicError is what Func.Call returns when the func panics.
type PanicError struct {
	Value string // the value passed to panic, as text
	Stack string // the func's frames, innermost first, two lines each: the function, then file and line
}

// Error returns the value passed to panic, as text.
func (e *PanicError) Error() string { return "panic: " + e.Value }

// newPanicError must be called by the deferred function that recovered v, because the stack of the
// panic exists only until that function returns.
func newPanicError(v any) *PanicError {
	pcs := make([]uintptr, maxPanicFrames)
	frames := runtime.CallersFrames(pcs[:runtime.Callers(2, pcs)])
	own := reflect.TypeFor[Func]().PkgPath()

	var stack strings.Builder
	inPanic := false // true after the frame of panic itself
	for {
		frame, more := frames.Next()
		fromRuntime := strings.HasPrefix(frame.Function, "runtime.")
		switch {
		case strings.HasPrefix(frame.Function, "runtime.gopanic"):
			inPanic = true
		case !inPanic, fromRuntime && stack.Len() == 0:
		case strings.HasPrefix(frame.Function, own+".Define["), strings.HasPrefix(frame.Function, own+".(*Func)"):
			more = false
		default:
			fmt.Fprintf(&stack, "%s\n\t%s:%d\n", frame.Function, frame.File, frame.Line)
		}
		if !more {
			break
		}
	}
	return &PanicError{Value: clip(fmt.Sprint(v)), Stack: clip(stack.String())}
}

// clip shortens text to maxPanicText bytes without splitting a character.
func clip(text string) string {
	if len(text) <= maxPanicText {
		return text
	}
	const tail = "..."
	return strings.ToValidUTF8(text[:maxPanicText-len(tail)], "") + tail
}

// The values of Error.Reason.
const (
	ReasonError  = "error"  // the code reported an error
	ReasonCrash  = "crash"  // the process ended without an answer
	ReasonMemory = "memory" // the code used more memory than allowed
)

// Error describes a failure of code outside this process, such as a Python function or a command.
type Error struct {
	Reason    string // one of the constants above
	Type      string // for people: the class of the exception, such as "ZeroDivisionError"
	Message   string
	Traceback string // may be empty

	// Classes are the names of the exception's class and of the classes that it inherits from. They are for
	// Spec.RetryOn. Code that has no exceptions leaves them out.
	Classes []string

	// Exception is a JSON object from which a client in the same language can rebuild the exception. It may
	// be nil.
	Exception json.RawMessage

	// Again, if set, means that the task has not failed, but is to run again.
	Again *Again

	// Aborted means that the task's own code has not seen this failure, for example because its module could
	// not be imported. Spec.OnAbort then runs, as it always does if Reason is not ReasonError.
	Aborted bool
}

// Error returns the message.
func (e *Error) Error() string { return e.Message }

// ResultError means that the result of a func cannot be written as JSON, for example because it
// contains a channel, or a float64 that is NaN.
type ResultError struct{ Err error }

func (e *ResultError) Error() string { return "the result cannot be written as JSON: " + e.Err.Error() }

// Unwrap returns the error that caused e.
func (e *ResultError) Unwrap() error { return e.Err }

type permanentError struct{ error }

func (e permanentError) Unwrap() error { return e.error }

// Permanent marks err as permanent: another attempt would not help. The text of err does not
// change. Permanent(nil) is nil.
func Permanent(err error) error {
	if err == nil {
		return nil
	}
	return permanentError{err}
}

// IsPermanent reports whether err or an error that it wraps was marked with Permanent.
func IsPermanent(err error) bool {
	return errors.As(err, new(permanentError))
}

// RetryError means that the task should be tried again, if it has attempts left.
type RetryError struct {
	Err   error
	After time.Duration // how long to wait before the next attempt; 0 leaves that to the task's retry policy
}

func (e *RetryError) Error() string { return e.Err.Error() }

// Unwrap returns the error that caused e.
func (e *RetryError) Unwrap() error { return e.Err }

// Retry marks err as temporary: the task should be tried again after a while, if it has attempts
// left. If after is 0, the task's retry policy decides how long to wait. Retry(nil, after) is nil.
func Retry(err error, after time.Duration) error {
	if err == nil {
		return nil
	}
	return &RetryError{Err: err, After: after}
}

// ErrorType returns a short name for err, for people: the name of its Go type, without the package
// and with a capital letter. It skips wrappers that have no type of their own. Errors from
// errors.New and fmt.Errorf are an "Error".
func ErrorType(err error) string {
	if e, ok := errors.AsType[*Error](err); ok {
		return e.Type
	}
	for err != nil {
		t := reflect.TypeOf(err)
		if t.Kind() == reflect.Pointer {
			t = t.Elem()
		}
		name, _, _ := strings.Cut(t.Name(), "[") // without type arguments
		if name != "" && !isGenericWrapper(t) {
			first, size := utf8.DecodeRuneInString(name)
			return string(unicode.ToUpper(first)) + name[size:]
		}
		err = errors.Unwrap(err)
	}
	return "Error"
}

func isGenericWrapper(t reflect.Type) bool {
	return t.PkgPath() == "errors" || t.PkgPath() == "fmt" || t == reflect.TypeFor[permanentError]() || t == reflect.TypeFor[RetryError]()
}
