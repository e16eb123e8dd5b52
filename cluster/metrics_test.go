package cluster

import (
	"testing"

	gometrics "github.com/hashicorp/go-metrics"
	"github.com/prometheus/client_golang/prometheus"

	"pytasks/cluster/telemetry"
)

// shown returns gauges and counters by name and labels, and for histograms their counts and sums.
func shown(t testing.TB, r *prometheus.Registry) map[string]float64 {
	t.Helper()
	all, err := r.Gather()
	if err != nil {
		t.Fatal(err)
	}
	out := map[string]float64{}
	for _, f := range all {
		for _, m := range f.Metric {
			name := f.GetName()
			for _, l := range m.Label {
				name += " " + l.GetValue()
			}
			switch {
			case m.Histogram != nil:
				out[name], out[name+" sum"] = float64(m.Histogram.GetSampleCount()), m.Histogram.GetSampleSum()
			case m.Counter != nil:
				out[name] = m.Counter.GetValue()
			default:
				out[name] = m.Gauge.GetValue()
			}
		}
	}
	return out
}

// TestGauges: when a voter dies, there is one live voter less, and a follower reports how long it
// has not heard from the leader.
func TestGauges(t *testing.T) {
	nodes := trioOf(t, func(t testing.TB, name string) Config {
		cfg := config(t, name)
		cfg.Registry = prometheus.NewRegistry()
		return cfg
	})
	lead := leader(t, nodes)
	propose(t, lead, "x")
	waitEntry(t, nodes, "x")
	gauges := func(n *testNode) map[string]float64 { return shown(t, n.cfg.Registry.(*prometheus.Registry)) }
	sum := map[string]float64{}
	for _, n := range nodes {
		g := gauges(n)
		for _, name := range []string{"pytasks_raft_leader", "pytasks_raft_leader_known", "pytasks_raft_state"} {
			sum[name] += g[name]
		}
		if g["pytasks_cluster_voters"] != 3 || g["pytasks_cluster_voters_alive"] != 3 || g["pytasks_cluster_members alive"] != 3 {
			t.Errorf("%s sees %v", n.cfg.Name, g)
		}
		if g["pytasks_raft_term"] < 1 || g["pytasks_raft_commit_index"] < 1 || g["pytasks_raft_applied_index"] < 1 || g["pytasks_raft_log_bytes"] < 1 {
			t.Errorf("%s shows %v", n.cfg.Name, g)
		}
	}
	if sum["pytasks_raft_leader"] != 1 || sum["pytasks_raft_leader_known"] != 3 || sum["pytasks_raft_state"] != 2 {
		t.Errorf("got %v, want one leader and two followers that know it", sum)
	}
	if got := gauges(lead)["pytasks_raft_last_contact_seconds"]; got != 0 {
		t.Errorf("last contact on the leader is %v s, want 0", got)
	}

	rest := followers(nodes, lead)
	rest[0].Close()
	eventually(t, "one live voter less", func() bool {
		g := gauges(lead)
		return g["pytasks_cluster_voters"] == 3 && g["pytasks_cluster_voters_alive"] == 2 && g["pytasks_cluster_members alive"] == 2
	})
	lead.Close()
	eventually(t, "no leader is known", func() bool { return gauges(rest[1])["pytasks_raft_leader_known"] == 0 })
	before := gauges(rest[1])["pytasks_raft_last_contact_seconds"]
	eventually(t, "the time since the last contact grows", func() bool { return gauges(rest[1])["pytasks_raft_last_contact_seconds"] > before })
}

// TestLibraryMetricNames: the keys in the list are those that raft and memberlist use.
func TestLibraryMetricNames(t *testing.T) {
	r := prometheus.NewRegistry()
	m, err := telemetry.NewMetrics(r)
	if err != nil {
		t.Fatal(err)
	}
	if err := m.Install(); err != nil {
		t.Fatal(err)
	}
	defer gometrics.NewGlobal(&gometrics.Config{}, &gometrics.BlackholeSink{})
	nodes := trio(t)
	propose(t, leader(t, nodes), "x")
	waitEntry(t, nodes, "x")
	for _, name := range []string{
		"raft_apply_total", "raft_barriers_total", "raft_state_changes_total leader", "raft_state_changes_total candidate", "raft_state_changes_total follower",
		"raft_replicated_entries_total", "raft_commit_seconds", "raft_leader_store_seconds", "raft_replication_seconds", "raft_follower_append_seconds",
		"raft_thread_saturation_ratio main", "raft_heartbeat_seconds",
		"memberlist_packet_bytes_total sent", "memberlist_packet_bytes_total received", "memberlist_connections_total in",
		"memberlist_connections_total out", "memberlist_messages_total alive", "memberlist_push_pull_seconds", "memberlist_gossip_seconds", "memberlist_probe_seconds",
	} {
		eventually(t, name+" counts", func() bool { return shown(t, r)[name] > 0 })
	}
}
