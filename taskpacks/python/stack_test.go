package python

import (
	"context"
	"errors"
	"strings"
	"testing"

	"pytasks/taskpacks"
)

// TestStack reads the stack of each task until it shows the expected lines, and then cancels the task.
func TestStack(t *testing.T) {
	p := mustOpen(t, "testdata/stack")
	for _, tt := range []struct {
		task string
		want []string // in this order
	}{
		{"sleeps", []string{"Thread MainThread (most recent call last):\n", `  File "stack/main.py", line 14, in sleeps` + "\n    time.sleep(3600)\n"}},
		{"computes", []string{"in computes\n"}},
		{"waits_for_lock", []string{"    lock.acquire()  # again\n"}},
		{"has_threads", []string{"in has_threads\n", "in wait\n", "Thread helper (", "in helps\n"}},
		{"awaits", []string{"asyncio task ", "in awaits\n    await inner(child)\n", "in inner\n    await child\n", "asyncio task A child (", "in sleep\n"}},
		{"is_native", []string{"busy in native code"}},
	} {
		t.Run(tt.task, func(t *testing.T) {
			ctx, cancel := context.WithCancel(t.Context())
			defer cancel()
			stack, started, ended := &taskpacks.Stack{}, make(chan struct{}), make(chan *call)
			go func() {
				ended <- run(taskpacks.WithCall(ctx, taskpacks.Call{Stack: stack}), t, p, tt.task, `{}`, func() { close(started) })
			}()
			if tt.task == "is_native" { // a process that is still starting may not answer either
				<-started
			}
			got := ""
			for !containsInOrder(got, tt.want) {
				select {
				case c := <-ended:
					t.Fatalf("the task ended with %v, its last stack was\n%s\nIts log is\n%s", c.err, got, c.log.String())
				default:
				}
				text, err := stack.Read(t.Context())
				if err != nil {
					t.Fatal(err)
				}
				got = text
			}
			if strings.Contains(got, "runner") || strings.Contains(got, "_bootstrap") || strings.HasSuffix(got, "last):\n") {
				t.Errorf("the stack has frames or threads of pytasks:\n%s", got)
			}
			cancel()
			if c := <-ended; !errors.Is(c.err, context.Canceled) || c.log.Len() > 0 {
				t.Errorf("the task ended with %v, its log is %q", c.err, c.log.String())
			}
		})
	}
}

// TestStackKeepsTaskAlive reads the stack of a task that returns from its functions meanwhile.
func TestStackKeepsTaskAlive(t *testing.T) {
	p := mustOpen(t, "testdata/stack")
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	stack, ended := &taskpacks.Stack{}, make(chan *call, 1)
	go func() {
		ended <- run(taskpacks.WithCall(ctx, taskpacks.Call{Stack: stack}), t, p, "recurses", `{}`, nil)
	}()
	for seen := 0; seen < 150 && len(ended) == 0; {
		if text, _ := stack.Read(t.Context()); strings.Contains(text, "in descend\n") { // a crash shows below
			seen++
		}
	}
	cancel()
	if c := <-ended; !errors.Is(c.err, context.Canceled) {
		t.Errorf("the task ended with %v, want it to run until it is cancelled", c.err)
	}
}

// containsInOrder reports whether text contains all parts, one after the other.
func containsInOrder(text string, parts []string) bool {
	for _, part := range parts {
		_, after, found := strings.Cut(text, part)
		if !found {
			return false
		}
		text = after
	}
	return true
}
