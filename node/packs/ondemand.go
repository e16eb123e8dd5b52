package packs

import (
	"context"
	"maps"
	"slices"
	"sync"
	"time"

	"pytasks/cluster"
	"pytasks/fsm"
	"pytasks/node/internal/loops"
	"pytasks/scheduler"
	"pytasks/taskpacks"
)

// A node prepares a script only when the leader asks it to. The leader decides, because a light node knows no waiting
// tasks, and because no node knows how many others prepare the script already.

const (
	methodPrepare = "prepare" // fsm.PackKey -> nothing, on any node
	// keepRequest is how long both sides remember a request for a script that is not ready, or not listed.
	keepRequest = 10 * time.Minute
	// requestTimeout is how long the leader tries to deliver a request.
	requestTimeout = 30 * time.Second
	// After a look at the waiting tasks, the leader pauses for minPause, or for pauseFactor times as long as it took.
	minPause, pauseFactor = 20 * time.Millisecond, 100
)

// Handlers returns the functions that answer the leader, by method.
func (l *Loader) Handlers() map[string]cluster.Handler {
	return map[string]cluster.Handler{methodPrepare: func(_ context.Context, _ string, key []byte) ([]byte, error) {
		l.mu.Lock()
		defer l.mu.Unlock()
		maps.DeleteFunc(l.requested, func(_ string, at time.Time) bool { return time.Since(at) > keepRequest })
		l.requested[string(key)] = time.Now() // the state may not list it yet
		l.Observe()
		return nil, nil
	}}
}

// isWanted reports whether this node prepares a release that the state lists, or has done so.
func (l *Loader) isWanted(pack string, r *fsm.PackRelease) bool {
	if !r.Script || !taskpacks.IsScript(r.Release) || l.cfg.OnDemand == nil || !l.cfg.OnDemand() {
		return true
	}
	key := pack + "@" + r.Release
	l.mu.RLock()
	defer l.mu.RUnlock()
	return l.releases[key] != nil || time.Since(l.requested[key]) < keepRequest
}

// Requester asks nodes to prepare scripts while this node leads. Set all exported fields before Lead.
type Requester struct {
	State     State
	Scheduler *scheduler.Scheduler
	Call      func(ctx context.Context, id, method string, body []byte) ([]byte, error)

	mu      sync.Mutex
	changed chan struct{}           // capacity 1; nil unless this node leads; guarded by mu
	queued  map[scriptUse]*fsm.Task // an example of the new tasks of each kind; guarded by mu
}

type scriptUse struct{ release, taskType, owner, where string }

// Observe must be called after each log entry. It does not block.
func (r *Requester) Observe(c fsm.Changes) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.changed == nil {
		return
	}
	for _, ch := range c.Tasks {
		if t := ch.New; (ch.Old == nil || t.GetStatus() == fsm.Status_PENDING) && taskpacks.IsScript(t.GetRelease()) {
			r.queued[scriptUse{t.Release, t.Type, t.Owner, t.Where}] = t
			loops.Notify(r.changed)
		}
	}
}

// Lead asks nodes until ctx ends; see cluster.Cluster.Lead.
func (r *Requester) Lead(ctx context.Context, _ uint64) error {
	var wg sync.WaitGroup
	defer wg.Wait()
	changed, asked := make(chan struct{}, 1), map[scheduler.Preparation]time.Time{}
	defer r.takeQueued(nil)
	for {
		queued, began := r.takeQueued(changed), time.Now()
		var again <-chan time.Time
		if len(queued) > 0 || r.hasScriptTasks() {
			maps.DeleteFunc(asked, func(_ scheduler.Preparation, at time.Time) bool { return began.Sub(at) > keepRequest })
			for _, p := range r.Scheduler.ToPrepare(taskpacks.IsScript, queued, asked) {
				wg.Go(func() { r.ask(ctx, p) })
			}
			again = time.After(time.Second) // nodes and limits change, too
			loops.Sleep(ctx, min(max(minPause, pauseFactor*time.Since(began)), time.Second))
		}
		select {
		case <-changed:
		case <-again:
		case <-ctx.Done():
			return nil
		}
	}
}

// takeQueued returns the tasks that Observe has collected. It makes Observe signal changed, or stop if that is nil.
func (r *Requester) takeQueued(changed chan struct{}) []*fsm.Task {
	r.mu.Lock()
	defer r.mu.Unlock()
	queued := slices.Collect(maps.Values(r.queued))
	r.changed, r.queued = changed, map[scriptUse]*fsm.Task{}
	return queued
}

func (r *Requester) hasScriptTasks() bool {
	return slices.ContainsFunc(r.State.Packs(), func(p *fsm.Pack) bool {
		return slices.ContainsFunc(p.Releases, func(s *fsm.PackRelease) bool {
			return s.Script && r.State.PackTasks(p.Name+"@"+s.Release) > 0
		})
	})
}

// ask delivers a request. If it cannot, ToPrepare chooses a node again.
func (r *Requester) ask(ctx context.Context, p scheduler.Preparation) {
	ctx, cancel := context.WithTimeout(ctx, requestTimeout)
	defer cancel()
	for {
		if _, err := r.Call(ctx, p.NodeID, methodPrepare, []byte(p.Pack)); err == nil || !loops.Sleep(ctx, time.Second) {
			return
		}
	}
}
