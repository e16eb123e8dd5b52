package storage

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"sync"
	"time"

	"pytasks/cluster/blob"
	"pytasks/fsm"
	"pytasks/node/config"
	"pytasks/taskpacks"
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
	// Flag is the option that has set the size limit, for errors. "" means --max-file. Set it likewise.
	Flag string

	blobs *Blobs
	queue *fsm.Queue
	state FileState
	limit *func() int64 // a pointer, because Files was released as a type that == can compare
}

// FileState is what Files reads of the replicated state.
type FileState interface {
	// FindFile returns the size of a file that a user may refer to, or fsm.ErrNotFound.
	FindFile(digest [32]byte, user string, mayUse func(owner string) bool) (size int64, err error)
	Level() uint32
}

// NewFiles returns the files of a node. max is the size limit for each, in bytes.
func NewFiles(blobs *Blobs, queue *fsm.Queue, state FileState, max int64) *Files {
	return &Files{blobs: blobs, queue: queue, state: state, limit: new(func() int64 { return max })}
}

// FollowLimit replaces the size limit with one that can change, in bytes. Call it before the first file is stored.
func (f *Files) FollowLimit(limit func() int64) { f.limit = &limit }

func (f *Files) maxSize() int64 { return (*f.limit)() }

// refusal is an error with a code for the API.
type refusal struct{ code, message string }

func (e *refusal) Code() string  { return e.code }
func (e *refusal) Error() string { return e.message }

// tooLarge refuses a file above the limit.
func (f *Files) tooLarge() error {
	limit, flag := config.RoundSize(f.maxSize()), cmp.Or(f.Flag, "--max-file")
	return &refusal{"too_large", "the file is larger than " + limit + ", the limit of this node (" + flag + ")"}
}

// Save writes a file of a task to this node's disk. The log may refer to it once a majority has it, see
// Queue.Finish. r may be a taskpacks.Ephemeral.
func (f *Files) Save(r io.Reader) (*fsm.Blob, error) {
	f.blobs.awaitSweep()
	sink, r := f.sinkFor(r)
	if file, ok := r.(movable); ok && f.state.Level() >= fsm.Level2 && f.blobs.CheckSpace(0) == nil {
		b, err := refOf(sink.Adopt(file.MoveTo, f.maxSize()))
		if !errors.Is(err, blob.ErrNotMoved) {
			return b, f.explainSize(err)
		}
	}
	return f.save(sink, r, f.blobs.CheckSpace)
}

// SaveFile is Files.Save for another store. limit is the node's limit for a file, in bytes. SaveFile calls check before
// it takes more space, and stops if that returns an error.
func SaveFile(store *blob.Store, r io.Reader, limit int64, check func(size int64) error) (*fsm.Blob, error) {
	explain, sink := NewFiles(nil, nil, nil, limit).explainSize, blob.Sink(store)
	if marked, ok := r.(taskpacks.Ephemeral); ok {
		sink, r = store.HashedEphemeral("", marked.Sum), marked.Reader // the log says who holds it
	}
	if file, ok := r.(movable); ok && check(0) == nil {
		if b, err := refOf(sink.Adopt(file.MoveTo, limit)); !errors.Is(err, blob.ErrNotMoved) {
			return b, explain(err)
		}
	}
	b, err := refOf(sink.Put(&spaceReader{r: r, check: check}, limit))
	return b, explain(err)
}

// movable is a file that the node may take instead of copying it.
type movable interface {
	// MoveTo gives the file a new name, and makes sure that its writer can no longer change it. If that
	// fails, the content can still be read.
	MoveTo(path string) error
}

// save writes a file to this node's disk. It calls check before each part, and stops if that returns an error.
func (f *Files) save(sink blob.Sink, r io.Reader, check func(size int64) error) (*fsm.Blob, error) {
	if f.state.Level() < fsm.Level2 {
		return nil, fsm.ErrUpgradeNeeded
	}
	b, err := refOf(sink.Put(&spaceReader{r: r, check: check}, f.maxSize()))
	return b, f.explainSize(err)
}

// explainSize replaces blob.ErrTooLarge with an error that names the limit.
func (f *Files) explainSize(err error) error {
	if errors.Is(err, blob.ErrTooLarge) {
		return f.tooLarge()
	}
	return err
}

// Keep keeps a file on this node's disk until release is called, even if nothing refers to it.
func (f *Files) Keep(b *fsm.Blob) (release func()) { return f.blobs.pinRefs([]*fsm.Blob{b}) }

// Upload stores a file on a majority of the voters, and records that the actor in ctx may refer to
// it. The caller has an hour to submit a task with it. If r is a taskpacks.Ephemeral, only this node may get it.
func (f *Files) Upload(ctx context.Context, r io.Reader) (*fsm.Blob, error) {
	sink, r := f.sinkFor(r)
	if blob.IsToRead(ctx) { // the other nodes must learn that from Replicate
		sink = f.blobs.store
	}
	if f.Quota != nil {
		counted := &quotaReader{Reader: r, quota: f.Quota, owner: fsm.ActorFrom(ctx).GetUser()}
		defer counted.release()
		r = counted
	}
	disk := f.blobs.cfg.Disk
	b, err := f.save(sink, r, func(size int64) error {
		if disk.Low() {
			return fsm.ErrDiskFull
		}
		return disk.Reserve(ctx, size, disk.Minimum()) // below that, the cluster would refuse everybody's tasks
	})
	if err != nil {
		return nil, err
	}
	defer f.Keep(b)()
	f.blobs.used.forget(fsm.ActorFrom(ctx).GetUser(), blob.Digest(b.Digest))
	if b.IsEphemeral() {
		err = f.blobs.cfg.Fault.At("value.commit.before")
	} else if err = f.blobs.replicateRef(ctx, b); err == nil {
		err = f.blobs.cfg.Fault.At("file.commit.before")
	}
	if err != nil {
		return nil, err
	}
	return b, f.Renew(ctx, b)
}

// Renew lets the actor in ctx refer to a stored file for an hour from now. The caller must check that it is theirs.
func (f *Files) Renew(ctx context.Context, b *fsm.Blob) error {
	put := &fsm.FilePut{Blob: b, KeepMs: keepUpload.Milliseconds()}
	if f.state.Level() >= fsm.Level3 {
		put.NodeId = f.blobs.cfg.NodeID
	}
	_, err := f.queue.Do(ctx, &fsm.Command{Kind: &fsm.Command_FilePut{FilePut: put}})
	return err
}

// FindFile returns the size of a file that a user may refer to: they have uploaded it, or a task
// refers to it whose owner mayUse accepts. Otherwise, it returns fsm.ErrNotFound.
func (f *Files) FindFile(
	ctx context.Context, digest [32]byte, user string, mayUse func(owner string) bool,
) (size int64, err error) {
	f.blobs.used.forget(user, digest)
	size, err = f.state.FindFile(digest, user, mayUse)
	if !errors.Is(err, fsm.ErrNotFound) {
		return size, err
	}
	if err := f.blobs.cfg.Cluster.CatchUp(ctx); err != nil { // another node may have received it just now
		return 0, err
	}
	return f.state.FindFile(digest, user, mayUse)
}

// Fetch makes sure that this node has a file. The error may be fsm.ErrValueLost.
func (f *Files) Fetch(ctx context.Context, b *fsm.Blob) error {
	if b.IsEphemeral() {
		return f.blobs.fetchEphemeral(ctx, b)
	}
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
	return storedFile{file, f.blobs.store}, nil
}

// Linkable returns an open blob that a worker can get without a copy.
func Linkable(f *os.File) io.ReadSeekCloser { return storedFile{f, new(blob.Store)} }

// LinkableIn is Linkable for a blob of a store, which then need not check it again.
func LinkableIn(store *blob.Store, f *os.File) io.ReadSeekCloser { return storedFile{f, store} }

// storedFile is an open blob.
type storedFile struct {
	*os.File
	store *blob.Store
}

// LinkTo creates a hard link to the blob, which keeps the content if the blob is removed. Everybody who
// can reach the link can read it. The folder of the blobs is closed to other users.
func (f storedFile) LinkTo(path string) error { return f.store.Link(f.File, path) }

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

// CheckSize returns the error with which Upload would refuse a file of this size, or nil. It lets the API refuse
// a file before it is sent: see httpapi.FileSizeChecker.
func (f *Files) CheckSize(size int64) error {
	if size > f.maxSize() {
		return f.tooLarge()
	}
	return nil
}

// Quota limits the files that users upload. It counts what the state knows, and the uploads that this node
// is receiving. Those on other nodes count once they are complete.
type Quota struct {
	// TasksHaveFiles is fsm.State.TasksHaveFiles. nil means never. Set it before the first upload.
	TasksHaveFiles func(owner string) bool

	// Limits returns the quota for each user and for all, in bytes. Replace it likewise, if they change.
	Limits func() (perUser, total int64)

	uploaded func(owner string) (own, total int64)

	mu        sync.Mutex
	receiving map[string]int64 // bytes by user; guarded by mu
	sum       int64            // of receiving; guarded by mu
}

// NewQuota returns a quota of perUser bytes for each user, and total bytes for all. uploaded is
// fsm.State.Uploaded.
func NewQuota(perUser, total int64, uploaded func(owner string) (own, total int64)) *Quota {
	limits := func() (int64, int64) { return perUser, total }
	return &Quota{Limits: limits, uploaded: uploaded, receiving: map[string]int64{}}
}

// quotaError refuses an upload. Clients do not repeat it: there may be no room for an hour or longer.
type quotaError struct{ message, flag string }

func (e *quotaError) Code() string  { return "upload_quota" }
func (e *quotaError) Error() string { return e.message }

func exceeded(whose string, limit int64, flag string) error {
	return &quotaError{fmt.Sprintf("With this file, %s would exceed the quota of %s (%s). A file counts for an hour "+
		"after its upload, and while an unfinished task refers to it. Try again later, or ask for a higher quota.",
		whose, config.RoundSize(limit), flag), flag}
}

// reserve adds bytes to those that this node receives from a user, or removes some if n is negative. It
// returns an error if they are more than the quota allows, but counts them anyway.
func (q *Quota) reserve(owner string, n int64) error {
	own, total := q.uploaded(owner)
	q.mu.Lock()
	defer q.mu.Unlock()
	q.sum += n
	if q.receiving[owner] += n; q.receiving[owner] == 0 {
		delete(q.receiving, owner)
	}
	return q.exceededBy(owner, own, total)
}

// check returns the error that reserve would return.
func (q *Quota) check(owner string, n int64) error {
	own, total := q.uploaded(owner)
	q.mu.Lock()
	defer q.mu.Unlock()
	return q.exceededBy(owner, own+n, total+n)
}

// exceededBy returns an error if some bytes do not fit beside those that this node receives. mu is held.
func (q *Quota) exceededBy(owner string, own, total int64) error {
	switch perUser, all := q.Limits(); {
	case own+q.receiving[owner] > perUser:
		return exceeded("your uploads", perUser, "--max-user-upload-bytes")
	case total+q.sum > all:
		return exceeded("the uploads of all users", all, "--max-upload-bytes")
	}
	return nil
}

// quotaReader reads one upload, and fails as soon as it exceeds a Quota.
type quotaReader struct {
	io.Reader
	quota          *Quota
	owner          string
	read, reserved int64 // bytes
}

func (r *quotaReader) Read(p []byte) (int, error) {
	n, err := r.Reader.Read(p)
	r.read += int64(n)
	more := max(r.read, fsm.MinUploadSize) - r.reserved
	r.reserved += more
	if refused := r.quota.reserve(r.owner, more); refused != nil {
		return 0, refused
	}
	return n, err
}

// release ends the upload. If it has succeeded, the state counts it.
func (r *quotaReader) release() { _ = r.quota.reserve(r.owner, -r.reserved) }
