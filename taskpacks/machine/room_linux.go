package machine

import (
	"math"
	"strconv"
	"strings"
)

// MemoryLimits are the cgroups that allow this process less memory than the machine has, such as its
// container or its systemd unit.
type MemoryLimits struct {
	proc    string
	cgroups []memoryCgroup // this process's own, and those around it
}

// memoryCgroup is the folder of a cgroup of version 1 or 2.
type memoryCgroup struct {
	folder string
	v1     bool
}

// FindMemoryLimits returns nil if no cgroup limits the memory of this process. proc is "/proc" except
// in tests.
func FindMemoryLimits(proc string) *MemoryLimits {
	if all := physicalMemory(); memory(proc, all) == all {
		return nil
	}
	m := &MemoryLimits{proc: proc}
	eachCgroup(proc, "", func(folder string) { m.cgroups = append(m.cgroups, memoryCgroup{folder, false}) })
	eachCgroup(proc, "memory", func(folder string) { m.cgroups = append(m.cgroups, memoryCgroup{folder, true}) })
	return m
}

// Room returns how many more bytes processes can use until the kernel kills some of them, and the limit
// that they would reach. Cached files count as free, and so does swap that they may use. limit is 0 if
// there is none any more.
func (m *MemoryLimits) Room() (free, limit int64) {
	free = math.MaxInt64
	swap := counters(read(m.proc, "meminfo"))["SwapFree:"] << 10
	for _, c := range m.cgroups {
		if most := c.limit(); most > 0 {
			if left := most - c.used(); left < free {
				free, limit = left, most
			}
		}
		if swap > 0 {
			swap = max(0, min(swap, c.swapLeft()))
		}
	}
	if limit == 0 {
		return free, 0
	}
	return free + swap, limit
}

// limit returns 0 if there is none.
func (c memoryCgroup) limit() int64 {
	if !c.v1 {
		return number(read(c.folder, "memory.max"))
	}
	if n := number(read(c.folder, "memory.limit_in_bytes")); n < math.MaxInt64/2 {
		return n
	}
	return 0
}

// used returns the bytes that the kernel cannot free without swap. They include shared memory.
func (c memoryCgroup) used() (bytes int64) {
	stat, prefix := counters(read(c.folder, "memory.stat")), ""
	if c.v1 {
		prefix = "total_"
	}
	for _, name := range []string{
		"active_anon", "inactive_anon", "unevictable", "kernel_stack", "pagetables", "slab_unreclaimable", "sock",
	} {
		bytes += stat[prefix+name]
	}
	return bytes
}

// swapLeft returns how many more bytes of swap the cgroup allows.
func (c memoryCgroup) swapLeft() int64 {
	if !c.v1 {
		if most, err := strconv.ParseInt(read(c.folder, "memory.swap.max"), 10, 64); err == nil {
			return most - number(read(c.folder, "memory.swap.current"))
		}
	} else if both := number(read(c.folder, "memory.memsw.limit_in_bytes")); both > 0 && c.limit() > 0 {
		return both - c.limit() - counters(read(c.folder, "memory.stat"))["total_swap"]
	}
	return math.MaxInt64
}

// counters parses lines that start with a name and a number.
func counters(text string) map[string]int64 {
	all := map[string]int64{}
	for line := range strings.Lines(text) {
		if f := strings.Fields(line); len(f) >= 2 {
			all[f[0]] = number(f[1])
		}
	}
	return all
}
