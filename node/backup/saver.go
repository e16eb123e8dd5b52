// Package backup saves the whole cluster into one file: the state and all blobs and folders that it
// refers to, as of one log index. Saver writes such a snapshot. Schedule writes one regularly and
// removes old ones. Package format defines the file; datadir.Restore reads it.
package backup

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"maps"
	"os"
	"slices"
	"sync"
	"syscall"
	"time"

	"pytasks/cluster/blob"
	"pytasks/cluster/rpc"
	"pytasks/fsm"
	"pytasks/node/backup/format"
	"pytasks/node/internal/loops"
)

const (
	// catchUpTimeout is how long a snapshot waits for everything committed so far.
	catchUpTimeout = 10 * time.Second
	// retryBusy is how often SaveWhenIdle checks whether the other snapshot is finished.
	retryBusy = time.Second
)

// SaverConfig is what NewSaver needs.
type SaverConfig struct {
	State   State
	Blobs   Blobs
	Folders Folders // nil leaves them out
	Cluster Cluster
	Node    string // name of this node
	Release string // of the program
	Dir     string // for the copy of the state that is being sent; cleared when the node starts
	Now     func() time.Time
	Logger  *slog.Logger
}

// State is the replicated state.
type State interface {
	Export(w io.Writer) (*fsm.Export, error)
	Size() int64 // bytes
}

// Blobs are the blobs of this node.
type Blobs interface {
	CheckSpace(size int64) error
	Has(d blob.Digest) bool
	Fetch(ctx context.Context, d blob.Digest, size int64) error
	Open(ctx context.Context, d blob.Digest, size int64) (*os.File, error)
	Pin(blobs map[[32]byte]int64) (unpin func())
	Bytes() int64
}

// Cluster is what a Saver needs from the cluster.
type Cluster interface {
	// CatchUp waits until the state on this node has applied everything committed so far.
	CatchUp(ctx context.Context) error
	ID() string
	Term() uint64
}

// Saver writes snapshots of the cluster, one at a time.
type Saver struct {
	cfg     SaverConfig
	log     *slog.Logger
	running sync.Mutex
}

// NewSaver returns a Saver.
func NewSaver(cfg SaverConfig) *Saver {
	return &Saver{cfg: cfg, log: cfg.Logger.With("component", "snapshots")}
}

// errBusy is returned while another snapshot is being written.
var errBusy = rpc.NewError("busy", "this node is already writing a snapshot: try again later, or ask another node")

// Save writes a snapshot of the cluster to w. It contains everything that was committed before the
// call. If Save fails before it writes the first byte, the error has a code for the API.
//
// Save first writes the state to a file, so that a slow reader of w does not block the state's
// store. It also fetches the blobs that this node lacks before it writes the first byte, and keeps
// all of them until the end.
func (s *Saver) Save(ctx context.Context, w io.Writer) error {
	_, err := s.save(ctx, w)
	return err
}

// SaveWhenIdle is like Save, but if another snapshot is being written, it waits for its turn. It
// returns the header.
func (s *Saver) SaveWhenIdle(ctx context.Context, w io.Writer) (format.Header, error) {
	for {
		head, err := s.save(ctx, w)
		if !errors.Is(err, errBusy) {
			return head, err
		}
		if !loops.Sleep(ctx, retryBusy) {
			return head, context.Cause(ctx)
		}
	}
}

// SizeEstimate returns about how large a snapshot would be, in bytes.
func (s *Saver) SizeEstimate() int64 {
	size := s.cfg.State.Size() + s.cfg.Blobs.Bytes()
	if s.cfg.Folders != nil {
		size += s.cfg.Folders.ArchiveSize()
	}
	return size
}

func (s *Saver) save(ctx context.Context, w io.Writer) (head format.Header, err error) {
	if !s.running.TryLock() {
		return head, errBusy
	}
	defer s.running.Unlock()
	head.Time = s.cfg.Now().UTC().Truncate(time.Second)
	catchUp, cancel := context.WithTimeout(ctx, catchUpTimeout)
	err = s.cfg.Cluster.CatchUp(catchUp)
	cancel()
	if err != nil {
		return head, err
	}
	state, export, err := s.exportState()
	if err != nil {
		return head, err
	}
	defer removeFile(state)
	info, err := state.Stat()
	if err != nil {
		return head, fmt.Errorf("write a snapshot: %w", err)
	}
	// Only a running program can use these, and it would not outlive a restore.
	maps.DeleteFunc(export.Blobs, func(d [32]byte, _ int64) bool { return blob.Digest(d).IsEphemeral() })
	unpin := s.cfg.Blobs.Pin(maps.Clone(export.Blobs)) // addFolders adds to them
	defer unpin()
	missing, err := s.fetchBlobs(ctx, export.Blobs)
	if err != nil {
		return head, err
	}
	var archive *folderArchive
	if s.cfg.Folders != nil {
		defer s.cfg.Folders.Pin(nil)
		if archive, err = s.addFolders(ctx, export, missing); err != nil {
			return head, err
		}
	}
	if archive != nil {
		head.Folders = archive.name.String()
	}
	head.Cluster, head.Term = s.cfg.Cluster.ID(), s.cfg.Cluster.Term()
	head.Node, head.Release, head.Index = s.cfg.Node, s.cfg.Release, export.Index
	head.StateBytes, head.MissingBlobs = info.Size(), len(missing)
	for d, size := range export.Blobs {
		if !missing[d] {
			head.Blobs++
			head.BlobBytes += size
		}
	}
	return head, s.write(ctx, w, head, state, export.Blobs, missing, archive)
}

// exportState writes the state to a temporary file and returns the file, ready to be read.
func (s *Saver) exportState() (*os.File, *fsm.Export, error) {
	if err := s.cfg.Blobs.CheckSpace(s.cfg.State.Size()); err != nil {
		text := fmt.Sprintf("this node is short of disk space: it writes the state to %s before it sends a snapshot; "+
			"free some space there, or ask another node", s.cfg.Dir)
		return nil, nil, fsm.ErrDiskFull.WithMessage(text)
	}
	f, err := os.CreateTemp(s.cfg.Dir, "snapshot-")
	if err != nil {
		return nil, nil, fmt.Errorf("write a snapshot: %w", err)
	}
	export, err := s.cfg.State.Export(f)
	if err == nil {
		_, err = f.Seek(0, io.SeekStart)
	}
	if errors.Is(err, syscall.ENOSPC) || errors.Is(err, syscall.EDQUOT) {
		err = fsm.ErrDiskFull.WithMessage("this node ran out of disk space while it wrote the state to " + s.cfg.Dir)
	}
	if err != nil {
		removeFile(f)
		return nil, nil, err
	}
	return f, export, nil
}

func removeFile(f *os.File) {
	_ = f.Close()
	_ = os.Remove(f.Name()) // if that fails, the next start clears the directory
}

// fetchBlobs fetches the blobs that are not on this node, and returns those that no node has.
func (s *Saver) fetchBlobs(ctx context.Context, blobs map[[32]byte]int64) (missing map[blob.Digest]bool, err error) {
	missing = map[blob.Digest]bool{}
	for d, size := range blobs {
		if s.cfg.Blobs.Has(d) {
			continue
		}
		err := s.cfg.Blobs.Fetch(ctx, d, size)
		switch {
		case err == nil:
		case ctx.Err() != nil, errors.Is(err, fsm.ErrDiskFull):
			return nil, err
		default:
			missing[d] = true
			s.log.Warn("no node has this blob, so it will be missing in the snapshot",
				"blob", blob.Digest(d), "bytes", size, "err", err)
		}
	}
	return missing, nil
}

// write writes the file: header, state, and the blobs in the order of their digests.
func (s *Saver) write(
	ctx context.Context, w io.Writer, head format.Header, state io.Reader,
	blobs map[[32]byte]int64, missing map[blob.Digest]bool, archive *folderArchive,
) error {
	out, err := format.NewWriter(w, head)
	if err != nil {
		return err
	}
	if err := out.State(state); err != nil {
		return err
	}
	digests := slices.SortedFunc(maps.Keys(blobs), func(a, b [32]byte) int { return bytes.Compare(a[:], b[:]) })
	for _, d := range digests {
		if ctx.Err() != nil {
			return context.Cause(ctx)
		}
		switch {
		case missing[d]:
			err = out.Missing(d)
		case archive != nil && d == archive.name:
			err = archive.read(ctx, func(r io.Reader) error { return out.Blob(d, r) })
		default:
			err = s.writeBlob(ctx, out, d, blobs[d])
		}
		if err != nil {
			return err
		}
	}
	return out.Close()
}

func (s *Saver) writeBlob(ctx context.Context, out *format.Writer, d blob.Digest, size int64) error {
	f, err := s.cfg.Blobs.Open(ctx, d, size)
	if err != nil {
		return err
	}
	defer f.Close()
	return out.Blob(d, f)
}
