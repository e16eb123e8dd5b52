package backend

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"pytasks/cluster/rpc"
	"pytasks/fsm"
	"pytasks/httpapi"
	"pytasks/httpapi/wire"
)

// testRoom is a mailroom in virtual time.
type testRoom struct {
	mailroom
	t       *testing.T
	ctx     context.Context
	visits  sync.WaitGroup
	attempt atomic.Uint32 // the current one of all tasks
}

// inRoom runs a test, and checks that the room is empty afterwards.
func inRoom(t *testing.T, name string, test func(r *testRoom)) {
	t.Run(name, func(t *testing.T) {
		synctest.Test(t, func(t *testing.T) {
			r := &testRoom{mailroom: mailroom{waiting: map[string][]*visitor{}}, t: t, ctx: t.Context()}
			test(r)
			r.visits.Wait()
			for owner, left := range r.waiting {
				if len(left) > 0 {
					t.Errorf("%d visitors of %s have stayed", len(left), owner)
				}
			}
		})
	})
}

// result is the answer to a visit, or the code of its error.
type result struct {
	t    *testing.T
	done chan struct{}
	text string
	took time.Duration
}

// start returns when the visit has ended or waits. box is "owner/name".
func (r *testRoom) start(box string, size int, visit httpapi.MailboxVisit) *result {
	visit.Owner, visit.Name, _ = strings.Cut(box, "/")
	v := &visitor{MailboxVisit: visit, size: max(size, smallMail), wake: make(chan struct{}, 1)}
	out, ctx, start := &result{t: r.t, done: make(chan struct{})}, r.ctx, time.Now()
	r.visits.Go(func() {
		defer close(out.done)
		answer, err := r.visit(ctx, v, func(call *visitor) bool { return call.Request.Attempt == r.attempt.Load() })
		if out.text, out.took = string(answer), time.Since(start); err != nil {
			out.text = rpc.CodeOf(err)
		}
	})
	synctest.Wait()
	return out
}

func (r *testRoom) ask(box, id string, size int) *result {
	request := &wire.MailboxRequest{MailboxMessage: wire.MailboxMessage{ID: id, Data: make([]byte, size)}, Task: "t"}
	return r.start(box, size, httpapi.MailboxVisit{Request: request})
}

// answer replies to ids with empty data.
func (r *testRoom) answer(box string, wait bool, ids ...string) *result {
	replies := wire.MailboxReplies{Wait: wait}
	for _, id := range ids {
		replies.Replies = append(replies.Replies, wire.MailboxMessage{ID: id, Data: []byte{}})
	}
	return r.start(box, 0, httpapi.MailboxVisit{MailboxReplies: replies})
}

func (r *result) want(text string, took time.Duration) {
	r.t.Helper()
	if <-r.done; r.text != text || r.took != took {
		r.t.Errorf("got %.200s after %v, want %s after %v", r.text, r.took, text, took)
	}
}

func (r *result) wantIDs(ids string, took time.Duration) {
	r.t.Helper()
	<-r.done
	var answer wire.MailboxRequests
	if err := json.Unmarshal([]byte(r.text), &answer); err != nil || answer.Requests == nil {
		r.t.Fatalf("got %.200s, want requests", r.text)
	}
	r.text = ""
	for _, request := range answer.Requests {
		r.text += request.ID
	}
	r.want(ids, took)
}

func TestMailroom(t *testing.T) {
	const box, replied, waiting = "ann/box", `{"reply":""}`, `{"waiting":true}`
	inRoom(t, "the program is first", func(r *testRoom) {
		program := r.answer(box, true)
		call := r.ask(box, "a", 1)
		program.want(`{"requests":[{"id":"a","data":"AA==","task":"t","attempt":0}]}`, 0)
		program = r.answer(box, true, "a")
		call.want(replied, 0)
		program.wantIDs("", mailWait)
	})
	inRoom(t, "a request is handed over once, and so is its repetition", func(r *testRoom) {
		a, b := r.ask(box, "a", 1), r.ask(box, "b", 1)
		r.answer(box, true).wantIDs("ab", 0)
		time.Sleep(time.Second)
		program := r.answer(box, true)
		a.want(waiting, mailWait)
		b.want(waiting, mailWait)
		r.ask(box, "a", 1)
		program.wantIDs("a", mailWait-time.Second)
	})
	inRoom(t, "a reply ends all requests with its id, and is not kept", func(r *testRoom) {
		first, second := r.ask(box, "a", 1), r.ask(box, "a", 1)
		r.ask(box, "b", 1)
		r.answer(box, true, "a", "c").wantIDs("b", 0)
		first.want(replied, 0)
		second.want(replied, 0)
		r.ask(box, "c", 1).want("{}", mailWait)
	})
	inRoom(t, "without wait, a program does not listen", func(r *testRoom) {
		call := r.ask(box, "a", 1)
		r.answer(box, false).wantIDs("", 0)
		call.want("{}", mailWait)
	})
	inRoom(t, "other owners and names", func(r *testRoom) {
		call := r.ask(box, "a", 1)
		bob, other := r.answer("bob/box", true, "a"), r.answer("ann/other", true, "a")
		bob.wantIDs("", mailWait)
		other.wantIDs("", mailWait)
		call.want("{}", mailWait)
	})
	inRoom(t, "a replaced attempt", func(r *testRoom) {
		r.ask(box, "a", 1)
		r.attempt.Add(1)
		r.answer(box, true).wantIDs("", 0)
		r.ask(box, "b", 1).want(wire.CodeConflict, 0)
	})
	inRoom(t, "the context ends", func(r *testRoom) {
		ctx, cancel := context.WithTimeout(r.ctx, time.Second)
		defer cancel()
		r.ctx = ctx
		call, program := r.ask(box, "a", 1), r.answer("ann/other", true)
		call.want(wire.CodeNoLeader, time.Second)
		program.want(wire.CodeNoLeader, time.Second)
		r.ctx = r.t.Context()
		r.answer(box, true).wantIDs("", mailWait)
	})
	inRoom(t, "an answer is full", func(r *testRoom) {
		for i := range 6 {
			r.ask(box, fmt.Sprint(i), mailBatch/4)
		}
		r.answer(box, true).wantIDs("0123", 0)
		r.answer(box, true).wantIDs("45", 0)
	})
	inRoom(t, "a full quota keeps out only its own kind", func(r *testRoom) {
		r.start("ann/other", mailQuota, httpapi.MailboxVisit{Request: new(wire.MailboxRequest)})
		r.ask(box, "a", smallMail+1).want(wire.CodeBusy, 0)
		r.ask(box, "b", 1)
		r.ask("bob/box", "c", smallMail+1)
		r.answer(box, true).wantIDs("b", 0)
		r.answer("bob/box", true).wantIDs("c", 0)
		time.Sleep(mailWait + time.Second)
		r.ask(box, "a", smallMail+1).want("{}", mailWait)
	})
}

// silentLeader never answers.
type silentLeader struct {
	Cluster
	changed chan struct{}
}

func (l silentLeader) LeaderChanged() <-chan struct{} { return l.changed }

func (silentLeader) CallLeader(ctx context.Context, _ string, _ []byte) ([]byte, error) {
	<-ctx.Done()
	return nil, ctx.Err()
}

func TestVisitEndsEarly(t *testing.T) {
	for event, want := range map[string]time.Duration{"new leader": time.Second, "stop": time.Second + mailStopWait} {
		synctest.Test(t, func(t *testing.T) {
			leader := silentLeader{changed: make(chan struct{})}
			accepting, stop := context.WithCancel(t.Context())
			time.AfterFunc(time.Second, map[string]func(){"new leader": func() { close(leader.changed) }, "stop": stop}[event])
			start := time.Now()
			_, err := NewTasks(TasksConfig{Cluster: leader, Accepting: accepting}).Visit(t.Context(), new(httpapi.MailboxVisit))
			if took := time.Since(start); !errors.Is(err, fsm.ErrNoLeader) || took != want {
				t.Errorf("%s: got %v after %v, want %v after %v", event, err, took, fsm.ErrNoLeader, want)
			}
		})
	}
}
