package node

import (
	"runtime"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/collectors"

	"pytasks/cluster/telemetry"
	"pytasks/fsm"
	"pytasks/node/storage"
)

// openMetrics registers the metrics of the node and its parts.
func (n *Node) openMetrics() error {
	r := n.registry
	r.MustRegister(collectors.NewGoCollector(), collectors.NewProcessCollector(collectors.ProcessCollectorOpts{}))
	gauge := func(name, help string, value func() float64) {
		r.MustRegister(prometheus.NewGaugeFunc(prometheus.GaugeOpts{Name: name, Help: help}, value))
	}
	flag := func(name, help string, isSet func() bool) {
		gauge(name, help, func() float64 {
			if isSet() {
				return 1
			}
			return 0
		})
	}
	gauge("pytasks_node_slots", "CPUs that this node has for tasks.",
		func() float64 { return float64(n.cfg.CPUs) })
	gauge("pytasks_node_slots_busy",
		"Tasks that run on this node, without those that wait for other tasks. Calls that share a process count once.",
		func() float64 { return float64(n.exec.Busy()) })
	gauge("pytasks_node_attempts_queued", "Attempts assigned to this node for which there is no room yet.",
		func() float64 {
			_, queued, _ := n.exec.Usage()
			return float64(queued)
		})
	gauge("pytasks_node_attempts_waiting",
		"Attempts on this node that wait for other tasks. Meanwhile, their CPUs are free for others.",
		func() float64 {
			_, _, waiting := n.exec.Usage()
			return float64(waiting)
		})
	flag("pytasks_node_draining", "1 while this node accepts no new tasks: it is drained or shuts down.",
		func() bool {
			r := n.state.NodeByID(n.dir.ID)
			return r != nil && (r.Draining || r.Drain != nil)
		})
	flag("pytasks_node_temporary", "1 if this node was started with --temporary, so that it may go at any time.",
		func() bool { return n.cfg.Temporary })
	flag("pytasks_node_isolated", "1 if the code of tasks runs in a sandbox and cannot read the node's secrets.",
		func() bool { return n.sandbox.Holds() })
	gauge("pytasks_cluster_level",
		"Cluster level: which commands all nodes support. It rises after the last node is upgraded.",
		func() float64 { return float64(n.state.Level()) })
	gauge("pytasks_state_bytes", "Size of this node's state file.",
		func() float64 { return float64(n.state.Size()) })
	gauge("pytasks_state_applied_index", "Log index that this node's state has applied.",
		func() float64 { return float64(n.state.Applied()) })
	gauge("pytasks_disk_free_bytes", "Space that this node may still use on the disk of its data directory.",
		func() float64 { return float64(n.disk.Free()) })
	gauge("pytasks_disk_total_bytes", "Size of the disk of this node's data directory; 0 means unknown.",
		func() float64 { return float64(storage.TotalSpace(n.cfg.DataDir)) })
	gauge("pytasks_disk_floor_bytes",
		"Free space below which the cluster accepts no new tasks, if this node votes (--min-free-disk).",
		func() float64 { return float64(n.disk.Minimum()) })
	build := prometheus.NewGauge(prometheus.GaugeOpts{
		Name: "pytasks_build_info", Help: "Always 1; the labels describe the running program.",
		ConstLabels: prometheus.Labels{
			"version": buildVersion(), "node": n.cfg.Name, "goversion": runtime.Version(),
			"snapshot_format": fsm.SnapshotFormat,
		},
	})
	build.Set(1)
	r.MustRegister(build)
	r.MustRegister(n.blobs.Metrics()...)
	r.MustRegister(n.packs.Metrics()...)
	r.MustRegister(n.webhooks.Metrics()...)
	if n.backups != nil {
		r.MustRegister(n.backups.Metrics()...)
	}
	return nil
}

// ExportLibraryMetrics adds the metrics of raft and memberlist to those of the node. These
// libraries report to one receiver per process. If a process has several nodes, the last one to
// call ExportLibraryMetrics gets the metrics of all.
func (n *Node) ExportLibraryMetrics() error {
	l, err := telemetry.NewMetrics(n.registry)
	if err != nil {
		return err
	}
	return l.Install()
}
