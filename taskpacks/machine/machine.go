// Package machine finds out how many CPUs and GPUs and how much memory this process can use. In a
// container, that is what its cgroup allows.
package machine

import (
	"os"
	"path/filepath"
	"regexp"
	"runtime"
	"strconv"
	"strings"
)

// CPUs returns how many CPUs this process can use, at least one. If a cgroup allows a fraction, CPUs
// rounds up.
func CPUs() int { return cpus("/proc", runtime.NumCPU()) }

// Memory returns how many bytes of memory this process can use, or 0 if that is unknown.
func Memory() int64 { return memory("/proc", physicalMemory()) }

// Processes returns how many processes and threads the machine, or this process's cgroup, can have.
// proc is "/proc" except in tests.
func Processes(proc string) int { return int(processes(proc)) }

// GPUs returns the NVIDIA GPUs that this process can use, as CUDA_VISIBLE_DEVICES names them. If that
// variable is set, these are its values. Otherwise they are the numbers of the devices in /dev, which
// has only the GPUs that a container may use. On WSL 2, GPUs finds at most one.
func GPUs() []string { return gpus("/", os.LookupEnv) }

// gpuDevice matches the device file of one GPU. The others, such as nvidiactl, are for all.
var gpuDevice = regexp.MustCompile(`^nvidia[0-9]+$`)

// wslSMI is where WSL 2 has nvidia-smi. Services do not have that folder on their PATH.
const wslSMI = "usr/lib/wsl/lib/nvidia-smi"

func gpus(root string, lookupEnv func(string) (string, bool)) (names []string) {
	if visible, ok := lookupEnv("CUDA_VISIBLE_DEVICES"); ok {
		for name := range strings.SplitSeq(visible, ",") {
			if name = strings.TrimSpace(name); name == "" || name == "-1" || name == "NoDevFiles" {
				break // CUDA ignores everything after an invalid value
			}
			names = append(names, name)
		}
		return names
	}
	files, _ := os.ReadDir(filepath.Join(root, "dev"))
	for _, f := range files {
		if gpuDevice.MatchString(f.Name()) {
			names = append(names, strconv.Itoa(len(names)))
		}
	}
	// WSL 2 has one device for the GPUs of all makers, and Windows adds NVIDIA's tools if it has their
	// driver. Asking nvidia-smi for the number would slow down every command, which all know this default.
	if names == nil && exists(root, "dev/dxg") && exists(root, wslSMI) {
		return []string{"0"}
	}
	return names
}

func exists(root, path string) bool {
	_, err := os.Stat(filepath.Join(root, path))
	return err == nil
}

// FirstGPUs returns the names of n GPUs: the first ones that this process can use, and numbers for
// those that GPUs does not find.
func FirstGPUs(n int) []string {
	names := GPUs()
	for len(names) < n {
		names = append(names, strconv.Itoa(len(names)))
	}
	return names[:n]
}

// eachCgroup calls visit with the folder of this process's cgroup and with those around it, because the
// limits of all of them apply.
func eachCgroup(proc, controller string, visit func(folder string)) {
	folder, mount, err := Cgroup(proc, controller)
	if err != nil {
		return
	}
	for ; len(folder) > len(mount); folder = filepath.Dir(folder) {
		visit(folder)
	}
	visit(mount)
}
