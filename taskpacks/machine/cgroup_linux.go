package machine

import (
	"cmp"
	"errors"
	"fmt"
	"math"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"

	"golang.org/x/sys/unix"
)

// Cgroup returns the folder of this process's cgroup, and the folder where its file system is
// mounted. controller is "" for a cgroup of version 2, or a controller of version 1, such as "memory".
// proc is "/proc" except in tests.
func Cgroup(proc, controller string) (folder, mount string, err error) {
	text, err := os.ReadFile(filepath.Join(proc, "self/cgroup"))
	mounts, mountsErr := os.ReadFile(filepath.Join(proc, "self/mountinfo"))
	if err := cmp.Or(err, mountsErr); err != nil {
		return "", "", fmt.Errorf("find the node's cgroup: %w", err)
	}
	for line := range strings.Lines(string(text)) {
		// "0::/path" for version 2, and "3:cpu,cpuacct:/path" for version 1
		f := strings.SplitN(strings.TrimSuffix(line, "\n"), ":", 3)
		if len(f) < 3 || !slices.Contains(strings.Split(f[1], ","), controller) {
			continue
		}
		own := f[2]
		for line := range strings.Lines(string(mounts)) {
			// "31 23 0:28 /root /mount/point options [optional...] - type source options"
			fields, rest, _ := strings.Cut(line, " - ")
			f := strings.Fields(fields)
			if len(f) < 5 || !has(rest, controller) || strings.Contains(f[3]+own+"/", "/../") {
				continue // a path with ".." is outside of what this process can see
			}
			below, err := filepath.Rel(unescape(f[3]), own)
			if err == nil && filepath.IsLocal(below) {
				mount = unescape(f[4])
				return filepath.Join(mount, below), mount, nil
			}
		}
	}
	if controller == "" {
		return "", "", errors.New("the node is not in a cgroup of version 2, or that file system is not mounted")
	}
	return "", "", fmt.Errorf("the node is not in a cgroup with the controller %s", controller)
}

// has reports whether a file system, described by its type, source and options, has the cgroups of a
// controller.
func has(system, controller string) bool {
	if controller == "" {
		return strings.HasPrefix(system, "cgroup2 ")
	}
	f := strings.Fields(system)
	return len(f) > 2 && f[0] == "cgroup" && slices.Contains(strings.Split(f[2], ","), controller)
}

// unescape restores white space and backslashes in a path from the kernel.
func unescape(path string) string {
	return strings.NewReplacer(`\040`, " ", `\011`, "\t", `\012`, "\n", `\134`, `\`).Replace(path)
}

func cpus(proc string, all int) int {
	least := all
	limit := func(quota, period string) { // both in microseconds
		q, p := number(quota), number(period)
		if q > 0 && p > 0 {
			least = int(min(int64(least), (q+p-1)/p))
		}
	}
	eachCgroup(proc, "", func(folder string) {
		quota, period, _ := strings.Cut(read(folder, "cpu.max"), " ")
		limit(quota, period)
	})
	eachCgroup(proc, "cpu", func(folder string) {
		limit(read(folder, "cpu.cfs_quota_us"), read(folder, "cpu.cfs_period_us"))
	})
	return max(1, least)
}

func memory(proc string, all int64) int64 {
	return lowest(proc, all, map[string]string{"": "memory.max", "memory": "memory.limit_in_bytes"})
}

func processes(proc string) int64 {
	all := int64(1 << 22) // the kernel's own limit
	for _, file := range []string{"sys/kernel/pid_max", "sys/kernel/threads-max"} {
		if n := number(read(proc, file)); n > 0 {
			all = min(all, n)
		}
	}
	return lowest(proc, all, map[string]string{"": "pids.max", "pids": "pids.max"})
}

// lowest returns the lowest limit of this process's cgroups, but at most all. files has the name of the
// file with the limit for each controller.
func lowest(proc string, all int64, files map[string]string) int64 {
	for controller, file := range files {
		eachCgroup(proc, controller, func(folder string) {
			if n := number(read(folder, file)); n > 0 {
				all = min(all, n)
			}
		})
	}
	return all
}

func read(folder, file string) string {
	text, _ := os.ReadFile(filepath.Join(folder, file))
	return strings.TrimSpace(string(text))
}

// number returns the value of a limit, or 0 if there is none: "max", or no file.
func number(text string) int64 {
	n, err := strconv.ParseInt(text, 10, 64)
	if err != nil {
		return 0
	}
	return n
}

func physicalMemory() int64 {
	var info unix.Sysinfo_t
	if unix.Sysinfo(&info) != nil {
		return 0
	}
	return int64(info.Totalram) * int64(info.Unit)
}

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
