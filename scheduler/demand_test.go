package scheduler

import (
	"testing"

	"github.com/prometheus/client_golang/prometheus"

	"pytasks/fsm"
)

func TestDemand(t *testing.T) {
	registry := prometheus.NewRegistry()
	d, term := lead(t, Config{Registry: registry})
	d.apply(&fsm.Command{Kind: &fsm.Command_LevelRaise{LevelRaise: &fsm.LevelRaise{Level: fsm.Level3}}},
		bigNode(1, amounts(4, 8, 0)))
	d.beat(1)
	large := needing(amounts(4, 6, 0))
	tasks := []*fsm.NewTask{
		d.task("p.f", large), d.task("p.f", large), // the first one starts
		d.task("p.f", large, func(n *fsm.NewTask) { n.DelayMs = 3_600_000 }),
	}
	for range 25 { // in three processes
		tasks = append(tasks, d.task("p.f", func(n *fsm.NewTask) {
			n.Resources = &fsm.Resources{CpuMilli: 500, Gpus: 1, Concurrency: 10}
		}))
	}
	term.commit(asked(submit(tasks...)))
	got := series(t, registry)
	for labels, want := range map[string]float64{
		"cpus room": 4, "memory_bytes room": 6e9, "gpus room": 0, "cpus node": 1.5, "memory_bytes node": 0, "gpus node": 3,
	} {
		if value, ok := got["pytasks_resource_demand "+labels]; !ok || value != want {
			t.Errorf("the demand for %s is %v (exported: %v), want %v", labels, value, ok, want)
		}
	}
}

func TestDemandBeyondTimeLimit(t *testing.T) {
	registry := prometheus.NewRegistry()
	d, term := lead(t, Config{Registry: registry})
	d.apply(&fsm.Command{Kind: &fsm.Command_LevelRaise{LevelRaise: &fsm.LevelRaise{Level: fsm.Level3}}},
		bigNode(1, amounts(4, 8, 0)))
	if err := term.Heartbeat(&fsm.Heartbeat{NodeBoot: &fsm.NodeBoot{Node: 1, Boot: 1}, TimeLeftMs: 60_000}); err != nil {
		t.Fatal(err)
	}
	term.commit(asked(submit(d.task("p.f", func(n *fsm.NewTask) { n.TimeoutMs = 3_600_000 }))))
	got := series(t, registry)
	if room, node := got["pytasks_resource_demand cpus room"], got["pytasks_resource_demand cpus node"]; room != 0 || node != 1 {
		t.Errorf("got %v CPUs that wait for room and %v for a node, want 0 and 1", room, node)
	}
}
