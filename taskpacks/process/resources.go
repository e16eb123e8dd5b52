package process

import (
	"context"
	"slices"
	"strconv"
	"strings"

	"pytasks/taskpacks"
)

// resources are what the processes of a call may use. Libraries read them when they are loaded, so a
// worker only runs calls with the same resources.
type resources struct {
	threads int    // for libraries that start threads; 0 outside a node
	memory  int64  // limit that the task asked for, in bytes; 0 means none
	gpus    string // names of the GPUs, separated by commas
}

// resourcesOf returns what the call of ctx may use.
func resourcesOf(ctx context.Context) resources {
	call, ok := taskpacks.CallFrom(ctx)
	if !ok || call.CPU == 0 {
		return resources{}
	}
	return resources{threads: max(1, int(call.CPU)), memory: call.Memory, gpus: strings.Join(call.GPUs, ",")}
}

// sharesGPU reports whether r and other have a GPU in common.
func (r resources) sharesGPU(other resources) bool {
	others := strings.Split(other.gpus, ",")
	return r.gpus != "" && slices.ContainsFunc(strings.Split(r.gpus, ","), func(name string) bool {
		return slices.Contains(others, name)
	})
}

// threadVariables tell libraries and languages how many threads to start. Otherwise, most start one
// for each CPU of the machine.
var threadVariables = []string{
	"OMP_NUM_THREADS", "OPENBLAS_NUM_THREADS", "MKL_NUM_THREADS", "BLIS_NUM_THREADS", "VECLIB_MAXIMUM_THREADS",
	"NUMEXPR_NUM_THREADS", "NUMBA_NUM_THREADS", "POLARS_MAX_THREADS", "RAYON_NUM_THREADS", "TF_NUM_INTRAOP_THREADS",
	"JULIA_NUM_THREADS", "GOMAXPROCS", "PYTHON_CPU_COUNT",
}

// threadEnv returns the threadVariables as "KEY=value", or nothing for 0 threads.
func threadEnv(threads int) (env []string) {
	if threads == 0 {
		return nil
	}
	for _, name := range threadVariables {
		env = append(env, name+"="+strconv.Itoa(threads))
	}
	return env
}

// gpuEnv returns the variables that show a call its GPUs, as "KEY=value". hide says whether a call
// without GPUs must see none. AMD's libraries obey CUDA_VISIBLE_DEVICES, too, so on a node that does
// not hand out GPUs, an empty value would hide those that all tasks may use.
func (r resources) gpuEnv(hide bool) []string {
	if r.threads == 0 || r.gpus == "" && !hide {
		return nil
	}
	// With this order, the GPUs have the same numbers as in nvidia-smi.
	return []string{"CUDA_DEVICE_ORDER=PCI_BUS_ID", "CUDA_VISIBLE_DEVICES=" + r.gpus}
}

// freeGPUs ends the idle workers that have used one of these GPUs, and waits until they are gone.
// Libraries such as PyTorch keep the memory of a GPU until their process ends.
func (h *Host) freeGPUs(r resources) {
	if r.gpus == "" {
		return
	}
	for _, w := range h.removeIdle(func(w *worker) bool { return w.sharesGPU(r) }) {
		<-w.cleanedUp
	}
}
