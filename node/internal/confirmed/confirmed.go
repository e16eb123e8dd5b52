// Package confirmed remembers how far in the log the writes reach that a node has confirmed to its callers. The node
// confirms a write as soon as the leader does, and applies it up to 200 ms later. Until then, its own state must not
// answer a read that the write may have changed.
package confirmed

import (
	"context"
	"fmt"
	"math"
	"net/http"
	"slices"
	"sync"

	"pytasks/fsm"
)

// Indexes are the log indexes that a state must have applied.
type Indexes struct {
	All     uint64 // to have every write
	Changes uint64 // to have those that may have changed, deleted or replaced a task
}

// unknown are the Indexes of a node that has just started. No state has applied them.
var unknown = Indexes{math.MaxUint64, math.MaxUint64}

func (i Indexes) max(other Indexes) Indexes {
	return Indexes{max(i.All, other.All), max(i.Changes, other.Changes)}
}

// Writes has the Indexes of one node. The zero value is that of a node that has just started.
type Writes struct {
	mu      sync.Mutex
	indexes *Indexes // nil until the leader has answered; guarded by mu
}

// Counts reports whether Note needs the index of cmds, which are all reports or all requests.
func (w *Writes) Counts(cmds []*fsm.Command) bool {
	return !cmds[0].IsReport() || w.For(context.Background()) == unknown
}

// Note records that the log has cmds at or before index. Call it before their callers get an answer.
func (w *Writes) Note(cmds []*fsm.Command, index uint64) {
	w.mu.Lock()
	defer w.mu.Unlock()
	switch {
	case w.indexes == nil: // the index also covers what the node has confirmed before it restarted
		w.indexes = &Indexes{index, index}
	case slices.ContainsFunc(cmds, mayChangeTasks):
		*w.indexes = w.indexes.max(Indexes{index, index})
	case !cmds[0].IsReport():
		*w.indexes = w.indexes.max(Indexes{All: index})
	}
}

// mayChangeTasks reports whether a command of a user may do more than add tasks with new ids.
func mayChangeTasks(c *fsm.Command) bool {
	if s := c.GetSubmit(); s != nil {
		return slices.ContainsFunc(s.Tasks, func(n *fsm.NewTask) bool { return n.CustomId != "" })
	}
	return !c.IsReport() && c.GetWorkflowStart() == nil
}

// For returns what the answer to a request must include. If a light node has passed the request on, its writes
// count, too.
func (w *Writes) For(ctx context.Context) Indexes {
	passed, _ := ctx.Value(passedKey{}).(Indexes)
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.indexes == nil {
		return unknown
	}
	return w.indexes.max(passed)
}

// A light node lets other nodes answer its reads and many of its writes, and not always the same node. So each
// request carries its Indexes, and the answer to a write carries those of the other node.
const header = "Pytasks-Confirmed"

type passedKey struct{}

func (i Indexes) setIn(h http.Header) { h.Set(header, fmt.Sprint(i.All, i.Changes)) }

func takeFrom(h http.Header) (i Indexes) {
	_, _ = fmt.Sscan(h.Get(header), &i.All, &i.Changes) // a node of 0.5.0 sends none
	h.Del(header)
	return i
}

// Pass sends a request of a light node to a handler from Serve.
func (w *Writes) Pass(transport http.RoundTripper, r *http.Request) (*http.Response, error) {
	w.For(r.Context()).setIn(r.Header)
	answer, err := transport.RoundTrip(r)
	if err != nil {
		return nil, err
	}
	theirs := takeFrom(answer.Header)
	w.mu.Lock()
	defer w.mu.Unlock()
	// A node without indexes has confirmed no write since it started.
	if w.indexes != nil && theirs != unknown {
		*w.indexes = w.indexes.max(theirs)
	}
	return answer, nil
}

// Serve returns the handler for the requests that light nodes pass on.
func (w *Writes) Serve(next http.Handler) http.Handler {
	return http.HandlerFunc(func(out http.ResponseWriter, r *http.Request) {
		if r.Method != http.MethodGet {
			out = indexWriter{out, w}
		}
		next.ServeHTTP(out, r.WithContext(context.WithValue(r.Context(), passedKey{}, takeFrom(r.Header))))
	})
}

// indexWriter sets the header after the handler has written to the log.
type indexWriter struct {
	http.ResponseWriter
	writes *Writes
}

func (w indexWriter) WriteHeader(status int) {
	w.writes.For(context.Background()).setIn(w.Header())
	w.ResponseWriter.WriteHeader(status)
}

func (w indexWriter) Unwrap() http.ResponseWriter { return w.ResponseWriter }
