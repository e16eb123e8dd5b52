// Package bench measures the throughput and latency of a cluster.
//
// bench.go has the options, spreads the tasks over connections and adds the results up to a report.
// local.go starts a cluster on this machine.
package bench
