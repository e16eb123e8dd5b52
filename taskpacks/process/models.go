package process

import (
	"context"
	"errors"
	"fmt"
	"io"
	"maps"
	"slices"
	"time"

	"pytasks/taskpacks"
	"pytasks/taskpacks/internal/procfs"
	"pytasks/taskpacks/machine"
)

// This file keeps the workers that have loaded a model. They stay past Config.Idle until their memory or their GPU is
// needed, and a later start of their program may take them over. Only the worker can tell whether it would give that
// start the answers of a new process, so the pool asks it first.

const (
	// A Host keeps modelsPerCPU idle workers with a model for each CPU, and at least leastModels.
	modelsPerCPU, leastModels = 2, 8
	// maxStarts is how many starts a worker remembers.
	maxStarts = 32
)

// errDeclined means that a worker cannot serve another start. It has run none of the call's code.
var errDeclined = errors.New("the worker has declined the call")

// startKey tells the starts of a program apart.
type startKey struct {
	start  string // Request.Start
	folder string // taskpacks.Folder.Group; "" without one
}

// mayServe reports whether the pool may offer an idle worker the calls of another start. It offers each start only once,
// so that two programs that run at the same time do not pass a worker back and forth.
func (w *worker) mayServe(k kind) bool {
	own := w.kind
	own.startKey = k.startKey
	return own == k && w.hasModel.Load() && w.mux == nil && !slices.Contains(w.offered, k.startKey)
}

// changeStart asks the worker whether it can serve the start of req. If so, it belongs to that start from now on.
func (w *worker) changeStart(ctx context.Context, log io.Writer, req *Request) error {
	w.offered = append(w.offered, w.startKey, req.kind.startKey)
	w.offered = w.offered[max(0, len(w.offered)-maxStarts):]
	req.handOver = "ask"
	a, err := w.exchange(ctx, req.frame(w.dir.path, w.host.shortTmp(w.tmp.path), w.files.paths()))
	switch {
	case ctx.Err() != nil:
		return stoppedError(ctx, nil)
	case err != nil:
		return errUnread
	case !a.Ready:
		return declined(log, a.Declined)
	}
	w.kind, req.handOver = req.kind, "take"
	return nil
}

// declined tells the reader of a task's log why its model is loaded again.
func declined(log io.Writer, why string) error {
	fmt.Fprintf(log, "pytasks: a worker that has loaded a model cannot take this call: %s\n", head(why))
	return errDeclined
}

// explainOldFile declines a call for which the worker's folder has returned taskpacks.ErrOldFile.
func (w *worker) explainOldFile(log io.Writer, err error) error {
	if errors.Is(err, taskpacks.ErrOldFile) && w.hasModel.Load() {
		return declined(log, "it has a file of your folder open, or it was started without a named run")
	}
	return err
}

// noteModel takes what a worker says about its model.
func (w *worker) noteModel(has bool) {
	switch had := w.hasModel.Swap(has); {
	case has && !had:
		w.pool.models.Add(1)
		w.host.checkSoon()
	case had && !has:
		w.pool.models.Add(-1)
	}
}

// Models returns the number of workers that have loaded a model, idle or not.
func (p *Pool) Models() int { return int(p.models.Load()) }

// idleModels returns the idle workers of some pools that have a model, the least recently used first. It leaves out
// those that were busy within some time.
func idleModels(pools []*Pool, rested time.Duration) []*worker {
	since := map[*worker]time.Time{}
	for _, p := range pools {
		p.mu.Lock()
		for _, w := range p.idle {
			if w.hasModel.Load() && time.Since(w.idleAt) >= rested {
				since[w] = w.idleAt
			}
		}
		p.removeUnwanted() // the kernel may have killed one
		p.mu.Unlock()
	}
	return slices.SortedFunc(maps.Keys(since), func(a, b *worker) int { return since[a].Compare(since[b]) })
}

// trimModels ends the workers of idleModels while room is negative, or while there are too many. It returns the number
// of bytes that are left then.
func (h *Host) trimModels(pools []*Pool, rested time.Duration, room int64) int64 {
	idle := idleModels(pools, rested)
	for ; len(idle) > 0 && (room < 0 || len(idle) > max(leastModels, modelsPerCPU*machine.CPUs())); idle = idle[1:] {
		size := procfs.Resident(idle[0].pid)
		if len(h.removeIdle(func(w *worker) bool { return w == idle[0] })) > 0 {
			h.log.Debug("a worker with a model gives way", "bytes", size)
			room += size
		}
	}
	return room
}

// makeRoom ends idle workers with a model whose memory a new worker may need. asked is its limit in bytes, or 0.
func (h *Host) makeRoom(asked int64) {
	if pools := slices.DeleteFunc(h.allPools(), func(p *Pool) bool { return p.Models() == 0 }); len(pools) > 0 {
		h.trimModels(pools, minIdleToFree, h.spareMemory(h.proc)-asked)
	}
}
