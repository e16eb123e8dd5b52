package roles

import (
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/google/uuid"
	"github.com/hashicorp/raft"
	"pgregory.net/rapid"

	"pytasks/cluster/internal/membership"
	"pytasks/cluster/internal/wire"
)

// scene describes a clusterView in words. Each word is one node, "id:role:state". role is V
// (voter), N (non-voter) or - (not configured). state is up, down (for a second), left (shut down
// cleanly a second ago), gone (long enough to be replaced), lost (for days) or ok (up and caught
// up). The first node is the leader. Addresses are "at-"+id unless changed afterwards.
func scene(words string) clusterView {
	s := clusterView{peers: make(map[string]membership.Peer), caughtUp: make(map[string]bool), now: time.Now(), max: 5,
		dead: 30 * time.Second, forget: 72 * time.Hour}
	for word := range strings.FieldsSeq(words) {
		parts := strings.Split(word, ":")
		id, role, state := parts[0], parts[1], parts[2]
		if s.self == "" {
			s.self = id
		}
		if role != "-" {
			server := raft.Server{ID: raft.ServerID(id), Address: raft.ServerAddress("at-" + id)}
			if role == "N" {
				server.Suffrage = raft.Nonvoter
			}
			s.servers = append(s.servers, server)
		}
		s = s.with(id, state)
	}
	return s
}

// home is the id of the cluster that all nodes of a scene belong to.
var home = uuid.New()

// with sets the state of a node.
func (s clusterView) with(id, state string) clusterView {
	age := map[string]time.Duration{"up": 0, "ok": 0, "down": time.Second, "left": time.Second, "gone": time.Minute, "lost": 80 * time.Hour}
	n := membership.Peer{ID: id, Meta: wire.Meta{Cluster: home, Name: "name-" + id, Addr: "at-" + id},
		Alive: state == "up" || state == "ok", Since: s.now.Add(-age[state]), Seen: true}
	if state == "left" {
		n.Flags = wire.FlagLeaving
	}
	s.peers[id], s.caughtUp[id] = n, state == "ok"
	return s
}

func TestPlan(t *testing.T) {
	for _, test := range []struct {
		name, words string
		alter       func(s *clusterView)
		want        action
		id          string
	}{
		{name: "alone", words: "a:V:up"},
		{name: "newcomer", words: "a:V:up b:-:up", want: addNonvoter, id: "b"},
		{name: "removed, but gossip still reports it as alive", words: "a:V:up b:-:up", alter: func(s *clusterView) {
			n := s.peers["b"]
			n.Boot, n.RemovedBoot = 2, 2
			s.peers["b"] = n
		}},
		{name: "removed and started again", words: "a:V:up b:-:up", alter: func(s *clusterView) {
			n := s.peers["b"]
			n.Boot, n.RemovedBoot = 3, 2
			s.peers["b"] = n
		}, want: addNonvoter, id: "b"},
		{name: "newcomer that is down", words: "a:V:up b:-:down"},
		{name: "a second one votes", words: "a:V:up b:N:ok", want: addVoter, id: "b"},
		{name: "once it has the log", words: "a:V:up b:N:up"},
		{name: "then a third", words: "a:V:up b:V:up c:N:ok", want: addVoter, id: "c"},
		{name: "not caught up", words: "a:V:up b:V:up c:N:up"},
		{name: "steady three", words: "a:V:up b:V:up c:V:up"},
		{name: "fourth does not vote", words: "a:V:up b:V:up c:V:up d:N:ok"},
		{name: "fifth does", words: "a:V:up b:V:up c:V:up d:N:ok e:N:ok", want: addVoter, id: "d"},
		{name: "without waiting for another", words: "a:V:up b:V:up c:V:up d:N:ok e:N:up", want: addVoter, id: "d"},
		{name: "sixth does not", words: "a:V:up b:V:up c:V:up d:V:up e:V:up f:N:ok"},
		{name: "a short absence changes nothing", words: "a:V:up b:V:up c:V:down d:N:ok"},
		{name: "a dead voter is replaced", words: "a:V:up b:V:up c:V:gone d:N:ok", want: addVoter, id: "d"},
		{name: "and then loses its vote", words: "a:V:up b:V:up c:V:gone d:V:up", want: demote, id: "c"},
		{name: "no replacement, no change", words: "a:V:up b:V:up c:V:gone"},
		{name: "the dead one of three was removed", words: "a:V:up b:V:up"},
		{name: "one of five was removed", words: "a:V:up b:V:up c:V:up d:V:up"},
		{name: "above the maximum", words: "a:V:up b:V:up c:V:up d:V:up", alter: func(s *clusterView) { s.max = 3 },
			want: demote, id: "d"},
		{name: "above the maximum, but never the leader", words: "a:V:up b:V:up", alter: func(s *clusterView) { s.max = 1 },
			want: demote, id: "b"},
		{name: "above the maximum, gone first", words: "a:V:up b:V:up c:V:up d:V:gone e:V:up",
			alter: func(s *clusterView) { s.max = 3 }, want: demote, id: "d"},
		{name: "five with two dead become three", words: "a:V:up b:V:up c:V:up d:V:gone e:V:gone", want: demote, id: "e"},
		{name: "by way of four", words: "a:V:up b:V:up c:V:up d:V:gone", want: demote, id: "d"},
		{name: "five with one dead stay five", words: "a:V:up b:V:up c:V:up d:V:gone e:V:up"},
		{name: "a gone one of four voters", words: "a:V:up b:V:up c:V:gone d:V:down", want: demote, id: "c"},
		{name: "one of two stops", words: "a:V:up b:V:left", want: demote, id: "b"},
		{name: "one of three stops", words: "a:V:up b:V:up c:V:left"},
		{name: "two of three stop", words: "a:V:up b:V:left c:V:left"},
		{name: "two of four stop", words: "a:V:up b:V:up c:V:left d:V:left", want: demote, id: "c"},
		{name: "unsafe to demote", words: "a:V:up b:V:up c:V:down d:V:down e:V:gone", alter: func(s *clusterView) { s.max = 3 },
			want: noChange},
		{name: "a lost non-voter is dropped", words: "a:V:up b:N:lost", want: remove, id: "b"},
		{name: "a dead one is kept", words: "a:V:up b:N:gone"},
		{name: "moved voter", words: "a:V:up b:V:up c:V:up", alter: func(s *clusterView) { s.move("b", "new") },
			want: addVoter, id: "b"},
		{name: "moved non-voter", words: "a:V:up b:N:up", alter: func(s *clusterView) { s.move("b", "new") },
			want: addNonvoter, id: "b"},
		{name: "new node at a dead one's address", words: "a:V:up b:V:up c:V:down d:-:up",
			alter: func(s *clusterView) { s.move("d", "at-c") }, want: remove, id: "c"},
		{name: "new node at a live one's address", words: "a:V:up b:V:up c:V:up d:-:up",
			alter: func(s *clusterView) { s.move("d", "at-c") }},
		{name: "unsafe to remove the old entry", words: "a:V:up b:V:down c:V:down d:-:up",
			alter: func(s *clusterView) { s.move("d", "at-c") }},
		{name: "name in use", words: "a:V:up b:-:up", alter: func(s *clusterView) {
			n := s.peers["b"]
			n.Name = "name-a"
			s.peers["b"] = n
		}},
		{name: "not of this cluster yet", words: "a:V:up b:-:up", alter: func(s *clusterView) {
			n := s.peers["b"]
			n.Cluster = uuid.Nil
			s.peers["b"] = n
		}},
		{name: "leaving newcomer", words: "a:V:up b:-:up", alter: func(s *clusterView) {
			n := s.peers["b"]
			n.Flags = wire.FlagLeaving
			s.peers["b"] = n
		}},
		{name: "one voter at most", words: "a:V:up b:N:ok c:N:ok", alter: func(s *clusterView) { s.max = 1 }},
	} {
		t.Run(test.name, func(t *testing.T) {
			s := scene(test.words)
			if test.alter != nil {
				test.alter(&s)
			}
			if got := plan(s); got.action != test.want || got.id != test.id {
				t.Errorf("got %s %s (%s), want %s %s", got.action, got.id, got.why, test.want, test.id)
			}
		})
	}
}

func (s *clusterView) move(id, addr string) {
	n := s.peers[id]
	n.Addr = addr
	s.peers[id] = n
}

// Two members swap their addresses. The plan reaches the new configuration in a limited number of
// steps and never uses an address twice.
func TestPlanSwappedAddresses(t *testing.T) {
	s := scene("a:V:up b:V:up c:V:up")
	s.move("b", "at-c")
	s.move("c", "at-b")
	for range 10 {
		step := plan(s)
		if step.action == noChange {
			break
		}
		for i := range s.servers {
			if string(s.servers[i].ID) == step.id {
				s.servers[i].Address = raft.ServerAddress(step.addr)
			} else if string(s.servers[i].Address) == step.addr {
				t.Fatalf("%s gets %s, which %s has", step.id, step.addr, s.servers[i].ID)
			}
		}
	}
	if b, c := s.servers[1].Address, s.servers[2].Address; b != "at-c" || c != "at-b" {
		t.Errorf("got b at %s and c at %s, want them swapped", b, c)
	}
}

// TestPlanInvariants: nodes join, catch up, stop, die, come back and are removed in any order.
// After each event the plan comes to an end, and no step on the way
//   - loses the live majority;
//   - takes the vote of a live voter, unless there are more voters than the maximum;
//   - leaves an answer on fewer disks than before, or on fewer than the live members allow.
//
// In the end the cluster tolerates as many failures as the live members allow.
func TestPlanInvariants(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		s := scene("a:V:up")
		s.max = rapid.SampledFrom([]int{1, 3, 5, 7}).Draw(t, "max")
		ids := []string{"a", "b", "c", "d", "e", "f", "g", "h"}
		for range rapid.IntRange(1, 40).Draw(t, "events") {
			id := rapid.SampledFrom(ids).Draw(t, "node")
			event := rapid.SampledFrom([]string{"start", "start", "catch up", "catch up", "stop", "die", "stay away", "remove"}).Draw(t, "event")
			warned := event == "stop" && s.elect() && id != s.self // a node that stops tells the leader first
			s.handle(id, event)
			if !warned && !s.elect() {
				continue // no leader, so no plan until other nodes are back
			}
			for steps := 0; ; steps++ {
				step := plan(s)
				if step.action == noChange {
					break
				}
				if steps > 3*len(ids) {
					t.Fatalf("the plan does not end, next is %s %s of %s", step.action, step.id, s)
				}
				before := s.String()
				voters, _ := s.voters()
				spared := s.peers[step.id].Status() != membership.Alive || len(voters) > s.max
				s.apply(step)
				after, _ := s.voters()
				switch {
				case !s.elect():
					t.Fatalf("%s %s of %s loses the majority", step.action, step.id, before)
				case len(after) < len(voters) && !spared:
					t.Fatalf("%s %s of %s takes the vote of a live voter", step.action, step.id, before)
				case membership.Majority(len(after)) < min(membership.Majority(len(voters)), membership.Majority(membership.VotersOf(s.alive(false), s.max))):
					t.Fatalf("%s %s of %s: an answer is on %d disks now", step.action, step.id, before, membership.Majority(len(after)))
				}
			}
			if s.stable() {
				voters, _ := s.voters()
				want := membership.VotersOf(s.alive(false), s.max)
				if got := s.alive(true) - membership.Majority(len(voters)); got < want-membership.Majority(want) {
					t.Fatalf("%s tolerates %d failures, want %d", s, got, want-membership.Majority(want))
				}
			}
		}
	})
}

// handle applies an event to a node. It ignores events that make no sense in the node's state.
func (s *clusterView) handle(id, event string) {
	n, known := s.peers[id]
	switch {
	case event == "start" && !n.Alive:
		*s = s.with(id, "up")
	case event == "catch up" && n.Alive:
		s.caughtUp[id] = true
	case event == "stop" && n.Alive:
		*s = s.with(id, "left")
	case event == "die" && n.Alive:
		*s = s.with(id, "down")
	case event == "stay away" && known && !n.Alive:
		n.Since = s.now.Add(-time.Minute)
		s.peers[id] = n
	case event == "remove" && id != s.self && s.servers.Has(id) && s.safeWithout(id):
		s.apply(change{action: remove, id: id})
		delete(s.peers, id)
	}
}

// elect makes a live voter the leader if there is a majority, and reports whether there is one.
func (s *clusterView) elect() bool {
	voters, _ := s.voters()
	alive := slices.DeleteFunc(slices.Clone(voters), func(id string) bool { return s.peers[id].Status() != membership.Alive })
	if len(alive) < membership.Majority(len(voters)) {
		return false
	}
	if !slices.Contains(alive, s.self) {
		s.self = alive[0]
	}
	return true
}

// alive counts the live voters. Unless voters is true, it also counts live members that could vote.
func (s *clusterView) alive(voters bool) (n int) {
	for _, server := range s.servers {
		id := string(server.ID)
		if s.peers[id].Status() == membership.Alive && (server.Suffrage == raft.Voter || !voters && s.caughtUp[id]) {
			n++
		}
	}
	return n
}

// stable reports whether every node that is down has been down for long, and all others have caught
// up.
func (s *clusterView) stable() bool {
	for _, server := range s.servers {
		id := string(server.ID)
		if up := s.peers[id].Status() == membership.Alive; !up && !s.gone(id) || up && server.Suffrage != raft.Voter && !s.caughtUp[id] {
			return false
		}
	}
	return true
}

// String returns the words from which scene makes this clusterView.
func (s clusterView) String() string {
	var words []string
	for _, server := range s.servers {
		id := string(server.ID)
		state := string(s.peers[id].Status())
		if s.gone(id) {
			state = "gone"
		}
		words = append(words, fmt.Sprintf("%s:%.1s:%s", id, server.Suffrage, state))
	}
	return fmt.Sprintf("%q (%s leads, at most %d voters)", strings.Join(words, " "), s.self, s.max)
}

func (s *clusterView) apply(step change) {
	if step.action == addNonvoter && !s.servers.Has(step.id) {
		s.servers = append(s.servers, raft.Server{ID: raft.ServerID(step.id), Address: raft.ServerAddress(step.addr), Suffrage: raft.Nonvoter})
		return
	}
	kept := s.servers[:0]
	for _, server := range s.servers {
		if string(server.ID) == step.id {
			switch step.action {
			case addVoter:
				server.Suffrage = raft.Voter
			case demote:
				server.Suffrage = raft.Nonvoter
			case remove:
				continue
			}
		}
		kept = append(kept, server)
	}
	s.servers = kept
}

// Four nodes should hold the log, and three vote. The node x has the given flags.
func TestPlanLightNodes(t *testing.T) {
	const three = "a:V:up b:V:up c:V:up "
	for _, test := range []struct {
		name, words string
		flags       byte
		want        action
		id          string
	}{
		{name: "room for a newcomer", words: three + "x:-:up", want: addNonvoter, id: "x"},
		{name: "no room", words: three + "d:N:up x:-:up"},
		{name: "a newcomer stands in at once", words: three + "d:N:down x:-:up", want: addNonvoter, id: "x"},
		{name: "a light node waits out a restart", words: three + "d:N:down x:-:up", flags: wire.FlagLight},
		{name: "and then stands in", words: three + "d:N:gone x:-:up", flags: wire.FlagLight, want: addNonvoter, id: "x"},
		{name: "a temporary one never does", words: "a:V:up x:-:up", flags: wire.FlagLight | wire.FlagTemporary},
		{name: "one that makes backups gets the log", words: three + "d:N:up x:-:up", flags: wire.FlagNeedsLog, want: addNonvoter, id: "x"},
		{name: "and keeps it", words: three + "d:N:up x:N:up", flags: wire.FlagNeedsLog, want: relieve, id: "d"},
		{name: "the lost one is back", words: three + "d:N:up x:N:up", want: relieve, id: "x"},
		{name: "not while it is down", words: three + "d:N:gone x:N:up"},
		{name: "not while a voter is missing", words: "a:V:up b:V:up c:N:up d:N:up x:N:up"},
	} {
		s := scene(test.words)
		s.max, s.holders = 3, 4
		x := s.peers["x"]
		x.Flags = test.flags
		s.peers["x"] = x
		if got := plan(s); got.action != test.want || got.id != test.id {
			t.Errorf("%s: got %v %q, want %v %q", test.name, got.action, got.id, test.want, test.id)
		}
	}
}

func TestPlanUpgrade(t *testing.T) {
	now := time.Now().Truncate(time.Second)
	for _, test := range []struct {
		name  string
		words string
		max   map[string]byte  // default 2
		since map[string]int64 // how many seconds ago a node was upgraded
		level uint32
		want  string // next level, members that block it, seconds until it is raised
	}{
		{name: "new cluster", words: "a:V:up b:N:up", level: 1, want: "2 [] 0"},
		{name: "an old voter", words: "a:V:up b:V:up", max: map[string]byte{"b": 1}, level: 1, want: "2 [b] 0"},
		{name: "an old non-voter", words: "a:V:up b:N:up", max: map[string]byte{"b": 1}, level: 1, want: "2 [b] 0"},
		{name: "an old node that is no member", words: "a:V:up b:-:up", max: map[string]byte{"b": 1}, level: 1, want: "2 [] 0"},
		{name: "one that is down, after it was upgraded", words: "a:V:up b:V:down", level: 1, want: "2 [] 0"},
		{name: "one that was not heard from yet", words: "a:V:up b:V:down", max: map[string]byte{"b": 0}, level: 1, want: "2 [b] 0"},
		{name: "upgraded recently", words: "a:V:up b:V:up", since: map[string]int64{"a": 90, "b": 10}, level: 1, want: "2 [] 50"},
		{name: "done", words: "a:V:up b:V:up", level: 2, want: "2 [] 0"},
		{name: "one level at a time", words: "a:V:up b:V:up", max: map[string]byte{"a": 4, "b": 3}, level: 1, want: "2 [] 0"},
	} {
		t.Run(test.name, func(t *testing.T) {
			s := scene(test.words)
			for id, n := range s.peers {
				n.Max = 2
				if max, ok := test.max[id]; ok {
					n.Max = max
				}
				if ago, ok := test.since[id]; ok {
					n.Upgraded = now.Unix() - ago
				}
				s.peers[id] = n
			}
			u := planUpgrade(test.level, s.servers, s.peers, time.Minute)
			left := 0
			if !u.RaiseAt.IsZero() {
				left = int(u.RaiseAt.Sub(now).Seconds())
			}
			if got := fmt.Sprintf("%d %v %d", u.Next, u.BlockedBy, left); got != test.want {
				t.Errorf("got %s, want %s", got, test.want)
			}
		})
	}
}
