package procgroup

import (
	"cmp"
	"context"
	"math"
	"os"
	"runtime"
	"slices"
	"strings"
	"time"

	"pytasks/taskpacks"
	"pytasks/taskpacks/internal/procfs"
)

// RereadAfter is how much CPU time a worker uses before its memory is read again. That takes longer than a short
// call, and memory cannot grow much without CPU time.
const RereadAfter = 5 * time.Millisecond

// exitPeak returns the peak memory that the kernel has reported for a process that has ended, in bytes. Linux never
// reports less than the node had when it started the process, so exitPeak returns 0 for such a value.
func exitPeak(maxRSS int64) int64 {
	if runtime.GOOS == "darwin" {
		return maxRSS
	}
	if own, _ := procfs.Number(procfs.Read(os.Getpid(), "status"), "VmHWM"); maxRSS > own+own/50 {
		return maxRSS << 10
	}
	return 0
}

// SamplePeak watches a program until ctx ends, and returns the peak memory of its largest process in bytes. It is for
// programs that are too small for exitPeak, and misses what they gain in the last twentieth of their time.
func SamplePeak(ctx context.Context, pid int) (peak int64) {
	const first, least, most = 10 * time.Millisecond, 5 * time.Millisecond, time.Second
	var own int64 // only its latest value counts, because the process is the sandbox's helper at first
	began := time.Now()
	for timer := time.NewTimer(first); ; timer.Reset(min(max(time.Since(began)/20, least), most)) {
		select {
		case <-ctx.Done():
			return max(peak, own) << 10
		case <-timer.C:
		}
		for _, member := range procfs.Tree(pid) {
			switch kB, ok := procfs.Number(procfs.Read(member, "status"), "VmHWM"); {
			case member == pid && ok:
				own = kB
			case ok:
				peak = max(peak, kB)
			}
		}
	}
}

// Resources are what the processes of a call may use. Libraries read them when they are loaded, so a
// worker only runs calls with the same resources.
type Resources struct {
	Threads int    // for libraries that start threads; 0 outside a node
	Memory  int64  // limit that the task asked for, in bytes; 0 means none
	GPUs    string // names of the GPUs, separated by commas
	Share   int    // of its only GPU, in thousandths; 0 means whole ones
}

// ResourcesOf returns what the call of ctx may use.
func ResourcesOf(ctx context.Context) Resources {
	call, ok := taskpacks.CallFrom(ctx)
	if !ok || call.CPU == 0 {
		return Resources{}
	}
	return Resources{
		Threads: max(1, int(call.CPU)), Memory: call.Memory,
		GPUs: strings.Join(call.GPUs, ","), Share: int(math.Round(WholeCard * call.GPUShare)),
	}
}

// WholeCard is one GPU in thousandths.
const WholeCard = 1000

// SizeOn returns how many thousandths r has of a GPU.
func (r Resources) SizeOn(gpu string) int {
	if !slices.Contains(strings.Split(r.GPUs, ","), gpu) {
		return 0
	}
	return cmp.Or(r.Share, WholeCard)
}
