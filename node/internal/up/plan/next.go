package plan

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"pytasks/node/client"
	"pytasks/node/internal/up/protocol"
)

// settleTime is how long running nodes get to find each other and to elect a leader, before anything is concluded.
const settleTime = 5 * time.Second

// round is one call of Next.
type round struct {
	*State
	layout  Layout
	members []*Host
	lead    *Host // not nil in the rules after needLeader
}

// Next returns the next step, or a Refusal. It changes nothing. The order of the rules is their priority.
func Next(s *State) (Step, error) {
	r := round{s, s.Layout(), s.Members(), s.Lead()}
	rules := []func() (*Step, error){
		r.takeOver, r.found, r.recover, r.start, r.needLeader, r.skipCutOff, r.needMembers, r.evictLost, r.readdress,
		r.reset, r.join, r.demote, r.restart, r.attach, r.revoke,
	}
	for _, rule := range rules {
		if step, err := rule(); err != nil {
			return Step{}, err
		} else if step != nil {
			step.Layout = r.layout
			return *step, nil
		}
	}
	return Step{Action: Done, Layout: r.layout}, nil
}

// do returns a step, or nil without hosts.
func do(action Action, hosts []*Host) *Step {
	if len(hosts) == 0 {
		return nil
	}
	return &Step{Action: action, Hosts: hosts}
}

func skip(h *Host, trouble string) *Step {
	return &Step{Action: Skip, Hosts: []*Host{h}, Text: trouble}
}

// ask returns a question, or nil if the user has agreed.
func (r round) ask(risk Risk, format string, args ...any) *Step {
	if r.Agreed[risk] {
		return nil
	}
	return &Step{Action: Ask, Risk: risk, Text: fmt.Sprintf(format, args...)}
}

// wait returns a step, or nil if the host's problem has lasted too long.
func (r round) wait(h *Host, problem string) *Step {
	if h.IsFull || r.Waited > protocol.CatchUpTime || r.Waited > protocol.Patience && !h.CatchesUp {
		return nil
	}
	return &Step{Action: Wait, Text: h.SSH + ": " + problem}
}

// Straggler returns the host that the others probably wait for: the one whose node sees the fewest nodes.
func Straggler(hosts []*Host) *Host {
	seen := func(h *Host) int {
		all := slices.Clone(cmp.Or(h.View, &client.Cluster{}).Nodes)
		return len(slices.DeleteFunc(all, func(m client.Member) bool { return m.Status != "alive" || h.Trouble != "" }))
	}
	return slices.MinFunc(hosts, func(a, b *Host) int { return seen(a) - seen(b) })
}

// problemOf returns why a host's node does not work, or "".
func (r round) problemOf(h *Host) string {
	if problem := cmp.Or(h.Exit, h.Problem); problem != "" || r.lead == nil {
		return cmp.Or(problem, "it knows no leader")
	}
	if m := h.MemberIn(r.lead.View); m.Status != "alive" || m.Role == "none" || m.Unreachable {
		return "node " + r.lead.Name + " does not reach its node"
	}
	return ""
}

func (r round) inMesh(h *Host) bool { return slices.Contains(r.layout.Mesh, h) }

func (r round) takeOver() (*Step, error) {
	if hosts := r.Where(func(h *Host) bool { return h.Owner != "" }); len(hosts) > 0 {
		h := hosts[0]
		return r.ask(Takeover, "%s leads to the machine %s, but the node in %s was made on %s. If the name leads to "+
			"several machines, name %[4]s instead. Run the node on %[2]s from now on?", h.SSH, h.Hostname, h.Dir, h.Owner), nil
	}
	return nil, nil
}

// found starts a new cluster if it is certain that no host has the log.
func (r round) found() (*Step, error) {
	holders := r.holders()
	isAway := slices.ContainsFunc(r.Hosts, func(h *Host) bool { return h.Trouble != "" && r.mayHoldLog(h) })
	if len(holders) > 0 && (!isAway || r.Cluster == "" || slices.ContainsFunc(holders, r.isRemembered)) {
		return nil, nil
	}
	if broken := r.Where(func(h *Host) bool { return h.Unusable && h.holdsLog() }); len(broken) > 0 {
		return skip(broken[0], broken[0].Exit), nil
	}
	if step, _ := r.skipCutOff(); step != nil {
		return step, nil
	}
	if err := r.Troubles(); err != nil {
		return nil, err
	}
	for _, name := range slices.Sorted(maps.Keys(r.Settings.Hosts)) {
		if e := r.Settings.Hosts[name]; e.HasLog && r.HostOf(name) == nil {
			return nil, &Refusal{e.SSH, "it has the cluster's data, but `pytasks down` has left it out. To begin anew " +
				"without that data, run `pytasks down --delete-data` first", Fix{With: []string{e.SSH}}}
		}
	}
	reset, _ := r.reset()
	return cmp.Or(r.askForKeys(), reset, do(Found, r.layout.Mesh)), nil
}

// recover follows Halt. It chooses the longest log, as an election would.
func (r round) recover() (*Step, error) {
	halted := filter(r.holders(), func(h *Host) bool { return h.Position != nil })
	if len(halted) == 0 {
		return nil, nil
	}
	return do(Recover, []*Host{slices.MaxFunc(halted, func(a, b *Host) int {
		return cmp.Or(cmp.Compare(a.Position.Term, b.Position.Term), cmp.Compare(a.Position.Index, b.Position.Index))
	})}), nil
}

// start starts the stopped nodes. Those that run, but do not find the others, then restart with today's addresses.
func (r round) start() (*Step, error) {
	fresh := filter(r.members, func(h *Host) bool { return !h.Started })
	stopped := filter(fresh, func(h *Host) bool { return h.IsStopped() || h.IsFull && h.Differs }) // --min-free-disk
	if step := do(Start, stopped); step != nil || r.Waited < settleTime {
		return step, nil
	}
	return do(Start, filter(fresh, func(h *Host) bool {
		mayHelp := r.inMesh(h) && !h.CatchesUp && !h.IsFull && (r.lead != nil || r.lostVoters() == nil)
		return h.View == nil || mayHelp && r.problemOf(h) != ""
	})), nil
}

// lostVoters returns the voters that cannot take part in an election, if no node can win one without them.
func (r round) lostVoters() (lost []string) {
	for _, h := range filter(r.holders(), func(h *Host) bool { return h.View != nil && r.inMesh(h) }) {
		voters := 0
		var missing []string
		for _, m := range h.View.Nodes {
			if m.Role != "voter" {
				continue
			}
			voters++
			isHere := slices.ContainsFunc(r.members, func(o *Host) bool { return o.is(m) && r.inMesh(o) })
			if !isHere && (m.Status != "alive" || r.HostOf(m.Name) != nil) {
				missing = append(missing, m.Name)
			}
		}
		if 2*len(missing) < voters {
			return nil
		}
		lost = append(lost, missing...)
	}
	return slices.Compact(slices.Sorted(slices.Values(lost)))
}

// needLeader waits for a leader. It offers a recovery only if it knows what has become of each voter.
func (r round) needLeader() (*Step, error) {
	if r.lead != nil {
		return nil, nil
	}
	if ended := filter(r.members, (*Host).IsStopped); len(ended) > 0 {
		return skip(ended[0], r.problemOf(ended[0])), nil
	}
	h, lost := Straggler(r.holders()), r.lostVoters()
	if lost == nil || r.Waited < settleTime {
		if step := r.wait(h, "the nodes have no leader yet"); step != nil {
			return step, nil
		}
		return nil, cmp.Or[error](r.Troubles(), &Refusal{h.SSH, r.problemOf(h), Fix{Down: true}})
	}
	if err := r.Troubles(); err != nil {
		return nil, fmt.Errorf("%w\nThe others have no majority, so the cluster stands still. Nothing is lost if these "+
			"machines come back", err)
	}
	var causes, unknown []string
	for _, name := range lost {
		switch hosts := r.Where(func(h *Host) bool { return h.NodeName == name }); {
		case len(hosts) > 0 && slices.Contains(r.members, hosts[0]) && !r.inMesh(hosts[0]):
			causes = append(causes, r.layout.closedPorts(hosts))
		case len(hosts) > 0:
			causes = append(causes, hosts[0].SSH+" has lost its data in "+hosts[0].Dir)
		case slices.Contains(slices.Collect(maps.Values(r.LeftOut)), name):
			causes = append(causes, "`pytasks down` has left out node "+name)
		default:
			unknown = append(unknown, name)
		}
	}
	if len(unknown) > 0 {
		return nil, &Refusal{h.SSH, fmt.Sprintf("its cluster needs nodes whose machines are not known here: %s. If they "+
			"are gone for good, run `pytasks down %[1]s` first", strings.Join(unknown, " ")), Fix{With: unknown}}
	}
	return cmp.Or(r.ask(Recovery, "The cluster has lost its majority: %s. If you can undo that, nothing is lost. "+
		"Otherwise, pytasks can recover it from %s, without the changes and large values that only other nodes had. "+
		"Recover?", strings.Join(causes, "; "), list(r.holders())), do(Halt, r.members)), nil
}

func (r round) skipCutOff() (*Step, error) {
	for _, h := range except(r.Usable(), r.layout.Mesh) {
		if _, ok := r.layout.Uplink[h]; !ok {
			return skip(h, r.layout.closedPorts([]*Host{h})+", and it cannot attach through SSH either"), nil
		}
	}
	return nil, nil
}

// needMembers waits until the nodes that have data work, because the later steps count on them.
func (r round) needMembers() (*Step, error) {
	for _, h := range filter(r.members, r.inMesh) {
		if problem := r.problemOf(h); problem != "" {
			return cmp.Or(r.wait(h, problem), skip(h, problem)), nil
		}
	}
	return nil, nil
}

// evictLost removes the members that a host no longer has. They would keep their names and their votes.
func (r round) evictLost() (*Step, error) {
	for _, h := range r.Usable() {
		for _, m := range r.lead.View.Nodes {
			if m.Name == h.NodeName && !h.is(m) && !m.Temporary && m.Role != "none" {
				return &Step{Action: Evict, Hosts: []*Host{h}, Node: m.ID}, nil
			}
		}
	}
	return nil, nil
}

// readdress restarts the nodes that announce an address which not all hosts reach.
func (r round) readdress() (*Step, error) {
	return r.rollOut(func(h *Host) bool {
		return len(r.layout.Mesh) > 1 && !h.Started && !h.Advertises && h.announced() != r.layout.Address[h]
	})
}

// reset clears the hosts whose data the cluster cannot use, and attached ones whose ports are open now.
func (r round) reset() (*Step, error) {
	hosts := except(r.Where(func(h *Host) bool { return h.hasData() || h.IsAttached() && r.inMesh(h) }), r.members)
	var causes []string
	for _, h := range filter(hosts, (*Host).holdsLog) {
		if !r.isReplaced(h.Cluster) {
			causes = append(causes, h.SSH+": "+cmp.Or(h.Exit, "its data is from another cluster"))
		} else if !r.Agreed[Recovery] {
			causes = append(causes, h.SSH+": its data is from before the recovery of the cluster")
		}
	}
	if len(causes) == 0 {
		return do(Reset, hosts), nil
	}
	return cmp.Or(r.ask(OldData, "%s. Move that data to data.old, and get the cluster's data from the other nodes?",
		strings.Join(causes, "; ")), do(Reset, hosts)), nil
}

func (r round) join() (*Step, error) { return do(Join, except(r.layout.Mesh, r.members)), nil }

// demote takes the members out that the mesh no longer reaches, one at a time, so that they can attach.
func (r round) demote() (*Step, error) {
	outside := except(r.members, r.layout.Mesh)
	if len(outside) == 0 {
		return nil, nil
	}
	step := do(Reset, outside[:1])
	if m := outside[0].MemberIn(r.lead.View); m.ID != "" && m.Role != "none" {
		step.Action = Demote
	}
	return cmp.Or(r.ask(Votes, "%s can no longer vote or keep a copy of the data, because %s. Go on with fewer "+
		"voters, and only run tasks there?", list(outside), r.layout.closedPorts(outside)), r.askForKeys(), step), nil
}

func (r round) restart() (*Step, error) {
	return r.rollOut(func(h *Host) bool { return h.Differs || h.Ports != h.NodePorts })
}

// rollOut restarts the members that match, one at a time and the leader last. The cluster must be able to do without
// a voter, unless it has too few for that.
func (r round) rollOut(matches func(*Host) bool) (*Step, error) {
	pending, view := filter(filter(r.members, r.inMesh), matches), r.lead.View
	if len(pending) == 0 {
		return nil, nil
	}
	h := pending[max(0, slices.IndexFunc(pending, func(h *Host) bool { return h.Name != view.Leader }))]
	voters := slices.DeleteFunc(slices.Clone(view.Nodes), func(m client.Member) bool { return m.Role != "voter" })
	if len(voters) < 3 || view.Health.CanFail > 0 || h.MemberIn(view).Role != "voter" {
		return do(Restart, []*Host{h}), nil
	}
	const problem = "its node must restart, but the cluster would stop meanwhile, because another voter is down"
	isAway := func(m client.Member) bool {
		return !slices.ContainsFunc(r.members, func(o *Host) bool { return o.is(m) })
	}
	mayHeal := r.Waited < settleTime || !slices.ContainsFunc(voters, isAway)
	if step := r.wait(h, problem); step != nil && mayHeal && !r.Agreed[Pause] {
		return step, nil
	}
	return cmp.Or(r.ask(Pause, "%s: %s. No task is lost. Restart it anyway?", h.SSH, problem), do(Restart, []*Host{h})), nil
}

func (r round) askForKeys() *Step {
	hosts := r.Where(func(h *Host) bool {
		return r.layout.Uplink[h].SSHPort != 0 && !slices.Contains(r.layout.Gateway(h).Keys, h.NodeName)
	})
	gateways := filter(r.layout.Mesh, func(g *Host) bool {
		return slices.ContainsFunc(hosts, func(h *Host) bool { return r.layout.Gateway(h) == g })
	})
	if len(hosts) == 0 {
		return nil
	}
	return r.ask(SSHKey, "%s can work only through SSH, because %s. That needs a key for each in ~/.ssh/authorized_keys "+
		"of %s. It can only forward the node's port, and `pytasks down` removes it. Add it?",
		list(hosts), r.layout.closedPorts(hosts), list(gateways))
}

func (r round) attach() (*Step, error) {
	for _, h := range except(r.Usable(), r.layout.Mesh) {
		problem := r.problemOf(h)
		hasKey := h.Uplink.SSHPort == 0 || slices.Contains(r.layout.Gateway(h).Keys, h.NodeName)
		switch {
		case h.Uplink != r.layout.Uplink[h] || !hasKey,
			problem != "" && !h.Started && (h.IsStopped() || r.Waited >= settleTime):
			return cmp.Or(r.askForKeys(), do(Attach, []*Host{h})), nil
		case problem != "":
			return cmp.Or(r.wait(h, problem), skip(h, problem)), nil
		case h.Differs || h.Ports != h.NodePorts:
			return do(Restart, []*Host{h}), nil
		}
	}
	return nil, nil
}

// revoke removes the keys that no host needs. A host that is away may need its key when it is back.
func (r round) revoke() (*Step, error) {
	for _, g := range r.Usable() {
		for _, node := range g.Keys {
			if !slices.ContainsFunc(r.Hosts, func(h *Host) bool {
				return h.NodeName == node && (h.Machine == "" || h.Uplink.SSHPort != 0 && h.Uplink.Gateway == g.NodeName)
			}) {
				return &Step{Action: Revoke, Hosts: []*Host{g}, Node: node}, nil
			}
		}
	}
	return nil, nil
}
