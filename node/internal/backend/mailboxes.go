package backend

import (
	"context"
	"encoding/json"
	"slices"
	"sync"
	"time"

	"pytasks/cluster/rpc"
	"pytasks/fsm"
	"pytasks/httpapi"
	"pytasks/httpapi/wire"
	"pytasks/node/internal/loops"
)

const (
	mailWait     = 5 * time.Second        // how long a visit waits
	mailStopWait = 500 * time.Millisecond // the same on a node that stops, whose calls still need their locks
	mailBatch    = 4 << 20                // bytes of data that fill a program's answer
	mailQuota    = 64 << 20               // bytes of one owner's visitors of one kind; see enter
	smallMail    = 4 << 10                // a visitor counts as at least this many bytes
)

// Visit implements httpapi.Mailboxes.
func (t *Tasks) Visit(ctx context.Context, v *httpapi.MailboxVisit) ([]byte, error) {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	go func(changed <-chan struct{}) {
		defer cancel()
		select {
		case <-ctx.Done():
		case <-changed:
		case <-t.Accepting.Done():
			loops.Sleep(ctx, mailStopWait)
		}
	}(t.Cluster.LeaderChanged())
	body, _ := json.Marshal(v) // cannot fail for this type
	answer, err := t.Cluster.CallLeader(ctx, methodMailbox, body)
	if err != nil && ctx.Err() != nil {
		return nil, fsm.ErrNoLeader
	}
	return answer, err
}

func (t *Tasks) localVisit(ctx context.Context, _ string, body []byte) ([]byte, error) {
	v := &visitor{size: max(len(body), smallMail), wake: make(chan struct{}, 1)}
	if !t.Cluster.IsLeader() || json.Unmarshal(body, &v.MailboxVisit) != nil {
		return nil, fsm.ErrNoLeader
	}
	return t.mail.visit(ctx, v, func(call *visitor) bool {
		a, status, _ := t.State.CurrentAttempt(call.Key)
		return status == fsm.Status_STARTED && a.Attempt == call.Request.Attempt
	})
}

// mailroom has the calls and programs that wait at mailboxes right now.
type mailroom struct {
	mu      sync.Mutex
	waiting map[string][]*visitor // by owner, oldest first; guarded by mu
}

// visitor is a call or a program in a mailroom.
type visitor struct {
	httpapi.MailboxVisit
	size    int
	wake    chan struct{}
	answer  wire.MailboxAnswer // for a call; guarded by mailroom.mu
	fetched bool               // a program has the call's request; guarded by mailroom.mu
}

// visit returns the answer for v as JSON. runs reports whether the attempt of a call is still the current one.
func (m *mailroom) visit(ctx context.Context, v *visitor, runs func(*visitor) bool) ([]byte, error) {
	isCall := v.Request != nil
	if isCall && !runs(v) {
		return nil, rpc.NewError(wire.CodeConflict, "This attempt of the task has ended.")
	}
	if hasRoom := m.enter(v); !hasRoom && (isCall || v.Wait) {
		return nil, rpc.NewError(wire.CodeBusy, "Too many of your requests wait at mailboxes. Try again.")
	}
	if isCall || v.Wait {
		loops.WaitEither(ctx, v.wake, time.After(mailWait))
	}
	got := wire.MailboxRequests{Requests: []wire.MailboxRequest{}}
	for _, call := range m.leave(v, v.Wait && ctx.Err() == nil) {
		if runs(call) {
			got.Requests = append(got.Requests, *call.Request)
		}
	}
	if ctx.Err() != nil {
		return nil, fsm.ErrNoLeader
	} else if isCall {
		return json.Marshal(v.answer)
	}
	return json.Marshal(got)
}

// enter delivers the replies of v, and adds v if its quota has room. Programs, small requests and large ones
// have a quota each, so that calls which wait to put into a full queue do not keep out those that empty it.
func (m *mailroom) enter(v *visitor) (hasRoom bool) {
	replies, used := map[string][]byte{}, v.size
	for _, r := range v.Replies {
		replies[r.ID] = r.Data
	}
	m.mu.Lock()
	defer m.mu.Unlock()
	for _, other := range m.waiting[v.Owner] {
		switch {
		case (other.Request == nil) == (v.Request == nil):
			if (other.size > smallMail) == (v.size > smallMail) {
				used += other.size
			}
		case other.Name != v.Name:
		case v.Request != nil:
			meet(v, other)
		case replies[other.Request.ID] != nil:
			other.answer, other.fetched = wire.MailboxAnswer{Reply: replies[other.Request.ID]}, true
			loops.Notify(other.wake)
		default:
			meet(other, v)
		}
	}
	if used <= mailQuota {
		m.waiting[v.Owner] = append(m.waiting[v.Owner], v)
	}
	return used <= mailQuota
}

// meet tells a call and a program of each other, if the program listens.
func meet(call, program *visitor) {
	if program.Wait && !call.fetched {
		call.answer.Waiting = true
		loops.Notify(program.wake)
	}
}

// leave removes v. With fetch, it returns the calls at its mailbox that no program has fetched yet.
func (m *mailroom) leave(v *visitor, fetch bool) (calls []*visitor) {
	m.mu.Lock()
	defer m.mu.Unlock()
	size := 0
	m.waiting[v.Owner] = slices.DeleteFunc(m.waiting[v.Owner], func(other *visitor) bool { return other == v })
	for _, other := range m.waiting[v.Owner] {
		if fetch && size < mailBatch && !other.fetched && other.Request != nil && other.Name == v.Name {
			other.fetched, size, calls = true, size+len(other.Request.Data), append(calls, other)
		}
	}
	return calls
}
