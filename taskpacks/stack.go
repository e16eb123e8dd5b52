package taskpacks

import (
	"bytes"
	"context"
	"fmt"
	"reflect"
	"regexp"
	"runtime/pprof"
	"strconv"
	"strings"
	"sync"
)

// Stack reads the current stack trace of a running func. It is safe for concurrent use.
type Stack struct {
	mu      sync.Mutex
	read    func(ctx context.Context) (string, error) // nil while no code runs; guarded by mu
	changes int                                       // of read; guarded by mu
}

// StackFrom returns the Stack of the func that runs with ctx.
func StackFrom(ctx context.Context) *Stack {
	if c, ok := CallFrom(ctx); ok && c.Stack != nil {
		return c.Stack
	}
	return &Stack{}
}

// Show sets the function that Read calls, until the caller calls hide.
func (s *Stack) Show(read func(ctx context.Context) (string, error)) (hide func()) {
	s.set(read)
	return func() { s.set(nil) }
}

func (s *Stack) set(read func(ctx context.Context) (string, error)) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.read = read
	s.changes++
}

func (s *Stack) get() (read func(ctx context.Context) (string, error), changes int) {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.read, s.changes
}

// Read returns the stack as text, or "" if the code is just starting or ending.
func (s *Stack) Read(ctx context.Context) (string, error) {
	for {
		read, changes := s.get()
		if read == nil {
			return "", nil
		}
		text, err := read(ctx)
		if _, now := s.get(); now == changes { // otherwise, text may be the stack of another call
			return text, err
		}
	}
}

// goroutineLabel marks the goroutines of a func.
const goroutineLabel = "pytasks_task"

// showGoroutines makes the Stack of ctx show the goroutines of the current func, until the caller
// calls hide.
func showGoroutines(ctx context.Context) (hide func()) {
	c, ok := CallFrom(ctx)
	if !ok || c.Stack == nil {
		return func() {}
	}
	name := strconv.FormatUint(uint64(reflect.ValueOf(c.Stack).Pointer()), 16) // unique in this process, unlike the task's id
	pprof.SetGoroutineLabels(pprof.WithLabels(ctx, pprof.Labels(goroutineLabel, name)))
	hideStack := c.Stack.Show(func(context.Context) (string, error) { return goroutinesOf(name) })
	return func() {
		hideStack()
		pprof.SetGoroutineLabels(ctx)
	}
}

// goroutineFrame matches a line of a goroutine profile, such as
//
//	#	0x47bca3	time.Sleep+0x143	/usr/lib/go/src/runtime/time.go:338
var goroutineFrame = regexp.MustCompile(`(?m)^#\s+0x[0-9a-f]+\s+(\S+)\+0x[0-9a-f]+\s+(.+)$`)

// goroutinesOf returns the stacks of the goroutines with a label, in the same form as
// PanicError.Stack.
func goroutinesOf(name string) (string, error) {
	var profile bytes.Buffer
	if err := pprof.Lookup("goroutine").WriteTo(&profile, 1); err != nil {
		return "", fmt.Errorf("read the stacks of all goroutines: %w", err)
	}
	label := fmt.Sprintf("%q:%q", goroutineLabel, name)
	own := reflect.TypeFor[Func]().PkgPath() + ".Define["
	var stacks []string
	for stack := range strings.SplitSeq(profile.String(), "\n\n") {
		if !strings.Contains(stack, label) {
			continue
		}
		var text strings.Builder
		for _, frame := range goroutineFrame.FindAllStringSubmatch(stack, -1) {
			if strings.HasPrefix(frame[1], own) {
				break
			}
			fmt.Fprintf(&text, "%s\n\t%s\n", frame[1], frame[2])
		}
		stacks = append(stacks, text.String())
	}
	return strings.Join(stacks, "\n"), nil
}
