// Package plan decides what `pytasks up` does. It has no I/O and no clock.
//
// Enrol runs once: it gives the hosts their names and ports, and applies the flags to the settings. Next is then called
// again after each step, with new facts, because some facts exist only after a step: a stopped node cannot say who votes.
package plan

import (
	"slices"
	"strings"
	"time"

	"pytasks/node/client"
	"pytasks/node/internal/up/protocol"
)

// State is what is known during one run.
type State struct {
	Wishes
	Hosts    []*Host
	Cluster  string            // the id that the laptop remembers, if any
	LeftOut  map[string]string // the nodes that `down` has taken out, by SSH destination
	Settings protocol.Settings
	Agreed   map[Risk]bool
	Waited   time.Duration // since the last step that changed something
}

// Wishes are the flags of `up`. Ports, Dir and Options are for the named hosts, or for all if none is named.
type Wishes struct {
	Ports          protocol.Ports   // zero keeps them
	Dir            string           // folder for the folders of the nodes; default: that of the first ones, or ~/.pytasks
	Options        protocol.Options // to change
	Share, Unshare []string         // paths to open to tasks, and to close again
	AnyVersion     bool             // the user has chosen the program, so it may be older than the installed one
}

// Host is a machine.
type Host struct {
	protocol.Facts
	SSH     string
	Named   bool          // on the command line
	Listed  bool          // the laptop or the other hosts remember it
	InDir   bool          // its folder is in Wishes.Dir
	Clock   time.Duration // how far it is ahead of the laptop's
	Taken   []int         // those of Candidates that other programs use
	Trouble string        // why the run goes on without it

	// Enrol completes these. At first, NodeName is the one that the laptop remembers.
	NodeName   string
	NodePorts  protocol.Ports
	PortsTaken bool // NodePorts are not the wanted ones

	Reaches  map[string]bool    // the host:port addresses that it can connect to
	Differs  bool               // its node must restart for another program, or for other options
	Started  bool               // by this run, or that was tried
	Position *protocol.Position // set by Halt
}

// Action is a kind of step.
type Action int

// The actions. Each applies to all Step.Hosts at once.
const (
	Done    Action = iota
	Wait           // for the end of the problem in Text
	Ask            // Text, and set State.Agreed
	Found          // start a new cluster
	Start          // start nodes that have data, without waiting for a leader
	Join           // start nodes that have no data
	Restart        // change a node that works
	Attach         // invite a node, and start it with its uplink
	Evict          // remove Node, which the host has lost, from the cluster
	Demote         // remove a node from the cluster, and then Reset it
	Halt           // stop nodes, and read their positions
	Recover        // turn the data of a node into a new cluster
	Reset          // stop nodes, and set their data aside
	Revoke         // remove the SSH key of Node
	Skip           // make Text the host's Trouble
)

// Risk is something that the user must agree to.
type Risk int

// The risks.
const (
	Recovery Risk = iota // the latest changes may be lost
	OldData              // a node starts again without its data
	Votes                // fewer nodes hold the log
	SSHKey               // a key is added to authorized_keys
	Pause                // the cluster stops during a restart
	Takeover             // the node of another machine starts here
)

// Step is the next thing to do.
type Step struct {
	Action Action
	Hosts  []*Host
	Node   string // the id for Evict, and the name for Revoke
	Risk   Risk
	Text   string
	Layout Layout
}

// Refusal says why a host is not as it should be, and how to change the command so that it works.
type Refusal struct {
	Host, Cause string
	Fix
}

// Fix is a change of the user's command. The zero value means to run it again.
type Fix struct {
	Without []string       // hosts to leave out
	Forget  []string       // those of them that need `down` for it
	With    []string       // hosts to name
	Ports   protocol.Ports // for --ports
	NoDir   bool           // omit --dir
	Yes     bool           // add --yes
	Down    bool           // stop the cluster first
}

// Without returns the Fix that leaves hosts out.
func Without(hosts ...*Host) Fix {
	return Fix{Without: Destinations(hosts), Forget: Destinations(filter(hosts, func(h *Host) bool { return h.Listed }))}
}

func (r *Refusal) Error() string { return strings.TrimPrefix(r.Host+": "+r.Cause, ": ") }

// Where returns the hosts without trouble that match.
func (s *State) Where(matches func(*Host) bool) []*Host {
	return filter(s.Hosts, func(h *Host) bool { return h.Trouble == "" && matches(h) })
}

// HostOf returns the host of a node, or nil.
func (s *State) HostOf(node string) *Host {
	if i := slices.IndexFunc(s.Hosts, func(h *Host) bool { return h.NodeName == node }); i >= 0 && node != "" {
		return s.Hosts[i]
	}
	return nil
}

// Usable returns the hosts without trouble.
func (s *State) Usable() []*Host { return s.Where(func(*Host) bool { return true }) }

// Troubles returns a Refusal for all hosts with trouble, or nil.
func (s *State) Troubles() error {
	troubled := filter(s.Hosts, func(h *Host) bool { return h.Trouble != "" })
	if len(troubled) == 0 {
		return nil
	}
	var lines []string
	fix := Without(troubled...)
	for _, h := range troubled {
		lines = append(lines, h.SSH+": "+h.Trouble)
	}
	// Never advise to leave out the last copy of the data.
	if len(s.Usable()) == 0 || len(s.holders()) == 0 && slices.ContainsFunc(troubled, s.mayHoldLog) {
		fix = Fix{}
	}
	if len(s.Usable()) > 0 && fix.Without == nil {
		lines = append(lines, "No other machine has the cluster's data. If it is lost, restore a backup, or leave those "+
			"machines out with `pytasks down HOST` and begin anew after `pytasks down --delete-data`")
	}
	return &Refusal{Cause: strings.Join(lines, "\n"), Fix: fix}
}

// mayHoldLog reports whether a host with trouble may have the cluster's data.
func (s *State) mayHoldLog(h *Host) bool {
	e, hasAnswered := s.Settings.Hosts[h.NodeName], h.Machine != ""
	return h.holdsLog() || e.HasLog || h.Listed && !hasAnswered && e.Gateway == ""
}

// IsNew reports whether a host has never had a node.
func (h *Host) IsNew() bool { return !h.Listed && h.Name == "" && h.Cluster == "" }

// IsOld reports whether the host's agent is that of 0.4.0.
func (h *Host) IsOld() bool { return h.Settings == nil }

// IsAttached reports whether the host's node works through a gateway.
func (h *Host) IsAttached() bool { return h.Uplink.Gateway != "" }

// IsStopped reports whether the host's node does not run, or keeps ending.
func (h *Host) IsStopped() bool { return !h.Running || h.Exit != "" }

func (h *Host) hasData() bool  { return h.Cluster != "" && !h.IsAttached() }
func (h *Host) holdsLog() bool { return h.hasData() && !h.Light }

// is reports whether a member of the cluster is the node that the host has now.
func (h *Host) is(m client.Member) bool {
	return m.ID == h.ID || h.IsOld() && h.hasData() && m.Name == h.Name
}

// MemberIn returns the host's node as a view shows it, or the zero value. view can be nil.
func (h *Host) MemberIn(view *client.Cluster) (found client.Member) {
	if view != nil {
		for _, m := range view.Nodes {
			if h.is(m) && found.Status != "alive" {
				found = m
			}
		}
	}
	return found
}

// ClusterID returns the cluster that the hosts should form, or "" if none has its log.
func (s *State) ClusterID() (id string) {
	weight := map[string]int{}
	for _, h := range s.Where((*Host).holdsLog) {
		if s.isReplaced(h.Cluster) {
			continue
		}
		if weight[h.Cluster]++; s.isRemembered(h) {
			weight[h.Cluster] += len(s.Hosts)
		}
		if weight[h.Cluster] > weight[id] {
			id = h.Cluster
		}
	}
	return id
}

// isRemembered reports whether a host has data of the cluster that the laptop knows.
func (s *State) isRemembered(h *Host) bool {
	return h.Cluster == s.Cluster || slices.Contains(h.Former, s.Cluster)
}

func (s *State) isReplaced(cluster string) bool {
	return slices.ContainsFunc(s.Hosts, func(h *Host) bool { return slices.Contains(h.Former, cluster) })
}

// Members returns the hosts with data that the cluster can use.
func (s *State) Members() []*Host {
	id := s.ClusterID()
	return s.Where(func(h *Host) bool { return h.hasData() && h.Cluster == id && !(h.Unusable && h.Started) })
}

func (s *State) holders() []*Host { return filter(s.Members(), (*Host).holdsLog) }

// Lead returns the host of the leader, or else another one that knows the leader, or nil.
func (s *State) Lead() (lead *Host) {
	for _, h := range s.Members() {
		if h.View != nil && h.View.Leader != "" && (lead == nil || h.View.Leader == h.Name) {
			lead = h
		}
	}
	return lead
}

func filter(hosts []*Host, matches func(*Host) bool) []*Host {
	return slices.DeleteFunc(slices.Clone(hosts), func(h *Host) bool { return !matches(h) })
}

func except(hosts, others []*Host) []*Host {
	return filter(hosts, func(h *Host) bool { return !slices.Contains(others, h) })
}

// Destinations returns the SSH destinations of hosts.
func Destinations(hosts []*Host) (all []string) {
	for _, h := range hosts {
		all = append(all, h.SSH)
	}
	return all
}

func list(hosts []*Host) string { return strings.Join(Destinations(hosts), ", ") }
