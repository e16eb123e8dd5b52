package sandbox

import (
	"os"
	"path/filepath"
	"time"

	"golang.org/x/sys/unix"
)

// modprobeTimeout limits the time to load a module of the kernel.
const modprobeTimeout = time.Minute

// loadUVM reports whether CUDA will find the device file of its kernel module in the folder dev.
// CUDA loads the module when it first needs it, with a setuid program. That cannot work in the
// sandbox, so loadUVM tries it beforehand.
func loadUVM(dev string) bool {
	exists := func(name string) bool {
		_, err := os.Stat(filepath.Join(dev, name))
		return err == nil
	}
	if exists("nvidia-uvm") || exists("dxg") { // WSL2 has one device for everything
		return true
	}
	_, _ = output(modprobeTimeout, "nvidia-modprobe", "-u", "-c=0") // only the result matters
	return exists("nvidia-uvm")
}

// gpuPlaces returns what a process needs to use NVIDIA GPUs. CUDA gives up if it cannot name its
// threads in /proc/PID/task/TID/comm. A rule can only cover all of /proc, because neither the process
// nor its children exist yet.
func (s *Sandbox) gpuPlaces() []place {
	places := devices(nvidiaDevices)
	if !s.couldChangeKernel() {
		places = append(places, place{"/proc", unix.LANDLOCK_ACCESS_FS_WRITE_FILE | unix.LANDLOCK_ACCESS_FS_TRUNCATE})
	}
	return places
}

// couldChangeKernel reports whether only Landlock keeps tasks from changing the kernel's settings.
// User 0 needs no privileges for that. Containers mount these files read-only.
func (s *Sandbox) couldChangeKernel() bool {
	return !s.users.enabled() && os.Geteuid() == 0 &&
		(unix.Access("/proc/sys/kernel/core_pattern", unix.W_OK) == nil || unix.Access("/proc/sysrq-trigger", unix.W_OK) == nil)
}
