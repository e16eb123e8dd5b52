package cluster

import (
	"sync"
	"time"

	"pytasks/cluster/rpc"
)

// linkSlot holds the link to one other node, or the reason why there is none.
type linkSlot struct {
	client  *rpc.Client   // nil means none
	addr    string        // the address that client and err refer to
	dialing chan struct{} // closed when the running dial ends; nil means none
	err     error         // from the last dial
	pause   time.Duration // backoff; no new dial before retry
	retry   time.Time
	used    bool // since awaitIdle last looked
}

// linkTable holds one link for each node that this one has called.
type linkTable struct {
	mu       sync.Mutex
	slots    map[string]*linkSlot // guarded by mu
	incoming map[string]int       // open connections over which other nodes call this one, by id; guarded by mu
}

// addIncoming counts a connection that another node has opened. The caller must call done when it
// has ended.
func (t *linkTable) addIncoming(id string) (done func()) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.incoming[id]++
	return func() {
		t.mu.Lock()
		defer t.mu.Unlock()
		if t.incoming[id]--; t.incoming[id] == 0 {
			delete(t.incoming, id)
		}
	}
}

// Forget drops the slot of a node, unless it is in use.
func (t *linkTable) Forget(id string) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if slot := t.slots[id]; slot != nil && slot.client == nil && slot.dialing == nil {
		delete(t.slots, id)
	}
}

// RetryNow ends the pauses after failed dials, because there is a new way to reach the nodes.
func (t *linkTable) RetryNow() {
	t.mu.Lock()
	defer t.mu.Unlock()
	for _, slot := range t.slots {
		slot.retry, slot.pause = time.Time{}, 0
	}
}

// HasIncoming reports whether a node has a connection open over which it calls this one.
func (t *linkTable) HasIncoming(id string) bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.incoming[id] > 0
}
