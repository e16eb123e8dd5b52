package folders

import (
	"bufio"
	"cmp"
	"context"
	"crypto/sha256"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"sync/atomic"

	"github.com/prometheus/client_golang/prometheus"
	"golang.org/x/sync/errgroup"
	"golang.org/x/sys/unix"

	"pytasks/cluster/blob"
	"pytasks/fsm"
	"pytasks/httpapi/wire"
	"pytasks/taskpacks/sandbox"
)

// maxMissing limits the blocks in one answer to Commit.
const maxMissing = 200_000

// Cluster is how a Store reaches the other nodes.
type Cluster interface {
	// Voters returns the ids of the voters.
	Voters() []string
	// Peers returns the ids of the other nodes that are up, voters first.
	Peers() []string
	Call(ctx context.Context, id, method string, body []byte) ([]byte, error)
}

// Config is what Open needs. All fields are required, except Sandbox.
type Config struct {
	Dir     string // for the shelves; it outlasts the node
	TreeDir string // for the trees; empty, on the same file system, and in a folder that tasks may enter
	NodeID  string
	Cluster Cluster
	Sandbox *sandbox.Sandbox
	Opened  []string // what all tasks may read
	Shared  []string // and what they may write to

	PerUser, Total int64 // bytes on the shelves of this node
	MaxFile        int64 // the largest file of a result, in bytes
	// Spare returns how many bytes the disk can still give; it is negative if the disk is short of space.
	Spare func() int64
	// Reserve makes room on the disk for more bytes, or returns fsm.ErrDiskFull. It may call MakeRoom.
	Reserve func(bytes int64) error
	// Needed is fsm.State.Folders.
	Needed func() ([]fsm.Stored, error)

	Logger *slog.Logger
}

// Store has the folders of one node. It is safe for concurrent use.
type Store struct {
	cfg  Config
	log  *slog.Logger
	base context.Context // of work that outlasts its caller
	stop context.CancelFunc
	wg   sync.WaitGroup
	wake chan struct{} // capacity 1: a shelf is in use

	used, unchecked atomic.Int64 // bytes on all shelves, and those since the last look at the disk
	received, sent  atomic.Int64
	trees           atomic.Int64 // how many there have been
	noTrap          atomic.Bool
	gaps            []string
	lines           blob.Lines
	sweeping        sync.Mutex
	pinned          atomic.Pointer[[]fsm.Stored] // see Pin

	mu      sync.Mutex
	shelves map[string]*shelf  // by the names of their folders; guarded by mu
	all     map[*tree]struct{} // the trees, idle or not; guarded by mu
	idle    []*tree            // the oldest first; guarded by mu
}

// Open returns a store. Run removes what is no longer needed.
func Open(cfg Config) (*Store, error) {
	s := &Store{
		cfg: cfg, log: cfg.Logger.With("component", "folders"), shelves: map[string]*shelf{}, wake: make(chan struct{}, 1),
		all: map[*tree]struct{}{},
	}
	if err := s.findGaps(); err != nil {
		s.log.Warn("could not try the disk for folders", "err", err) // a node starts on a full disk, too
	}
	names, err := os.ReadDir(cfg.Dir)
	if err != nil {
		return nil, fmt.Errorf("open the folders of callers: %w", err)
	}
	for _, name := range names {
		s.shelves[name.Name()] = s.newShelf(name.Name())
	}
	s.base, s.stop = context.WithCancel(context.Background())
	return s, nil
}

// Close ends all transfers. Call it when no task runs.
func (s *Store) Close() error {
	s.stop()
	s.wg.Wait()
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, t := range s.idle { // the next start removes their files
		t.root.Close()
	}
	for _, sh := range s.shelves {
		sh.opened.Do(func() { sh.err = os.ErrClosed })
		sh.files.Close()
	}
	return nil
}

func (s *Store) newShelf(name string) *shelf {
	return &shelf{store: s, dir: filepath.Join(s.cfg.Dir, name), building: make(chan struct{}, 1)}
}

func (s *Store) shelfOf(owner string) (*shelf, error) {
	name := Hash(sha256.Sum256([]byte(owner))).String()[:32]
	s.mu.Lock()
	if s.shelves[name] == nil {
		s.shelves[name] = s.newShelf(name)
	}
	sh := s.shelves[name]
	s.mu.Unlock()
	if sh.opened.Do(func() { sh.err = sh.open() }); sh.err != nil {
		s.mu.Lock()
		defer s.mu.Unlock()
		delete(s.shelves, name) // the next caller tries again
		return nil, asDiskFull(fmt.Errorf("open the folders of a user: %w", sh.err))
	}
	return sh, nil
}

// Metrics returns the metrics of the store.
func (s *Store) Metrics() []prometheus.Collector {
	valueOf := func(n *atomic.Int64) func() float64 { return func() float64 { return float64(n.Load()) } }
	return []prometheus.Collector{
		prometheus.NewGaugeFunc(prometheus.GaugeOpts{
			Name: "pytasks_folder_bytes", Help: "Size of the folders of callers on this node.",
		}, valueOf(&s.used)),
		prometheus.NewCounterFunc(prometheus.CounterOpts{
			Name: "pytasks_folder_received_bytes_total", Help: "Bytes of folders that callers have sent to this node.",
		}, valueOf(&s.received)),
		prometheus.NewCounterFunc(prometheus.CounterOpts{
			Name: "pytasks_folder_sent_bytes_total", Help: "Bytes of folders that this node has sent to other nodes.",
		}, valueOf(&s.sent)),
	}
}

// Rules returns what a program must know before it sends a folder.
func (s *Store) Rules() wire.FolderRules {
	return wire.FolderRules{
		MaxBytes: min(s.cfg.PerUser, s.cfg.Total), MaxEntries: MaxEntries, MaxData: MaxData,
		Opened: append([]string{}, s.cfg.Opened...), Shared: append([]string{}, s.cfg.Shared...),
	}
}

// PutBlocks stores the blocks in r. Each follows its slot, its hash, its offset in 8 bytes, and its size in 4.
func (s *Store) PutBlocks(owner string, r io.Reader) error {
	sh, err := s.shelfOf(owner)
	if err != nil {
		return err
	}
	body := bufio.NewReaderSize(r, 128<<10)
	for {
		var header [60]byte
		if _, err := io.ReadFull(body, header[:]); err == io.EOF {
			return nil
		} else if err != nil {
			return invalid("a block is cut off: %v", err)
		}
		be := binary.BigEndian
		p := part{block{Hash(header[16:]), int64(be.Uint32(header[56:]))}, int64(be.Uint64(header[48:]))}
		if p.size < 1 || p.size > maxPage || p.offset < 0 || p.offset > s.cfg.PerUser {
			return invalid("a block has %d bytes at %d", p.size, p.offset)
		}
		content := io.LimitReader(body, p.size)
		if err := sh.put(slot(header[:]), p, content); errors.Is(err, io.ErrUnexpectedEOF) {
			return invalid("a block is cut off")
		} else if err != nil {
			return err
		}
		_, _ = io.Copy(io.Discard, content) // after an error, the next header cannot be read either
		s.received.Add(int64(len(header)) + p.size)
	}
}

// ReadBlock returns a block of a user from any node. The error may be fsm.ErrValueLost.
func (s *Store) ReadBlock(ctx context.Context, owner string, version, hash [32]byte) ([]byte, error) {
	r := Request{Owner: owner, Version: version, Blocks: []Hash{hash}}
	answer, _ := s.read(ctx, r)
	for ids := s.cfg.Cluster.Peers(); ; ids = ids[1:] {
		if content, _ := nextBlock(answer); sha256.Sum256(content) == hash {
			return content, nil
		}
		if len(ids) == 0 {
			return nil, fsm.ErrValueLost
		}
		answer, _ = s.cfg.Cluster.Call(ctx, ids[0], MethodRead, r.encode())
	}
}

// Commit makes sure that this node has a version, and with durable, that a majority has it on disk. Otherwise, it
// says what the caller must send first.
func (s *Store) Commit(
	ctx context.Context, owner string, id [32]byte, text []byte, durable bool,
) (answer wire.FolderCommitted, err error) {
	sh, err := s.shelfOf(owner)
	if err == nil {
		err = cmp.Or(sh.reserve(0), s.needDisk(0))
	}
	if err != nil {
		return answer, err
	}
	v, err := sh.hold(id, slices.Clone(text))
	if v == nil {
		return answer, cmp.Or(err, invalid("it has no head"))
	}
	defer sh.release(v)
	r := Request{Owner: owner, Version: id}
	if v.head.Proof != "" {
		if answer.InPlace = s.hasProof(&v.head) && s.allSee(ctx, r); !answer.InPlace {
			return answer, nil
		}
	}
	missing, err := sh.complete(ctx, owner, v)
	for _, hash := range missing[:min(len(missing), maxMissing)] {
		answer.Missing = append(answer.Missing, hash.String())
	}
	if err == nil && missing == nil && durable {
		err = s.replicate(ctx, r)
	}
	return answer, err
}

// fetchHead holds a version, which may lack everything but its head.
func (s *Store) fetchHead(ctx context.Context, owner string, id Hash) (*shelf, *version, error) {
	sh, err := s.shelfOf(owner)
	if err != nil {
		return nil, nil, err
	}
	if v, _ := sh.hold(id, nil); v != nil {
		return sh, v, nil
	}
	for _, node := range s.cfg.Cluster.Peers() {
		text, _ := s.cfg.Cluster.Call(ctx, node, MethodRead, Request{Owner: owner, Version: id}.encode())
		if v, _ := sh.hold(id, text); v != nil {
			return sh, v, nil
		}
	}
	return nil, nil, cmp.Or(ctx.Err(), errLost)
}

// fetch holds a whole version.
func (s *Store) fetch(ctx context.Context, owner string, id Hash) (*shelf, *version, error) {
	sh, v, err := s.fetchHead(ctx, owner, id)
	if err != nil {
		return nil, nil, err
	}
	if missing, err := sh.complete(ctx, owner, v); err != nil || missing != nil {
		sh.release(v)
		return nil, nil, cmp.Or(err, errLost)
	}
	return sh, v, nil
}

var errLost error = fsm.ErrValueLost.WithMessage("no running node has all of this version of the folder")

// This section decides whether tasks use a folder in place. The caller creates a file with a random name in it. If
// every node sees that file, it is the same folder.

// hasProof reports whether this node sees the caller's file, and whether that belongs to the user of its tasks.
func (s *Store) hasProof(h *head) bool {
	var info unix.Stat_t
	uid, isShared := s.cfg.Sandbox.SharedUser()
	return isShared && s.isInPlace(h) && unix.Lstat(filepath.Join(h.Root, h.Proof), &info) == nil && int(info.Uid) == uid
}

// isInPlace is the check that remains when the caller has removed its file, for nodes that join later.
func (s *Store) isInPlace(h *head) bool {
	var info unix.Stat_t
	real, err := filepath.EvalSymlinks(h.Root)
	contains := func(shared string) bool {
		shared, err := filepath.EvalSymlinks(shared)
		return err == nil && isInside(real, shared)
	}
	return err == nil && slices.ContainsFunc(s.cfg.Shared, contains) && unix.Stat(real, &info) == nil && info.Ino == h.Inode
}

func (s *Store) allSee(ctx context.Context, r Request) bool {
	group, ctx := errgroup.WithContext(ctx)
	for _, id := range s.cfg.Cluster.Peers() {
		group.Go(func() error {
			if answer, _ := s.cfg.Cluster.Call(ctx, id, MethodSees, r.encode()); len(answer) == 0 {
				return errLost
			}
			return nil
		})
	}
	return group.Wait() == nil
}

// isInside reports whether a clean path is a folder, or something in it.
func isInside(path, folder string) bool {
	return path == folder || strings.HasPrefix(path, strings.TrimSuffix(folder, "/")+"/")
}

// overlap reports whether one of two clean paths is inside of the other.
func overlap(a, b string) bool { return isInside(a, b) || isInside(b, a) }
