package disk

import (
	"bytes"
	"fmt"
	"io/fs"
	"os"
	"time"
)

const (
	// hangSteps is the number of steps in which a Watchdog waits.
	hangSteps = 10
	// maxPatience is how many times as long as its timeout a Watchdog waits on an overloaded machine.
	// A disk may also hang on such a machine, and then the node must stop as well.
	maxPatience = 12
	// overloadedQueue is the number of threads for each CPU from which the kernel's own threads, which
	// finish each write, have to wait long for their turn.
	overloadedQueue = 16
)

// Watchdog notices calls to a disk that hang. Only time during which the call could have made progress
// counts: a process that is frozen, or gets no CPU, has no reason to blame the disk.
type Watchdog struct {
	// Timeout is how long a call may take.
	Timeout time.Duration
	// Load measures how busy the machine is: see ReadLoad. nil means that it is never overloaded.
	Load func() Load
}

// Watch calls hung if a call takes too long, unless stop is called first. The error continues a
// sentence that starts with the name of the call.
//
// It waits in steps. When a frozen process continues, all its timers are overdue, and that ends only one
// step early. Steps during which the machine was overloaded do not count.
func (w Watchdog) Watch(hung func(error)) (stop func()) {
	stopped := make(chan struct{})
	first := time.AfterFunc(w.Timeout/hangSteps, func() { // most calls end before this starts a goroutine
		if err := w.wait(stopped); err != nil {
			hung(err)
		}
	})
	return func() {
		first.Stop()
		close(stopped)
	}
}

// wait waits for the steps after the first one. It returns nil if stopped is closed before they end.
func (w Watchdog) wait(stopped <-chan struct{}) error {
	step := w.Timeout / hangSteps
	before, counted := w.load(), 1
	for steps := 1; counted < hangSteps && steps < maxPatience*hangSteps; steps++ {
		due := time.Now().Add(step)
		select {
		case <-stopped:
			return nil
		case <-time.After(step):
		}
		now := w.load()
		waited := max(now.Waited-before.Waited, time.Since(due))
		if waited < step/2 && now.Queue < overloadedQueue {
			counted++
		}
		before = now
	}
	select {
	case <-stopped: // the call ended just now
		return nil
	default:
	}
	if counted < hangSteps {
		return fmt.Errorf("has taken longer than %s: the machine is overloaded, or the disk hangs; "+
			"run fewer tasks or other programs on it", maxPatience*w.Timeout)
	}
	return fmt.Errorf("has taken longer than %s: the disk hangs", w.Timeout)
}

func (w Watchdog) load() Load {
	if w.Load == nil {
		return Load{}
	}
	return w.Load()
}

// OnHang calls f after the timeout, unless stop is called first. It is a Watchdog without Load.
func OnHang(timeout time.Duration, f func()) (stop func()) {
	return Watchdog{Timeout: timeout}.Watch(func(error) { f() })
}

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
