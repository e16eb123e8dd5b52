package fsm

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"testing"
	"testing/synctest"
	"time"
)

// follow gives the next update of a subscription to a state, as bytes, and returns it.
func follow(t *testing.T, sub *Subscription, light *State) *Update {
	t.Helper()
	sent, err := sub.Next(t.Context())
	if err != nil {
		t.Fatal(err)
	}
	data, err := sent.Encode()
	if err != nil {
		t.Fatal(err)
	}
	if _, err := DecodeUpdate(data[:len(data)-1]); err == nil {
		t.Error("an update without its last byte was accepted")
	}
	u, err := DecodeUpdate(data)
	if err == nil {
		err = light.ApplyUpdate(u, func() {})
	}
	if err != nil {
		t.Fatal(err)
	}
	return u
}

func excerptText(s *State) string {
	return fmt.Sprint(s.Applied(), s.Level(), s.Now(), s.EnvIndex(), s.Nodes(), s.Packs(), s.Users(),
		s.SigningKeys(), s.SecretRotation(), s.EnvVariables(), s.Webhooks())
}

func TestExcerptFollowsRecords(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		leader, light := newMachine(t), newMachine(t)
		leader.ok(levelRaise(Level3), up("a", "a", 1), userPut("root"), packPut("old", "r1"))
		sub := leader.Subscribe("a")
		defer sub.Close()
		follow(t, sub, light.State)
		for _, step := range []struct {
			cmd    *Command
			within time.Duration
		}{
			{userPut("ann"), 0}, {userRemove("ann"), 0}, {packPut("new", "r1"), 0},
			{packRemove(&PackRemove{Name: "old"}), 0}, {keysPut(0, "k"), 0},
			{secretPut(0, &SecretRotation{To: "s", Phase: 1}), 0},
			{envPut("KEY", "new", "sealed", 0), 0}, {envRemove("KEY", "new"), 0}, {drain(place(1, 1), true), 0},
			{up("b", "b", 1), lazyDelay}, {down(place(2, 1), ReasonWorkerLost, true), lazyDelay},
			{webhookPut(), refreshEvery},
		} {
			leader.ok(step.cmd)
			start := time.Now()
			u := follow(t, sub, light.State)
			if took := time.Since(start); took != step.within || len(u.records) != 1 {
				t.Errorf("%v: got %d records after %v, want 1 after %v", step.cmd, len(u.records), took, step.within)
			}
			if got, want := excerptText(light.State), excerptText(leader.State); got != want {
				t.Errorf("%v:\ngot  %s\nwant %s", step.cmd, got, want)
			}
		}
	})
}

// TestSelectionIgnoresOtherNodes: otherwise, each machine that joins a fleet would cost a message to all others.
func TestSelectionIgnoresOtherNodes(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		leader, light := newMachine(t), newMachine(t)
		leader.ok(levelRaise(Level3), up("a", "a", 1))
		sub := leader.SubscribeTo("a", func() Selection { return Selection{} })
		defer sub.Close()
		follow(t, sub, light.State)
		for _, step := range []struct {
			cmd   *Command
			after time.Duration
		}{{userPut("ann"), 0}, {up("b", "b", 1), refreshEvery}, {drain(place(1, 1), true), 0}} {
			leader.ok(step.cmd)
			start := time.Now()
			if follow(t, sub, light.State); time.Since(start) != step.after {
				t.Errorf("%v: got an update after %v, want it after %v", step.cmd, time.Since(start), step.after)
			}
		}
	})
}

func TestUpdatesHaveOnlyOwnTasks(t *testing.T) {
	leader, light := newMachine(t), newMachine(t)
	here, there := place(1, 1), place(2, 1)
	leader.ok(levelRaise(Level3), up("a", "a", 1), up("b", "b", 1), submit(task(1, at(here)), task(2, at(there)), task(3)))
	sub := leader.Subscribe("a")
	defer sub.Close()
	check := func(want string) {
		t.Helper()
		u, got := follow(t, sub, light.State), ""
		for _, task := range u.Ended {
			got += fmt.Sprintf("-%d.%d", task.Key[15], task.Attempt)
		}
		for _, task := range u.Started {
			got += fmt.Sprintf("+%d.%d", task.Key[15], task.Attempt)
		}
		if got != want || u.Index < sub.Needed() {
			t.Errorf("got %s up to index %d, want %s up to %d", got, u.Index, want, sub.Needed())
		}
	}
	check("+1.1")
	leader.ok(assign(k(3), 1, here), finish(k(2), 1, "1"))
	leader.ok(cancel(k(3).String()), release(k(1), 1, ReasonDrain), assign(k(1), 2, here))
	check("-3.1-1.1+1.2") // task 3 must not start
	leader.ok(down(here, ReasonWorkerLost, false))
	check("-1.2")
}

// A node that loses the log and gets it back must end with the same state as the others. Meanwhile it must
// neither show its outdated tasks nor hear of old assignments.
func TestLogCatchesUpBehindExcerpt(t *testing.T) {
	var seen []Changes
	leader := newMachine(t).State
	light := mustOpen(t, Config{Dir: t.TempDir(), Observe: func(c Changes) { seen = append(seen, c) }})
	defer light.Close()
	log := []*Command{
		submit(task(1)), up("a", "a", 1), assign(k(1), 1, place(1, 1)), finish(k(1), 1, "1"), // at level 1
		levelRaise(Level3), userPut("ann"),
	}
	apply := func(s *State, from, to int) {
		for i := from; i < to; i++ {
			s.FSM().Apply(encoded(t, uint64(i+1), int64(1000+i), log[i]))
		}
	}
	apply(leader, 0, len(log))
	apply(light, 0, 1)
	sub := leader.Subscribe("a")
	defer sub.Close()
	follow(t, sub, light)
	if task, err := light.Task(k(1).String()); !errors.Is(err, ErrNotFound) {
		t.Errorf("outdated task: got %v, %v, want ErrNotFound", task, err)
	}
	if _, err := light.Export(new(bytes.Buffer)); !errors.Is(err, ErrNoLog) {
		t.Errorf("backup of an excerpt: got %v, want ErrNoLog", err)
	}
	seen = nil
	apply(light, 1, len(log)-1)
	ended, end := context.WithCancel(t.Context())
	end()
	if err := light.EndExcerpt(ended); err == nil || light.User("ann") == nil {
		t.Error("the excerpt ended before the log had caught up")
	}
	apply(light, len(log)-1, len(log))
	if err := light.EndExcerpt(ended); err != nil || light.IsExcerpt() {
		t.Fatalf("the excerpt did not end: %v", err)
	}
	if len(seen) != 1 || !seen[0].Reset {
		t.Errorf("the observer got %+v, want only a reset", seen)
	}
	if !bytes.Equal(snapshotBytes(t, light), snapshotBytes(t, leader)) {
		t.Error("the states differ")
	}
}
