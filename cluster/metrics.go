package cluster

import (
	"github.com/prometheus/client_golang/prometheus"

	"pytasks/cluster/internal/membership"
)

// memberCollector counts the members when the metrics are read.
type memberCollector struct{ members func() []Member }

var (
	memberDesc = prometheus.NewDesc("pytasks_cluster_members",
		"Members that this node knows, by status. Temporary nodes count only while they are alive.", []string{"status"}, nil)
	voterDesc = prometheus.NewDesc("pytasks_cluster_voters",
		"Voting members, as this node sees it. The cluster works while more than half of them are alive.", nil, nil)
	aliveDesc = prometheus.NewDesc("pytasks_cluster_voters_alive",
		"Voting members that are alive, as this node sees it.", nil, nil)
)

// Describe implements prometheus.Collector.
func (*memberCollector) Describe(ch chan<- *prometheus.Desc) {
	ch <- memberDesc
	ch <- voterDesc
	ch <- aliveDesc
}

// Collect implements prometheus.Collector.
func (m *memberCollector) Collect(ch chan<- prometheus.Metric) {
	gauge := func(desc *prometheus.Desc, n int, labels ...string) {
		ch <- prometheus.MustNewConstMetric(desc, prometheus.GaugeValue, float64(n), labels...)
	}
	count := map[membership.Status]int{membership.Alive: 0, membership.Failed: 0, membership.Left: 0}
	voters, alive := 0, 0
	for _, member := range m.members() {
		if member.Temporary && member.Status != membership.Alive {
			continue
		}
		count[member.Status]++
		if member.Role != Voter {
			continue
		}
		voters++
		if member.Status == membership.Alive {
			alive++
		}
	}
	for status, n := range count {
		gauge(memberDesc, n, string(status))
	}
	gauge(voterDesc, voters)
	gauge(aliveDesc, alive)
}
