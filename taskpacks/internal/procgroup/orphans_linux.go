package procgroup

import (
	"fmt"
	"os"
	"os/exec"
	"os/signal"
	"slices"
	"strconv"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"golang.org/x/sys/unix"

	"pytasks/taskpacks/internal/procfs"
)

// reapAfter is how long an orphan stays a zombie. Code that waits for its child by the id alone gets there first.
const reapAfter = 20 * time.Millisecond

// subreaper makes the node the parent of its descendants when their own parent ends. The kernel gives them to the main
// thread. This is a setting of the whole process, so all Owners share it.
var subreaper struct {
	isOn        atomic.Bool
	seesHandles atomic.Bool // handles has the children of os/exec
	leaders     sync.Map    // see lead

	mu     sync.Mutex
	owners int // guarded by mu
}

// adoptOrphans makes the node a subreaper, if that works here, and waits for its orphans until stop is called.
func adoptOrphans() (stop func()) {
	countOwners(1)
	ended, done := make(chan os.Signal, 1), make(chan struct{})
	signal.Notify(ended, syscall.SIGCHLD)
	go func() {
		defer close(done)
		for range ended {
			zombies := slices.DeleteFunc(orphans(), func(pid int) bool { return !procfs.IsZombie(pid) })
			time.Sleep(reapAfter)
			reapOrphans(zombies)
		}
	}()
	return func() {
		signal.Stop(ended)
		close(ended)
		<-done
		countOwners(-1)
	}
}

func countOwners(n int) {
	subreaper.mu.Lock()
	defer subreaper.mu.Unlock()
	if subreaper.owners == 0 {
		subreaper.isOn.Store(unix.Prctl(unix.PR_SET_CHILD_SUBREAPER, 1, 0, 0, 0) == nil && tryOrphan())
	}
	if subreaper.owners += n; subreaper.owners == 0 || !subreaper.isOn.Load() {
		subreaper.isOn.Store(false)
		_ = unix.Prctl(unix.PR_SET_CHILD_SUBREAPER, 0, 0, 0, 0) // nothing would wait for the orphans
	}
}

// tryOrphan makes an orphan, and reports whether the kernel lists it as a child of the main thread.
func tryOrphan() bool {
	shell := exec.Command("/bin/sh", "-c", "exec 3<&0; read _ <&3 & echo $!")
	_, inErr := shell.StdinPipe() // Wait closes it, which ends the orphan
	printed, outErr := shell.StdoutPipe()
	if inErr != nil || outErr != nil || shell.Start() != nil {
		return false
	}
	subreaper.seesHandles.Store(handles()[shell.Process.Pid])
	var orphan int
	_, err := fmt.Fscan(printed, &orphan)
	if shell.Wait(); err != nil {
		return false
	}
	defer syscall.Wait4(orphan, nil, 0, nil)
	return slices.Contains(procfs.Children(os.Getpid(), os.Getpid()), orphan)
}

// AdoptsOrphans reports whether the node becomes the parent of the orphans of its processes, and can list them. That
// begins with the first call, so a program that starts no processes keeps its settings.
func (o *Owner) AdoptsOrphans() bool {
	o.adopting.Do(func() { o.stopAdopting = adoptOrphans() })
	return subreaper.isOn.Load()
}

// CanAdoptOrphans returns what AdoptsOrphans would, and changes nothing.
var CanAdoptOrphans = sync.OnceValue(func() bool {
	countOwners(1)
	defer countOwners(-1)
	return subreaper.isOn.Load()
})

// orphans returns the children of the main thread that lead no group. Some may be those of os/exec.
func orphans() []int {
	if !subreaper.isOn.Load() {
		return nil
	}
	return slices.DeleteFunc(procfs.Children(os.Getpid(), os.Getpid()), isLeader)
}

func isLeader(pid int) bool {
	_, is := subreaper.leaders.Load(pid)
	return is
}

// lead keeps a child out of orphans until end is called.
func lead(pid int) (end func()) {
	subreaper.leaders.Store(pid, true)
	return func() { subreaper.leaders.Delete(pid) }
}

// reapOrphans waits for those zombies for which nothing else in this process will wait. A child that it has started
// itself is in its session or leads a new one, and os/exec holds a handle for it.
func reapOrphans(zombies []int) {
	own, _ := unix.Getsid(0)
	held := sync.OnceValue(handles)
	for _, pid := range zombies {
		session, err := unix.Getsid(pid)
		switch {
		case err != nil || isLeader(pid):
		case session != own && session != pid,
			subreaper.seesHandles.Load() && !held()[pid],
			!subreaper.seesHandles.Load() && session == pid && niceOf(pid) > ownNice(): // it comes from a task
			syscall.Wait4(pid, nil, syscall.WNOHANG, nil)
		}
	}
}

// handles returns the processes for which this one has a pidfd. Go uses those since Linux 5.4.
func handles() map[int]bool {
	held := map[int]bool{}
	for _, fd := range procfs.IDs("/proc/self/fdinfo") {
		if pid, ok := procfs.Number(procfs.Read(os.Getpid(), "fdinfo/"+strconv.Itoa(fd)), "Pid"); ok {
			held[int(pid)] = true
		}
	}
	return held
}
