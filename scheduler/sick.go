package scheduler

import (
	"github.com/prometheus/client_golang/prometheus"

	"pytasks/scheduler/internal/placement"
)

// Sickness says that a node fails a user's tasks of one type, while other nodes finish them.
type Sickness = placement.Sickness

// maxSicknesses limits what Sicknesses returns.
const maxSicknesses = 50

// Sicknesses returns up to 50 of them, those with most failures first. It returns nil if this node is not the leader.
func (s *Scheduler) Sicknesses() []Sickness {
	t := s.term.Load()
	if t == nil {
		return nil
	}
	all := t.placer.Sicknesses()
	return all[:min(len(all), maxSicknesses)]
}

// logSickNodes warns of the nodes that have become sick since its last call. Messages of errors may contain users'
// data, so it logs only their types.
func (t *term) logSickNodes() {
	before := t.sickNodes
	t.sickNodes = map[uint32]bool{}
	for _, s := range t.placer.Sicknesses() {
		if number := s.Node.Number; !before[number] && !t.sickNodes[number] {
			t.log.Warn("node is sick: it fails tasks that others finish",
				"node", s.Node.Name, "type", s.Type, "error", s.ErrorType)
		}
		t.sickNodes[s.Node.Number] = true
	}
}

var (
	sickTypesDesc = prometheus.NewDesc("pytasks_node_sick_types",
		"Types of tasks that a node fails while other nodes finish them, so that it gets only probes."+leaderOnly,
		[]string{"node"}, nil)
	sickInfoDesc = prometheus.NewDesc("pytasks_node_sick_info",
		"1 for each type that a sick node fails, with the type of its last error; at most 50 series."+leaderOnly,
		[]string{"node", "type", "error"}, nil)
)

// sicknessCollector exports the sicknesses for each scrape, on the leader only.
type sicknessCollector struct{ *Scheduler }

// Describe implements prometheus.Collector.
func (c *sicknessCollector) Describe(ch chan<- *prometheus.Desc) {
	ch <- sickTypesDesc
	ch <- sickInfoDesc
}

// Collect implements prometheus.Collector.
func (c *sicknessCollector) Collect(ch chan<- prometheus.Metric) {
	t := c.term.Load()
	if t == nil {
		return
	}
	type sickType struct{ node, taskType string } // of all users
	counts, seen := map[string]int{}, map[sickType]bool{}
	for _, n := range c.state.Nodes() {
		counts[n.Name] = 0
	}
	for _, s := range t.placer.Sicknesses() {
		key := sickType{s.Node.Name, s.Type}
		if seen[key] {
			continue
		}
		seen[key] = true
		counts[key.node]++
		if len(seen) <= maxSicknesses {
			ch <- prometheus.MustNewConstMetric(sickInfoDesc, prometheus.GaugeValue, 1, key.node, s.Type, s.ErrorType)
		}
	}
	for node, n := range counts {
		ch <- prometheus.MustNewConstMetric(sickTypesDesc, prometheus.GaugeValue, float64(n), node)
	}
}
