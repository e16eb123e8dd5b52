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

// offerLasts is how long a waiting task counts on the node that got an offer for it. Then another one gets one, too.
const offerLasts = 10 * time.Second

// Want makes the node prepare a script, given as an fsm.PackKey, if the state lists it. It does not block.
func (l *Loader) Want(key string) {
	pack, id, _ := strings.Cut(key, "@")
	for _, p := range l.cfg.State.Pack(pack).GetReleases() {
		if p.Release == id && len(p.Digest) == len(blob.Digest{}) && !l.isWanted(pack, p) {
			l.add(pack, id, blob.Digest(p.Digest), p.Size, p.Parts)
			l.Observe()
		}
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

// Offers chooses the nodes that prepare scripts, on the leader. The zero value is ready, and safe for concurrent use.
type Offers struct {
	mu    sync.Mutex
	since time.Time            // guarded by mu
	made  map[fsm.QueueKey]int // since then; guarded by mu
}

// For returns the scripts that a node should prepare, as fsm.PackKeys. Each pending task brings one node.
func (o *Offers) For(n *fsm.Node, pending map[fsm.QueueKey]int, c *Catalog) (keys []string) {
	o.mu.Lock()
	defer o.mu.Unlock()
	if time.Since(o.since) > offerLasts {
		o.since, o.made = time.Now(), map[fsm.QueueKey]int{}
	}
	for queue, count := range pending {
		pack, release, _ := strings.Cut(queue.Pack, "@")
		if !taskpacks.IsScript(release) || o.made[queue] >= count || n == nil || n.Invited != nil || !n.AcceptsTasks() {
			continue
		}
		isIt := func(p nodePack) bool { return p.Name == pack && p.Release == release } // also if it has failed
		if !slices.ContainsFunc(c.parsed.Load().of(n, c.log), isIt) &&
			scheduler.WhyNoNode([]*fsm.Node{n}, queue.Where, queue.Needs) == "" {
			o.made[queue]++
			keys = append(keys, queue.Pack)
		}
	}
	return keys
}
