package procgroup

import (
	"cmp"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"sync"
	"syscall"
	"time"

	"golang.org/x/sys/unix"

	"pytasks/taskpacks/internal/procfs"
	"pytasks/taskpacks/internal/scratch"
	"pytasks/taskpacks/sandbox"
)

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

// interruptStopped sends SIGINT to the thread that would get it if each process were running. The kernel would give it
// to the first thread that wakes up, but Python needs it in its main thread.
func interruptStopped(pids []int) {
	for _, pid := range pids {
		if procfs.IsZombie(pid) || procfs.Blocks(pid, syscall.SIGINT) || unix.Tgkill(pid, pid, syscall.SIGINT) != nil {
			syscall.Kill(pid, syscall.SIGINT)
		}
	}
}

// killOnExit makes the kernel kill a process group when the node's process ends, even after a SIGKILL. It holds
// both ends of a socket pair, which the kernel closes at that moment. The zero value does nothing.
//
// The kernel can send the owner of a file a signal when something happens to the file. Here, the owner
// is the process group, the signal is SIGKILL, and the only thing that can happen to a socket is that
// its other end is closed. With a pipe, gVisor would send the signal at once.
type killOnExit [2]int

// newKillOnExit returns a killOnExit for a process group.
func newKillOnExit(pgid int) (s killOnExit, err error) {
	if s, err = unix.Socketpair(unix.AF_UNIX, unix.SOCK_STREAM|unix.SOCK_CLOEXEC, 0); err != nil {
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
func waitFor(pid int, used *syscall.Rusage, ended func()) (status syscall.WaitStatus) {
	const isTrapped = 4 // CLD_TRAPPED: the trap of its folder traces it, and is about to let it continue
	for {
		var info unix.Siginfo
		err := unix.Waitid(unix.P_PID, pid, &info, unix.WEXITED|unix.WNOWAIT, nil)
		if err != unix.EINTR && info.Code != isTrapped {
			break
		}
		time.Sleep(time.Millisecond)
	}
	ended()
	for {
		if _, err := syscall.Wait4(pid, &status, 0, used); err != syscall.EINTR {
			return status
		}
	}
}

// CPUTime returns the user and system time of a running process, without that of its children. It takes one system
// call, and returns 0 if the process is gone.
func CPUTime(pid int) time.Duration {
	const schedulerClock = 2 // as in clock_getcpuclockid
	var t unix.Timespec
	_ = unix.ClockGettime(int32(^pid<<3|schedulerClock), &t)
	return time.Duration(t.Nano())
}

// KillLeftovers kills the processes that Hosts left running when their node was killed. It finds
// them by their folder, which is below dir and in their environment. Children inherit it, even if
// they start their own session. If a process has a user of its own, that user owns the folder.
func KillLeftovers(dir string) {
	users := map[sandbox.User]bool{}
	for _, space := range scratch.Entries(dir, "") {
		for _, base := range scratch.Entries(space, scratch.Prefix) {
			for _, folder := range append(scratch.Entries(base, scratch.Prefix), base) {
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
		for _, pid := range procfs.IDs("/proc") {
			if namesFolder(procfs.Environ(pid), dir) && !procfs.IsZombie(pid) {
				found = true
				syscall.Kill(pid, syscall.SIGKILL)
			}
		}
		if !found {
			return
		}
		time.Sleep(10 * time.Millisecond) // the processes are not our children, so there is nothing to wait for
	}
}

// aFolder matches the path of a Host's folder.
var aFolder = regexp.MustCompile(`^([^/]+/)*` + scratch.Prefix + `[0-9]`)

// namesFolder reports whether a variable of an environment is the path of a Host's folder below
// dir.
func namesFolder(env []string, dir string) bool {
	for _, variable := range env {
		_, value, _ := strings.Cut(variable, "=")
		if path, below := strings.CutPrefix(value, dir+"/"); below && aFolder.MatchString(path) {
			return true
		}
	}
	return false
}

// orphanScript waits until the node has ended. Then it kills those processes of tasks that killOnExit has not
// killed, because they had left their process group. It finds them in two ways. If the Host uses cgroups, the
// processes are in cgroups whose paths start with $1. And their environment contains a folder of the Host, whose
// path starts with $2, unless they have removed it.
const orphanScript = `# kills the programs that tasks leave behind when their node is killed
read -r _
if [ "$1" ]; then
	for file in "$1"*/cgroup.kill; do
		[ -e "$file" ] && echo 1 >"$file"
	done
fi
[ "$2" ] || exit
for try in 1 2 3 4 5 6 7 8 9 10; do # more than once, because the processes may be starting others
	# A process that is loading a program has memory, but no code and no environment yet.
	loading=$(grep -lsE '\) ([^ ]+ ){20}[1-9][0-9]* [0-9]+ [0-9]+ 0 ' /proc/[0-9]*/stat)
	found=$(grep -lsF "=$2" /proc/[0-9]*/environ)
	[ "$found$loading" ] || exit
	[ "$found" ] || sleep 0.2
	for file in $found; do
		pid=${file#/proc/}
		kill -9 "${pid%/environ}"
	done
done`

// orphanKiller is a shell that runs orphanScript. We use no Go program for that, because it would need far more
// memory, and every program that uses this package would have to contain it.
type orphanKiller struct {
	once    sync.Once
	shell   *exec.Cmd // nil if it is not running
	pipe    io.Closer // the kernel closes it when the node ends
	endLead func()    // until then, no search takes the shell for an orphan
}

// start starts the shell, unless it was started before.
func (k *orphanKiller) start(o *Owner) {
	if os.Getpid() == 1 {
		return // the kernel ends all other processes of a container with the first one
	}
	k.once.Do(func() {
		cgroups := ""
		if o.Cgroups != nil {
			cgroups = filepath.Join(o.Cgroups.Dir, o.Cgroups.Prefix)
		}
		folders := o.cfg.Dir + "/" + scratch.Prefix
		if strings.Contains(folders, "\n") {
			folders = "" // grep would look for each line, and find processes that are not ours
		}
		shell := exec.Command("/bin/sh", "-c", orphanScript, "sh", cgroups, folders)
		shell.Dir = "/"
		// Clear finds the processes of tasks by their environment. With this HOME, it also finds and kills the
		// shell. Otherwise, a slow shell could kill the tasks of the next node that uses this folder.
		home := o.cfg.Dir + "/orphans/" + scratch.Prefix + "0"
		shell.Env = []string{"PATH=" + cmp.Or(os.Getenv("PATH"), DefaultPath), "HOME=" + home}
		shell.SysProcAttr = &syscall.SysProcAttr{Setsid: true}
		pipe, err := shell.StdinPipe()
		if err == nil {
			err = shell.Start()
		}
		if err != nil {
			o.log.Info("if this node is killed, processes that have left their task's group will keep running "+
				"until it starts again", "err", err)
			return
		}
		k.shell, k.pipe, k.endLead = shell, pipe, lead(shell.Process.Pid)
	})
}

// stop ends the shell. Call it when all processes of tasks are gone.
func (k *orphanKiller) stop() {
	if k.shell != nil {
		k.shell.Process.Kill()
		k.shell.Wait()
		k.pipe.Close()
		k.endLead()
	}
}

// setIdlePolicy gives the threads of a process SCHED_IDLE, from which the kernel also derives the idle class for disks.
func setIdlePolicy(pid int) {
	for _, thread := range procfs.IDs(procfs.Path(pid, "task")) {
		_ = unix.SchedSetAttr(thread, &unix.SchedAttr{Policy: unix.SCHED_IDLE, Nice: maxNice}, 0)
	}
}

// ownNice returns the nice value of the node.
func ownNice() int { return niceOf(os.Getpid()) }

func niceOf(pid int) int {
	raw, err := unix.Getpriority(unix.PRIO_PROCESS, pid)
	if err != nil {
		return 0
	}
	return 20 - raw // the system call returns no negative numbers
}
