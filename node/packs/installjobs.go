package packs

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"time"

	"pytasks/cluster/blob"
	"pytasks/fsm"
	"pytasks/httpapi"
)

// This file lets installations outlast their requests. A proxy may end a request long before the
// requirements of a pack are installed, and the client then sends it again.

const (
	// maxJobs limits the downloads and installations that run on one node at the same time.
	maxJobs = 100
	// jobTimeout limits a download or an installation.
	jobTimeout = time.Hour
)

// errSuperseded ends an installation that would undo a later change of its pack.
var errSuperseded = errors.New("the pack was changed after the request for this installation had ended")

// jobs are the downloads and installations that are under way.
type jobs struct {
	mu            sync.Mutex
	installations map[packArchive]*installation
	cancels       map[*context.CancelFunc]struct{} // one for each job
	closed        bool
	running       sync.WaitGroup
}

// packArchive is an archive that this node has received.
type packArchive struct {
	digest blob.Digest
	size   int64
	name   string // overrides the name in the archive, unless empty
}

// installation is the work that all requests for the same archive share.
type installation struct {
	packArchive
	outcome

	// Guarded by jobs.mu:
	waiting int               // number of requests
	before  map[string]string // the current release of each pack when the last request arrived
}

// outcome is the result of a job. The other fields are set before done is closed.
type outcome struct {
	done chan struct{}
	pack httpapi.PackView
	err  error
}

func (o *outcome) await(ctx context.Context) (httpapi.PackView, error) {
	select {
	case <-o.done:
		return o.pack, o.err
	case <-ctx.Done():
		return httpapi.PackView{}, ctx.Err()
	}
}

// Install installs a pack on the whole cluster; see httpapi.Packs. If this node is installing the same
// archive already, Install waits for that.
func (i *Installer) Install(request context.Context, from httpapi.PackSource) (httpapi.PackView, error) {
	before := map[string]string{}
	for _, p := range i.loader.cfg.State.Packs() {
		before[p.Name] = p.Current
	}
	receiveAndJoin := func(ctx context.Context) (httpapi.PackView, error) {
		digest, size, err := i.receive(ctx, &from)
		if err != nil {
			return httpapi.PackView{}, err
		}
		return i.join(request, packArchive{digest, size, from.Name}, before)
	}
	if from.Archive != nil {
		return receiveAndJoin(request)
	}
	download := &outcome{done: make(chan struct{})}
	i.jobs.mu.Lock()
	err := i.jobs.start(request, download, receiveAndJoin)
	i.jobs.mu.Unlock()
	if err != nil {
		return httpapi.PackView{}, err
	}
	return download.await(request)
}

// join starts the installation of an archive unless it is under way, and waits for it until request ends.
func (i *Installer) join(request context.Context, a packArchive, before map[string]string) (httpapi.PackView, error) {
	j := &i.jobs
	j.mu.Lock()
	job := j.installations[a]
	if job == nil {
		job = &installation{packArchive: a, outcome: outcome{done: make(chan struct{})}}
		err := j.start(request, &job.outcome, func(ctx context.Context) (httpapi.PackView, error) {
			pack, err := i.install(ctx, job)
			j.mu.Lock()
			unseen := job.waiting == 0
			j.forget(job)
			j.mu.Unlock()
			if err != nil && unseen {
				i.loader.log.Warn("could not install a pack whose request had ended", "sha256", a.digest, "err", err)
			}
			return pack, err
		})
		if err != nil {
			j.mu.Unlock()
			return httpapi.PackView{}, err
		}
		j.installations[a] = job
	}
	job.waiting++
	job.before = before
	j.mu.Unlock()
	defer func() {
		j.mu.Lock()
		defer j.mu.Unlock()
		job.waiting--
	}()
	return job.await(request)
}

// checkStillWanted returns errSuperseded if no request waits for an installation, and its pack has changed since
// the last one arrived. Its author may have given up on a slow release, and installed a better one.
func (i *Installer) checkStillWanted(ctx context.Context, job *installation, pack string) error {
	i.jobs.mu.Lock()
	awaited := job.waiting > 0
	i.jobs.mu.Unlock()
	if awaited {
		return nil
	}
	if err := i.cfg.CatchUp(ctx); err != nil {
		return err
	}
	current := i.loader.cfg.State.Pack(pack).GetCurrent()
	i.jobs.mu.Lock()
	defer i.jobs.mu.Unlock()
	if job.waiting > 0 || job.before[pack] == current {
		return nil
	}
	i.jobs.forget(job) // a request that arrives from here on must not get this error
	return errSuperseded
}

// forget makes later requests start a new installation. mu is held.
func (j *jobs) forget(job *installation) {
	if j.installations[job.packArchive] == job {
		delete(j.installations, job.packArchive)
	}
}

// start runs a job. Its context has the values of request, but does not end with it. mu is held.
func (j *jobs) start(
	request context.Context, o *outcome, run func(context.Context) (httpapi.PackView, error),
) error {
	switch {
	case j.closed:
		return fsm.ErrNoLeader // as for all requests to a node that stops
	case len(j.cancels) >= maxJobs:
		return tooManyJobs{}
	case j.cancels == nil:
		j.cancels, j.installations = map[*context.CancelFunc]struct{}{}, map[packArchive]*installation{}
	}
	ctx, cancel := context.WithTimeout(context.WithoutCancel(request), jobTimeout)
	j.cancels[&cancel] = struct{}{}
	j.running.Go(func() {
		defer close(o.done)
		defer cancel()
		o.pack, o.err = run(ctx)
		j.mu.Lock()
		defer j.mu.Unlock()
		if delete(j.cancels, &cancel); o.err != nil && j.closed {
			o.err = context.Canceled // whatever has failed, the pack is not to blame
		}
	})
	return nil
}

// Close ends all installations, and waits for them.
func (i *Installer) Close() error {
	i.jobs.mu.Lock()
	i.jobs.closed = true
	for cancel := range i.jobs.cancels {
		(*cancel)()
	}
	i.jobs.mu.Unlock()
	i.jobs.running.Wait()
	return nil
}

type tooManyJobs struct{}

// Code returns the code for programs.
func (tooManyJobs) Code() string { return "busy" }

func (tooManyJobs) Error() string {
	return fmt.Sprintf("This node is busy with %d downloads and installations of packs. Try again later.", maxJobs)
}
