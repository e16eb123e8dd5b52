package fsm

import (
	"bytes"
	"strings"
)

// clone returns a copy of a node's record to change.
func (n *Node) clone() *Node {
	return &Node{
		Number: n.Number, Id: n.Id, Name: n.Name, Boot: n.Boot, Slots: n.Slots, Packs: n.Packs, Http: n.Http,
		Version: n.Version, Draining: n.Draining, Down: n.Down, Gone: n.Gone, UpMs: n.UpMs,
		Drain: n.Drain, StartLabels: n.StartLabels, RuntimeLabels: n.RuntimeLabels,
		Isolation: n.Isolation, Resources: n.Resources, Temporary: n.Temporary,
	}
}

// clone returns a copy that shares no memory with the log entry.
func (i *Isolation) clone() *Isolation {
	if i == nil {
		return nil
	}
	c := &Isolation{}
	for _, layer := range i.Layers {
		c.Layers = append(c.Layers, strings.Clone(layer))
	}
	for _, gap := range i.Gaps {
		c.Gaps = append(c.Gaps, strings.Clone(gap))
	}
	return c
}

// clone returns a copy that shares no memory with the log entry.
func (r *Resources) clone() *Resources {
	if r == nil {
		return nil
	}
	return &Resources{
		CpuMilli: r.CpuMilli, Memory: r.Memory, Gpus: r.Gpus, Concurrency: r.Concurrency, Group: strings.Clone(r.Group),
	}
}

// Is reports whether b and other are the same run of the same node's process. It is false if either
// is nil.
func (b *NodeBoot) Is(other *NodeBoot) bool {
	return b != nil && other != nil && b.Node == other.Node && b.Boot == other.Boot
}

// AcceptsTasks reports whether a node takes new tasks according to its record: it is up and not
// drained.
func (n *Node) AcceptsTasks() bool { return !n.Down && !n.Gone && !n.Draining && n.Drain == nil }

// forgotten returns the record of a temporary node that is gone. Old tasks need its name. If the node was only
// cut off and registers again, it gets its number back, and what operators have set.
func (n *Node) forgotten() *Node {
	return &Node{
		Number: n.Number, Id: n.Id, Name: n.Name, Boot: n.Boot, UpMs: n.UpMs, Temporary: true, Down: true, Gone: true,
		Draining: n.Draining, Drain: n.Drain, RuntimeLabels: n.RuntimeLabels,
	}
}

func (a *applier) putNode(n *Node) {
	if n.Temporary && n.Down {
		n = n.forgotten()
	}
	a.nodeIndex.set(a.nodes[n.Number], n)
	a.nodes[n.Number] = n
	a.mem.nodes.put(n.Number, n)
	a.changes.Nodes = true
}

// nodeUp registers a boot of a node. If another node has the same name, nodeUp refuses the command
// while that node is up, and removes that node if it is down.
func (a *applier) nodeUp(c *NodeUp) (*Outcome, error) {
	n := &Node{Number: uint32(len(a.nodes)) + 1, Id: strings.Clone(c.Id)} // see newTask
	if known := a.nodes[a.nodeIndex.byID[c.Id]]; known != nil {
		n = known.clone()
	}
	var namesakes []*Node
	for _, other := range a.nodeIndex.present {
		if other.Name != c.Name || other.Id == c.Id {
			continue
		}
		if !other.Down {
			return &Outcome{Code: Code_NAME_TAKEN}, nil
		}
		namesakes = append(namesakes, other)
	}
	if c.Boot < n.Boot {
		return &Outcome{Code: Code_INVALID}, nil
	}
	if c.Boot > n.Boot {
		if err := a.requeueNode(n.Number, n.Boot, ReasonWorkerLost); err != nil {
			return nil, err
		}
		n.UpMs, n.Draining = a.clock(), false
	}
	n.Name, n.Down, n.Temporary = strings.Clone(c.Name), false, c.Temporary
	n.Boot, n.Slots, n.Packs, n.Http, n.Version = c.Boot, c.Slots, c.Packs, c.Http, c.Version
	n.Gone, n.StartLabels, n.Isolation, n.Resources = false, nil, c.Isolation.clone(), c.Resources.clone()
	for _, l := range c.Labels {
		n.StartLabels = append(n.StartLabels, l.clone())
	}
	for _, other := range namesakes {
		old := other.clone()
		old.Gone = true
		a.putNode(old)
	}
	a.putNode(n)
	return &Outcome{Node: n.Number}, nil
}

// ReasonSilent is the reason of a NodeDown that removes a node whose attempts may still run. They keep their
// leases. The node counts as temporary, so it is forgotten when those have ended. It needs Level3.
const ReasonSilent = "silent"

// nodeDown requeues the tasks of a boot. putNode forgets the node if it is temporary.
func (a *applier) nodeDown(c *NodeDown) (*Outcome, error) {
	n, out := a.nodeOfBoot(c.NodeBoot)
	if n == nil {
		return out, nil
	}
	if c.Reason == ReasonSilent && a.Level() >= Level3 {
		n = n.clone()
		n.Temporary = true
		a.putNode(n)
		return &Outcome{}, nil
	}
	if err := a.requeueNode(n.Number, n.Boot, c.Reason); err != nil {
		return nil, err
	}
	if !n.Down || c.Forget != n.Gone {
		n = n.clone()
		n.Down, n.Gone = true, n.Gone || c.Forget
		a.putNode(n)
	}
	return &Outcome{}, nil
}

// requeueNode requeues all tasks that were assigned to a boot of a node, or to an earlier one.
func (a *applier) requeueNode(node uint32, boot uint64, reason string) error {
	for _, l := range a.index.assignedTo(node) {
		if l.nodeBoot.Boot > boot {
			continue
		}
		old, err := a.task(l.Key)
		if err != nil {
			return err
		}
		a.requeueTask(old, reason)
	}
	return nil
}

func (a *applier) nodeDrain(c *NodeDrain) (*Outcome, error) {
	if c.UntilResumed {
		return a.drainUntilResumed(c), nil
	}
	n, out := a.nodeOfBoot(c.NodeBoot)
	if n == nil {
		return out, nil
	}
	n = n.clone()
	n.Draining = c.Draining
	a.putNode(n)
	return &Outcome{}, nil
}

// drainUntilResumed drains or resumes a node, whichever boot is current, even if it is down.
func (a *applier) drainUntilResumed(c *NodeDrain) *Outcome {
	n := a.nodes[c.NodeBoot.GetNode()]
	if n == nil || n.Gone {
		return &Outcome{Code: Code_NOT_FOUND}
	}
	if c.Draining && n.Drain == nil && !c.Force && !a.otherNodeAccepts(n.Number) {
		return &Outcome{Code: Code_LAST_NODE}
	}
	n = n.clone()
	switch {
	case !c.Draining:
		n.Drain = nil
	case n.Drain == nil:
		n.Drain = &Drain{SinceMs: a.clock(), TimeoutMs: c.TimeoutMs}
	default: // sent again, perhaps with another timeout
		n.Drain = &Drain{SinceMs: n.Drain.SinceMs, TimeoutMs: c.TimeoutMs}
	}
	a.putNode(n)
	return &Outcome{}
}

// otherNodeAccepts reports whether any node but this one takes tasks.
func (a *applier) otherNodeAccepts(number uint32) bool {
	for _, n := range a.nodeIndex.present {
		if n.Number != number && n.AcceptsTasks() {
			return true
		}
	}
	return false
}

func (a *applier) nodePacks(c *NodePacks) (*Outcome, error) {
	n, out := a.nodeOfBoot(c.NodeBoot)
	if n == nil {
		return out, nil
	}
	n = n.clone()
	n.Packs = bytes.Clone(c.Packs) // see newTask
	a.putNode(n)
	return &Outcome{}, nil
}

// nodeOfBoot returns the record of a node if b is its current boot. Otherwise it returns the
// outcome of the command.
func (a *applier) nodeOfBoot(b *NodeBoot) (*Node, *Outcome) {
	n := a.nodes[b.GetNode()]
	switch {
	case n == nil:
		return nil, &Outcome{Code: Code_NOT_FOUND}
	case n.Boot != b.Boot:
		return nil, &Outcome{Code: Code_STALE}
	}
	return n, nil
}

// Nodes returns the records of all nodes by number, without removed ones.
func (s *State) Nodes() []*Node {
	s.mu.RLock()
	defer s.mu.RUnlock()
	return append([]*Node{}, s.visible().nodeIndex.present...)
}

// Node returns the record of a node, nil if the number is unknown.
func (s *State) Node(number uint32) *Node {
	s.mu.RLock()
	defer s.mu.RUnlock()
	return s.visible().nodes[number]
}

// NodeByID returns the record of a node, nil if there is none or the node was removed.
func (s *State) NodeByID(id string) *Node {
	s.mu.RLock()
	defer s.mu.RUnlock()
	if n := s.visible().nodes[s.visible().nodeIndex.byID[id]]; !n.GetGone() {
		return n
	}
	return nil
}

// NodeRemoved reports whether a node was removed or forgotten, and has not registered again since.
// boot is the latest boot of the node that the caller knows.
func (s *State) NodeRemoved(id string, boot uint64) bool {
	s.mu.RLock()
	defer s.mu.RUnlock()
	n := s.visible().nodes[s.visible().nodeIndex.byID[id]]
	return n.GetGone() && boot <= n.Boot
}

// Running returns how many unfinished tasks are assigned to a node.
func (s *State) Running(number uint32) int {
	s.mu.RLock()
	defer s.mu.RUnlock()
	if g := s.index.byNode[number]; g != nil {
		return g.count
	}
	return 0
}
