package tasks

import (
	"bufio"
	"context"
	"encoding/binary"
	"errors"
	"io"
	"net/http"
	"strconv"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/sync/errgroup"

	"pytasks/fsm"
	"pytasks/httpapi/internal/problem"
	"pytasks/httpapi/internal/rest"
	"pytasks/httpapi/wire"
	"pytasks/taskpacks"
)

// This file saves a distant client time: many files share a request, and an upload can continue in another one.

const (
	// maxBatchFiles limits the files of a batch, and maxBatchBytes their size together.
	maxBatchFiles, maxBatchBytes = 256, 16 << 20
	// sizeLen is the length of the size before each file of a batch.
	sizeLen = 8
	// parallelFiles is how many files of a batch are replicated, committed or fetched at once.
	parallelFiles = 32
)

// spareChecker is an optional part of Files. Without it, a batch is refused only when it exceeds the quota.
type spareChecker interface {
	// HasPlenty reports whether size bytes leave much room in the quota of the actor in ctx, and on the disk.
	HasPlenty(ctx context.Context, size int64) bool
}

// uploadBatch is POST /files/batch. Each file is stored and counted as if it had come alone.
func (a *API) uploadBatch(c *rest.Call) (any, error) {
	if c.TokenProblem != nil {
		return nil, c.RefuseUpload(c.TokenProblem)
	}
	left := c.Request.ContentLength
	if left < 0 || left > maxBatchBytes+maxBatchFiles*sizeLen {
		return nil, c.RefuseUpload(problem.Newf(wire.CodeTooLarge,
			"A batch needs a Content-Length, and can have %d MiB. Send larger files with POST /files.", maxBatchBytes>>20))
	}
	g, ctx := errgroup.WithContext(c.WithActor(c.Request.Context()))
	g.SetLimit(parallelFiles)
	if files, ok := a.Files.(spareChecker); ok && !files.HasPlenty(ctx, left) {
		return nil, c.RefuseUpload(problem.New(wire.CodeUploadQuota,
			"There is little room for uploads. Send the files one by one with POST /files."))
	}
	body, count := bufio.NewReaderSize(c.BeginUpload(), 64<<10), 0
	_, mark := markFor(taskpacks.CleanMediaType(c.Request.Header.Get("Content-Type"), ""))
	var stored [maxBatchFiles]wire.File
	var err error
	for ; left > 0 && err == nil && ctx.Err() == nil; count++ {
		var size int64
		if left -= sizeLen; left >= 0 {
			if err = binary.Read(body, binary.BigEndian, &size); err != nil {
				break
			}
		}
		if size < 0 || size > left || count == maxBatchFiles {
			err = problem.Newf(wire.CodeBadRequest,
				"Send up to %d files, each after its size as a big-endian number of 8 bytes.", maxBatchFiles)
			break
		}
		left -= size
		content, feed := io.Pipe()
		view := &stored[count]
		g.Go(func() error {
			b, err := a.Files.Upload(ctx, mark(content))
			if content.CloseWithError(err); err == nil {
				*view = newFileView(&fsm.File{Blob: b, Name: "file", Type: "application/octet-stream"})
			}
			return err
		})
		_, err = io.CopyN(feed, body, size)
		feed.CloseWithError(err)
	}
	if failed := g.Wait(); failed != nil {
		err = failed
	}
	if p, ok := errors.AsType[*problem.Problem](err); ok {
		return nil, p
	}
	if err != nil {
		return nil, problem.OfChange(err, sendAgain)
	}
	return wire.FileBatch{Files: stored[:count]}, nil
}

// readBatch is POST /files/read. It leaves out what it cannot send, because GET /files/:sha256 says why.
func (a *API) readBatch(c *rest.Call, body *wire.FilesToRead) (any, error) {
	if len(body.Files) == 0 || len(body.Files) > maxBatchFiles {
		return nil, problem.Newf(wire.CodeBadRequest, "Ask for 1 to %d files.", maxBatchFiles)
	}
	ctx, cancel := c.ContextFor(maxBatchBytes)
	defer cancel()
	rules, room := a.Rules.For(&c.Sender), int64(maxBatchBytes)
	sizes, contents := make([]int64, len(body.Files)), make([]io.ReadCloser, len(body.Files))
	var g errgroup.Group
	g.SetLimit(parallelFiles)
	for i, text := range body.Files {
		sizes[i] = -1
		digest, ok := (&taskpacks.File{Digest: text}).SHA256()
		if !ok {
			continue
		}
		size, p := rules.FindFile(ctx, digest)
		if p != nil || size > room {
			continue
		}
		room -= size
		g.Go(func() error {
			if content, err := a.open(ctx, &fsm.Blob{Digest: digest[:], Size: size}, http.Header{}); err == nil {
				sizes[i], contents[i] = size, content
			}
			return nil
		})
	}
	_ = g.Wait()
	c.Header().Set("Content-Length", strconv.FormatInt(lengthOfBatch(sizes), 10))
	c.ExtendDeadline(minSendTime + time.Duration((maxBatchBytes-room)>>16)*time.Second)
	c.BeginAnswer(http.StatusOK, rest.TypeBinary)
	var err error
	for i, content := range contents {
		if err == nil {
			err = binary.Write(c, binary.BigEndian, sizes[i])
		}
		if content != nil {
			if err == nil {
				_, err = io.CopyN(c, content, sizes[i])
			}
			content.Close()
		}
	}
	return nil, nil // after an error, the client gets less than the Content-Length
}

func lengthOfBatch(sizes []int64) (length int64) {
	for _, size := range sizes {
		length += sizeLen + max(size, 0)
	}
	return length
}

const (
	// uploadHeader has the id under which an upload can continue.
	uploadHeader = "Pytasks-Upload"
	maxUploadID  = 64
	// awaitRest is how long an upload waits for its next bytes. It counts against the quota in that time.
	awaitRest = 2 * time.Minute
	// maxOpenUploads is how many uploads of one user can continue. Further ones are ordinary uploads.
	maxOpenUploads = 16
)

var errAbandoned = problem.New(wire.CodeBadRequest, "The rest of the file did not arrive. "+sendAgain)

// openUpload is a call of Files.Upload that outlasts its request. Several requests can feed it at once, because a
// client may notice a broken connection long before the node does.
type openUpload struct {
	file     fsm.File // Blob is set before done is closed
	err      error    // the same
	done     chan struct{}
	size     int64
	received atomic.Int64 // changed only with mu

	mu   sync.Mutex // held while bytes go into pipe
	pipe *io.PipeWriter
	idle *time.Timer
}

// openUploads has the uploads that can continue on this node. The zero value has none.
type openUploads struct {
	mu     sync.Mutex
	byUser map[string]map[string]*openUpload // by their ids; guarded by mu
}

// add returns false if the id is in use, or the user has too many.
func (o *openUploads) add(user, id string, u *openUpload) bool {
	o.mu.Lock()
	defer o.mu.Unlock()
	if o.byUser[user][id] != nil || len(o.byUser[user]) >= maxOpenUploads {
		return false
	}
	if o.byUser == nil {
		o.byUser = map[string]map[string]*openUpload{}
	}
	if o.byUser[user] == nil {
		o.byUser[user] = map[string]*openUpload{}
	}
	o.byUser[user][id] = u
	return true
}

func (o *openUploads) remove(user, id string) {
	o.mu.Lock()
	defer o.mu.Unlock()
	if delete(o.byUser[user], id); len(o.byUser[user]) == 0 {
		delete(o.byUser, user)
	}
}

// of returns the upload in the path of a request.
func (o *openUploads) of(c *rest.Call) (*openUpload, error) {
	if c.TokenProblem != nil {
		return nil, c.TokenProblem
	}
	o.mu.Lock()
	defer o.mu.Unlock()
	if u := o.byUser[c.Caller.Sub][c.Param("id")]; u != nil {
		return u, nil
	}
	return nil, problem.New(wire.CodeNotFound, "This node is not waiting for the rest of this upload. "+sendAgain)
}

// store stores the body of POST /files.
func (a *API) store(c *rest.Call, name, mediaType string, mark marker) (*fsm.Blob, error) {
	user, id := c.Caller.Sub, c.Request.Header.Get(uploadHeader)
	content, pipe := io.Pipe()
	u := &openUpload{
		file: fsm.File{Name: name, Type: mediaType}, size: c.Request.ContentLength, done: make(chan struct{}), pipe: pipe,
	}
	u.idle = time.AfterFunc(awaitRest, func() { pipe.CloseWithError(errAbandoned) })
	if id == "" || len(id) > maxUploadID || u.size <= 0 || !a.uploads.add(user, id, u) {
		u.idle.Stop()
		return a.Files.Upload(c.WithActor(c.Request.Context()), mark(c.BeginUpload()))
	}
	ctx := c.WithActor(context.Background())
	go func() { // ends when nothing has arrived for awaitRest
		u.file.Blob, u.err = a.Files.Upload(ctx, mark(content))
		content.Close()
		a.uploads.remove(user, id)
		close(u.done)
	}()
	return u.feed(c.BeginUpload(), 0)
}

// feed passes on the bytes of the file from offset, apart from those that have arrived before. Then it waits until the
// file is stored.
func (u *openUpload) feed(body io.Reader, offset int64) (*fsm.Blob, error) {
	buf := make([]byte, 256<<10)
	for offset < u.size {
		n, err := body.Read(buf)
		if u.write(buf[:n], offset) != nil {
			break
		}
		if offset += int64(n); err != nil && offset < u.size {
			return nil, err
		}
	}
	<-u.done
	return u.file.Blob, u.err
}

func (u *openUpload) write(p []byte, offset int64) error {
	u.mu.Lock()
	defer u.mu.Unlock()
	known := u.received.Load() - offset
	if known >= int64(len(p)) {
		return nil
	}
	u.idle.Stop() // the store may wait for space
	n, err := u.pipe.Write(p[known:])
	if u.received.Add(int64(n)) == u.size {
		u.pipe.Close()
	} else if err == nil {
		u.idle.Reset(awaitRest)
	}
	return err
}

// uploadState is GET /uploads/:id.
func (a *API) uploadState(c *rest.Call) (any, error) {
	u, err := a.uploads.of(c)
	if err != nil {
		return nil, err
	}
	return wire.Upload{Received: u.received.Load(), Size: u.size}, nil
}

// continueUpload is POST /uploads/:id. Its body is the end of the file.
func (a *API) continueUpload(c *rest.Call) (any, error) {
	u, err := a.uploads.of(c)
	if err != nil {
		return nil, c.RefuseUpload(err)
	}
	length, received := c.Request.ContentLength, u.received.Load()
	if length < u.size-received || length > u.size {
		return nil, c.RefuseUpload(problem.Newf(wire.CodeBadRequest,
			"Send the last %d bytes of the file, with a Content-Length.", u.size-received))
	}
	b, err := u.feed(c.BeginUpload(), u.size-length)
	return uploaded(&fsm.File{Blob: b, Name: u.file.Name, Type: u.file.Type}, err, u.file.Type == taskpacks.ValueType)
}
