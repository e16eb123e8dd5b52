package simnet

import (
	"container/heap"
	"fmt"
	"hash/fnv"
	"math/rand/v2"
	"net/netip"
	"slices"
	"sync"
	"time"
)

// Network connects hosts. A single lock guards everything and is never held while waiting.
type Network struct {
	seed  uint64
	start time.Time

	mu       sync.Mutex
	machines []*machine              // guarded by mu: in the order of their first use
	byIP     map[netip.Addr]*machine // guarded by mu
	paths    map[[2]*machine]*path   // guarded by mu
	link     Link                    // guarded by mu: for paths without their own settings
	events   eventQueue              // guarded by mu
	stats    Stats                   // guarded by mu
}

// machine is a computer with one address. It outlives its processes.
type machine struct {
	ip        netip.Addr
	known     bool  // Network.Host was called for this machine
	unplugged bool  // guarded by Network.mu
	host      *Host // guarded by Network.mu: the running process; nil means none
	lastPort  uint16
	traffic   Traffic // guarded by Network.mu
}

// New returns a network without hosts, delay or loss. The seed determines the delays and losses.
func New(seed uint64) *Network {
	return &Network{
		seed: seed, start: time.Now(),
		byIP: make(map[netip.Addr]*machine), paths: make(map[[2]*machine]*path),
	}
}

// Host returns the process that runs at an IP address. If there is none, or it has crashed, Host
// starts a new one. It panics if ip is not a valid address.
func (n *Network) Host(ip string) *Host {
	n.mu.Lock()
	defer n.mu.Unlock()
	m := n.machine(parseIP(ip))
	m.known = true
	if m.host == nil {
		m.host = &Host{
			net: n, machine: m, gone: make(chan struct{}),
			listeners: make(map[uint16]*listener), sockets: make(map[uint16]*transport),
		}
	}
	return m.host
}

// Stats counts what happened on a network since New, so that a test can check that a fault had an
// effect.
type Stats struct {
	Packets           int // packets sent
	PacketsLost       int // ... and lost; see SetLoss
	PacketsCut        int // ... and dropped by a cut or an unplugged host
	PacketsDuplicated int // ... and sent twice; see SetDuplicate
	PacketsOverrun    int // ... and dropped because the receiver did not keep up
	Segments          int // parts of streams sent, including the start and end of connections
	SegmentsLost      int // losses of segments, each causing a delay; one segment may be lost several times
	SegmentsCut       int // times that a cut or an unplugged host held up a segment
	DialsLost         int // connection requests or answers that did not arrive
	DialsRefused      int // dials that ended with ECONNREFUSED
	Resets            int // ends of connections that saw ECONNRESET or ETIMEDOUT
}

// Stats returns the counts so far.
func (n *Network) Stats() Stats {
	n.mu.Lock()
	defer n.mu.Unlock()
	return n.stats
}

// now returns the time since New.
func (n *Network) now() time.Duration { return time.Since(n.start) }

func (n *Network) machine(ip netip.Addr) *machine {
	m := n.byIP[ip]
	if m == nil {
		m = &machine{ip: ip, lastPort: firstPort - 1}
		n.byIP[ip] = m
		n.machines = append(n.machines, m)
	}
	return m
}

// path returns the path from one machine to another.
func (n *Network) path(from, to *machine) *path {
	if p := n.paths[[2]*machine{from, to}]; p != nil {
		return p
	}
	both := &pair{}
	there := n.newPath(from, to, both)
	back := there
	if from != to {
		back = n.newPath(to, from, both)
	}
	there.back, back.back = back, there
	there.refresh()
	back.refresh()
	return there
}

func (n *Network) newPath(from, to *machine, both *pair) *path {
	h := fnv.New64a()
	fmt.Fprintf(h, "%s>%s", from.ip, to.ip)
	p := &path{net: n, from: from, to: to, pair: both, rng: rand.New(rand.NewPCG(n.seed, h.Sum64()))}
	if from == to {
		p.link = &Link{}
	}
	n.paths[[2]*machine{from, to}] = p
	return p
}

// pathsOf returns all known paths from and to a machine, in a fixed order.
func (n *Network) pathsOf(m *machine) []*path {
	var found []*path
	for _, other := range n.machines {
		if p := n.paths[[2]*machine{m, other}]; p != nil {
			found = append(found, p)
			if p.back != p {
				found = append(found, p.back)
			}
		}
	}
	return found
}

func parseIP(ip string) netip.Addr {
	addr, err := netip.ParseAddr(ip)
	if err != nil {
		panic(fmt.Sprintf("simnet: %q is not an IP address", ip))
	}
	return addr.Unmap()
}

// SetDelay sets how long each packet takes, from min to max, on links without their own settings.
// 0, 0 means no delay.
func (n *Network) SetDelay(min, max time.Duration) {
	n.mu.Lock()
	defer n.mu.Unlock()
	n.link.MinDelay, n.link.MaxDelay = min, max
}

// SetLoss sets the share of packets that are lost, from 0 to 1, on links without their own
// settings.
func (n *Network) SetLoss(share float64) {
	n.mu.Lock()
	defer n.mu.Unlock()
	n.link.Loss = share
}

// SetDuplicate sets the share of packets that arrive twice, from 0 to 1, on links without their own
// settings.
func (n *Network) SetDuplicate(share float64) {
	n.mu.Lock()
	defer n.mu.Unlock()
	n.link.Duplicate = share
}

// SetLink gives the link from one host to another its own settings instead of the network's. It has
// no effect on the link from a host to itself.
func (n *Network) SetLink(from, to string, link Link) {
	n.updatePath(from, to, func(p *path) {
		if p.from != p.to {
			p.link = &link
		}
	})
}

// ResetLinks removes the settings made by SetLink.
func (n *Network) ResetLinks() {
	n.mu.Lock()
	defer n.mu.Unlock()
	for _, p := range n.paths {
		if p.from != p.to {
			p.link = nil
		}
	}
}

// Cut drops everything that one host sends to the other, until Heal. The other direction is not
// affected.
func (n *Network) Cut(from, to string) { n.updatePath(from, to, func(p *path) { p.cut = true }) }

// Heal reverts Cut for the same direction.
func (n *Network) Heal(from, to string) { n.updatePath(from, to, func(p *path) { p.cut = false }) }

// HealAll reverts every Cut, Partition and Isolate. Unplugged hosts stay unplugged.
func (n *Network) HealAll() {
	n.mu.Lock()
	defer n.mu.Unlock()
	for _, m := range n.machines {
		for _, p := range n.pathsOf(m) {
			p.cut = false
			p.refresh()
		}
	}
}

// Partition cuts the links between hosts of different groups, in both directions. Hosts in no group
// keep their links.
func (n *Network) Partition(groups ...[]string) {
	for i, group := range groups {
		for j, other := range groups {
			if i == j {
				continue
			}
			for _, from := range group {
				for _, to := range other {
					n.Cut(from, to)
				}
			}
		}
	}
}

// Isolate cuts the links between a host and all other hosts known so far, in both directions.
func (n *Network) Isolate(ip string) {
	n.mu.Lock()
	defer n.mu.Unlock()
	m := n.machine(parseIP(ip))
	for _, other := range n.machines {
		if other != m {
			p := n.path(m, other)
			p.cut, p.back.cut = true, true
			p.refresh()
			p.back.refresh()
		}
	}
}

func (n *Network) updatePath(from, to string, set func(*path)) {
	n.mu.Lock()
	defer n.mu.Unlock()
	p := n.path(n.machine(parseIP(from)), n.machine(parseIP(to)))
	set(p)
	p.refresh()
}

// Traffic counts what a host has sent and what others have sent to it, whether it arrived or not.
type Traffic struct {
	Messages int // packets, and segments of streams
	Bytes    int // without the headers of IP, UDP and TCP
}

// Traffic returns the counts of a host so far. It panics if ip is not a valid address.
func (n *Network) Traffic(ip string) Traffic {
	n.mu.Lock()
	defer n.mu.Unlock()
	return n.machine(netip.MustParseAddr(ip)).traffic
}

// count adds a message to the traffic of both ends.
func (p *path) count(bytes int) {
	for _, m := range []*machine{p.from, p.to} {
		m.traffic.Messages++
		m.traffic.Bytes += bytes
	}
}

// action is something that happens on the network at a certain time. run is called with Network.mu
// held and must not block.
type action interface{ run(now time.Duration) }

type event struct {
	due    time.Duration
	order  uint64 // order of events with the same time
	action action
}

// eventHeap implements heap.Interface. The earliest event comes first.
type eventHeap []*event

func (h eventHeap) Len() int      { return len(h) }
func (h eventHeap) Swap(i, j int) { h[i], h[j] = h[j], h[i] }
func (h *eventHeap) Push(e any)   { *h = append(*h, e.(*event)) }

func (h eventHeap) Less(i, j int) bool {
	return h[i].due < h[j].due || h[i].due == h[j].due && h[i].order < h[j].order
}

func (h *eventHeap) Pop() any {
	last := len(*h) - 1
	e := (*h)[last]
	*h = slices.Delete(*h, last, last+1)
	return e
}

// eventQueue is a heap of future events, with one timer for the earliest.
type eventQueue struct {
	events eventHeap
	count  uint64
	timer  *time.Timer
	busy   bool // runDue is running and sets the timer when it is done
}

// schedule runs an action at the given time. If that has passed, the action runs as soon as the
// current one is done.
func (n *Network) schedule(due time.Duration, what action) {
	q := &n.events
	q.count++
	heap.Push(&q.events, &event{due: due, order: q.count, action: what})
	if !q.busy && q.events[0].order == q.count {
		n.setTimer()
	}
}

func (n *Network) setTimer() {
	wait := n.events.events[0].due - n.now()
	if n.events.timer == nil {
		n.events.timer = time.AfterFunc(wait, n.runDue)
	} else {
		n.events.timer.Reset(wait)
	}
}

// runDue runs the actions that are due.
func (n *Network) runDue() {
	n.mu.Lock()
	defer n.mu.Unlock()
	q := &n.events
	q.busy = true
	now := n.now()
	for len(q.events) > 0 && q.events[0].due <= now {
		heap.Pop(&q.events).(*event).action.run(now)
	}
	q.busy = false
	if len(q.events) > 0 {
		n.setTimer()
	}
}
