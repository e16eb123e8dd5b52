package packs

import (
	"slices"
	"strings"
	"sync"
	"time"

	"pytasks/cluster/blob"
	"pytasks/fsm"
	"pytasks/scheduler"
	"pytasks/taskpacks"
)

// A node prepares a script only for tasks. The few nodes with the log do so when they see one queued. Any node does so
// when the leader offers it the script, in the answer to a heartbeat.

const (
	// offerLasts is how long a waiting task counts on the node that got an offer for it. Then another one gets one, too.
	offerLasts = 10 * time.Second
	// countsLast is how long the numbers of waiting tasks serve all heartbeats.
	countsLast = 100 * time.Millisecond
)

// Want makes the node prepare a script, given as an fsm.PackKey, if the state lists it. It does not block.
func (l *Loader) Want(key string) {
	pack, id, _ := strings.Cut(key, "@")
	if p := l.cfg.State.Pack(pack).FindRelease(id); len(p.GetDigest()) == len(blob.Digest{}) && !l.isWanted(pack, p) {
		l.add(pack, id, blob.Digest(p.Digest), p.Size, p.Parts)
		l.Observe()
	}
}

// isWanted reports whether this node prepares a release that the state lists, or has done so.
func (l *Loader) isWanted(pack string, r *fsm.PackRelease) bool {
	if !r.Script || l.cfg.OnDemand == nil || !l.cfg.OnDemand() {
		return true
	}
	l.mu.RLock()
	defer l.mu.RUnlock()
	return l.releases[pack+"@"+r.Release] != nil
}

// QueueState is the part of fsm.State from which Offers are made.
type QueueState interface {
	StartableCounts() map[fsm.QueueKey]int
	NodeLoad(number uint32) fsm.Load
}

// Offers chooses the nodes that prepare scripts, on the leader. The zero value is ready, and safe for concurrent use.
type Offers struct {
	mu        sync.Mutex
	since     time.Time            // guarded by mu, like the rest
	made      map[offer]int        // since then
	startable map[fsm.QueueKey]int // as they were at readAt
	readAt    time.Time
}

// offer is a kind of offer. Full nodes need the script, too, or a task could neither take its turn nor reserve one of
// them. They count apart, so that they do not use up the offers for idle ones.
type offer struct {
	queue   fsm.QueueKey
	hasRoom bool
}

// For returns the scripts that a node should prepare, as fsm.PackKeys. Each task that could start brings one node with
// room, and one without.
func (o *Offers) For(n *fsm.Node, state QueueState, c *Catalog) (keys []string) {
	o.mu.Lock()
	defer o.mu.Unlock()
	if time.Since(o.since) > offerLasts {
		o.since, o.made = time.Now(), map[offer]int{}
	}
	if time.Since(o.readAt) > countsLast {
		o.readAt, o.startable = time.Now(), state.StartableCounts()
	}
	for queue, count := range o.startable {
		pack, release, _ := strings.Cut(queue.Pack, "@")
		isIt := func(p nodePack) bool { return p.Name == pack && p.Release == release } // also if it has failed
		if !taskpacks.IsScript(release) || n == nil || n.Invited != nil || !n.AcceptsTasks() ||
			slices.ContainsFunc(c.parsed.Load().of(n, c.log), isIt) {
			continue
		}
		kind := offer{queue, queue.Needs.FitsIn(n.Capacity().Minus(state.NodeLoad(n.Number).Used()))}
		if o.made[kind] < count && scheduler.WhyNoNode([]*fsm.Node{n}, queue.Where, queue.Needs) == "" {
			o.made[kind]++
			keys = append(keys, queue.Pack)
		}
	}
	return keys
}
