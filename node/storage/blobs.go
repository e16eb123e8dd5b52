package storage

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"os"
	"slices"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"golang.org/x/time/rate"

	"pytasks/cluster/blob"
	"pytasks/fsm"
)

// copyTimeout bounds fetching or replicating one blob, in addition to its TransferTime.
const copyTimeout = 10 * time.Second

var errNotAccepted = fsm.ErrTooLarge.WithMessage("the cluster does not accept this much data from an invited node; " +
	"return less, or raise --max-file and --max-user-upload-bytes on the permanent nodes")

// BlobsConfig is what NewBlobs needs.
type BlobsConfig struct {
	Store   *blob.Store
	NodeID  string
	Disk    *Disk
	State   State
	Cluster Cluster
	Logger  *slog.Logger
	Fault   fsm.Fault // nil in production
	// FinishedBytes returns the size of what the leader may delete to make room: finished tasks, their files, and
	// used uploads. nil means that no write waits for room.
	FinishedBytes func() int64
	// OnToRead is blob.Replicator.OnToRead.
	OnToRead func(d blob.Digest, size int64)
	// IsInvited says that the voters check each blob of this node before they copy it.
	IsInvited bool
	// MayHold reports whether all other nodes can get an ephemeral blob from this one. nil means no.
	MayHold func() bool
	// DropCaches is passed to Disk.Register, unless it is nil.
	DropCaches func(spare int64)
}

// State is what Blobs reads of the replicated state.
type State interface {
	// EachBlob calls f for the arguments and results of all tasks.
	EachBlob(f func(digest []byte, size int64)) error
	Packs() []*fsm.Pack
}

// Cluster is how Blobs reaches the other nodes.
type Cluster interface {
	// Voters returns the ids of the voters.
	Voters() []string
	// Peers returns the ids of the other nodes that are up, voters first.
	Peers() []string
	// Call calls a method of another node.
	Call(ctx context.Context, id, method string, body []byte) ([]byte, error)
	// CatchUp waits until the state on this node has applied everything committed so far.
	CatchUp(ctx context.Context) error
}

// Blobs stores large arguments, results and packs on this node's disk, and copies them to other
// nodes. A voter fetches every blob that the state refers to. Run removes blobs that nothing uses.
type Blobs struct {
	cfg        BlobsConfig
	store      *blob.Store
	replicator *blob.Replicator
	log        *slog.Logger
	failures   *prometheus.CounterVec // by operation
	used       usedValues
	warnCopy   rate.Sometimes // in an outage, each result tries again every second

	count      atomic.Int64 // on this disk, at the last check
	fetchedAll atomic.Int64 // when FetchAll was last called, because the node was to vote; in Unix seconds

	others  []Durable     // see Register
	mayLack atomic.Bool   // they may lack something that the last repair did not get
	repair  chan struct{} // capacity 1: wakes runRepairs

	mu      sync.Mutex
	missing map[blob.Digest]int64      // sizes of blobs that may have to be fetched; guarded by mu
	pinned  map[int]map[[32]byte]int64 // the blobs of each call of Pin, by its number; guarded by mu
	pins    int                        // number of the last call of Pin; guarded by mu
	wake    chan struct{}              // capacity 1: a blob is missing
	reset   chan struct{}              // capacity 1: a snapshot replaced the state

	freed        map[blob.Digest]freedBlob // see removeFreed; guarded by mu
	freedBytes   atomic.Int64              // their size
	sweeps       int                       // how many there have been; used by runSweeps only
	lastArchives map[blob.Digest]int64     // of the packs at the last sweep; used by runSweeps only
	sweep        chan struct{}             // capacity 1: there is something to sweep
	quick        chan blob.Digest          // see runQuickSweeps
}

// NewBlobs returns the blobs of a store. Run maintains them.
func NewBlobs(cfg BlobsConfig) *Blobs {
	b := &Blobs{
		warnCopy: rate.Sometimes{Interval: 10 * time.Second},
		cfg:      cfg, store: cfg.Store, log: cfg.Logger.With("component", "blobs"),
		missing: map[blob.Digest]int64{}, pinned: map[int]map[[32]byte]int64{},
		wake: make(chan struct{}, 1), reset: make(chan struct{}, 1), repair: make(chan struct{}, 1),
		freed: map[blob.Digest]freedBlob{}, sweep: make(chan struct{}, 1), quick: make(chan blob.Digest, 1024),
		failures: prometheus.NewCounterVec(prometheus.CounterOpts{
			Name: "pytasks_blob_failures_total",
			Help: "Failed attempts of this node to fetch a blob, or to copy one to a majority of the voters.",
		}, []string{"what"}),
	}
	cfg.Disk.Reclaimable = b.Reclaimable
	if cfg.DropCaches != nil {
		cfg.Disk.Register(cfg.DropCaches)
	}
	state, hasLevel := cfg.State.(interface{ Level() uint32 }) // the released State lacks it
	b.replicator = &blob.Replicator{
		Store: cfg.Store, Call: cfg.Cluster.Call, Peers: cfg.Cluster.Peers, CheckSpace: b.CheckSpace, OnToRead: cfg.OnToRead,
		PutsCRC: func() bool { return hasLevel && state.Level() >= fsm.Level5 },
		Direct:  blob.DirectOf(cfg.Cluster),
	}
	for _, what := range []string{"fetch", "spread"} {
		b.failures.WithLabelValues(what)
	}
	return b
}

// Handlers returns the methods that other nodes call to copy blobs.
func (b *Blobs) Handlers() map[string]blob.Handler {
	handlers := b.replicator.Handlers()
	handlers[methodRead] = b.passingOn(handlers[methodRead])
	return handlers
}

// Put stores what it reads from r, at most limit bytes, on this node's disk.
func (b *Blobs) Put(r io.Reader, limit int64) (blob.Digest, int64, error) {
	return b.store.Put(r, limit)
}

// Has reports whether a blob is on this node's disk.
func (b *Blobs) Has(d blob.Digest) bool { return b.store.Has(d) }

// Open returns the verified content of a blob. It fetches the blob if it is not on this node.
func (b *Blobs) Open(ctx context.Context, d blob.Digest, size int64) (*os.File, error) {
	return b.replicator.Open(ctx, d, size)
}

// OpenFrom is Open, but first asks some nodes in their order.
func (b *Blobs) OpenFrom(ctx context.Context, d blob.Digest, size int64, nodes func() []string) (*os.File, error) {
	ctx, cancel := context.WithTimeout(ctx, copyTimeout+TransferTime(size))
	defer cancel()
	if err := b.replicator.FetchFrom(ctx, d, size, nodes); errors.Is(err, fsm.ErrDiskFull) {
		return nil, fsm.ErrDiskFull
	}
	return b.Open(ctx, d, size)
}

// Fetch copies a blob from another node if it is not on this one.
func (b *Blobs) Fetch(ctx context.Context, d blob.Digest, size int64) error {
	ctx, cancel := context.WithTimeout(ctx, copyTimeout+TransferTime(size))
	defer cancel()
	err := b.replicator.Fetch(ctx, d, size)
	if err != nil {
		b.failures.WithLabelValues("fetch").Inc()
	}
	return err
}

// Replicate copies a blob of this node to a majority of the voters. If that fails, the log must not
// refer to the blob. The error is fsm.ErrDiskFull or fsm.ErrNoLeader. An invited node can also get fsm.ErrTooLarge,
// and fsm.ErrStale if it has no attempts.
func (b *Blobs) Replicate(ctx context.Context, d blob.Digest, size int64) error {
	ctx, cancel := context.WithTimeout(ctx, copyTimeout+TransferTime(size))
	defer cancel()
	err := b.replicator.Replicate(ctx, d, size, b.otherVoters(), b.isMajority)
	switch {
	case err == nil:
		return nil
	case errors.Is(err, fsm.ErrStale):
		return fsm.ErrStale
	case errors.Is(err, fsm.ErrTooLarge):
		return errNotAccepted
	}
	b.failures.WithLabelValues("spread").Inc()
	b.warnCopy.Do(func() { b.log.Warn("blob not copied to a majority", "blob", d, "bytes", size, "err", err) })
	if errors.Is(err, fsm.ErrDiskFull) {
		return fsm.ErrDiskFull
	}
	return fsm.ErrNoLeader
}

func (b *Blobs) otherVoters() []string {
	return slices.DeleteFunc(slices.Clone(b.cfg.Cluster.Voters()), func(id string) bool { return id == b.cfg.NodeID })
}

// spreading returns where a blob goes that Replicate will get. The voters begin to copy it while it is stored.
func (b *Blobs) spreading() blob.Sink {
	if b.cfg.IsInvited {
		return b.store
	}
	voters := b.otherVoters()
	hasNoVote := func(id string) bool { return !slices.Contains(voters, id) }
	return b.replicator.Spreading(slices.DeleteFunc(slices.Clone(b.cfg.Cluster.Peers()), hasNoVote), true)
}

// isMajority reports whether this node and the others include a majority of the voters.
func (b *Blobs) isMajority(others []string) bool {
	voters, n := b.cfg.Cluster.Voters(), 0
	for _, v := range voters {
		if v == b.cfg.NodeID || slices.Contains(others, v) {
			n++
		}
	}
	return n > len(voters)/2
}

// isVoter reports whether this node votes, and so needs every blob that the state refers to.
func (b *Blobs) isVoter() bool { return slices.Contains(b.cfg.Cluster.Voters(), b.cfg.NodeID) }

// Save writes content to this node's disk. It returns fsm.ErrDiskFull if there is no space.
func (b *Blobs) Save(content []byte) (*fsm.Blob, error) {
	if err := b.CheckSpace(int64(len(content))); err != nil {
		return nil, err
	}
	return refOf(b.store.Put(bytes.NewReader(content), int64(len(content))))
}

// Receive stores up to limit bytes from a node that is not trusted. Like an upload, they never take the space that
// the cluster needs to accept tasks.
func (b *Blobs) Receive(ctx context.Context, r io.Reader, limit int64) (*fsm.Blob, error) {
	check := func(size int64) error { return b.cfg.Disk.Reserve(ctx, size, b.cfg.Disk.Minimum()) }
	return refOf(b.store.Put(&spaceReader{r: r, check: check}, limit))
}

// refOf converts what the store returns for a new blob. A full disk becomes fsm.ErrDiskFull.
func refOf(d blob.Digest, size int64, err error) (*fsm.Blob, error) {
	if errors.Is(err, syscall.ENOSPC) || errors.Is(err, syscall.EDQUOT) {
		return nil, errors.Join(fsm.ErrDiskFull, err)
	}
	if err != nil {
		return nil, err
	}
	return &fsm.Blob{Digest: d[:], Size: size}, nil
}

// Load returns the content of a blob, from another node if necessary. It returns fsm.ErrNoBlob if
// no node has it.
func (b *Blobs) Load(ctx context.Context, ref *fsm.Blob) ([]byte, error) {
	f, err := b.openRef(ctx, ref)
	if err != nil {
		return nil, err
	}
	defer f.Close()
	content := make([]byte, ref.Size)
	if _, err := io.ReadFull(f, content); err != nil {
		return nil, fmt.Errorf("read blob: %w", err)
	}
	return content, nil
}

// openRef opens a blob that a task refers to. It returns fsm.ErrNoBlob if no reachable node has it.
func (b *Blobs) openRef(ctx context.Context, ref *fsm.Blob) (*os.File, error) {
	d, err := Digest(ref.Digest)
	if err != nil {
		return nil, err
	}
	f, err := b.Open(ctx, d, ref.Size)
	if errors.Is(err, fsm.ErrDiskFull) {
		return nil, err
	}
	if err != nil {
		b.failures.WithLabelValues("fetch").Inc()
		b.log.Warn("blob not read", "blob", d, "bytes", ref.Size, "err", err)
		return nil, fmt.Errorf("%w: %w", fsm.ErrNoBlob, err)
	}
	return f, nil
}

// Store writes content to the disks of a majority of the voters. It returns fsm.ErrDiskFull if there is no space.
func (b *Blobs) Store(ctx context.Context, content []byte) (*fsm.Blob, error) {
	ref, err := b.Save(content)
	if err != nil {
		return nil, err
	}
	defer b.pinRefs([]*fsm.Blob{ref})()
	if err := b.cfg.Fault.At("blob.spread.before"); err != nil {
		return nil, err
	}
	return ref, b.replicateRef(ctx, ref)
}

func (b *Blobs) replicateRef(ctx context.Context, ref *fsm.Blob) error {
	d, err := Digest(ref.Digest)
	if err != nil {
		return err
	}
	return b.Replicate(ctx, d, ref.Size)
}

// Pin keeps blobs, given with their sizes, from being removed until unpin is called. The caller
// must not change the map before that.
func (b *Blobs) Pin(blobs map[[32]byte]int64) (unpin func()) {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.pins++
	n := b.pins
	b.pinned[n] = blobs
	return func() {
		b.mu.Lock()
		defer b.mu.Unlock()
		delete(b.pinned, n)
	}
}

// pinRefs is Pin for references from the log.
func (b *Blobs) pinRefs(refs []*fsm.Blob) (unpin func()) {
	if len(refs) == 0 {
		return func() {}
	}
	blobs := make(map[[32]byte]int64, len(refs))
	for _, ref := range refs {
		blobs[[32]byte(ref.Digest)] = ref.Size
	}
	return b.Pin(blobs)
}

func (b *Blobs) isPinned(d blob.Digest) bool {
	b.mu.Lock()
	defer b.mu.Unlock()
	for _, blobs := range b.pinned {
		if _, ok := blobs[d]; ok {
			return true
		}
	}
	return false
}

// TransferTime is how long copying size bytes between nodes may take.
func TransferTime(size int64) time.Duration { return blob.TransferTime(size) }

// Digest converts a digest from the log.
func Digest(digest []byte) (blob.Digest, error) {
	if len(digest) != len(blob.Digest{}) {
		return blob.Digest{}, fmt.Errorf("digest has %d bytes, want %d", len(digest), len(blob.Digest{}))
	}
	return blob.Digest(digest), nil
}
