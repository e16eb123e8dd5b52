package node

import (
	"testing"
	"testing/synctest"
	"time"

	"pytasks/node/config"
	"pytasks/taskpacks"
)

func TestStepsOfTimeLimit(t *testing.T) {
	for limit, want := range map[time.Duration][4]float64{
		time.Hour:        {3555, 3585, 3597, 3599.5},
		12 * time.Second: {5, 8, 10, 11.5},
	} {
		n := &Node{started: time.Now(), cfg: config.Config{TimeLimit: limit, DrainTimeout: 30 * time.Second}}
		for i, at := range []time.Time{n.drainAt(), n.tasksEndAt(), n.closeAt(), n.exitAt()} {
			if got := at.Sub(n.started).Seconds(); got != want[i] {
				t.Errorf("limit %s: step %d begins after %v s, want %v", limit, i, got, want[i])
			}
		}
	}
}

func TestTerminatedWithNode(t *testing.T) {
	crash := func(text string) error { return &taskpacks.Error{Reason: taskpacks.ReasonCrash, Message: text} }
	term := crash("the process ended by signal 15 (terminated)")
	shell := taskpacks.Permanent(&taskpacks.Error{Type: "ExitStatus", Message: "a exited with status 143"})
	for name, tt := range map[string]struct {
		err              error
		nodeStops        time.Duration
		repeatable, want bool
	}{
		"both get the signal":     {term, time.Millisecond, true, true},
		"a shell reports it":      {shell, 0, true, true},
		"only the task gets it":   {term, time.Hour, true, false},
		"the task runs only once": {term, 0, false, false},
		"another signal":          {crash("the process ended by signal 11 (segmentation fault)"), 0, true, false},
	} {
		synctest.Test(t, func(t *testing.T) {
			stops := make(chan struct{})
			defer time.AfterFunc(tt.nodeStops, func() { close(stops) }).Stop()
			ctx := taskpacks.WithCall(t.Context(), taskpacks.Call{Repeatable: tt.repeatable, Stopping: stops})
			if got := terminatedWithNode(ctx, tt.err, stops); got != tt.want {
				t.Errorf("%s: got %v, want %v", name, got, tt.want)
			}
		})
	}
}
