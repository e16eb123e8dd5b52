package events

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"pytasks/fsm"
	"pytasks/httpapi/event"
)

// submitMixed queues tasks with various owners, types and tags in one log entry.
func (l *log) submitMixed(from, until int) {
	var cmds []*fsm.Command
	for i := from; i < until; i++ {
		key := taskKey(i)
		n := &fsm.NewTask{
			Key: key[:], Type: fmt.Sprint("t.f", i%2), Tags: []string{fmt.Sprint("g", i%5), fmt.Sprint("g", i%7)},
		}
		cmds = append(cmds, &fsm.Command{
			Actor: &fsm.Actor{User: fmt.Sprint("u", i%3)},
			Kind:  &fsm.Command_Submit{Submit: &fsm.Submit{Tasks: []*fsm.NewTask{n}}},
		})
	}
	l.do(cmds...)
}

// follow returns a follower that has caught up.
func (l *log) follow(filter event.Filter) event.Source {
	next, stop := l.feed.Follow(l.feed.End(), filter)
	l.t.Cleanup(stop)
	if events, _, err := poll(next); events != nil || err != nil {
		l.t.Fatalf("a new follower got %v, %v", events, err)
	}
	return next
}

func poll(next event.Source) ([]*event.Item, fsm.EventID, error) {
	ctx, cancel := context.WithCancel(context.Background())
	cancel()
	return next(ctx)
}

// TestFollowers checks that followers get each matching event once and in order, whether they keep up, fall
// behind, or continue with a new follower.
func TestFollowers(t *testing.T) {
	const tasks = 6000
	l := newLog(t)
	start, submitted := l.feed.End(), make(chan struct{})
	var readers sync.WaitGroup
	for _, test := range []struct {
		filter event.Filter
		wants  func(i int) bool
	}{
		{event.Filter{}, func(int) bool { return true }},
		{event.Filter{Type: "t.*1"}, func(i int) bool { return i%2 == 1 }},
		{event.Filter{Type: "t.f0"}, func(i int) bool { return i%2 == 0 }},
		{event.Filter{Owner: "u1"}, func(i int) bool { return i%3 == 1 }},
		{event.Filter{Tag: "g0"}, func(i int) bool { return i%5 == 0 || i%7 == 0 }},
		{event.Filter{Tag: "g0", Owner: "u2"}, func(i int) bool { return (i%5 == 0 || i%7 == 0) && i%3 == 2 }},
	} {
		var want []fsm.Key
		for i := range tasks {
			if test.wants(i) {
				want = append(want, taskKey(i))
			}
		}
		for _, manner := range []string{"fast", "slow", "reconnecting"} {
			next := l.follow(test.filter)
			readers.Go(func() {
				if manner == "slow" {
					<-submitted
				}
				var got []fsm.Key
				for after := start; len(got) < len(want); {
					stop := func() {}
					if manner == "reconnecting" {
						next, stop = l.feed.Follow(after, test.filter)
					}
					events, reached, err := next(t.Context())
					if stop(); err != nil {
						t.Error(err)
						return
					}
					for _, e := range events {
						got = append(got, e.Key)
					}
					after = reached
				}
				if !slices.Equal(got, want) {
					t.Errorf("a %s follower of %+v got %d events, but not the %d wanted", manner, test.filter, len(got), len(want))
				}
			})
		}
	}
	for i := 0; i < tasks; i += 20 {
		l.submitMixed(i, i+20)
	}
	l.feed.dispatch()
	close(submitted)
	readers.Wait()
}

// TestIdleFollowersReadNothing checks that events cost no reads for followers that wait for other events, and
// that their position still moves on.
func TestIdleFollowersReadNothing(t *testing.T) {
	reads := func(followers int) (n uint64) {
		synctest.Test(t, func(t *testing.T) {
			l := newLog(t)
			ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
			defer cancel()
			var readers sync.WaitGroup
			for i := range followers {
				next := l.follow(event.Filter{Tag: fmt.Sprint("other", i)})
				readers.Go(func() {
					if events, reached, err := next(ctx); events != nil || err != nil || l.state.HasEventsAfter(reached) {
						t.Errorf("got %v, %s, %v; want no events, and the end", events, reached, err)
					}
				})
			}
			before := l.feed.uses
			for i := range 20 {
				l.submitMixed(i, i+1)
				time.Sleep(time.Second)
			}
			readers.Wait()
			n = l.feed.uses - before
		})
		return n
	}
	if few, many := reads(1), reads(100); many != few {
		t.Errorf("%d reads with 100 followers, want %d as with one", many, few)
	}
}

func TestFollowerSkipsDeletedTasks(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		l := newLog(t)
		next := l.follow(event.Filter{})
		l.submit(1, 3)
		synctest.Wait() // both events are queued
		l.feed.Records = withoutTask{l.state, taskKey(1)}
		l.feed.Observe(fsm.Changes{Deleted: true})
		if events, _, err := next(t.Context()); text(events) != "2" || err != nil {
			t.Errorf("got the events of %s, %v; want those of 2", text(events), err)
		}
	})
}

type withoutTask struct {
	*fsm.State
	deleted fsm.Key
}

func (w withoutTask) TaskByKey(k fsm.Key) (*fsm.Task, error) {
	if k == w.deleted {
		return nil, nil
	}
	return w.State.TaskByKey(k)
}

// TestFollowerLearnsOfGaps checks a purge of events that were not dispatched yet.
func TestFollowerLearnsOfGaps(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		l := newLog(t)
		next := l.follow(event.Filter{Tag: "other"})
		l.submit(1, 2)
		synctest.Wait() // Run pauses for gatherTime
		l.submit(2, 3)
		l.do(&fsm.Command{Kind: &fsm.Command_Purge{Purge: &fsm.Purge{Limit: 100, MaxEventBytes: 1}}})
		if _, _, err := next(t.Context()); !errors.Is(err, fsm.ErrEventsGone) {
			t.Errorf("got %v, want %v", err, fsm.ErrEventsGone)
		}
	})
}

func TestFollowerEndsAfterLastEvents(t *testing.T) {
	l := newLog(t)
	next := l.follow(event.Filter{})
	l.submit(1, 2)
	l.stop()
	if events, _, err := next(t.Context()); text(events) != "1" || err != nil {
		t.Errorf("got the events of %s, %v; want those of 1", text(events), err)
	}
	if _, _, err := next(t.Context()); !errors.Is(err, fsm.ErrNoLeader) {
		t.Errorf("got %v, want %v", err, fsm.ErrNoLeader)
	}
}
