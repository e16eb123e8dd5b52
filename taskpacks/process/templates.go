package process

import (
	"context"
	"errors"
	"fmt"
	"io"
	"maps"

	"pytasks/taskpacks"
	"pytasks/taskpacks/internal/launch"
	"pytasks/taskpacks/internal/workers"
)

// This file decides from which template a worker is forked: see Request.ForkGroup.

// template is the process from which the workers of a kind are forked.
type template struct {
	loaded chan struct{}     // closed when the following are set
	forks  *workers.Template // nil if it does not fork
	failed bool              // its program could not be loaded
}

// errAgain means that a call has waited for a template, and must look for a worker again.
var errAgain = errors.New("look again")

// templateKind returns the kind of the template for a call. ok is false if its worker must start afresh.
func (p *Pool) templateKind(ctx context.Context, k kind, req *Request) (_ kind, ok bool) {
	if req.ForkGroup == nil || k.GPUs != "" || k.concurrency > 0 || !p.keeper.groups.AdoptsOrphans() {
		return k, false
	}
	k.owner, _ = req.ForkGroup()
	k.callEnv = commonEnv(req)
	if call, _ := taskpacks.CallFrom(ctx); call.Outside != nil { // the start in which its reads count as current
		k.start += "\x00" + call.Outside.Start
	}
	return k, true
}

// fork returns a worker from the template of a kind, which it starts if there is none. It returns nil and no error if the
// worker must start afresh.
func (p *Pool) fork(
	ctx context.Context, log io.Writer, turn *turn, spec workers.Spec, k kind, req *Request,
) (*workers.Worker, error) {
	t, last, isNew := p.findTemplate(k)
	if last.Why != "" && req.RunsCode && (isNew || t == nil) { // the log of a @task is the output of its program
		fmt.Fprintf(log, "pytasks: workers do not share all that the program loads, because %s\n", last.Why)
	}
	switch {
	case t == nil:
		return nil, nil
	case isNew:
		if w, err := p.load(ctx, log, spec, t, k, last.Stage, req); t.forks == nil {
			return w, err
		}
	case !isClosed(t.loaded):
		turn.end()
		select {
		case <-t.loaded:
		case <-ctx.Done():
			return nil, workers.StoppedError(ctx, nil)
		}
		if t.failed { // otherwise, the calls would wait for the same error one after the other
			return nil, nil
		}
		return nil, errAgain
	case t.forks == nil:
		return nil, errAgain
	}
	w, err := t.forks.Fork(ctx, spec, log)
	switch {
	case !errors.Is(err, workers.ErrNoFork):
		return w, err
	case errors.Is(err, launch.ErrStale) && !isNew:
		return nil, errAgain
	case !errors.Is(err, launch.ErrStale):
		p.keeper.log.Warn("a worker starts afresh", "pack", p.program.Name, "err", err)
	}
	return nil, nil
}

// findTemplate returns the template of a kind, and the report that says how much it loads. It returns nil if none can
// fork. With isNew, the caller must load it.
func (p *Pool) findTemplate(k kind) (t *template, last workers.Report, isNew bool) {
	p.mu.Lock()
	defer p.mu.Unlock()
	maps.DeleteFunc(p.templates, func(_ kind, t *template) bool {
		return isClosed(t.loaded) && (t.forks == nil || t.forks.IsRetired())
	})
	last, isKnown := p.reports[k.Threads]
	if !isKnown {
		last.Stage = workers.FirstStage
	}
	if t = p.templates[k]; t == nil && last.Stage != "" {
		t, isNew = &template{loaded: make(chan struct{})}, true
		p.templates[k] = t
	}
	return t, last, isNew
}

// load starts a template. If that does not fork, load returns it as a worker.
func (p *Pool) load(
	ctx context.Context, log io.Writer, spec workers.Spec, t *template, k kind, stage string, req *Request,
) (*workers.Worker, error) {
	started, err := workers.StartTemplate(ctx, p.keeper.workers, spec, stage, *req, log)
	p.mu.Lock()
	if t.failed = err != nil && ctx.Err() == nil; err == nil && started.Why != "" {
		p.reports[k.Threads] = started.Report
		p.keeper.log.Info("workers cannot share all that their program loads", "pack", p.program.Name, "why", started.Why)
	}
	if err == nil && started.Forks {
		t.forks = started
	}
	close(t.loaded)
	p.mu.Unlock()
	switch {
	case errors.Is(err, errors.ErrUnsupported): // the folder
		return nil, nil
	case err != nil || started.Forks:
		return nil, err
	}
	return started.AsWorker(ctx)
}

// retireTemplates ends the templates that have loaded, and returns them.
func (p *Pool) retireTemplates() (ended []*workers.Template) {
	p.mu.Lock()
	defer p.mu.Unlock()
	for _, t := range p.templates {
		if t.forks != nil && !t.forks.IsRetired() {
			t.forks.Retire()
			ended = append(ended, t.forks)
		}
	}
	return ended
}

func isClosed(c chan struct{}) bool {
	select {
	case <-c:
		return true
	default:
		return false
	}
}
