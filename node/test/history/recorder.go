package history

import (
	"slices"
	"sync"
	"time"
)

// Recorder records a history. It is safe for concurrent use.
type Recorder struct {
	now   func() time.Time
	start time.Time

	mu     sync.Mutex
	ops    []Op     // guarded by mu
	events []Event  // guarded by mu
	graphs []*Graph // guarded by mu
}

// NewRecorder returns a recorder that starts now. The journals must use the same clock.
func NewRecorder(now func() time.Time) *Recorder {
	return &Recorder{now: now, start: now()}
}

// Now returns the nanoseconds since the recorder's start.
func (r *Recorder) Now() int64 { return int64(r.now().Sub(r.start)) }

// Add records an operation that has ended.
func (r *Recorder) Add(op Op) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.ops = append(r.ops, op)
}

func (r *Recorder) addGraph(g *Graph) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.graphs = append(r.graphs, g)
}

// Note records something that the test does to the cluster, or to one node. A test that ends the
// process of a node must note Down after the process has ended and before it starts again.
func (r *Recorder) Note(kind, node string) {
	at := r.Now()
	r.mu.Lock()
	defer r.mu.Unlock()
	r.events = append(r.events, Event{At: at, Kind: kind, Node: node})
}

// History returns everything so far, in the order in which it ended.
func (r *Recorder) History() *History {
	r.mu.Lock()
	defer r.mu.Unlock()
	return &History{
		Start: r.start.UnixNano(), Ops: slices.Clone(r.ops), Events: slices.Clone(r.events), Graphs: slices.Clone(r.graphs),
	}
}
