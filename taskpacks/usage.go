package taskpacks

import (
	"context"
	"time"
)

// Usage is what a func has measured about its call. Zero means that it has not. The node counts the time that is
// neither Import nor Compute as transfer, or all of it as computing if Compute is zero.
type Usage struct {
	Import  time.Duration // starting a process, and loading code
	Compute time.Duration // the task's own code
	CPU     time.Duration // user and system time
	Memory  int64         // the peak of the resident memory of its largest process, in bytes
	Crowded bool          // the machine had more work than CPUs when the call ended

	// Succeeded and Failed count the calls of a task that contains several. If both are zero, all of them
	// have the outcome of the task.
	Succeeded, Failed uint32

	Reads   string // what the call has read of its Folder, as that describes it
	Outside string // the same for its OutsideWatch
}

// UsageFrom returns where the func of ctx's call notes what it has used. Only the goroutine of the call may change
// it. Outside a node, the changes are lost.
func UsageFrom(ctx context.Context) *Usage {
	if c, ok := CallFrom(ctx); ok && c.Usage != nil {
		return c.Usage
	}
	return new(Usage)
}
