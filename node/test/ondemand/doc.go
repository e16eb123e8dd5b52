// Package ondemand tests pools of machines with real processes, whose commands start nodes on this machine. Package
// deploy has the test with Slurm.
//
//	go test ./node/test/ondemand
package ondemand
