package node

import (
	"context"
	"slices"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/promauto"

	"pytasks/fsm"
	"pytasks/node/config"
	"pytasks/taskpacks/machine"
)

// firstSampleWait is how long a node that has just started lets its tasks wait for nvidia-smi.
const firstSampleWait = 5 * time.Second

// clusterGPUs knows whether a task that asks for a GPU would get one.
type clusterGPUs struct {
	configured bool // this node or one of its pools has some
	state      *fsm.State
}

func newClusterGPUs(cfg *config.Config, state *fsm.State) clusterGPUs {
	pools, _ := cfg.Pools.Parse() // the configuration is valid
	return clusterGPUs{cfg.GPUs > 0 || slices.ContainsFunc(pools, func(p config.Pool) bool { return p.GPUs > 0 }), state}
}

// HasGPUs reports whether there is a node or a pool with a GPU.
func (c clusterGPUs) HasGPUs() bool {
	return c.configured || slices.ContainsFunc(c.state.Nodes(), func(n *fsm.Node) bool { return n.Resources.GetGpus() > 0 })
}

// watchGPUs passes samples of the GPUs to the executor and the metrics until ctx ends. It calls sampled after each.
func (n *Node) watchGPUs(ctx context.Context, sampled func()) {
	gauge := func(name, help string) *prometheus.GaugeVec {
		return promauto.With(n.registry).NewGaugeVec(prometheus.GaugeOpts{Name: name, Help: help}, []string{"gpu"})
	}
	busy := gauge("pytasks_gpu_busy_ratio", "Share of the time in which a GPU of this node computes, for any process.")
	memory := gauge("pytasks_gpu_memory_used_bytes", "Memory of a GPU of this node that all processes use.")
	taken := gauge("pytasks_gpu_taken", "1 while other people use a GPU of this node, so that it gets no tasks.")
	n.runtime.WatchGPUs(ctx, machine.FirstGPUs(n.cfg.GPUs), func(cards []machine.Card) {
		n.exec.SetCards(cards)
		sampled()
		for _, c := range cards {
			taken.WithLabelValues(c.Name).Set(map[bool]float64{true: 1}[c.Taken])
			if c.TotalMemory == 0 { // nvidia-smi knows nothing
				busy.DeleteLabelValues(c.Name)
				memory.DeleteLabelValues(c.Name)
				continue
			}
			busy.WithLabelValues(c.Name).Set(c.Busy)
			memory.WithLabelValues(c.Name).Set(float64(c.Memory))
		}
	})
}
