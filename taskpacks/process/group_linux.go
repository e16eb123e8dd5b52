package process

import (
	"bytes"
	"os"
	"regexp"
	"strconv"
	"syscall"
	"time"

	"golang.org/x/sys/unix"

	"pytasks/taskpacks/sandbox"
)

const ioctlUnread = unix.TIOCINQ // returns the unread bytes of a pipe; called FIONREAD on other systems

// polling is what MemoryLimiter returns if the node does not use cgroups.
const polling = "polling"

// maxKillChecks is how often to check, every 10 ms, whether killed processes are gone. Some take a
// while.
const maxKillChecks = 50

// sysProcAttr makes a process lead a group of its own. It also leads a session, so that it cannot
// move to the node's group or use its terminal.
func sysProcAttr() *syscall.SysProcAttr {
	return &syscall.SysProcAttr{Setsid: true, Pdeathsig: syscall.SIGKILL}
}

// killOnExit makes the kernel kill a process group when the node's process ends, even after a SIGKILL. It holds
// both ends of a pipe, which the kernel closes at that moment. The zero value does nothing.
//
// The kernel can send the owner of a file a signal when something happens to the file. Here, the owner
// is the process group, the signal is SIGKILL, and the only thing that can happen to the pipe is that
// its other end is closed.
type killOnExit [2]int

// newKillOnExit returns a killOnExit for a process group.
func newKillOnExit(pgid int) (s killOnExit, err error) {
	if err := unix.Pipe2(s[:], unix.O_CLOEXEC); err != nil {
		return killOnExit{}, err
	}
	for _, end := range s { // both, because we cannot know which one the kernel closes first
		for _, set := range [][2]int{
			{unix.F_SETSIG, int(unix.SIGKILL)}, {unix.F_SETOWN, -pgid}, {unix.F_SETFL, unix.O_ASYNC},
		} {
			if _, err := unix.FcntlInt(uintptr(end), set[0], set[1]); err != nil {
				s.close()
				return killOnExit{}, err
			}
		}
	}
	return s, nil
}

// close kills what is left of the group. The kernel knows the group itself, not only its id, so it never kills a
// later group with the same id.
func (s killOnExit) close() {
	if s != (killOnExit{}) {
		unix.Close(s[0])
		unix.Close(s[1])
	}
}

// waitFor waits until a child ends, calls ended while no other process can have its id yet, and
// returns its status.
func waitFor(pid int, ended func()) (status syscall.WaitStatus) {
	for unix.Waitid(unix.P_PID, pid, nil, unix.WEXITED|unix.WNOWAIT, nil) == unix.EINTR {
	}
	ended()
	for {
		if _, err := syscall.Wait4(pid, &status, 0, nil); err != syscall.EINTR {
			return status
		}
	}
}

// limitAllocations limits how much memory a new process can allocate, and each of its children: memory
// bytes and a quarter more. 0 means no limit. This catches large allocations that happen between two
// checks of the memoryWatcher. The extra quarter is needed because reserved memory counts as well, mainly
// the stacks of threads. In some containers, the node may not set this limit for processes of other users.
func limitAllocations(pid int, memory int64) {
	if memory > 0 {
		most := uint64(memory + memory/4)
		unix.Prlimit(pid, unix.RLIMIT_DATA, &unix.Rlimit{Cur: most, Max: most}, nil)
	}
}

// If the machine runs out of memory, the kernel kills the process with the highest score. The score
// is the share of the memory that the process uses, in thousandths, plus one of these numbers. So the node
// dies last, and tasks that asked for memory die after those that did not.
const (
	oomAsked    = "100"
	oomNotAsked = "600"
	oomIdle     = "1000"
)

// setIdle tells the kernel how important a process is when the machine runs out of memory. Idle workers
// are the least important. Children inherit this.
func (g *group) setIdle(idle bool) {
	score := oomNotAsked
	if g.limit.asked {
		score = oomAsked
	}
	if idle {
		score = oomIdle
	}
	os.WriteFile("/proc/"+strconv.Itoa(g.pid)+"/oom_score_adj", []byte(score), 0)
}

// members returns the running processes of a process group.
func members(pgid int) (pids []int) {
	eachProcess(func(pid int) {
		if of, err := syscall.Getpgid(pid); err == nil && of == pgid && !isZombie(pid) {
			pids = append(pids, pid)
		}
	})
	return pids
}

func eachProcess(visit func(pid int)) {
	dir, err := os.Open("/proc")
	if err != nil {
		return
	}
	defer dir.Close()
	names, _ := dir.Readdirnames(-1)
	for _, name := range names {
		if pid, err := strconv.Atoi(name); err == nil {
			visit(pid)
		}
	}
}

// isZombie reports whether a process has ended. It is still listed until its parent waits for it.
func isZombie(pid int) bool {
	stat, err := os.ReadFile("/proc/" + strconv.Itoa(pid) + "/stat")
	if err != nil {
		return true
	}
	// The format is "17 (any name) S ...". The name may contain brackets and spaces.
	end := bytes.LastIndexByte(stat, ')')
	return end+2 < len(stat) && (stat[end+2] == 'Z' || stat[end+2] == 'X')
}

// killLeftovers kills the processes that Hosts left running when their node was killed. It finds
// them by their folder, which is below dir and in their environment. Children inherit it, even if
// they start their own session. If a process has a user of its own, that user owns the folder.
func killLeftovers(dir string) {
	users := map[sandbox.User]bool{}
	for _, scratch := range entriesOf(dir, "") {
		for _, base := range entriesOf(scratch, folderPrefix) {
			for _, folder := range append(entriesOf(base, folderPrefix), base) {
				var info unix.Stat_t
				if err := unix.Lstat(folder, &info); err == nil {
					users[sandbox.UserOf(info.Uid, info.Gid)] = true // 0 has no processes
				}
			}
		}
	}
	for range maxKillChecks {
		found := false
		for user := range users {
			for _, pid := range user.Processes() {
				found = true
				syscall.Kill(pid, syscall.SIGKILL)
			}
		}
		eachProcess(func(pid int) {
			env, err := os.ReadFile("/proc/" + strconv.Itoa(pid) + "/environ")
			if err == nil && namesFolder(env, dir) && !isZombie(pid) {
				found = true
				syscall.Kill(pid, syscall.SIGKILL)
			}
		})
		if !found {
			return
		}
		time.Sleep(10 * time.Millisecond) // the processes are not our children, so there is nothing to wait for
	}
}

// aFolder matches the path of a Host's folder.
var aFolder = regexp.MustCompile(`^([^/]+/)*` + folderPrefix + `[0-9]`)

// namesFolder reports whether a variable of an environment is the path of a Host's folder below
// dir.
func namesFolder(env []byte, dir string) bool {
	for variable := range bytes.SplitSeq(env, []byte{0}) {
		_, value, _ := bytes.Cut(variable, []byte("="))
		if path, below := bytes.CutPrefix(value, []byte(dir+"/")); below && aFolder.Match(path) {
			return true
		}
	}
	return false
}

// addMemory adds to each process group in use the memory of its processes, in bytes.
func addMemory(use map[int]int64) {
	eachProcess(func(pid int) {
		if group, err := syscall.Getpgid(pid); err == nil {
			if _, ok := use[group]; ok {
				use[group] += resident(pid)
			}
		}
	})
}

// resident returns the memory that a process uses, in bytes, including shared memory. It is 0 if
// the process is gone.
func resident(pid int) int64 {
	statm, err := os.ReadFile("/proc/" + strconv.Itoa(pid) + "/statm")
	if err != nil {
		return 0
	}
	fields := bytes.Fields(statm)
	if len(fields) < 2 {
		return 0
	}
	pages, _ := strconv.ParseInt(string(fields[1]), 10, 64)
	return pages * int64(os.Getpagesize())
}

// openLoadavg opens the file for lastPID. It returns nil if there is none.
func openLoadavg() *os.File {
	f, err := os.Open("/proc/loadavg")
	if err != nil {
		return nil
	}
	return f
}

// lastPID returns the id of the newest process or thread on this system, or 0 if it is unknown.
func (h *Host) lastPID() int {
	var b [128]byte
	n, _ := h.loadavg.ReadAt(b[:], 0) // n is 0 if there is no file; a short file returns io.EOF
	text := bytes.TrimSpace(b[:n])
	pid, _ := strconv.Atoi(string(text[bytes.LastIndexByte(text, ' ')+1:]))
	return pid
}
