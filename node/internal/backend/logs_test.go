package backend

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"pytasks/fsm"
)

// TestLogReaderContinues: a client that follows a log gets every byte once, even if calls between
// nodes fail, or if the attempt ends while its node does not answer.
func TestLogReaderContinues(t *testing.T) {
	printed := "one\ntwo\nthree\n"
	want := "--- attempt 2 on n0 ---\n" + printed
	task := &fsm.Task{Attempt: 2, Status: fsm.Status_STARTED, AssignedMs: 5, StartedMs: 1, Log: []byte("of attempt 1")}
	var got strings.Builder
	calls := 0
	r := &logReader{
		follow: true,
		out:    func(part []byte) error { got.Write(part); return nil },
		node:   func(number uint32) string { return fmt.Sprint("n", number) },
		task:   func(context.Context) (*fsm.Task, error) { return task, nil },
		part: func(_ context.Context, _ *fsm.Task, at int64, _ time.Duration) (logPart, error) {
			if calls++; calls%2 == 0 {
				return logPart{}, errors.New("no connection")
			}
			return logPart{output: []byte(printed[at : at+4]), next: at + 4}, nil
		},
	}
	for range 2 {
		if done, err := r.step(t.Context()); done || err != nil {
			t.Fatalf("step = %v, %v while the task runs", done, err)
		}
	}
	task = &fsm.Task{Attempt: 2, Status: fsm.Status_SUCCESS, AssignedMs: 5, StartedMs: 5, Log: []byte(printed)}
	if done, err := r.step(t.Context()); !done || err != nil || got.String() != want {
		t.Errorf("after the end: step = %v, %v with output %q, want %q", done, err, got.String(), want)
	}
}

// TestLogReaderShowsAllAttempts: the output of earlier attempts comes first, but not again for a
// client that has followed them.
func TestLogReaderShowsAllAttempts(t *testing.T) {
	past := []*fsm.PastAttempt{
		{Attempt: 1, Node: 1, Log: []byte("no newline")}, {Attempt: 2, Node: 2, Reason: fsm.ReasonWorkerLost}, {Attempt: 3, Node: 3, Log: []byte("three\n")},
	}
	finished := &fsm.Task{Attempt: 4, Status: fsm.Status_FAILURE, AssignedMs: 5, StartedMs: 5, Log: []byte("four"),
		NodeBoot: &fsm.NodeBoot{Node: 1}, PastAttempts: past}
	retries := &fsm.Task{Attempt: 1, Status: fsm.Status_RETRY, AssignedMs: 1, StartedMs: 1, Log: past[0].Log, PastAttempts: past[:1]}
	cancelled := &fsm.Task{Attempt: 4, Status: fsm.Status_REVOKED, AssignedMs: 5, StartedMs: 3, Log: past[2].Log, PastAttempts: past}
	three := "no newline\n--- attempt 3 on n3 ---\nthree\n"
	for name, tt := range map[string]struct {
		tasks []*fsm.Task
		want  string
	}{
		"finished":  {[]*fsm.Task{finished}, three + "--- attempt 4 on n1 ---\nfour"},
		"followed":  {[]*fsm.Task{retries, retries, finished}, three + "--- attempt 4 on n1 ---\nfour"},
		"cancelled": {[]*fsm.Task{cancelled}, three},
	} {
		var got strings.Builder
		task := tt.tasks[0]
		r := &logReader{
			follow: true,
			out:    func(part []byte) error { got.Write(part); return nil },
			node:   func(number uint32) string { return fmt.Sprint("n", number) },
			task:   func(context.Context) (*fsm.Task, error) { return task, nil },
		}
		for _, task = range tt.tasks {
			if done, err := r.step(t.Context()); err != nil || done != task.Status.Final() {
				t.Fatalf("%s: step = %v, %v", name, done, err)
			}
		}
		if got.String() != tt.want {
			t.Errorf("%s: got\n%s\nwant\n%s", name, got.String(), tt.want)
		}
	}
}

// logParts reads a whole log from a position on, as another node would, and returns its parts and the position after each.
func logParts(t *testing.T, after string, part partReader, tasks ...*fsm.Task) (parts, positions []string) {
	t.Helper()
	r := &logReader{follow: true, part: part, node: func(uint32) string { return "n" }}
	r.out = func(part []byte) error {
		if len(part) > 0 {
			parts, positions = append(parts, string(part)), append(positions, r.logPosition.String())
		}
		return nil
	}
	var err error
	if r.logPosition, err = parseLogPosition(after); err != nil {
		t.Fatal(err)
	}
	for _, task := range tasks {
		r.task = func(context.Context) (*fsm.Task, error) { return task, nil }
		if _, err := r.step(t.Context()); err != nil {
			t.Fatal(err)
		}
	}
	return parts, positions
}

// TestLogResumes: from the position after any part, another node sends exactly the rest, although it lags behind at
// first, and the records lack the output of a lost attempt and the beginning of a long one.
func TestLogResumes(t *testing.T) {
	long := strings.Repeat("x", fsm.MaxPastLog) + "end"
	printed := map[uint32][]string{1: {"lost"}, 2: {"first\n", long}, 3: {"a", strings.Repeat("b", fsm.MaxPastLog-1)}}
	running := func(_ context.Context, task *fsm.Task, at int64, _ time.Duration) (logPart, error) {
		all := strings.Join(printed[task.Attempt], "")
		if at == 0 {
			first := printed[task.Attempt][0]
			return logPart{output: []byte(first), next: int64(len(first))}, nil
		}
		return logPart{output: []byte(all[at:]), next: int64(len(all)), ended: true}, nil
	}
	past := []*fsm.PastAttempt{{Attempt: 1}, {Attempt: 2, Log: []byte(long[3:])}}
	history := []*fsm.Task{
		{Attempt: 1, Status: fsm.Status_STARTED},
		{Attempt: 2, Status: fsm.Status_STARTED, PastAttempts: past[:1]},
		{Attempt: 3, Status: fsm.Status_STARTED, PastAttempts: past},
		{Attempt: 3, Status: fsm.Status_SUCCESS, PastAttempts: past, Log: []byte(strings.Join(printed[3], ""))},
	}
	parts, positions := logParts(t, "", running, history...)
	if len(parts) != 5 {
		t.Fatalf("got %d parts, want 5", len(parts))
	}
	for i, after := range positions {
		records := history
		if i > 0 { // from here on, the last record is enough
			records = []*fsm.Task{history[0], history[3]}
		}
		rest, _ := logParts(t, after, running, records...)
		if got, want := strings.Join(rest, ""), strings.Join(parts[i+1:], ""); got != want {
			t.Errorf("after %s: got %d bytes, %.40q; want %d, %.40q", after, len(got), got, len(want), want)
		}
	}

	gone := func(context.Context, *fsm.Task, int64, time.Duration) (logPart, error) {
		return logPart{}, fsm.ErrNotFound
	}
	if rest, _ := logParts(t, positions[1], gone, history[3]); rest[0] != endLeftOut {
		t.Errorf("if the rest of an attempt is gone: got %.40q, want a line that says so", rest[0])
	}
	for _, bad := range []string{"x", "1-2", "1--2-0", "1-2-4", "1-2-0x", "99999999999-0-0"} {
		if _, err := parseLogPosition(bad); err == nil {
			t.Errorf("%q was accepted as a position", bad)
		}
	}
}

// TestQuietLogPulses checks that a reader shows at regular times that it is alive.
func TestQuietLogPulses(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		began := time.Now()
		var got []time.Duration
		r := &logReader{
			follow: true,
			out:    func([]byte) error { got = append(got, time.Since(began)); return nil },
			task: func(context.Context) (*fsm.Task, error) {
				return &fsm.Task{Attempt: 1, Status: fsm.Status_STARTED}, nil
			},
			part: func(_ context.Context, _ *fsm.Task, _ int64, wait time.Duration) (logPart, error) {
				time.Sleep(wait)
				return logPart{ended: time.Since(began) >= 2*streamPulse}, nil
			},
		}
		_, err := r.step(t.Context())
		if want := []time.Duration{0, streamPulse, 2 * streamPulse}; err != nil || !slices.Equal(got, want) {
			t.Errorf("got pulses at %v, %v; want %v", got, err, want)
		}
	})
}
