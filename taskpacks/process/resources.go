package process

import (
	"cmp"
	"context"
	"math"
	"slices"
	"strconv"
	"strings"
	"time"

	"pytasks/taskpacks"
)

// resources are what the processes of a call may use. Libraries read them when they are loaded, so a
// worker only runs calls with the same resources.
type resources struct {
	threads int    // for libraries that start threads; 0 outside a node
	memory  int64  // limit that the task asked for, in bytes; 0 means none
	gpus    string // names of the GPUs, separated by commas
	share   int    // of its only GPU, in thousandths; 0 means whole ones
}

// resourcesOf returns what the call of ctx may use.
func resourcesOf(ctx context.Context) resources {
	call, ok := taskpacks.CallFrom(ctx)
	if !ok || call.CPU == 0 {
		return resources{}
	}
	return resources{
		threads: max(1, int(call.CPU)), memory: call.Memory,
		gpus: strings.Join(call.GPUs, ","), share: int(math.Round(wholeCard * call.GPUShare)),
	}
}

// wholeCard is one GPU in thousandths.
const wholeCard = 1000

// sizeOn returns how many thousandths r has of a GPU.
func (r resources) sizeOn(gpu string) int {
	if !slices.Contains(strings.Split(r.gpus, ","), gpu) {
		return 0
	}
	return cmp.Or(r.share, wholeCard)
}

// threadVariables tell libraries and languages how many threads to start. Otherwise, most start one
// for each CPU of the machine.
var threadVariables = []string{
	"OMP_NUM_THREADS", "OPENBLAS_NUM_THREADS", "MKL_NUM_THREADS", "BLIS_NUM_THREADS", "VECLIB_MAXIMUM_THREADS",
	"NUMEXPR_NUM_THREADS", "NUMBA_NUM_THREADS", "POLARS_MAX_THREADS", "RAYON_NUM_THREADS", "TF_NUM_INTRAOP_THREADS",
	"JULIA_NUM_THREADS", "GOMAXPROCS", "PYTHON_CPU_COUNT", "ORT_INTRA_OP_NUM_THREADS", "ORT_INTER_OP_NUM_THREADS",
	"SLURM_CPUS_ON_NODE", // the only one that DuckDB reads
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

// gpuEnv returns the variables that show a call its GPUs, as "KEY=value". AMD's libraries obey
// CUDA_VISIBLE_DEVICES, too, so on a node that does not hand out GPUs, an empty value would hide those that all
// tasks may use.
func (h *Host) gpuEnv(r resources) (env []string) {
	if r.threads == 0 {
		return nil
	}
	if r.gpus != "" || h.hideGPUs { // with this order, the GPUs have the same numbers as in nvidia-smi
		env = []string{"CUDA_DEVICE_ORDER=PCI_BUS_ID", "CUDA_VISIBLE_DEVICES=" + r.gpus}
	}
	if r.gpus == "" && h.cfg.Cluster != nil && h.cfg.Cluster.HasGPUs() {
		env = append(env, "_PYTASKS_GPUS_ELSEWHERE=1")
	}
	if r.share > 0 { // JAX and TensorFlow would take most of the card's memory at their start
		env = append(env, "XLA_PYTHON_CLIENT_PREALLOCATE=false", "TF_FORCE_GPU_ALLOW_GROWTH=true")
	}
	return env
}

// freeGPUs makes room for a new process. Libraries such as PyTorch keep the memory of a GPU until their process ends.
// So it ends idle workers, least recently used first, until all processes on each card have at most one GPU together.
// The caller must call started when the process has its group: until then, the next one would not count it.
func (h *Host) freeGPUs(r resources) (started func()) {
	if r.gpus == "" {
		return func() {}
	}
	h.gpuStart.Lock()
	for gpu := range strings.SplitSeq(r.gpus, ",") {
		size := r.sizeOn(gpu)
		for _, g := range h.gpuGroups() {
			size += g.cards.sizeOn(gpu)
		}
		var ended []*worker
		for size > wholeCard {
			oldest := h.longestIdleOn(gpu)
			if oldest == nil {
				break
			}
			for _, w := range h.removeIdle(func(w *worker) bool { return w == oldest }) { // a call may have taken it
				size, ended = size-w.group.cards.sizeOn(gpu), append(ended, w)
			}
		}
		for _, w := range ended {
			<-w.cleanedUp
		}
	}
	return h.gpuStart.Unlock
}

// longestIdleOn returns the least recently used idle worker of a GPU, or nil.
func (h *Host) longestIdleOn(gpu string) (oldest *worker) {
	var since time.Time
	h.removeIdle(func(w *worker) bool {
		if w.group.cards.sizeOn(gpu) > 0 && (oldest == nil || w.idleAt.Before(since)) {
			oldest, since = w, w.idleAt
		}
		return false
	})
	return oldest
}
