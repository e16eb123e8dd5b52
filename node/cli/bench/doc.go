// Package bench measures the throughput and latency of a cluster.
//
// bench.go has the options and the report. load.go spreads the tasks over connections and adds up
// the results. local.go starts a cluster on this machine.
package bench
