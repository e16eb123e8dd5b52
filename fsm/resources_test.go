package fsm

import (
	"maps"
	"testing"
)

func needing(r *Resources) func(*NewTask) { return func(n *NewTask) { n.Resources = r } }

// TestNeeds checks what tasks need that do not say everything.
func TestNeeds(t *testing.T) {
	for _, tt := range []struct {
		asked *Resources
		want  Amounts
	}{
		{nil, Amounts{CPU: 1000}},
		{&Resources{Memory: 5}, Amounts{CPU: 1000, Memory: 5}},
		{&Resources{CpuMilli: 250, Memory: 5, Gpus: 2}, Amounts{CPU: 250, Memory: 5, GPUs: 2}},
		{&Resources{GpuShare: 250}, Amounts{CPU: 1000, GPUShare: 250}},
	} {
		if got := tt.asked.Needs(); got != tt.want {
			t.Errorf("%v needs %+v, want %+v", tt.asked, got, tt.want)
		}
	}
}

// TestCapacity checks what nodes have that do not say everything.
func TestCapacity(t *testing.T) {
	for _, tt := range []struct {
		node *Node
		want Amounts
	}{
		{&Node{Slots: 4}, Amounts{CPU: 4000, Memory: UnknownMemory}},
		{&Node{Slots: 4, Resources: &Resources{CpuMilli: 1500, Memory: 8, Gpus: 2}}, Amounts{CPU: 1500, Memory: 8, GPUs: 2}},
	} {
		if got := tt.node.Capacity(); got != tt.want {
			t.Errorf("%v has %+v, want %+v", tt.node, got, tt.want)
		}
	}
}

// TestFitsIn checks that a task can start where something is overdrawn that it does not need.
func TestFitsIn(t *testing.T) {
	room := Amounts{CPU: 1000, Memory: -1}
	for need, want := range map[Amounts]bool{
		{CPU: 1000}: true, {CPU: 1001}: false, {CPU: 1, Memory: 1}: false, {CPU: 1, GPUs: 1}: false, {}: true,
	} {
		if got := need.FitsIn(room); got != want {
			t.Errorf("%+v fits in %+v: %v, want %v", need, room, got, want)
		}
	}
}

// TestQueueOfNeeds checks that tasks with different needs wait in different queues, that their nodes
// know what they use, and that empty queues are forgotten.
func TestQueueOfNeeds(t *testing.T) {
	m := newCluster(t)
	large := &Resources{CpuMilli: 2000, Memory: 1 << 30}
	for _, r := range []*Resources{{Memory: -1}, {Memory: MaxMemory + 1}, {CpuMilli: MaxCPU + 1}, {Gpus: MaxGPUs + 1},
		{GpuShare: 1000}, {Gpus: 1, GpuShare: 500}} {
		m.gives(Code_INVALID, submit(task(1, needing(r))))
	}
	m.ok(submit(task(1), task(2, needing(large)), task(3, needing(large)), task(4, needing(&Resources{CpuMilli: 1000}))))
	largeQueue := QueueKey{Pack: "p", Needs: large.Needs()}
	if got, want := m.PendingCounts(), (map[QueueKey]int{plain("p"): 2, largeQueue: 2}); !maps.Equal(got, want) {
		t.Errorf("got %v, want %v", got, want)
	}
	m.ok(assign(k(1), 1, place(1, 1)), assign(k(2), 1, place(1, 1)), assign(k(3), 1, place(1, 1)))
	if got, want := m.NodeLoad(1).Used(), (Amounts{CPU: 5000, Memory: 2 << 30}); got != want {
		t.Errorf("the node uses %+v, want %+v", got, want)
	}
	m.ok(finish(k(2), 1, `1`), finish(k(3), 1, `1`))
	if kept := hasQueue(m.State, largeQueue); kept || len(m.NodeLoad(1)) != 1 {
		t.Errorf("the node has %v; the queue is kept: %v, want only task 1 and no queue", m.NodeLoad(1), kept)
	}
}

// TestFormatMemory checks that sizes look as people write them.
func TestFormatMemory(t *testing.T) {
	for n, want := range map[int64]string{
		0: "0 bytes", 1000: "1000 bytes", 2e6: "2 MB", 512 << 20: "512 MiB", 4 << 30: "4 GiB", 3 << 29: "1.5 GiB", 8e9: "8 GB",
		200e6: "200 MB", 1_234_567_890: "1.23 GB", 64e12: "64 TB", 1 << 40: "1 TiB",
	} {
		if got := FormatMemory(n); got != want {
			t.Errorf("FormatMemory(%d) = %q, want %q", n, got, want)
		}
	}
}
