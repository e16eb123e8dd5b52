package disk

import (
	"bytes"
	"fmt"
	"io/fs"
	"os"
	"time"
)

// Load says how hard it is to get a CPU.
type Load struct {
	// Waited is how long the threads of this process were ready to run but had no CPU, added up. Only
	// the difference between two values has a meaning.
	Waited time.Duration
	// Queue is how many threads of the whole machine are ready to run, for each of its CPUs.
	Queue int
}

// ReadLoad asks the kernel. What the system does not tell is zero.
func ReadLoad() Load { return readLoad(os.DirFS("/proc")) }

func readLoad(proc fs.FS) (load Load) {
	threads, _ := fs.ReadDir(proc, "self/task")
	for _, thread := range threads {
		text, _ := fs.ReadFile(proc, "self/task/"+thread.Name()+"/schedstat")
		var ran, waited time.Duration
		if _, err := fmt.Sscan(string(text), &ran, &waited); err == nil {
			load.Waited += waited
		}
	}
	// Not runtime.NumCPU: a container sees the threads of the whole machine, but only its own CPUs.
	stat, _ := fs.ReadFile(proc, "stat")
	_, rest, _ := bytes.Cut(stat, []byte("\nprocs_running "))
	var running int
	if _, err := fmt.Sscan(string(rest), &running); err == nil {
		load.Queue = running / max(1, bytes.Count(stat, []byte("\ncpu")))
	}
	return load
}
