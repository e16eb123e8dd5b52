package packs

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"os"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"golang.org/x/sync/semaphore"

	"pytasks/cluster/blob"
	"pytasks/fsm"
	"pytasks/httpapi"
	"pytasks/node/internal/loops"
	"pytasks/taskpacks"
	"pytasks/taskpacks/packdir"
	"pytasks/taskpacks/python"
)

const (
	// maxPreparing is how many releases are prepared at the same time. Each may install Python
	// packages.
	maxPreparing = 2
	// A release that could not be prepared is retried after firstRetry. The pause doubles with each
	// failure, up to maxRetry.
	firstRetry = 5 * time.Second
	maxRetry   = 10 * time.Minute
)

// errNotReady means that the cluster has a release which this node cannot run yet.
var errNotReady = errors.New("this node is still preparing the pack")

// State is the part of the replicated state that this package reads.
type State interface {
	Packs() []*fsm.Pack
	Pack(name string) *fsm.Pack
	PackTasks(key string) int
	Nodes() []*fsm.Node
}

// Blobs stores the archives of packs.
type Blobs interface {
	// Put stores everything that r returns, but at most limit bytes.
	Put(r io.Reader, limit int64) (blob.Digest, int64, error)
	// Open returns the content of a blob. It fetches the blob from another node if necessary.
	Open(ctx context.Context, d blob.Digest, size int64) (*os.File, error)
	// Replicate copies a blob to a majority of the voters.
	Replicate(ctx context.Context, d blob.Digest, size int64) error
	// Pin keeps blobs, given with their sizes, from being removed until unpin is called.
	Pin(blobs map[[32]byte]int64) (unpin func())
}

// LoaderConfig configures a Loader. All fields are required, except Known, MayRun, User, OnDemand and
// those for parts.
type LoaderConfig struct {
	Compiled *taskpacks.Registry // packs that are compiled into this program
	State    State
	Blobs    Blobs
	Dir      string        // for unpacked packs, one folder for each release; must be empty
	Timeout  time.Duration // for downloading a release, and again for preparing it
	Logger   *slog.Logger

	// Open makes the pack in dir callable; see packdir.Runtime.Open.
	Open func(ctx context.Context, dir, name string, packages []string) (*packdir.Opened, error)
	// OpenWithParts replaces Open, unless it is nil; see packdir.Runtime.OpenWithParts. It needs OpenPart.
	OpenWithParts func(ctx context.Context, dir, name string, packages []string, parts python.Parts) (*packdir.Opened, error)
	// OpenPart is Blobs.Open for a large blob that all nodes need.
	OpenPart func(ctx context.Context, d blob.Digest, size int64) (*os.File, error)
	// Known returns the values of the variables of a task type's pack, which errors must not show.
	Known func(taskType string) []string
	// MayRun reports whether this node can expect tasks of a type. Without it, no worker is kept warm.
	MayRun func(*taskpacks.Spec) bool
	// User returns the record of a user, or nil. Without it, the cluster has no users.
	User func(name string) *fsm.User
	// OnDemand reports whether scripts wait for Want. Without it, the node prepares all.
	OnDemand func() bool
}

// Loader keeps the installed packs of the cluster ready to run on this node, and the scripts that it
// needs. It is safe for concurrent use.
type Loader struct {
	cfg LoaderConfig
	log *slog.Logger

	stateChanged     chan struct{}       // capacity 1
	nodePacksChanged chan struct{}       // capacity 1
	preparing        *semaphore.Weighted // see maxPreparing
	wg               sync.WaitGroup
	envIndex         atomic.Uint64 // see ObserveEnv

	mu       sync.RWMutex
	releases map[string]*release // by key; guarded by mu
	prepared time.Time           // when the first try to prepare a release last ended; guarded by mu
}

// NewLoader returns a Loader.
func NewLoader(cfg LoaderConfig) *Loader {
	return &Loader{
		cfg: cfg, log: cfg.Logger.With("component", "packs"), releases: map[string]*release{},
		stateChanged: make(chan struct{}, 1), nodePacksChanged: make(chan struct{}, 1),
		preparing: semaphore.NewWeighted(maxPreparing),
	}
}

// Observe must be called after the packs in the state have changed. It does not block.
func (l *Loader) Observe() {
	loops.Notify(l.stateChanged)
	loops.Notify(l.nodePacksChanged) // NodePacks lists the releases in the state
}

// Func returns the code of a task type in a release of its pack, or the compiled code if release is
// empty. The error is permanent if this node will never have the code.
func (l *Loader) Func(taskType, release string) (*taskpacks.Func, error) {
	if release == "" {
		if f, ok := l.cfg.Compiled.Func(taskType); ok {
			return f, nil
		}
		return nil, taskpacks.Permanent(fmt.Errorf("this node has no task type %s", taskType))
	}
	l.mu.RLock()
	defer l.mu.RUnlock()
	r := l.releases[fsm.PackKey(taskType, release)]
	if r == nil || r.opened == nil {
		return nil, errNotReady
	}
	if f, ok := taskpacks.Find(r.funcs, taskType); ok {
		return f, nil
	}
	return nil, taskpacks.Permanent(fmt.Errorf("release %s of pack %s has no task type %s", release, r.pack, taskType))
}

// Prepared returns when this node began to prepare a release, and when the release was ready. Both are zero if the
// node does not have it.
func (l *Loader) Prepared(taskType, release string) (began, ready time.Time) {
	l.mu.RLock()
	defer l.mu.RUnlock()
	if r := l.releases[fsm.PackKey(taskType, release)]; r != nil && r.opened != nil {
		return r.began, r.ready
	}
	return began, ready
}

// Run prepares the wanted releases, and removes those that the state does not list. When ctx ends, it
// closes all releases and returns.
func (l *Loader) Run(ctx context.Context) error {
	defer l.closeAll()
	retry := time.NewTimer(0)
	defer retry.Stop()
	for {
		retry.Reset(l.reconcile(ctx))
		l.keepWarm()
		if !loops.WaitEither(ctx, l.stateChanged, retry.C) {
			return nil
		}
	}
}

// reconcile starts preparing missing releases, and removing releases that the state no longer
// lists. It returns how long Run may wait before the next call.
func (l *Loader) reconcile(ctx context.Context) time.Duration {
	listed := map[string]bool{}
	next, now := time.Hour, time.Now()
	for _, pack := range l.cfg.State.Packs() {
		for _, p := range pack.Releases {
			if !l.isWanted(pack.Name, p) {
				continue
			}
			if len(p.Digest) != len(blob.Digest{}) {
				l.log.Error("invalid digest of a pack", "pack", pack.Name, "release", p.Release, "bytes", len(p.Digest))
				continue
			}
			r := l.add(pack.Name, p.Release, blob.Digest(p.Digest), p.Size, p.Parts)
			listed[r.key] = true
			l.mu.Lock()
			wait := l.pauseLeft(r, now)
			start := r.opened == nil && !r.scheduled && wait <= 0
			r.scheduled = r.scheduled || start
			if r.opened == nil && wait > 0 {
				next = min(next, wait)
			}
			l.mu.Unlock()
			if start {
				l.wg.Go(func() { l.prepareListed(ctx, r) })
			}
		}
	}
	l.mu.RLock()
	defer l.mu.RUnlock()
	for key, r := range l.releases {
		if !listed[key] && r.installs == 0 {
			l.wg.Go(func() { l.remove(r) })
		}
	}
	return next
}

// add returns a release. It creates the release if this node does not have it yet.
func (l *Loader) add(pack, id string, digest blob.Digest, size int64, parts []*fsm.Blob) *release {
	key := pack + "@" + id
	l.mu.Lock()
	defer l.mu.Unlock()
	r := l.releases[key]
	if r == nil {
		r = &release{key: key, pack: pack, id: id, digest: digest, size: size, parts: parts}
		r.unpin = l.cfg.Blobs.Pin(map[[32]byte]int64{digest: size})
		l.releases[key] = r
	}
	return r
}

// beginInstall returns a release that will not be removed until endInstall, although the state does
// not list it yet.
func (l *Loader) beginInstall(pack, id string, d blob.Digest, size int64, parts []*fsm.Blob) *release {
	for {
		r := l.add(pack, id, d, size, parts)
		l.mu.Lock()
		if l.releases[r.key] == r {
			r.installs++
			l.mu.Unlock()
			return r
		}
		l.mu.Unlock() // removed since add returned it
	}
}

func (l *Loader) endInstall(r *release) {
	l.mu.Lock()
	r.installs--
	l.mu.Unlock()
	l.Observe()
}

// prepareListed prepares a release that the state lists. It first waits until fewer than
// maxPreparing others are being prepared. If the release cannot be prepared, it schedules the next
// try.
func (l *Loader) prepareListed(ctx context.Context, r *release) {
	defer l.Observe()
	err := l.preparing.Acquire(ctx, 1)
	if err == nil {
		defer l.preparing.Release(1)
		err = l.prepare(ctx, r, nil)
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	r.scheduled = false
	if r.failures == 0 {
		l.prepared = time.Now()
	}
	if err != nil && ctx.Err() == nil {
		wait := min(firstRetry<<min(r.failures, 10), maxRetry)
		r.failures++
		r.nextTry = time.Now().Add(wait)
		l.log.Warn("could not prepare pack, will retry", "pack", r.key, "in", wait, "err", err)
	}
}

// IdleFor returns for how long no release has been prepared. Retries do not count, because those of a
// broken release never end.
func (l *Loader) IdleFor() time.Duration {
	l.mu.RLock()
	defer l.mu.RUnlock()
	for _, r := range l.releases {
		if r.scheduled && r.failures == 0 {
			return 0
		}
	}
	return time.Since(l.prepared)
}

// closeAll waits until no release is being prepared, then closes them all.
func (l *Loader) closeAll() {
	l.wg.Wait()
	l.mu.Lock()
	defer l.mu.Unlock()
	for _, r := range l.releases {
		if r.opened != nil {
			if err := r.opened.Close(); err != nil {
				l.log.Warn("could not close pack", "pack", r.key, "err", err)
			}
			r.opened, r.funcs = nil, nil
		}
	}
}

// Applications are imported with the variables of their pack. This section has what follows from that.

// ObserveEnv takes fsm.State.EnvIndex after the state has changed. If a variable is new, the applications that could
// not be imported are tried again at once. It does not block.
func (l *Loader) ObserveEnv(index uint64) {
	if l.envIndex.Swap(index) != index {
		loops.Notify(l.stateChanged)
	}
}

// pauseLeft returns how long it is until a release may be prepared again. mu is held.
func (l *Loader) pauseLeft(r *release, now time.Time) time.Duration {
	if r.isApplication && r.envIndex != l.envIndex.Load() {
		return 0
	}
	return r.nextTry.Sub(now)
}

// masker returns a function that hides the variables of a pack in a text.
func (l *Loader) masker(pack string) func(string) string {
	var values []string
	if l.cfg.Known != nil {
		for _, value := range l.cfg.Known(pack + ".") {
			values = append(append(values, value), strings.Split(value, "\n")...) // repr shows a line break as \n
		}
	}
	slices.SortFunc(values, func(a, b string) int { return cmp.Compare(len(b), len(a)) }) // one may contain another
	var pairs []string
	for _, value := range values {
		if len(value) >= taskpacks.MinMaskedSecret {
			pairs = append(pairs, value, "***", strings.ReplaceAll(value, `\`, `\\`), "***")
		}
	}
	return strings.NewReplacer(pairs...).Replace
}

// maskedError is an error with another text, such as one without the values of variables.
type maskedError struct {
	text string
	err  error
}

func (e *maskedError) Error() string { return e.text }
func (e *maskedError) Unwrap() error { return e.err }

func maskError(err error, hide func(string) string) error {
	if imported, ok := errors.AsType[*python.ImportError](err); ok {
		imported.Message, imported.Traceback = hide(imported.Message), hide(imported.Traceback)
	}
	return &maskedError{hide(err.Error()), err}
}

var (
	packsDesc = prometheus.NewDesc("pytasks_node_packs",
		"Releases of installed packs, by their status on this node.", []string{"status"}, nil)
	workersDesc = prometheus.NewDesc("pytasks_node_workers",
		"Worker processes of this node, by pack and state (idle or busy).", []string{"pack", "state"}, nil)
)

// Metrics returns the metrics of the packs on this node.
func (l *Loader) Metrics() []prometheus.Collector { return []prometheus.Collector{collector{l}} }

// collector reads the installed packs on each scrape, so that removed packs disappear from the
// metrics.
type collector struct{ loader *Loader }

// Describe implements prometheus.Collector.
func (c collector) Describe(ch chan<- *prometheus.Desc) {
	ch <- packsDesc
	ch <- workersDesc
}

// Collect implements prometheus.Collector.
func (c collector) Collect(ch chan<- prometheus.Metric) {
	gauge := func(desc *prometheus.Desc, value int, labels ...string) {
		ch <- prometheus.MustNewConstMetric(desc, prometheus.GaugeValue, float64(value), labels...)
	}
	statuses := map[string]int{
		httpapi.PackReady: 0, httpapi.PackPreparing: 0, httpapi.PackFailed: 0, httpapi.PackIneligible: 0,
	}
	for _, pack := range c.loader.cfg.State.Packs() {
		for _, r := range pack.Releases {
			if c.loader.isWanted(pack.Name, r) {
				statuses[c.loader.status(pack.Name, r).Status]++
			}
		}
	}
	for status, n := range statuses {
		gauge(packsDesc, n, status)
	}
	for pack, n := range c.loader.workers() {
		gauge(workersDesc, n.idle, pack, "idle")
		gauge(workersDesc, n.busy, pack, "busy")
	}
}

type workerCount struct{ idle, busy int }

// workers returns the number of worker processes of each pack, over all its releases. It omits
// packs that have no worker processes.
func (l *Loader) workers() map[string]workerCount {
	l.mu.RLock()
	defer l.mu.RUnlock()
	out := map[string]workerCount{}
	for _, r := range l.releases {
		if r.opened == nil || r.opened.Workers == nil {
			continue
		}
		idle, busy := r.opened.Workers()
		sum := out[r.pack]
		out[r.pack] = workerCount{sum.idle + idle, sum.busy + busy}
	}
	return out
}
