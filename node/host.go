package node

import (
	"context"
	"fmt"
	"io"
	"log/slog"
	"net"
	"os"
	"runtime/debug"
	"runtime/metrics"
	"strings"
	"time"

	"golang.org/x/sys/unix"
	"golang.org/x/term"

	"pytasks/cluster"
	"pytasks/cluster/disk"
	"pytasks/cluster/raftstore"
	"pytasks/fsm"
	"pytasks/node/client"
	"pytasks/node/config"
	"pytasks/node/internal/loops"
	"pytasks/node/internal/socket"
	"pytasks/node/security"
	"pytasks/taskpacks/sandbox"
)

// Host is everything that a node uses from its machine. ThisMachine returns the real one. Tests pass
// a simulated machine, or one that breaks the node.
type Host struct {
	// Now returns the time of the machine's clock.
	Now func() time.Time
	// Listen opens the port of the API.
	Listen func(addr string) (net.Listener, error)
	// Network carries the connections between nodes. Its zero value is TCP and UDP.
	Network cluster.Network
	// DialWebhook connects to the server of a webhook. nil means TCP.
	DialWebhook func(ctx context.Context, network, addr string) (net.Conn, error)
	// OpenLog opens raft's log in a directory. nil means a bbolt file.
	OpenLog func(dir string) (raftstore.LogFile, error)
	// FreeDisk returns the free bytes of the disk that holds a directory. nil means ask the kernel.
	FreeDisk func(dir string) (int64, error)
	// FreeMemory returns how many bytes of the machine's memory programs can still use. nil or 0
	// means unknown.
	FreeMemory func() int64
	// Load measures how hard it is to get a CPU, so that an overloaded machine is not taken for a disk
	// that hangs. nil means that the machine is never overloaded.
	Load func() disk.Load
	// BootID returns a value that changes each time the machine starts. nil means the kernel's.
	BootID func() []byte
	// Watch measures the machine's load, 0 to 255, and passes it to setLoad. It also calls trim
	// regularly, which releases memory that the node can do without. It returns when ctx ends.
	Watch func(ctx context.Context, setLoad func(load byte), trim func())
	// Credentials creates passwords and keys.
	Credentials security.Credentials
	// ShowPassword shows the first user's password on the terminal. nil means there is no terminal.
	ShowPassword func(password string)
	// TokenDir is the folder where the node leaves a token for command lines on this machine, and
	// shares a secret with other nodes if the cluster has none. "" means it does neither.
	TokenDir string
	// Logs receives the node's log lines.
	Logs io.Writer

	// TuneCluster changes settings of package cluster that have no flag. nil in production.
	TuneCluster func(*cluster.Config)
	// TuneSandbox changes settings of the sandbox that have no flag. nil in production.
	TuneSandbox func(*sandbox.Config)
	// Fault is called at named points of the code where a crash would do the most harm. Tests make
	// the node crash, wait or fail there. nil in production.
	Fault fsm.Fault
}

// ThisMachine returns the machine that the process runs on.
func ThisMachine() Host {
	h := Host{
		Now:         time.Now,
		Listen:      socket.Listen,
		Network:     cluster.Network{Listen: socket.Listen, Dial: socket.Dial},
		Watch:       watchMachine,
		FreeMemory:  func() int64 { free, _ := readMemory(); return int64(free) },
		Load:        disk.ReadLoad,
		Logs:        os.Stderr,
		Credentials: releasingMemory(security.RealCredentials()),
		TokenDir:    client.LocalTokenDir(os.Getenv),
	}
	if term.IsTerminal(int(os.Stderr.Fd())) {
		h.ShowPassword = func(password string) {
			fmt.Fprintf(os.Stderr, "The password of the user %s is %s. It is not shown again.\n",
				config.FirstUser, password)
		}
	}
	return h
}

const (
	// watchEvery is how often watchMachine measures the load and trims memory. Waking up is most of what an
	// idle node costs, so it waits for watchIdleEvery then.
	watchEvery, watchIdleEvery = 2 * time.Second, 5 * time.Second
	// A node is idle if it allocates less than idleBytes between two measurements.
	idleBytes = 1 << 20
	// An idle node returns its garbage to the system if it has allocated releaseBytes since the last time. Go
	// would keep it for minutes.
	releaseBytes = 8 << 20
)

// watchMachine implements Host.Watch. The load is the share of the CPU or of the memory in use,
// whichever is larger. Without /proc, it is 0.
func watchMachine(ctx context.Context, setLoad func(load byte), trim func()) {
	heap := []metrics.Sample{{Name: "/gc/heap/allocs:bytes"}, {Name: "/gc/heap/live:bytes"}}
	var allocated, released uint64 // bytes allocated until the last measurement, and until the last release
	lastBusy, lastTotal := cpuTimes()
	for pause := watchEvery; loops.Sleep(ctx, pause); {
		busy, total := cpuTimes()
		cpu := 0.0
		if total > lastTotal {
			cpu = float64(busy-lastBusy) / float64(total-lastTotal)
		}
		lastBusy, lastTotal = busy, total
		// Round down to a multiple of 16, because every change is gossiped.
		setLoad(byte(min(255, max(cpu, memoryUsed())*255)) &^ 0x0f)
		trim()

		metrics.Read(heap)
		before := allocated
		allocated, pause = heap[0].Value.Uint64(), watchEvery
		if allocated-before < idleBytes {
			pause = watchIdleEvery
			if allocated-released > max(releaseBytes, heap[1].Value.Uint64()) { // a large heap takes longer
				debug.FreeOSMemory()
				released = allocated
			}
		}
	}
}

// warnOfUlimits names the limits of this process that the node may reach. When it does, the kernel or Go's runtime
// may end it without a chance to say why.
func warnOfUlimits(log *slog.Logger, cpus int) {
	for _, l := range []struct {
		resource     int
		flag, of     string
		unit, enough uint64 // the unit is that of bash
	}{
		{unix.RLIMIT_AS, "-v", "address space", 1024, 64 << 20},
		{unix.RLIMIT_DATA, "-d", "memory", 1024, 16 << 20},
		{unix.RLIMIT_FSIZE, "-f", "file size", 1024, 64 << 20},
		{unix.RLIMIT_CPU, "-t", "CPU time", 1, 1 << 31},
		{unix.RLIMIT_NOFILE, "-n", "open files", 1, 256 + 16*uint64(cpus)},
		{unix.RLIMIT_NPROC, "-u", "processes and threads", 1, 256 + 8*uint64(cpus)},
	} {
		var limit unix.Rlimit
		if unix.Getrlimit(l.resource, &limit) == nil && limit.Cur/l.unit < l.enough {
			log.Warn("the node or a task fails if it reaches a limit of this account",
				"of", l.of, "limit", fmt.Sprintf("ulimit %s %d", l.flag, limit.Cur/l.unit))
		}
	}
}

// releasingMemory returns the memory of each password hash to the system. The node hashes only the first user's
// password with c, and would otherwise be 40 MB larger for minutes.
func releasingMemory(c security.Credentials) security.Credentials {
	newPassword, match := c.NewPassword, c.MatchPassword
	c.NewPassword = func(ctx context.Context) (text, hash string, err error) {
		defer debug.FreeOSMemory()
		return newPassword(ctx)
	}
	c.MatchPassword = func(ctx context.Context, hash, text string) bool {
		defer debug.FreeOSMemory()
		return match(ctx, hash, text)
	}
	return c
}

// cpuTimes returns the ticks that the machine's CPUs were busy, and the total.
func cpuTimes() (busy, total uint64) {
	text, _ := os.ReadFile("/proc/stat")                             // without it, all are 0
	var user, nice, system, idle, iowait, irq, softirq, steal uint64 // guest times are part of user time
	_, _ = fmt.Sscanf(string(text), "cpu %d %d %d %d %d %d %d %d",
		&user, &nice, &system, &idle, &iowait, &irq, &softirq, &steal)
	busy = user + nice + system + irq + softirq + steal
	return busy, busy + idle + iowait
}

// memoryUsed returns the share of the machine's memory that is in use, 0 to 1.
func memoryUsed() float64 {
	free, total := readMemory()
	if total == 0 || free > total {
		return 0
	}
	return 1 - float64(free)/float64(total)
}

// readMemory returns how much memory the machine has, and how much of it programs can still use, in
// bytes. Without /proc, both are 0.
func readMemory() (free, total uint64) {
	text, _ := os.ReadFile("/proc/meminfo")
	field := func(name string) uint64 {
		var kB uint64
		_, rest, _ := strings.Cut(string(text), name)
		_, _ = fmt.Sscan(rest, &kB)
		return 1024 * kB
	}
	return field("MemAvailable:"), field("MemTotal:")
}
