//go:build linux

package machine

import (
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
)

// writeFiles creates files and their folders in dir.
func writeFiles(t *testing.T, dir string, files map[string]string) {
	t.Helper()
	for name, text := range files {
		path := filepath.Join(dir, name)
		if err := os.MkdirAll(filepath.Dir(path), 0o755); err != nil {
			t.Fatal(err)
		}
		if err := os.WriteFile(path, []byte(text), 0o644); err != nil {
			t.Fatal(err)
		}
	}
}

func TestCgroup(t *testing.T) {
	const (
		v1     = "32 31 0:29 / /sys/fs/cgroup/memory rw,relatime - cgroup cgroup rw,memory\n"
		v2     = "41 31 0:38 / /sys/fs/cgroup rw,relatime shared:4 - cgroup2 cgroup2 rw\n"
		inside = `41 31 0:38 /docker/7 /sys/fs/c\040group rw - cgroup2 cgroup2 rw` + "\n"
	)
	for name, tt := range map[string]struct{ mounts, cgroup, controller, want string }{
		"a service":        {v1 + v2, "0::/system.slice/pytasks.service\n", "", "/sys/fs/cgroup/system.slice/pytasks.service"},
		"version 1 beside": {v1 + v2, "4:memory:/x\n0::/\n", "", "/sys/fs/cgroup"},
		"a part of it":     {inside, "0::/docker/7/pytasks-node\n", "", "/sys/fs/c group/pytasks-node"},
		"another part":     {inside, "0::/docker/8\n", "", ""},
		"only version 1":   {v1, "4:memory:/x\n", "", ""},
		"outside":          {v2, "0::/../8\n", "", ""},
		"mounted outside":  {strings.Replace(v2, " / ", " /.. ", 1), "0::/\n", "", ""},
		"a controller":     {v1 + v2, "4:memory:/x\n0::/\n", "memory", "/sys/fs/cgroup/memory/x"},
		"one of several":   {strings.Replace(v1, ",memory", ",pids,memory", 1), "4:pids,memory:/x\n", "memory", "/sys/fs/cgroup/memory/x"},
		"no controller":    {v1 + v2, "4:memory:/x\n0::/\n", "cpu", ""},
	} {
		t.Run(name, func(t *testing.T) {
			proc := t.TempDir()
			writeFiles(t, proc, map[string]string{"self/mountinfo": tt.mounts, "self/cgroup": tt.cgroup})
			got, _, err := Cgroup(proc, tt.controller)
			if got != tt.want || (err == nil) != (tt.want != "") {
				t.Errorf("got %q, %v, want %q", got, err, tt.want)
			}
		})
	}
}

// TestLimits checks what a process in the cgroup /a/b can use on a machine with 8 CPUs and 1000 bytes
// of memory.
func TestLimits(t *testing.T) {
	for name, tt := range map[string]struct {
		files  map[string]string
		cpus   int
		memory int64
	}{
		"nothing":            {nil, 8, 1000},
		"no limit":           {map[string]string{"v2/a/b/cpu.max": "max 100000\n", "v2/a/b/memory.max": "max\n"}, 8, 1000},
		"version 2":          {map[string]string{"v2/a/b/cpu.max": "200000 100000\n", "v2/a/b/memory.max": "400\n"}, 2, 400},
		"around it":          {map[string]string{"v2/a/b/cpu.max": "400000 100000\n", "v2/a/cpu.max": "300000 100000\n", "v2/memory.max": "500\n"}, 3, 500},
		"a fraction":         {map[string]string{"v2/a/b/cpu.max": "150000 100000\n"}, 2, 1000},
		"less than one":      {map[string]string{"v2/a/b/cpu.max": "1000 100000\n"}, 1, 1000},
		"more than there is": {map[string]string{"v2/a/b/cpu.max": "1600000 100000\n", "v2/a/b/memory.max": "4000\n"}, 8, 1000},
		"version 1": {map[string]string{
			"cpu/a/b/cpu.cfs_quota_us": "-1\n", "cpu/a/b/cpu.cfs_period_us": "100000\n",
			"cpu/a/cpu.cfs_quota_us": "100000\n", "cpu/a/cpu.cfs_period_us": "50000\n",
			"memory/a/b/memory.limit_in_bytes": "300\n", "memory/memory.limit_in_bytes": "9223372036854771712\n",
		}, 2, 300},
	} {
		t.Run(name, func(t *testing.T) {
			root, proc := t.TempDir(), t.TempDir()
			writeFiles(t, root, tt.files)
			writeFiles(t, proc, map[string]string{
				"self/cgroup": "4:memory:/a/b\n3:cpu,cpuacct:/a/b\n0::/a/b\n",
				"self/mountinfo": "31 1 0:1 / " + root + "/v2 rw - cgroup2 cgroup2 rw\n" +
					"32 1 0:2 / " + root + "/cpu rw - cgroup cgroup rw,cpu,cpuacct\n" +
					"33 1 0:3 / " + root + "/memory rw - cgroup cgroup rw,memory\n",
			})
			if got := cpus(proc, 8); got != tt.cpus {
				t.Errorf("got %d CPUs, want %d", got, tt.cpus)
			}
			if got := memory(proc, 1000); got != tt.memory {
				t.Errorf("got %d bytes of memory, want %d", got, tt.memory)
			}
		})
	}
}

func TestRoom(t *testing.T) {
	const stat = "anon 1\nactive_anon 100\ninactive_anon 200\nactive_file 500\nslab_reclaimable 90\npagetables 10\n"
	for name, tt := range map[string]struct {
		files       map[string]string
		free, limit int64
	}{
		"cached files are free": {map[string]string{"v2/a/b/memory.max": "1000\n", "v2/a/b/memory.stat": stat}, 690, 1000},
		"the fuller one counts": {map[string]string{
			"v2/a/b/memory.max": "1000\n", "v2/a/b/memory.stat": stat,
			"v2/a/memory.max": "2000\n", "v2/a/memory.stat": "active_anon 1900\n",
		}, 100, 2000},
		"swap": {map[string]string{
			"v2/a/b/memory.max": "1000\n", "v2/a/b/memory.swap.max": "max\n", "meminfo": "SwapFree:  2 kB\n",
		}, 3048, 1000},
		"swap is forbidden": {map[string]string{
			"v2/a/b/memory.max": "1000\n", "v2/a/memory.swap.max": "0\n", "meminfo": "SwapFree:  2 kB\n",
		}, 1000, 1000},
		"version 1": {map[string]string{
			"memory/a/b/memory.limit_in_bytes": "1000\n", "memory/a/b/memory.memsw.limit_in_bytes": "1100\n",
			"memory/a/b/memory.stat":       "active_anon 1\ntotal_active_anon 400\ntotal_active_file 500\ntotal_swap 30\n",
			"memory/memory.limit_in_bytes": "9223372036854771712\n", "meminfo": "SwapFree:  2 kB\n",
		}, 670, 1000},
		"no limit": {map[string]string{"v2/a/b/memory.max": "max\n"}, 0, 0},
	} {
		t.Run(name, func(t *testing.T) {
			root := t.TempDir()
			writeFiles(t, root, tt.files)
			writeFiles(t, root, map[string]string{
				"self/cgroup": "4:memory:/a/b\n0::/a/b\n",
				"self/mountinfo": "31 1 0:1 / " + root + "/v2 rw - cgroup2 cgroup2 rw\n" +
					"33 1 0:3 / " + root + "/memory rw - cgroup cgroup rw,memory\n",
			})
			var free, limit int64
			if limits := FindMemoryLimits(root); limits != nil {
				free, limit = limits.Room()
			}
			if free != tt.free || limit != tt.limit {
				t.Errorf("got %d bytes free of %d, want %d of %d", free, limit, tt.free, tt.limit)
			}
		})
	}
}

func TestGPUs(t *testing.T) {
	for name, tt := range map[string]struct {
		devices, visible string // visible is "-" if the variable is not set
		want             []string
	}{
		"none":               {"null nvidiactl nvidia-uvm", "-", nil},
		"two":                {"nvidia0 nvidia1 nvidiactl", "-", []string{"0", "1"}},
		"one of a container": {"nvidia3 nvidiactl", "-", []string{"0"}},
		"some are chosen":    {"nvidia0 nvidia1 nvidia2", "2, GPU-ab12", []string{"2", "GPU-ab12"}},
		"WSL":                {"dxg ../usr/lib/wsl/lib/nvidia-smi", "-", []string{"0"}},
		"WSL, another maker": {"dxg ../usr/lib/wsl/lib/libd3d12.so", "-", nil},
		"none is chosen":     {"nvidia0", "", nil},
		"up to -1":           {"nvidia0 nvidia1", "1,-1,0", []string{"1"}},
	} {
		t.Run(name, func(t *testing.T) {
			root := t.TempDir()
			for device := range strings.FieldsSeq(tt.devices) {
				writeFiles(t, root+"/dev", map[string]string{device: ""})
			}
			got := gpus(root, func(string) (string, bool) { return tt.visible, tt.visible != "-" })
			if !slices.Equal(got, tt.want) {
				t.Errorf("got %q, want %q", got, tt.want)
			}
		})
	}
}

func TestThisMachine(t *testing.T) {
	if CPUs() < 1 || Memory() < 1<<20 {
		t.Errorf("got %d CPUs and %d bytes of memory, want more", CPUs(), Memory())
	}
	t.Logf("%d CPUs, %d MiB of memory, GPUs %q", CPUs(), Memory()>>20, GPUs())
}
