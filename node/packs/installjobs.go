package packs

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"pytasks/cluster/blob"
	"pytasks/cluster/rpc"
	"pytasks/fsm"
	"pytasks/httpapi"
	"pytasks/node/internal/loops"
)

// This file lets installations outlast their requests. A proxy may end a request long before the
// requirements of a pack are installed, and the client then sends it again.

const (
	// maxJobs limits the downloads and installations that run on one node at the same time.
	maxJobs = 100
	// jobSlack is how much longer than LoaderConfig.Timeout an installation may take. It copies large parts in that time.
	jobSlack = time.Hour
)

// errSuperseded ends an installation that would undo a later change of its pack.
var errSuperseded = errors.New("the pack may have changed since the last request for this installation")

var errTooManyJobs = rpc.NewError("busy",
	fmt.Sprintf("This node is busy with %d downloads and installations of packs. Try again later.", maxJobs))

// jobs are the downloads and installations that are under way.
type jobs struct {
	mu            sync.Mutex
	installations map[packArchive]*installation
	downloads     map[httpapi.PackSource]*download // the keys have no Archive
	requests      atomic.Uint64                    // how many have arrived
	cancels       map[*context.CancelFunc]struct{} // one for each job
	closed        bool
	running       sync.WaitGroup
}

// packArchive is an archive that this node has received.
type packArchive struct {
	digest blob.Digest
	size   int64
	name   string // overrides the name in the archive, unless empty

	onlyScript bool
}

// request is a call of Install. It waits until its job is done, or ctx ends.
type request struct {
	ctx     context.Context
	number  uint64                 // higher for one that arrived later
	changed func(pack string) bool // reports whether a pack may have changed since the request arrived
}

// demand is the requests that share a job. It is guarded by jobs.mu.
type demand struct {
	latest  *request
	waiting []*request // some may have ended
}

func (d *demand) add(r *request) {
	if d.latest == nil || r.number > d.latest.number {
		d.latest = r
	}
	d.waiting = append(d.waiting, r)
	d.dropEnded()
}

func (d *demand) dropEnded() {
	d.waiting = slices.DeleteFunc(d.waiting, func(r *request) bool { return r.ctx.Err() != nil })
}

func (d *demand) awaited() bool {
	d.dropEnded()
	return len(d.waiting) > 0
}

// download is the work that all requests for the same URL or name in an index share until the archive is here. Later
// requests download it again, because its author may have replaced it.
type download struct {
	outcome
	demand
	next *installation // set before done is closed, unless the download has failed
}

// installation is the work that all requests for the same archive share.
type installation struct {
	packArchive
	outcome
	demand
	fault *httpapi.PackError // guarded by jobs.mu; set if it has failed because of the pack
}

// outcome is the result of a job. The other fields are set before done is closed.
type outcome struct {
	done chan struct{}
	pack httpapi.PackView
	err  error
}

func (o *outcome) await(ctx context.Context) (httpapi.PackView, error) {
	if !loops.Wait(ctx, o.done) {
		return httpapi.PackView{}, ctx.Err()
	}
	return o.pack, o.err
}

// Install installs a pack on the whole cluster; see httpapi.Packs. If this node is downloading from the same
// source or installing the same archive already, Install waits for that.
func (i *Installer) Install(ctx context.Context, from httpapi.PackSource) (httpapi.PackView, error) {
	r := &request{ctx: ctx, changed: func(string) bool { return true }}
	if i.cfg.WatchPacks != nil {
		r.changed = i.cfg.WatchPacks()
	}
	r.number = i.jobs.requests.Add(1)

	begin := i.afterUpload
	if from.Archive == nil {
		begin = i.afterDownload
	}
	job, err := begin(r, from)
	if err != nil {
		return httpapi.PackView{}, err
	}
	return job.await(ctx)
}

// afterUpload receives the archive of a request, and returns its installation.
func (i *Installer) afterUpload(r *request, from httpapi.PackSource) (*installation, error) {
	digest, size, err := i.receive(r.ctx, &from)
	if err != nil {
		return nil, err
	}
	i.jobs.mu.Lock()
	defer i.jobs.mu.Unlock()
	return i.join(packArchive{digest, size, from.Name, from.OnlyScript}, demand{latest: r})
}

// afterDownload starts a download unless it is under way, waits for it, and returns the archive's installation.
func (i *Installer) afterDownload(r *request, from httpapi.PackSource) (*installation, error) {
	j := &i.jobs
	j.mu.Lock()
	d := j.downloads[from]
	if d == nil {
		d = &download{outcome: outcome{done: make(chan struct{})}}
		earlier := maps.Clone(j.installations)
		err := j.start(r.ctx, i.loader.cfg.Timeout, &d.outcome, func(ctx context.Context) (httpapi.PackView, error) {
			return httpapi.PackView{}, i.runDownload(ctx, d, from, earlier)
		})
		if err != nil {
			j.mu.Unlock()
			return nil, err
		}
		j.downloads[from] = d
	}
	d.add(r)
	j.mu.Unlock()
	if _, err := d.await(r.ctx); err != nil {
		return nil, err
	}
	return d.next, nil
}

// runDownload gets an archive, and passes the requests on to its installation. earlier are the installations that
// were under way when the download began.
func (i *Installer) runDownload(
	ctx context.Context, d *download, source httpapi.PackSource, earlier map[packArchive]*installation,
) error {
	from := source
	digest, size, err := i.receive(ctx, &from)
	a := packArchive{digest, size, from.Name, from.OnlyScript}
	i.jobs.mu.Lock()
	defer i.jobs.mu.Unlock()
	delete(i.jobs.downloads, source)
	if err == nil {
		if job := earlier[a]; job != nil && job.fault != nil {
			return job.fault // the outcome that the requests came for; another try may again outlast them
		}
		d.next, err = i.join(a, d.demand)
	}
	if err != nil && !d.awaited() {
		i.loader.log.Warn("could not download a pack whose request had ended", "err", err)
	}
	return err
}

// join starts the installation of an archive unless it is under way, and adds requests to it. mu is held.
func (i *Installer) join(a packArchive, requests demand) (*installation, error) {
	j := &i.jobs
	job := j.installations[a]
	if job == nil {
		job = &installation{packArchive: a, outcome: outcome{done: make(chan struct{})}}
		limit := i.loader.cfg.Timeout + jobSlack
		err := j.start(requests.latest.ctx, limit, &job.outcome, func(ctx context.Context) (httpapi.PackView, error) {
			pack, err := i.install(ctx, job)
			if late := explainLate(ctx, err); late != err {
				err = packError(late)
			}
			j.mu.Lock()
			unseen := !job.awaited()
			job.fault, _ = errors.AsType[*httpapi.PackError](err)
			j.forget(job)
			j.mu.Unlock()
			if err != nil && unseen {
				i.loader.log.Warn("could not install a pack whose request had ended", "sha256", a.digest, "err", err)
			}
			return pack, err
		})
		if err != nil {
			return nil, err
		}
		j.installations[a] = job
	}
	job.waiting = append(job.waiting, requests.waiting...)
	job.add(requests.latest)
	return job, nil
}

// checkStillWanted returns the actor of the latest request for an installation. It returns errSuperseded if no request
// waits, and the pack may have changed since that one arrived. Its author may have given up on a slow release and
// installed a better one, or installed it at another node and taken it back.
func (i *Installer) checkStillWanted(ctx context.Context, job *installation, pack string) (*fsm.Actor, error) {
	i.jobs.mu.Lock()
	awaited, latest := job.awaited(), job.latest
	i.jobs.mu.Unlock()
	if awaited {
		return fsm.ActorFrom(latest.ctx), nil
	}
	if err := i.cfg.CatchUp(ctx); err != nil {
		return nil, err
	}
	i.jobs.mu.Lock()
	defer i.jobs.mu.Unlock()
	if job.awaited() || !job.latest.changed(pack) {
		return fsm.ActorFrom(job.latest.ctx), nil
	}
	i.jobs.forget(job) // a request that arrives from here on must not get this error
	return nil, errSuperseded
}

// forget makes later requests start a new installation. mu is held.
func (j *jobs) forget(job *installation) {
	if j.installations[job.packArchive] == job {
		delete(j.installations, job.packArchive)
	}
}

// start runs a job. Its context has the values of request, but does not end with it. mu is held.
func (j *jobs) start(
	request context.Context, limit time.Duration, o *outcome, run func(context.Context) (httpapi.PackView, error),
) error {
	switch {
	case j.closed:
		return fsm.ErrNoLeader // as for all requests to a node that stops
	case len(j.cancels) >= maxJobs:
		return errTooManyJobs
	case j.cancels == nil:
		j.cancels, j.installations = map[*context.CancelFunc]struct{}{}, map[packArchive]*installation{}
		j.downloads = map[httpapi.PackSource]*download{}
	}
	ctx, cancel := context.WithTimeoutCause(context.WithoutCancel(request), limit, lateError{limit})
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
