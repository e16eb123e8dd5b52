package fsm

import (
	"cmp"
	"slices"

	"google.golang.org/protobuf/proto"
)

func (m *model) nodeUp(c *NodeUp) *Outcome {
	n := &Node{Number: uint32(len(m.nodes)) + 1, Id: c.Id}
	for _, other := range m.nodes {
		if other.Id == c.Id {
			n = proto.CloneOf(other)
		}
	}
	credential := m.credentials[c.Id]
	if credential == nil && (c.Invited || n.Invited != nil) {
		return &Outcome{Code: Code_NOT_FOUND}
	}
	for _, other := range m.nodes {
		if other.Id != c.Id && other.Name == c.Name && !other.Gone && (!other.Down || credential != nil) {
			return &Outcome{Code: Code_NAME_TAKEN}
		}
	}
	if c.Boot < n.Boot {
		return &Outcome{Code: Code_INVALID}
	}
	if c.Boot > n.Boot {
		m.lose(n, "worker_lost")
		n.UpMs, n.Draining = m.clock(), false
	}
	n.Name, n.Boot, n.Slots, n.Packs, n.Http, n.Version = c.Name, c.Boot, c.Slots, c.Packs, c.Http, c.Version
	n.Down, n.Gone, n.Temporary = false, false, c.Temporary
	n.StartLabels, n.Isolation, n.Resources, n.Platform = c.Labels, c.Isolation, c.Resources, c.Platform
	if credential != nil {
		n.Invited, n.Temporary, n.Http = &Invited{Users: credential.Users, Pool: credential.Pool}, true, ""
	}
	for i, other := range m.nodes {
		if other.Id != c.Id && other.Name == c.Name { // that node is down
			m.nodes[i] = proto.CloneOf(other)
			m.nodes[i].Gone = true
		}
	}
	m.putNode(n)
	return &Outcome{Node: n.Number}
}

// lose requeues the tasks of a node, in the order of the queue.
func (m *model) lose(n *Node, reason string) {
	for _, t := range m.inOrder(func(t *Task) bool { return t.Status == Status_STARTED && t.NodeBoot.GetNode() == n.Number }) {
		m.requeue(t, reason)
	}
}

// changeNode changes the record of a node if p is its current boot.
func (m *model) changeNode(p *NodeBoot, f func(*Node)) *Outcome {
	n := m.nodes[p.GetNode()]
	switch {
	case n == nil:
		return &Outcome{Code: Code_NOT_FOUND}
	case n.Boot != p.Boot:
		return &Outcome{Code: Code_STALE}
	}
	n = proto.CloneOf(n)
	f(n)
	if n.Temporary && n.Down {
		n.Gone, n.Slots, n.Packs, n.Http, n.Version = true, 0, nil, "", ""
		n.StartLabels, n.Isolation, n.Resources, n.Platform = nil, nil, nil, nil
	}
	m.putNode(n)
	return &Outcome{}
}

func (m *model) nodeDown(c *NodeDown) *Outcome {
	return m.changeNode(c.NodeBoot, func(n *Node) {
		m.lose(n, c.Reason)
		n.Down, n.Gone = true, n.Gone || c.Forget
	})
}

func (m *model) nodeDrain(c *NodeDrain) *Outcome {
	if c.UntilResumed {
		return m.nodeDrainLasting(c)
	}
	return m.changeNode(c.NodeBoot, func(n *Node) { n.Draining = c.Draining })
}

func (m *model) nodeDrainLasting(c *NodeDrain) *Outcome {
	n := m.nodes[c.NodeBoot.GetNode()]
	if n == nil || n.Gone {
		return &Outcome{Code: Code_NOT_FOUND}
	}
	left := 0
	for _, other := range m.nodes {
		if other.Number != n.Number && !other.Down && !other.Gone && !other.Draining && other.Drain == nil {
			left++
		}
	}
	if c.Draining && n.Drain == nil && left == 0 && !c.Force {
		return &Outcome{Code: Code_LAST_NODE}
	}
	n = proto.CloneOf(n)
	since := m.clock()
	if n.Drain != nil {
		since = n.Drain.SinceMs
	}
	n.Drain = nil
	if c.Draining {
		n.Drain = &Drain{SinceMs: since, TimeoutMs: c.TimeoutMs}
	}
	m.nodes[n.Number] = n
	return &Outcome{}
}

// nodeLabel sets labels at runtime; the last one of each key counts.
func (m *model) nodeLabel(c *NodeLabel) *Outcome {
	n := m.nodes[c.NodeBoot.GetNode()]
	if n == nil || n.Gone {
		return &Outcome{Code: Code_NOT_FOUND}
	}
	n = proto.CloneOf(n)
	if c.Forget {
		n.RuntimeLabels = nil
	}
	for _, l := range c.Labels {
		if l.Key == "" || l.Value == "" && !l.Removed {
			return &Outcome{Code: Code_INVALID}
		}
		n.RuntimeLabels = slices.DeleteFunc(n.RuntimeLabels, func(old *Label) bool { return old.Key == l.Key })
		n.RuntimeLabels = append(n.RuntimeLabels, l)
	}
	slices.SortFunc(n.RuntimeLabels, func(a, b *Label) int { return cmp.Compare(a.Key, b.Key) })
	m.nodes[n.Number] = n
	return &Outcome{}
}
