// Package runview shows runs to people: meter.go has the progress display of a program that sends a run, and
// describe.go the texts about a run's counts, its usage and the calls in its tasks.
package runview
