package process

import (
	"bytes"
	"os"
	"strconv"
	"syscall"
)

// If the machine runs out of memory, the kernel kills the process with the highest score. The score
// is the share of the memory that the process uses, in thousandths, plus the node's own adjustment, plus
// one of these numbers. So the node dies last, and tasks that asked for memory die after those that
// did not.
const (
	oomAsked    = 100
	oomNotAsked = 600
	oomIdle     = 1000
)

// ownOOMScore returns the adjustment of this process. Kubernetes and desktop sessions set one.
func ownOOMScore() int {
	text, _ := os.ReadFile("/proc/self/oom_score_adj")
	score, _ := strconv.Atoi(string(bytes.TrimSpace(text)))
	return max(0, score)
}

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
	score = min(g.host.oomScore+score, oomIdle)
	os.WriteFile("/proc/"+strconv.Itoa(g.pid)+"/oom_score_adj", []byte(strconv.Itoa(score)), 0)
}

// processesByGroup returns the processes of some groups, which are given by their ids. With strays, it
// also finds descendants that have left their group, which is much slower.
func processesByGroup(groups map[int]*group, strays bool) map[*group][]int {
	found := map[*group][]int{}
	eachProcess(func(pid int) {
		for ancestor := pid; ancestor > 1; ancestor = parentOf("/proc", ancestor) {
			if id, err := syscall.Getpgid(ancestor); err == nil && groups[id] != nil {
				found[groups[id]] = append(found[groups[id]], pid)
				return
			}
			if !strays {
				return
			}
		}
	})
	return found
}

// parentOf returns 0 if the process is gone.
func parentOf(proc string, pid int) int {
	fields := statFields(proc, pid)
	if len(fields) < 2 {
		return 0
	}
	parent, _ := strconv.Atoi(string(fields[1]))
	return parent
}

// resident returns the memory that a process uses, in bytes, including shared memory. It is 0 if
// the process is gone.
func resident(pid int) int64 {
	fields := bytes.Fields(readProc(pid, "statm"))
	if len(fields) < 2 {
		return 0
	}
	pages, _ := strconv.ParseInt(string(fields[1]), 10, 64)
	return pages * int64(os.Getpagesize())
}

// usageOf measures a process. It returns false if the process is gone.
func usageOf(pid int) (usage, bool) {
	status := readProc(pid, "status")
	number := func(name string) int64 {
		n, _ := procNumber(status, name)
		return n
	}
	files := number("FDSize") // the size of the table, which doubles when it is full
	if entries, err := os.ReadDir("/proc/" + strconv.Itoa(pid) + "/fd"); err == nil {
		files = int64(len(entries))
	}
	memory := number("VmRSS") - number("RssFile") + number("VmSwap")
	return usage{memory: memory << 10, peak: number("VmHWM") << 10, handles: files + number("Threads")}, memory > 0
}

// procNumber returns the number in a line such as "VmRSS:  1024 kB", which is not the first of text.
func procNumber(text []byte, name string) (n int64, ok bool) {
	_, rest, _ := bytes.Cut(text, []byte("\n"+name+":"))
	line, _, _ := bytes.Cut(rest, []byte("\n"))
	n, err := strconv.ParseInt(string(bytes.TrimSpace(bytes.TrimSuffix(line, []byte("kB")))), 10, 64)
	return n, err == nil
}

// ownMemory returns how many bytes of a process would count against the limit of a cgroup. Memory that
// processes share is divided among them. Mapped files are left out, because the kernel can drop them.
// If the node may not read that, ownMemory is resident.
func ownMemory(pid int) int64 {
	text := readProc(pid, "smaps_rollup")
	all, ok := procNumber(text, "Pss")
	if !ok {
		return resident(pid)
	}
	files, _ := procNumber(text, "Pss_File") // since Linux 5.3
	return (all - files) << 10
}
