package cluster

import (
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"testing"
	"time"

	"pytasks/cluster/simnet"
)

// simulatedTrio starts three nodes with the addresses 10.0.0.1 to 10.0.0.3. It returns the leader
// first.
func simulatedTrio(t testing.TB, network *simnet.Network) []*testNode {
	t.Helper()
	a := open(t, onHost(t, network, "10.0.0.1", "a"))
	nodes := []*testNode{a, open(t, onHost(t, network, "10.0.0.2", "b", a)), open(t, onHost(t, network, "10.0.0.3", "c", a))}
	waitVoters(t, nodes, 3)
	waitAlive(t, nodes)
	lead := leader(t, nodes)
	return append([]*testNode{lead}, followers(nodes, lead)...)
}

func (n *testNode) ip() string {
	addr, _ := n.Addrs()
	return addr[:len("10.0.0.1")]
}

// TestRemoveThenNextLeader: a dead node is removed, and then the leader changes. To the next leader,
// gossip still reports the dead node as alive. It must not add it again.
func TestRemoveThenNextLeader(t *testing.T) {
	network := simnet.New(1)
	nodes := simulatedTrio(t, network)
	dead := nodes[2]
	network.Host(dead.ip()).Crash()
	if err := nodes[0].Remove(t.Context(), dead.cfg.ID); err != nil {
		t.Fatal(err)
	}
	if _, err := nodes[0].TransferLeadership(t.Context(), nil); err != nil {
		t.Fatal(err)
	}
	next := leader(t, nodes[:2])
	eventually(t, "gossip finds the dead node", func() bool {
		return !slices.ContainsFunc(next.Members(), func(m Member) bool { return m.ID == dead.cfg.ID && m.Status == Alive })
	})
	if s := next.Status(); len(s.Voters)+len(s.Nonvoters) != 2 {
		t.Errorf("%d voters and %d other members, want only the two living nodes", len(s.Voters), len(s.Nonvoters))
	}
}

// TestRemoveMissed: a living node is removed, but the message that tells it to stop is lost.
func TestRemoveMissed(t *testing.T) {
	network := simnet.New(1)
	nodes := simulatedTrio(t, network)
	lead, removed := nodes[0], nodes[2]
	network.Cut(lead.ip(), removed.ip())
	if err := lead.Remove(t.Context(), removed.cfg.ID); err != nil {
		t.Fatal(err)
	}
	select {
	case err := <-removed.fatal:
		t.Fatalf("the node stopped before the network was healed: %v", err)
	default:
	}
	network.HealAll()
	if err := <-removed.fatal; !errors.Is(err, ErrRemoved) {
		t.Errorf("got %v, want %v", err, ErrRemoved)
	}
}

// TestRemoveAtRandom removes living and dead nodes, changes the leader, and starts dead nodes again, in
// random order. In the end, exactly the running nodes are members.
func TestRemoveAtRandom(t *testing.T) {
	seeds := 20
	if testing.Short() {
		seeds = 3
	}
	for seed := range uint64(seeds) {
		t.Run(fmt.Sprint("seed ", seed), func(t *testing.T) {
			r := &removals{T: t, rng: rand.New(rand.NewPCG(seed, 0)), network: simnet.New(seed)}
			r.running = simulatedTrio(t, r.network)
			for _, name := range []string{"d", "e"} {
				ip := fmt.Sprint("10.0.0.", 1+len(r.running))
				r.running = append(r.running, open(t, onHost(t, r.network, ip, name, r.running[0])))
			}
			waitVoters(t, r.running, 5)
			waitAlive(t, r.running)
			for range 12 {
				r.step()
				time.Sleep(time.Duration(r.rng.IntN(100)) * time.Millisecond)
			}
			r.check()
		})
	}
}

type removals struct {
	*testing.T
	rng     *rand.Rand
	network *simnet.Network
	running []*testNode
	dead    []*testNode // some of them were removed
}

func (r *removals) step() {
	lead, n := leader(r, r.running), r.running[r.rng.IntN(len(r.running))]
	spare := len(r.running) > 3
	switch action := r.rng.IntN(5); {
	case action == 0 && spare:
		r.Logf("kill %s; %s leads", n.cfg.Name, lead.cfg.Name)
		r.network.Host(n.ip()).Crash()
		n.Close()
		r.running, r.dead = followers(r.running, n), append(r.dead, n)
		r.removeDead()
	case action == 1 && spare:
		err := r.running[0].Remove(r.Context(), n.cfg.ID)
		r.Logf("remove %s, which runs; %s leads: %v", n.cfg.Name, lead.cfg.Name, err)
		if err == nil {
			<-n.fatal
			n.Close()
			r.running = followers(r.running, n)
		}
	case action == 2:
		_, err := lead.TransferLeadership(r.Context(), nil)
		r.Logf("%s steps down: %v", lead.cfg.Name, err)
	case action == 3:
		r.removeDead()
	case action == 4 && len(r.dead) > 0:
		r.restart()
	}
}

// removeDead removes a dead node, which may have been removed before.
func (r *removals) removeDead() {
	if len(r.dead) > 0 {
		n := r.dead[r.rng.IntN(len(r.dead))]
		r.Logf("remove %s, which is dead: %v", n.cfg.Name, r.running[0].Remove(r.Context(), n.cfg.ID))
	}
}

// restart starts a dead node with its old data.
func (r *removals) restart() {
	i := r.rng.IntN(len(r.dead))
	old := r.dead[i]
	cfg, h := old.cfg, r.network.Host(old.ip())
	cfg.Boot, cfg.FSM, cfg.Join = cfg.Boot+1, old.fsm, gossipAddrs(r.running)
	cfg.Network = Network{Listen: h.Listen, Dial: h.Dial, Gossip: h.Gossip}
	r.Logf("start %s again", cfg.Name)
	r.running, r.dead = append(r.running, open(r, cfg)), slices.Delete(r.dead, i, i+1)
}

func (r *removals) check() {
	for _, n := range r.dead {
		eventually(r, n.cfg.Name+" is removed", func() bool {
			err := r.running[0].Remove(r.Context(), n.cfg.ID)
			return err == nil || errors.Is(err, ErrUnknownMember)
		})
	}
	eventually(r, "exactly the running nodes are members", func() bool {
		for _, n := range r.running {
			servers := n.log.Servers()
			for _, other := range r.running {
				if !servers.Has(other.cfg.ID) || len(servers) != len(r.running) {
					return false
				}
			}
		}
		return true
	})
	proposeToLeader(r, r.running, "last")
	waitEntry(r, r.running, "last")
}
