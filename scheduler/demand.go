package scheduler

import (
	"slices"

	"github.com/prometheus/client_golang/prometheus"
)

var demandDesc = prometheus.NewDesc("pytasks_resource_demand",
	"CPUs, bytes of memory and GPUs that pending tasks need, as far as their limits would let them start now. "+
		"They wait for room on a node that is busy, or for a node that could run them."+leaderOnly,
	[]string{"resource", "waits_for"}, nil)

// collectDemand reports what more machines would have to offer, for autoscalers.
func (c *queueCollector) collectDemand(ch chan<- prometheus.Metric, nodes *assigner) {
	startable := c.state.StartableCounts()
	if startable == nil {
		return
	}
	type demand struct{ milliCPUs, memory, gpus float64 } // the sums can exceed 64 bits
	var room, node demand
	for queue, n := range startable {
		if size := queue.Group.Size; size > 0 {
			n = (n + size - 1) / size
		}
		d := &room
		// If a node has room and the tasks still wait, they are too long for it, and for more of its kind.
		tooLong := func(w *Worker) bool { return w.hasTimeLimit && w.hasRoom(queue, pace{}) }
		if able := nodes.ableTo(queue); len(able) == 0 || slices.ContainsFunc(able, tooLong) {
			d = &node
		}
		d.milliCPUs += float64(n) * float64(queue.Needs.CPU)
		d.memory += float64(n) * float64(queue.Needs.Memory)
		d.gpus += float64(n) * float64(queue.Needs.GPUs)
	}
	for waitsFor, d := range map[string]demand{"room": room, "node": node} {
		ch <- prometheus.MustNewConstMetric(demandDesc, prometheus.GaugeValue, d.milliCPUs/1000, "cpus", waitsFor)
		ch <- prometheus.MustNewConstMetric(demandDesc, prometheus.GaugeValue, d.memory, "memory_bytes", waitsFor)
		ch <- prometheus.MustNewConstMetric(demandDesc, prometheus.GaugeValue, d.gpus, "gpus", waitsFor)
	}
}
