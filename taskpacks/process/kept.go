package process

import (
	"io"
	"maps"
	"slices"
	"time"

	"pytasks/taskpacks/machine"
)

// This file has the workers of calls with Request.Keep. They stay past Config.Idle until their memory or their GPU is
// needed. Each start of a program has its own folder, so such a worker may also move on to the folder of a later start.

const (
	// A Host keeps keptPerCPU of these idle workers for each CPU, and at least leastKept.
	keptPerCPU, leastKept = 2, 8
	// maxStarts is how many starts a worker remembers.
	maxStarts = 32
)

// mayMoveTo reports whether an idle worker may serve the folder of another start. It never returns to one, so that two
// programs that run at the same time do not pass a worker back and forth.
func (w *worker) mayMoveTo(k kind) bool {
	own := w.kind
	own.folder = k.folder
	return own == k && k.isKept && !slices.Contains(w.earlier, k.folder)
}

// moveTo gives the worker to the start that has sent a call of this kind.
func (w *worker) moveTo(k kind) {
	w.earlier = append(w.earlier, w.kind.folder)
	w.earlier, w.kind = w.earlier[max(0, len(w.earlier)-maxStarts):], k
}

// explainOldFile tells the reader of a task's log why its worker loads again after taskpacks.ErrOldFile.
func (k kind) explainOldFile(log io.Writer) {
	if k.isKept {
		io.WriteString(log, "pytasks: a kept worker cannot take this call: it has a file of your folder open, "+
			"or a named run or the cache needs it to load again\n")
	}
}

// Models returns the number of workers for calls with Request.Keep, idle or not. Most have loaded a model.
func (p *Pool) Models() (count int) {
	p.mu.Lock()
	defer p.mu.Unlock()
	add := func(k kind, workers int) {
		if k.isKept {
			count += workers
		}
	}
	for _, w := range p.idle {
		add(w.kind, 1)
	}
	for k, calls := range p.busy {
		add(k, calls)
	}
	for _, l := range p.leases {
		add(l.kind, 1)
	}
	return count
}

// idleKept returns the kept workers of some pools that are idle, the least recently used first. It leaves out those
// that were busy within some time.
func idleKept(pools []*Pool, rested time.Duration) []*worker {
	since := map[*worker]time.Time{}
	for _, p := range pools {
		p.mu.Lock()
		for _, w := range p.idle {
			if w.isKept && time.Since(w.idleAt) >= rested {
				since[w] = w.idleAt
			}
		}
		p.removeMatching(p.isUnwanted) // the kernel may have killed one
		p.mu.Unlock()
	}
	return slices.SortedFunc(maps.Keys(since), func(a, b *worker) int { return since[a].Compare(since[b]) })
}

// trimKept ends the workers of idleKept while room is negative, or while there are too many. It returns the number
// of bytes that are left then.
func (kp *keeper) trimKept(pools []*Pool, rested time.Duration, room int64) int64 {
	idle := idleKept(pools, rested)
	for ; len(idle) > 0 && (room < 0 || len(idle) > max(leastKept, keptPerCPU*machine.CPUs())); idle = idle[1:] {
		size := idle[0].Size()
		if len(kp.removeIdle(func(w *worker) bool { return w == idle[0] })) > 0 {
			kp.log.Debug("a kept worker gives way", "bytes", size)
			room += size
		}
	}
	return room
}

// makeRoom ends kept workers whose memory a new worker may need. asked is its limit in bytes, or 0.
func (kp *keeper) makeRoom(asked int64) {
	if pools := slices.DeleteFunc(kp.allPools(), func(p *Pool) bool { return p.Models() == 0 }); len(pools) > 0 {
		kp.trimKept(pools, minIdleToFree, kp.groups.SpareMemory()-asked)
	}
}
