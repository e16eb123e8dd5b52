// Package runs tests runs with Python programs on real nodes: counts, the progress display, cancelling and resuming.
package runs
