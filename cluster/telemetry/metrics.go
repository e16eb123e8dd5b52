package telemetry

import (
	"cmp"
	"fmt"
	"slices"
	"strings"

	gometrics "github.com/hashicorp/go-metrics"
	"github.com/prometheus/client_golang/prometheus"
)

// metric is a metric of raft or memberlist that this package exports under its own name.
// Their other metrics are dropped, and so are their labels, which contain node ids.
type metric struct {
	key, name, help string
	buckets         []float64 // nil means a counter
	// Factor from the library's unit to ours; 0 means 1. The libraries report times in milliseconds.
	scale float64
	value string // label value, for several keys that share a name; "" means no label
}

const milliseconds = 0.001

func shortBuckets() []float64 { return prometheus.ExponentialBuckets(0.0001, 4, 9) } // 0.1 ms to 6.5 s

func longBuckets() []float64 { return prometheus.ExponentialBuckets(0.01, 4, 8) } // 10 ms to 164 s

// labelNames holds the label name of each metric that combines several keys.
var labelNames = map[string]string{
	"raft_state_changes_total": "state", "raft_timeouts_total": "what", "raft_thread_saturation_ratio": "thread",
	"memberlist_packet_bytes_total": "direction", "memberlist_connections_total": "direction",
	"memberlist_messages_total": "about", "memberlist_degraded_total": "what",
}

func exportedCounters() []metric {
	return []metric{
		{key: "raft.apply", name: "raft_apply_total", help: "Entries proposed on this node as the leader."},
		{key: "raft.barrier", name: "raft_barriers_total",
			help: "Barriers written to the log: one per new leader, and one per batch of linearizable reads."},
		{key: "raft.state.follower", name: "raft_state_changes_total",
			help: "Times that this node entered a raft state.", value: "follower"},
		{key: "raft.state.candidate", name: "raft_state_changes_total", value: "candidate"},
		{key: "raft.state.leader", name: "raft_state_changes_total", value: "leader"},
		{key: "raft.transition.heartbeat_timeout", name: "raft_timeouts_total",
			help: "Times that this node lost contact with the leader or, as the leader, with a majority.", value: "heartbeat"},
		{key: "raft.transition.leader_lease_timeout", name: "raft_timeouts_total", value: "leader_lease"},
		{key: "raft.replication.appendEntries.logs", name: "raft_replicated_entries_total",
			help: "Entries that the leader sent to members; one entry to two members counts twice."},
		{key: "memberlist.udp.sent", name: "memberlist_packet_bytes_total",
			help: "Bytes of gossip sent and received in packets.", value: "sent"},
		{key: "memberlist.udp.received", name: "memberlist_packet_bytes_total", value: "received"},
		{key: "memberlist.tcp.connect", name: "memberlist_connections_total",
			help: "TCP connections of gossip: for full member lists, and for probes that got no answer by packet.", value: "out"},
		{key: "memberlist.tcp.accept", name: "memberlist_connections_total", value: "in"},
		{key: "memberlist.msg.alive", name: "memberlist_messages_total",
			help: "Gossip messages about members, by what they report.", value: "alive"},
		{key: "memberlist.msg.suspect", name: "memberlist_messages_total", value: "suspect"},
		{key: "memberlist.msg.dead", name: "memberlist_messages_total", value: "dead"},
		{key: "memberlist.degraded.probe", name: "memberlist_degraded_total",
			help: "Probes and suspicions during which this node considered itself slow.", value: "probe"},
		{key: "memberlist.degraded.timeout", name: "memberlist_degraded_total", value: "timeout"},
	}
}

func exportedSamples() []metric {
	ratio := prometheus.LinearBuckets(0.1, 0.1, 10)
	ms := milliseconds
	return []metric{
		{"raft.commitTime", "raft_commit_seconds",
			"Time from the proposal of an entry to its commit, on the leader.", shortBuckets(), ms, ""},
		{"raft.leader.dispatchLog", "raft_leader_store_seconds",
			"Time the leader takes to write entries to its own disk.", shortBuckets(), ms, ""},
		{"raft.leader.lastContact", "raft_leader_last_contact_seconds",
			"Longest time since the leader heard from a voter, among those still in contact.", shortBuckets(), ms, ""},
		{"raft.replication.appendEntries.rpc", "raft_replication_seconds",
			"Duration of a call that sends entries to a member.", shortBuckets(), ms, ""},
		{"raft.replication.heartbeat", "raft_heartbeat_seconds",
			"Duration of a heartbeat call to a member.", shortBuckets(), ms, ""},
		{"raft.replication.installSnapshot", "raft_snapshot_send_seconds",
			"Time to send a snapshot to a member.", longBuckets(), ms, ""},
		{"raft.rpc.appendEntries", "raft_follower_append_seconds",
			"Time a follower takes to handle a call with entries.", shortBuckets(), ms, ""},
		{"raft.rpc.installSnapshot", "raft_snapshot_receive_seconds",
			"Time to receive and install a snapshot.", longBuckets(), ms, ""},
		{"raft.rpc.requestVote", "raft_vote_seconds",
			"Time to answer a request for this node's vote.", shortBuckets(), ms, ""},
		{"raft.fsm.applyBatch", "raft_fsm_apply_seconds",
			"Time to apply a batch of entries to the state.", shortBuckets(), ms, ""},
		{"raft.fsm.restore", "raft_fsm_restore_seconds",
			"Time to restore the state from a snapshot.", longBuckets(), ms, ""},
		{"raft.snapshot.takeSnapshot", "raft_snapshot_take_seconds",
			"Time to take a snapshot and truncate the log.", longBuckets(), ms, ""},
		{"raft.compactLogs", "raft_log_compact_seconds",
			"Time to truncate the log after a snapshot.", shortBuckets(), ms, ""},
		{"raft.thread.main.saturation", "raft_thread_saturation_ratio",
			"Share of time that a raft goroutine was busy, sampled once a second.", ratio, 1, "main"},
		{"raft.thread.fsm.saturation", "raft_thread_saturation_ratio", "", ratio, 1, "fsm"},
		{"memberlist.probeNode", "memberlist_probe_seconds", "Time to probe a member.", shortBuckets(), ms, ""},
		{"memberlist.gossip", "memberlist_gossip_seconds", "Duration of a round of gossip.", shortBuckets(), ms, ""},
		{"memberlist.pushPullNode", "memberlist_push_pull_seconds",
			"Time to exchange full member lists with another member.", shortBuckets(), ms, ""},
		{"memberlist.queue.broadcasts", "memberlist_queued_broadcasts",
			"Messages waiting to be gossiped, sampled at each round.", prometheus.ExponentialBuckets(1, 4, 7), 1, ""},
	}
}

// Metrics exports selected metrics of raft and memberlist, with the names and units that Prometheus
// expects. All of them are created in advance, so recording a value does not allocate.
type Metrics struct {
	counters map[string]prometheus.Counter  // by key
	samples  map[string]prometheus.Observer // by key; scaled
	health   prometheus.Gauge
}

// NewMetrics registers the metrics. They stay at zero until Install is called.
func NewMetrics(r prometheus.Registerer) (*Metrics, error) {
	m := &Metrics{counters: map[string]prometheus.Counter{}, samples: map[string]prometheus.Observer{}}
	m.health = prometheus.NewGauge(prometheus.GaugeOpts{
		Name: "memberlist_health_score", Help: "How slow this node considers itself; 0 is healthy.",
	})
	all := []prometheus.Collector{m.health}
	help := map[string]string{} // by name; only the first of its keys has the text
	for _, c := range slices.Concat(exportedCounters(), exportedSamples()) {
		help[c.name] = cmp.Or(help[c.name], c.help)
		labels := prometheus.Labels{}
		if c.value != "" {
			labels[labelNames[c.name]] = c.value
		}
		if c.buckets == nil {
			counter := prometheus.NewCounter(prometheus.CounterOpts{Name: c.name, Help: help[c.name], ConstLabels: labels})
			m.counters[c.key], all = counter, append(all, counter)
		} else {
			opts := prometheus.HistogramOpts{Name: c.name, Help: help[c.name], ConstLabels: labels, Buckets: c.buckets}
			histogram := prometheus.NewHistogram(opts)
			m.samples[c.key], all = scaled{histogram, c.scale}, append(all, histogram)
		}
	}
	for _, c := range all {
		if err := r.Register(c); err != nil {
			return nil, fmt.Errorf("register the metrics of raft and memberlist: %w", err)
		}
	}
	return m, nil
}

// scaled converts values to another unit.
type scaled struct {
	prometheus.Observer
	by float64
}

func (s scaled) Observe(v float64) { s.Observer.Observe(v * s.by) }

// Install makes m receive the metrics of raft and memberlist. Both libraries report to one receiver
// per process, so m covers all nodes in the process, and it replaces any earlier receiver.
func (m *Metrics) Install() error {
	conf := gometrics.DefaultConfig("")
	conf.EnableHostname, conf.EnableRuntimeMetrics = false, false
	_, err := gometrics.NewGlobal(conf, m)
	return err
}

// find looks up a key without allocating a string.
func find[V any](in map[string]V, key []string) (v V, ok bool) {
	if len(key) == 0 {
		return v, false
	}
	var buf [64]byte
	text := append(buf[:0], key[0]...)
	for _, part := range key[1:] {
		text = append(append(text, '.'), part...)
	}
	v, ok = in[string(text)]
	return v, ok
}

// IncrCounter adds to a counter. This method and those below implement gometrics.MetricSink.
func (m *Metrics) IncrCounter(key []string, val float32) {
	if c, ok := find(m.counters, key); ok && val >= 0 {
		c.Add(float64(val))
	}
}

// IncrCounterWithLabels adds to a counter and ignores the labels.
func (m *Metrics) IncrCounterWithLabels(key []string, val float32, _ []gometrics.Label) {
	m.IncrCounter(key, val)
}

// AddSample records a value.
func (m *Metrics) AddSample(key []string, val float32) {
	if s, ok := find(m.samples, key); ok {
		s.Observe(float64(val))
	}
}

// AddSampleWithLabels records a value and ignores the labels.
func (m *Metrics) AddSampleWithLabels(key []string, val float32, _ []gometrics.Label) {
	m.AddSample(key, val)
}

// SetGauge records only memberlist's health score. The metrics of package cluster cover the other
// gauges better.
func (m *Metrics) SetGauge(key []string, val float32) {
	if strings.Join(key, ".") == "memberlist.health.score" {
		m.health.Set(float64(val))
	}
}

// SetGaugeWithLabels sets a gauge and ignores the labels.
func (m *Metrics) SetGaugeWithLabels(key []string, val float32, _ []gometrics.Label) {
	m.SetGauge(key, val)
}

// EmitKey does nothing: neither library uses it.
func (*Metrics) EmitKey([]string, float32) {}
