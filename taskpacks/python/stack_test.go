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
		{"sleeps", []string{"Thread MainThread (most recent call last):\n", `  File "stack/main.py", line 13, in sleeps` + "\n    time.sleep(3600)\n"}},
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
					t.Fatalf("the task ended with %v, its last stack was\n%s", c.err, got)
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
