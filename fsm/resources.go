package fsm

import (
	"strconv"

	"pytasks/fsm/internal/ready"
)

// Amounts says how much of each resource a task needs or a node has: CPU in thousandths, Memory in bytes,
// and GPUs. Unlike Resources, it can be compared, added, and used as the key of a map.
type Amounts = ready.Amounts

// Limits of what a task can ask for. They keep sums within 64 bits.
const (
	MaxCPU    = 1_000_000 * 1000 // in thousandths of a CPU
	MaxMemory = 1 << 50          // in bytes
	MaxGPUs   = 1000
	// MaxConcurrency limits Resources.Concurrency.
	MaxConcurrency = 10_000
)

// UnknownMemory stands for the memory of a node that does not report it. It is more than any task
// can ask for.
const UnknownMemory = 2 * MaxMemory

// Needs returns what an attempt of a task needs. A task that does not say how many CPUs it needs
// gets one.
func (r *Resources) Needs() Amounts {
	if r == nil {
		return ready.OneCPU
	}
	a := Amounts{CPU: int64(r.CpuMilli), Memory: r.Memory, GPUs: int64(r.Gpus)}
	if a.CPU == 0 {
		a.CPU = ready.OneCPU.CPU
	}
	return a
}

// valid reports whether a task may ask for these resources.
func (r *Resources) valid() bool {
	return r.GetCpuMilli() <= MaxCPU && r.GetMemory() >= 0 && r.GetMemory() <= MaxMemory && r.GetGpus() <= MaxGPUs &&
		r.GetConcurrency() <= MaxConcurrency && len(r.GetGroup()) <= maxNameLen
}

// Group identifies attempts that share their resources: up to Size of them, if they run on the same node and
// need the same Amounts. It is zero for a task that shares nothing.
type Group = ready.Group

// GroupFor returns the Group of a task with these resources.
func (r *Resources) GroupFor(taskType, release string) Group {
	if r.GetConcurrency() < 2 {
		return Group{}
	}
	return Group{Pack: PackKey(taskType, release), Key: r.Group, Size: int(r.Concurrency)}
}

// Capacity returns what a node has for tasks. A node of an older release reports only its slots,
// which count as one CPU each.
func (n *Node) Capacity() Amounts {
	r := n.Resources
	a := Amounts{CPU: int64(r.GetCpuMilli()), Memory: r.GetMemory(), GPUs: int64(r.GetGpus())}
	if a.CPU == 0 {
		a.CPU = 1000 * int64(n.Slots)
	}
	if a.Memory == 0 {
		a.Memory = UnknownMemory
	}
	return a
}

// Work is a kind of task: tasks of one type that need the same resources.
type Work struct {
	Type  string
	Needs Amounts // of each task
	Group Group   // with whom they share that

	Priority uint8 // 0 except in State.LoadByPriority
}

// Load is how many unfinished tasks of each kind a node has.
type Load map[Work]int

func (l Load) withoutPriorities() Load {
	merged := make(Load, len(l))
	for w, n := range l {
		w.Priority = 0
		merged[w] += n
	}
	return merged
}

// Used returns what all the tasks together need. The tasks of a Group count once for each Size of them.
func (l Load) Used() (used Amounts) {
	var groups Load
	for w, n := range l {
		if w.Group.Size == 0 {
			used = used.Plus(w.Needs.Times(n))
			continue
		}
		if groups == nil {
			groups = Load{}
		}
		groups[Work{Needs: w.Needs, Group: w.Group}] += n
	}
	for w, n := range groups {
		used = used.Plus(w.Needs.Times((n + w.Group.Size - 1) / w.Group.Size))
	}
	return used
}

// FormatMemory formats a number of bytes as people write it: "8 GiB" for 8589934592, and "8 GB" for
// 8000000000.
func FormatMemory(n int64) string {
	for _, u := range []struct {
		name        string
		size, exact int64
	}{{"TiB", 1 << 40, 1 << 39}, {"GiB", 1 << 30, 1 << 28}, {"MiB", 1 << 20, 1 << 20}} {
		if n >= u.size && n%u.exact == 0 {
			return strconv.FormatFloat(float64(n)/float64(u.size), 'f', -1, 64) + " " + u.name
		}
	}
	switch {
	case n >= 1e12:
		return strconv.FormatFloat(float64(n/1e10)/100, 'f', -1, 64) + " TB"
	case n >= 1e9:
		return strconv.FormatFloat(float64(n/1e7)/100, 'f', -1, 64) + " GB"
	case n >= 1e6:
		return strconv.FormatInt(n/1e6, 10) + " MB"
	}
	return strconv.FormatInt(n, 10) + " bytes"
}
