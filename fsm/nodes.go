package fsm

import (
	"bytes"
	"cmp"
	"maps"
	"slices"
	"strings"

	"pytasks/fsm/internal/record"
	"pytasks/taskpacks/forms"
)

// forgotten returns the record of a temporary node that is gone. Old tasks need its name. If the node was only
// cut off and registers again, it gets its number back, and what operators have set.
func forgotten(n *Node) *Node {
	return &Node{
		Number: n.Number, Id: n.Id, Name: n.Name, Boot: n.Boot, UpMs: n.UpMs, Temporary: true, Down: true, Gone: true,
		Draining: n.Draining, Drain: n.Drain, RuntimeLabels: n.RuntimeLabels, Invited: n.Invited,
	}
}

func (a *applier) putNode(n *Node) {
	if n.Temporary && n.Down {
		n = forgotten(n)
	}
	old := a.nodes[n.Number]
	if n.Invited != nil && (old == nil || old.Gone != n.Gone || old.Name != n.Name) {
		a.invitations.Seen(a.input(), n)
	}
	a.nodeIndex.set(old, n)
	a.nodes[n.Number] = n
	a.mem.Nodes.Put(n.Number, n)
	a.changes.Nodes = true
}

// nodeUp registers a boot of a node. If another node has the same name, nodeUp refuses the command
// while that node is up, and removes that node if it is down. An invited node removes no other node.
func (a *applier) nodeUp(c *NodeUp) (*Outcome, error) {
	n := &Node{Number: uint32(len(a.nodes)) + 1, Id: strings.Clone(c.Id)} // see newTask
	if known := a.nodeByID(c.Id); known != nil {
		n = record.Copy(known)
	}
	if credential := a.invitations.NodeCredential(c.Id); credential != nil {
		n.Invited = &Invited{Users: credential.Users, Packs: credential.Packs, Pool: credential.Pool}
	} else if c.Invited || n.Invited != nil { // otherwise it would come back without its limits
		return &Outcome{Code: Code_NOT_FOUND}, nil
	}
	var namesakes []*Node
	for _, other := range a.nodeIndex.present {
		if other.Name != c.Name || other.Id == c.Id {
			continue
		}
		if !other.Down || n.Invited != nil {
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
	n.Name, n.Down, n.Temporary = strings.Clone(c.Name), false, c.Temporary || n.Invited != nil
	n.Boot, n.Slots, n.Packs, n.Http, n.Version = c.Boot, c.Slots, c.Packs, c.Http, c.Version
	n.Gone, n.StartLabels, n.Isolation, n.Resources = false, nil, record.Detach(c.Isolation), record.Detach(c.Resources)
	n.Platform = record.Detach(c.Platform)
	if n.Invited != nil {
		n.Http = "" // clients send their tokens to the URL of every node
	}
	for _, l := range c.Labels {
		n.StartLabels = append(n.StartLabels, cloneLabel(l))
	}
	for _, other := range namesakes {
		old := record.Copy(other)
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
		n = record.Copy(n)
		n.Temporary = true
		a.putNode(n)
		return &Outcome{}, nil
	}
	if err := a.requeueNode(n.Number, n.Boot, c.Reason); err != nil {
		return nil, err
	}
	if !n.Down || c.Forget != n.Gone {
		n = record.Copy(n)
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
	n = record.Copy(n)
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
	replaces := func(other *Node) bool { return other.Number != n.Number && other.AcceptsTasks() }
	if c.Draining && n.Drain == nil && !c.Force && !slices.ContainsFunc(a.nodeIndex.present, replaces) {
		return &Outcome{Code: Code_LAST_NODE}
	}
	n = record.Copy(n)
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

func (a *applier) nodePacks(c *NodePacks) (*Outcome, error) {
	n, out := a.nodeOfBoot(c.NodeBoot)
	if n == nil {
		return out, nil
	}
	n = record.Copy(n)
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

// nodeIndex finds nodes without a look at all records. Most records are those of removed nodes if temporary
// nodes come and go. It is derived from the records.
type nodeIndex struct {
	present []*Node             // those that are not Gone, by number
	byID    map[string]uint32   // numbers of all nodes
	byName  map[string][]uint32 // the same, ascending; nodes may have had a name one after the other
}

func newNodeIndex(nodes map[uint32]*Node) nodeIndex {
	x := nodeIndex{byID: map[string]uint32{}, byName: map[string][]uint32{}}
	for _, number := range slices.Sorted(maps.Keys(nodes)) {
		x.set(nil, nodes[number])
	}
	return x
}

// set replaces the record of a node. old is nil for a new node.
func (x *nodeIndex) set(old, n *Node) {
	i, found := slices.BinarySearchFunc(x.present, n, func(a, b *Node) int { return cmp.Compare(a.Number, b.Number) })
	if found {
		x.present = slices.Delete(x.present, i, i+1)
	}
	if !n.Gone {
		x.present = slices.Insert(x.present, i, n)
	}
	switch {
	case old == nil:
		x.byID[n.Id] = n.Number
	case old.Name == n.Name:
		return
	default:
		x.byName[old.Name] = slices.DeleteFunc(x.byName[old.Name], func(number uint32) bool { return number == n.Number })
	}
	i, _ = slices.BinarySearch(x.byName[n.Name], n.Number)
	x.byName[n.Name] = slices.Insert(x.byName[n.Name], i, n.Number)
}

// Limits of labels.
const (
	MaxLabels = 32 // that a node can have from its start; as many more can be set at runtime
	MaxWhere  = 8  // that a task can require
)

// ValidLabel reports whether text is valid as a label's key or value: 1 to 63 characters of A-Z a-z
// 0-9 . _ / -
func ValidLabel(text string) bool { return forms.ValidLabel(text) }

// FormatWhere returns labels as text: "key=value,key=value", sorted by key.
func FormatWhere(labels map[string]string) string { return forms.FormatWhere(labels) }

// ParseWhere parses the labels that a task requires. ok is false if the text is not exactly what
// FormatWhere returns for at most MaxWhere valid labels.
func ParseWhere(where string) (labels map[string]string, ok bool) {
	labels = map[string]string{}
	if where == "" {
		return labels, true
	}
	for part := range strings.SplitSeq(where, ",") {
		key, value, _ := strings.Cut(part, "=")
		if !ValidLabel(key) || !ValidLabel(value) {
			return nil, false
		}
		labels[key] = value
	}
	return labels, len(labels) <= MaxWhere && FormatWhere(labels) == where
}

// nodeLabel sets or removes labels at runtime.
func (a *applier) nodeLabel(c *NodeLabel) (*Outcome, error) {
	n := a.nodes[c.NodeBoot.GetNode()]
	if n == nil || n.Gone {
		return &Outcome{Code: Code_NOT_FOUND}, nil
	}
	labels := map[string]*Label{}
	if !c.Forget {
		for _, l := range n.RuntimeLabels {
			labels[l.Key] = l
		}
	}
	for _, l := range c.Labels {
		if !ValidLabel(l.Key) || !l.Removed && !ValidLabel(l.Value) {
			return &Outcome{Code: Code_INVALID}, nil
		}
		labels[l.Key] = cloneLabel(l)
	}
	if len(labels) > MaxLabels {
		return &Outcome{Code: Code_INVALID}, nil
	}
	n = record.Copy(n)
	n.RuntimeLabels = nil
	for _, key := range slices.Sorted(maps.Keys(labels)) {
		n.RuntimeLabels = append(n.RuntimeLabels, labels[key])
	}
	a.putNode(n)
	return &Outcome{}, nil
}

// cloneLabel returns a copy that shares no memory with the log entry; see newTask. A removed label has
// no value.
func cloneLabel(l *Label) *Label {
	if l.Removed {
		return &Label{Key: strings.Clone(l.Key), Removed: true}
	}
	return &Label{Key: strings.Clone(l.Key), Value: strings.Clone(l.Value)}
}

// validResources reports whether a task may ask for these resources.
func validResources(r *Resources) bool {
	return r.GetCpuMilli() <= MaxCPU && r.GetMemory() >= 0 && r.GetMemory() <= MaxMemory && r.GetGpus() <= MaxGPUs &&
		(r.GetGpuShare() == 0 || r.GetGpuShare() < 1000 && r.GetGpus() == 0) &&
		r.GetConcurrency() <= MaxConcurrency && len(r.GetGroup()) <= record.MaxNameLen
}

// Work is a kind of task: tasks of one type that need the same resources.
type Work struct {
	Type  string
	Needs Amounts // of each task
	Group Group   // with whom they share that

	Priority uint8 // 0 except in State.LoadByPriority
}

// Load is how many unfinished tasks of each kind a node has.
type Load map[Work]int

func (l Load) withoutPriorities() Load {
	merged := make(Load, len(l))
	for w, n := range l {
		w.Priority = 0
		merged[w] += n
	}
	return merged
}

// Used returns what all the tasks together need. The tasks of a Group count once for each Size of them.
func (l Load) Used() (used Amounts) {
	var groups Load
	for w, n := range l {
		if w.Group.Size == 0 {
			used = used.Plus(w.Needs.Times(n))
			continue
		}
		if groups == nil {
			groups = Load{}
		}
		groups[Work{Needs: w.Needs, Group: w.Group}] += n
	}
	for w, n := range groups {
		used = used.Plus(w.Needs.Times((n + w.Group.Size - 1) / w.Group.Size))
	}
	return used
}

// FormatMemory formats a number of bytes as people write it: "8 GiB" for 8589934592, and "8 GB" for
// 8000000000.
func FormatMemory(n int64) string { return forms.FormatMemory(n) }
