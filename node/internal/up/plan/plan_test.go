package plan

import (
	"cmp"
	"errors"
	"fmt"
	"math/rand/v2"
	"reflect"
	"slices"
	"strings"
	"testing"
	"time"

	"pytasks/node/client"
	"pytasks/node/internal/up/protocol"
)

// Whatever happens to a lab, following the advice leads to a cluster that needs no further step.
func TestRandomLabs(t *testing.T) {
	seen := map[Action]int{}
	for seed := range uint64(1000) {
		random := rand.New(rand.NewPCG(seed, 0))
		w := &world{t: t, voters: map[string]map[string]string{}, seen: seen}
		w.laptop = State{LeftOut: map[string]string{}, Settings: protocol.Settings{Hosts: map[string]protocol.Entry{}}}
		w.log("seed %d", seed)
		var all []string
		for i := range 1 + random.IntN(5) {
			all = append(all, string(rune('a'+i)))
			w.machines = append(w.machines, &machine{name: all[i], address: w.newID(), index: random.Uint64N(9)})
		}
		for day := range 4 {
			for range random.IntN(2 + 2*day) {
				w.damage(w.machines[random.IntN(len(all))], random)
			}
			var wishes Wishes
			switch random.IntN(5) {
			case 0:
				wishes.Ports = protocol.Ports{9080, 9946, 9947}
			case 1:
				wishes.Options = protocol.Options{"cpus": {w.newID()}}
			}
			w.followAdvice(slices.Clone(all[:1+random.IntN(len(all))]), wishes)
		}
	}
	for action := Done; action <= Skip; action++ {
		if seen[action] < 20 {
			t.Errorf("action %d was taken only %d times", action, seen[action])
		}
	}
}

func (w *world) damage(m *machine, random *rand.Rand) {
	kinds := []string{"reboot", "address", "port", "wipe", "clock", "off", "firewall", "firewalls", "break"}
	kind := kinds[random.IntN(len(kinds))]
	switch kind {
	case "reboot":
		m.node.Running, m.isOff = false, false
	case "address":
		m.address, m.isLost = w.newID(), true
	case "port":
		m.taken = append(m.taken, cmp.Or(m.node.Ports, usualPorts)[random.IntN(3)])
	case "wipe":
		m.node = protocol.Node{Keys: m.node.Keys}
	case "clock":
		m.clock = []time.Duration{0, time.Minute, -2 * time.Hour}[random.IntN(3)]
	case "off":
		m.isOff = true
	case "firewall":
		m.firewall = random.IntN(3)
	case "firewalls":
		for _, o := range w.machines {
			o.firewall = onlySSH
		}
	case "break":
		m.isBroken = true
	}
	w.log("%s: %+v", kind, *m)
}

func (w *world) followAdvice(named []string, wishes Wishes) {
	for tries, yes := 0, false; ; tries++ {
		_, err := w.up(named, wishes, yes)
		if err == nil {
			break
		}
		r, ok := errors.AsType[*Refusal](err)
		w.check(ok && !r.Down && tries < 8, "the advice does not help: %v", err)
		w.log("  %v: %+v", err, r.Fix)
		yes, wishes.Ports = r.Yes, cmp.Or(r.Ports, wishes.Ports)
		named = append(slices.DeleteFunc(named, func(name string) bool { return slices.Contains(r.Without, name) }), r.With...)
		for _, name := range r.Forget {
			m := w.machine(name)
			m.isListed, m.node.Running, m.node.Keys, w.laptop.LeftOut[name] = false, false, nil, name
		}
		for _, m := range w.machines {
			if reflect.ValueOf(r.Fix).IsZero() && strings.Contains("\n"+r.Error(), "\n"+m.name+": ") { // an administrator helps
				m.isOff, m.clock, m.isBroken, m.firewall = false, 0, false, open
				if w.exit(m) == "unusable" {
					m.node = protocol.Node{}
				}
			}
		}
	}
	s, _ := w.gather(nil, Wishes{})
	for _, h := range s.Hosts {
		m := w.machine(h.SSH)
		w.check(s.Lead() != nil && w.sees(w.machine(s.Lead().SSH), m), "%s does not work", m.name)
		if slices.Contains(named, m.name) {
			w.check(cmp.Or(wishes.Ports, m.node.Ports) == m.node.Ports, "%s has the ports %v", m.name, m.node.Ports)
			w.check(wishes.Options == nil || slices.Equal(m.cpus, wishes.Options["cpus"]), "%s has %v CPUs", m.name, m.cpus)
		}
	}
	changes, err := w.up(nil, Wishes{}, false)
	w.check(changes == 0 && err == nil, "a second run has taken %d steps, and ended with %v", changes, err)
}

func TestRefusals(t *testing.T) {
	for want, change := range map[string]func(s *State, b *Host){
		"cannot go back to 0.4.0":                     func(_ *State, b *Host) { b.Level, b.Version = 4, "0.4.0" },
		"b: its clock differs from that of a by 1m0s": func(_ *State, b *Host) { b.Clock = -time.Minute },
		"b: it has a node of a different cluster":     func(_ *State, b *Host) { b.Cluster = "y" },
		"a and b are the same machine":                func(_ *State, b *Host) { b.Machine = "a" },
		"--dir cannot move a node":                    func(s *State, _ *Host) { s.Dir = "/scratch" },
		"add --set cpus=":                             func(s *State, _ *Host) { s.Options = protocol.Options{"cpus": {"1"}} },
	} {
		a, b := &Host{SSH: "a"}, &Host{SSH: "b"}
		a.Machine, a.Level, a.Cluster, a.View, b.Machine, b.Level = "a", 5, "x", &client.Cluster{}, "b", 5
		a.View.Level = 5
		s := &State{Hosts: []*Host{a, b}}
		if change(s, b); !strings.Contains(fmt.Sprint(s.Enrol()), want) {
			t.Errorf("got %v, want an error with %q", s.Enrol(), want)
		}
	}
}

func TestVersionOrder(t *testing.T) {
	ordered := []string{"0.3.0", "0.4.0.dev0", "0.4.0rc1", "0.4.0", "v0.4.1", "0.10.0", "1.0.0"}
	for i, a := range ordered {
		for j, b := range ordered {
			if got := isOlder(a, b); got != (i < j) {
				t.Errorf("isOlder(%s, %s) = %v", a, b, got)
			}
		}
	}
}

// Without a leader, the message names the host whose node is silent, wherever that is in the list.
func TestSlowHostIsNamed(t *testing.T) {
	for _, slow := range []string{"a", "b", "c"} {
		w := &world{t: t, voters: map[string]map[string]string{}, seen: map[Action]int{}}
		w.laptop = State{LeftOut: map[string]string{}, Settings: protocol.Settings{Hosts: map[string]protocol.Entry{}}}
		for _, name := range []string{"a", "b", "c"} {
			w.machines = append(w.machines, &machine{name: name, address: w.newID()})
		}
		w.followAdvice([]string{"a", "b", "c"}, Wishes{})
		s, _ := w.gather(nil, Wishes{})
		for _, h := range s.Hosts {
			if h.Started, h.View.Leader, h.Problem = true, "", "There is no leader."; h.SSH == slow {
				h.View, h.Problem = nil, "the node does not answer"
			}
		}
		s.Waited = 2 * protocol.Patience
		if _, err := Next(s); err == nil || !strings.HasPrefix(err.Error(), slow+": the node does not answer") {
			t.Errorf("got %v, want an error about %s", err, slow)
		}
	}
}
