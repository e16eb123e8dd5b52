package process

import (
	"context"
	"log/slog"
	"maps"
	"slices"
	"strings"
	"sync"
	"time"

	"pytasks/taskpacks"
	"pytasks/taskpacks/internal/procgroup"
	"pytasks/taskpacks/internal/workers"
)

// keeper has the pools of a Host. It ends their idle workers when others need what those hold.
type keeper struct {
	groups  *procgroup.Owner
	workers *workers.Config
	starts  *startGate
	idle    time.Duration // Config.Idle
	log     *slog.Logger

	warmChanged chan struct{} // wakes keepWarm; capacity 1
	gpuStart    sync.Mutex    // held while a process with GPUs starts; see freeGPUs

	mu    sync.Mutex
	pools map[*Pool]struct{} // guarded by mu
}

func (kp *keeper) newPool(program Program) *Pool {
	p := &Pool{
		keeper: kp, program: program, busy: map[kind]int{},
		templates: map[kind]*template{}, reports: map[int]workers.Report{},
	}
	kp.mu.Lock()
	defer kp.mu.Unlock()
	p.closed = kp.groups.IsClosed()
	if !p.closed {
		kp.pools[p] = struct{}{}
	}
	return p
}

func (kp *keeper) allPools() []*Pool {
	kp.mu.Lock()
	defer kp.mu.Unlock()
	return slices.Collect(maps.Keys(kp.pools))
}

// removeIdle retires the idle workers of all pools that match, and returns them.
func (kp *keeper) removeIdle(match func(*worker) bool) (ended []*worker) {
	for _, p := range kp.allPools() {
		p.mu.Lock()
		ended = append(ended, p.removeMatching(match)...)
		p.mu.Unlock()
	}
	return ended
}

// endIdle retires all idle workers and all templates, and returns their groups.
func (kp *keeper) endIdle() (groups []*procgroup.Group) {
	for _, w := range kp.removeIdle(func(*worker) bool { return true }) {
		groups = append(groups, w.Group)
	}
	for _, p := range kp.allPools() {
		for _, t := range p.retireTemplates() {
			groups = append(groups, t.Group())
		}
	}
	return groups
}

// minIdleToFree keeps two programs that run in one folder from ending each other's workers between their calls.
const minIdleToFree = 250 * time.Millisecond

// freeFolder ends an idle worker whose copy the folder of ctx wants, and waits until that is free.
func (kp *keeper) freeFolder(ctx context.Context) {
	call, _ := taskpacks.CallFrom(ctx)
	if call.Folder == nil {
		return
	}
	isFound := false
	for _, w := range kp.removeIdle(func(w *worker) bool {
		isWanted := !isFound && time.Since(w.idleAt) > minIdleToFree && call.Folder.Wants(w.kind.folder)
		isFound = isFound || isWanted
		return isWanted
	}) {
		<-w.CleanedUp
	}
}

// freeGPUs makes room for a new process. Libraries such as PyTorch keep the memory of a GPU until their process ends.
// So it ends idle workers, least recently used first, until all processes on each card have at most one GPU together.
// The caller must call started when the process has its group: until then, the next one would not count it.
func (kp *keeper) freeGPUs(r procgroup.Resources) (started func()) {
	if r.GPUs == "" {
		return func() {}
	}
	kp.gpuStart.Lock()
	for gpu := range strings.SplitSeq(r.GPUs, ",") {
		size := r.SizeOn(gpu)
		for _, g := range kp.groups.Groups() {
			size += g.Resources.SizeOn(gpu)
		}
		var ended []*worker
		for size > procgroup.WholeCard {
			oldest := kp.longestIdleOn(gpu)
			if oldest == nil {
				break
			}
			for _, w := range kp.removeIdle(func(w *worker) bool { return w == oldest }) { // a call may have taken it
				size, ended = size-w.Resources.SizeOn(gpu), append(ended, w)
			}
		}
		for _, w := range ended {
			<-w.CleanedUp
		}
	}
	return kp.gpuStart.Unlock
}

// longestIdleOn returns the least recently used idle worker of a GPU, or nil.
func (kp *keeper) longestIdleOn(gpu string) (oldest *worker) {
	var since time.Time
	kp.removeIdle(func(w *worker) bool {
		if w.Resources.SizeOn(gpu) > 0 && (oldest == nil || w.idleAt.Before(since)) {
			oldest, since = w, w.idleAt
		}
		return false
	})
	return oldest
}
