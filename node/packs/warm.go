package packs

import (
	"cmp"

	"pytasks/fsm"
	"pytasks/node/internal/loops"
	"pytasks/taskpacks"
	"pytasks/taskpacks/packdir"
)

// ObserveNodes must be called after the nodes in the state have changed. It does not block.
func (l *Loader) ObserveNodes() { loops.Notify(l.stateChanged) }

// keepWarm tells each application whether to keep a worker ready. Only the current release of a pack does.
func (l *Loader) keepWarm() {
	apps := map[*release]*packdir.Opened{}
	l.mu.RLock()
	for _, r := range l.releases {
		if r.opened != nil && r.opened.KeepWarm != nil {
			apps[r] = r.opened
		}
	}
	l.mu.RUnlock()
	for r, opened := range apps {
		var spec *taskpacks.Spec
		if l.cfg.MayRun != nil && l.cfg.State.Pack(r.pack).GetCurrent() == r.id {
			spec = commonSpec(opened.Pack.Funcs, l.cfg.MayRun)
		}
		if err := opened.KeepWarm(spec); err != nil {
			l.log.Warn("could not keep a worker warm", "pack", r.key, "err", err)
		}
	}
}

// commonSpec returns a task type whose worker suits most types that the node may run, or nil if there is none. Those
// with GPUs do not count, because an idle worker would hold the memory of one.
func commonSpec(funcs []taskpacks.Func, mayRun func(*taskpacks.Spec) bool) (best *taskpacks.Spec) {
	type worker struct {
		threads, concurrency int
		memory               taskpacks.Size
	}
	counts, most := map[worker]int{}, 0
	for i := range funcs {
		s := &funcs[i].Spec
		if s.GPU > 0 || s.GPUShare > 0 || !mayRun(s) {
			continue
		}
		w := worker{max(1, int(s.CPU)), cmp.Or(s.Concurrency, 1), s.Memory}
		if counts[w]++; counts[w] > most {
			best, most = s, counts[w]
		}
	}
	return best
}

// Models returns the releases whose workers have loaded a model.
func (l *Loader) Models() (models []*fsm.ModelWorkers) {
	l.mu.RLock()
	defer l.mu.RUnlock()
	for key, r := range l.releases {
		if r.opened == nil || r.opened.Models == nil {
			continue
		}
		if n := r.opened.Models(); n > 0 {
			models = append(models, &fsm.ModelWorkers{Pack: key, Workers: uint32(n)})
		}
	}
	return models
}
