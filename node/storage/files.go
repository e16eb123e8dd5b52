package storage

import (
	"context"
	"errors"
	"fmt"
	"io"
	"time"

	"pytasks/cluster/blob"
	"pytasks/fsm"
	"pytasks/node/config"
)

const (
	// keepUpload is how long a file is kept after its upload if no task refers to it.
	keepUpload = time.Hour
	// checkSpaceEvery is how many bytes of a file are written between two checks of the free space.
	checkSpaceEvery = 8 << 20
)

// Files stores the files that tasks take and return. They are blobs, and stay in files: no node has a
// whole one in memory.
type Files struct {
	// Quota limits uploads. nil means no limit. Set it before the first upload.
	Quota *Quota

	blobs *Blobs
	queue *fsm.Queue
	state FileState
	max   int64 // of one file, in bytes
}

// FileState is what Files reads of the replicated state.
type FileState interface {
	// FindFile returns the size of a file that a user may refer to, or fsm.ErrNotFound.
	FindFile(digest [32]byte, user string, mayUse func(owner string) bool) (size int64, err error)
	Level() uint32
}

// NewFiles returns the files of a node. max is the size limit for each, in bytes.
func NewFiles(blobs *Blobs, queue *fsm.Queue, state FileState, max int64) *Files {
	return &Files{blobs: blobs, queue: queue, state: state, max: max}
}

// fileTooLargeError refuses a file above the limit.
type fileTooLargeError struct{ limit int64 }

func (e *fileTooLargeError) Code() string { return "too_large" }

func (e *fileTooLargeError) Error() string {
	return "the file is larger than " + config.RoundSize(e.limit) + ", the limit of this node (--max-file)"
}

// Save writes a file of a task to this node's disk. The log may refer to it once a majority has it, see
// Queue.Finish.
func (f *Files) Save(r io.Reader) (*fsm.Blob, error) { return f.save(r, f.blobs.CheckSpace) }

// save writes a file to this node's disk. It calls check before each part, and stops if that returns an error.
func (f *Files) save(r io.Reader, check func(size int64) error) (*fsm.Blob, error) {
	if f.state.Level() < fsm.Level2 {
		return nil, fsm.ErrUpgradeNeeded
	}
	b, err := f.blobs.save(&spaceReader{r: r, check: check}, f.max)
	if errors.Is(err, blob.ErrTooLarge) {
		return nil, &fileTooLargeError{f.max}
	}
	return b, err
}

// Keep keeps a file on this node's disk until release is called, even if nothing refers to it.
func (f *Files) Keep(b *fsm.Blob) (release func()) { return f.blobs.pinRefs([]*fsm.Blob{b}) }

// Upload stores a file on a majority of the voters, and records that the actor in ctx may refer to
// it. The caller has an hour to submit a task with it.
func (f *Files) Upload(ctx context.Context, r io.Reader) (*fsm.Blob, error) {
	if f.Quota != nil {
		counted := &quotaReader{Reader: r, quota: f.Quota, owner: fsm.ActorFrom(ctx).GetUser()}
		defer counted.release()
		r = counted
	}
	disk := f.blobs.cfg.Disk
	b, err := f.save(r, func(size int64) error {
		if disk.Low() || disk.Free()-size < disk.Minimum() {
			return fsm.ErrDiskFull // below the minimum, the cluster would refuse everybody's tasks
		}
		return nil
	})
	if err != nil {
		return nil, err
	}
	defer f.Keep(b)()
	if err := f.blobs.replicateRef(ctx, b); err != nil {
		return nil, err
	}
	if err := f.blobs.cfg.Fault.At("file.commit.before"); err != nil {
		return nil, err
	}
	put := &fsm.FilePut{Blob: b, KeepMs: keepUpload.Milliseconds()}
	_, err = f.queue.Do(ctx, &fsm.Command{Kind: &fsm.Command_FilePut{FilePut: put}})
	return b, err
}

// FindFile returns the size of a file that a user may refer to: they have uploaded it, or a task
// refers to it whose owner mayUse accepts. Otherwise, it returns fsm.ErrNotFound.
func (f *Files) FindFile(
	ctx context.Context, digest [32]byte, user string, mayUse func(owner string) bool,
) (size int64, err error) {
	size, err = f.state.FindFile(digest, user, mayUse)
	if !errors.Is(err, fsm.ErrNotFound) {
		return size, err
	}
	if err := f.blobs.cfg.Cluster.CatchUp(ctx); err != nil { // another node may have received it just now
		return 0, err
	}
	return f.state.FindFile(digest, user, mayUse)
}

// Fetch makes sure that this node has a file.
func (f *Files) Fetch(ctx context.Context, b *fsm.Blob) error {
	d, err := Digest(b.Digest)
	if err != nil {
		return err
	}
	return f.blobs.Fetch(ctx, d, b.Size)
}

// OpenFile opens a file after verifying its content. It returns fsm.ErrNoBlob if no reachable node
// has it.
func (f *Files) OpenFile(ctx context.Context, b *fsm.Blob) (io.ReadSeekCloser, error) {
	file, err := f.blobs.openRef(ctx, b)
	if err != nil {
		return nil, err // not file: a nil *os.File is not a nil io.ReadSeekCloser
	}
	return file, nil
}

// spaceReader fails with fsm.ErrDiskFull when there is too little space for what it reads.
type spaceReader struct {
	r       io.Reader
	check   func(size int64) error
	checked int64 // how many more bytes can be read before the next check
}

func (s *spaceReader) Read(p []byte) (int, error) {
	if s.checked <= 0 {
		if err := s.check(checkSpaceEvery); err != nil {
			return 0, fmt.Errorf("store a file: %w", err)
		}
		s.checked = checkSpaceEvery
	}
	n, err := s.r.Read(p)
	s.checked -= int64(n)
	return n, err
}
