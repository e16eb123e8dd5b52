// Package execrun runs the commands of `pytasks exec` on a cluster, and brings their output and files back.
//
// Each command is a task of a small pack that is sent like a script; package command runs it on the node. A run
// has three stages that work at the same time:
//
//	submit.go    uploads the input files (inputs.go, scripts.go), queues the tasks and waits for them
//	deliver.go   downloads small outputs ahead of their turn
//	run.go       prints the outputs in order, saves the files (target.go) and writes the log (joblog.go)
//
// progress.go shows and reports how far they are. resume.go finds the tasks of a named run's earlier starts.
// folder.go sends a whole folder in place of the input files.
//
// program.go sends one command as the program of a run, for `pytasks submit`. attach.go gets its output and files,
// and viewer.go prints the output.
//
// Start reading at Run.
package execrun
