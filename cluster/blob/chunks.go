package blob

import (
	"context"
	"fmt"
	"io"
	"sync"
	"time"

	"pytasks/cluster/rpc"
)

const (
	// maxWindow is how many chunks of one blob can be on their way. It allows 300 MB/s with a round trip of 50 ms.
	maxWindow = 16
	// maxAhead is how many chunks all readers of a Window can ask for beyond the one that each needs next.
	maxAhead = 48
	// queueTime is how long a chunk should take at most. Heartbeats share the connection, and wait behind the chunks.
	queueTime = 500 * time.Millisecond
)

// Window limits the memory of the transfers that share it. The zero value is ready to use.
type Window struct {
	mu    sync.Mutex
	ahead int // guarded by mu
}

// add counts n more chunks. It returns false and counts nothing if that would be more than maxAhead.
func (w *Window) add(n int) bool {
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.ahead+n > maxAhead {
		return false
	}
	w.ahead += n
	return true
}

// ReadChunk returns the answer of another node to "blob.read".
type ReadChunk func(ctx context.Context, offset int64) ([]byte, error)

// ChunkReader reads a blob from another node. It asks for as many chunks at once as the line carries in queueTime.
type ChunkReader struct {
	shared *Window
	start  func(c *askedChunk)
	stop   func()

	next, size  int64 // next is the offset of the first chunk that it has not asked for
	window      int
	mayEndEarly bool          // size is only a limit
	asked       []*askedChunk // in order; all but the first count in shared
	last, rest  []byte        // the latest chunk, and what Read has not returned of it
}

// askedChunk is a call for a chunk.
type askedChunk struct {
	offset int64
	done   chan struct{} // closed when the other fields are set
	data   []byte
	took   time.Duration
	err    error
}

// Reader returns the bytes of a blob from offset to size. The caller must close it.
func (w *Window) Reader(ctx context.Context, offset, size int64, read ReadChunk) *ChunkReader {
	ctx, cancel := context.WithCancel(ctx)
	var calls sync.WaitGroup
	start := func(c *askedChunk) {
		calls.Go(func() {
			began := time.Now()
			c.data, c.err = read(ctx, c.offset)
			c.took = time.Since(began)
			close(c.done)
		})
	}
	stop := func() { cancel(); calls.Wait() }
	return &ChunkReader{shared: w, start: start, stop: stop, next: offset, size: size, window: 1}
}

// ask fills the window.
func (r *ChunkReader) ask() {
	for r.next < r.size && len(r.asked) < r.window && (len(r.asked) == 0 || r.shared.add(1)) {
		c := &askedChunk{offset: r.next, done: make(chan struct{})}
		r.asked, r.next = append(r.asked, c), r.next+chunk
		r.start(c)
	}
}

// nextChunk returns the next chunk, which is valid until the next call. The error is ErrDigest if the blob ends too
// early, and io.EOF at its end.
func (r *ChunkReader) nextChunk() ([]byte, error) {
	rpc.Recycle(r.last)
	r.last = nil
	if r.ask(); len(r.asked) == 0 {
		return nil, io.EOF
	}
	c := r.asked[0]
	<-c.done
	if c.err != nil {
		return nil, c.err
	}
	if got := int64(len(c.data)); got < min(chunk, r.size-c.offset) && !r.mayEndEarly {
		return nil, fmt.Errorf("the blob ends after %d of %d bytes: %w", c.offset+got, r.size, ErrDigest)
	}
	if r.asked[0], r.asked = nil, r.asked[1:]; len(r.asked) > 0 {
		r.shared.add(-1)
	}
	fits := time.Duration(len(r.asked)+1) * queueTime / max(c.took, time.Millisecond)
	r.window, r.last = int(min(max(fits, 1), maxWindow)), c.data
	r.ask() // before the caller spends time on this chunk
	return c.data, nil
}

// Read implements io.Reader.
func (r *ChunkReader) Read(p []byte) (n int, err error) {
	if len(r.rest) == 0 {
		r.rest, err = r.nextChunk()
	}
	n = copy(p, r.rest)
	r.rest = r.rest[n:]
	return n, err
}

// Close ends the calls that are still running. It is safe to call twice.
func (r *ChunkReader) Close() {
	r.stop()
	r.shared.add(-max(0, len(r.asked)-1))
	r.asked, r.next = nil, r.size
}

const (
	// keepPartial is how long the beginning of a blob waits for its transfer to continue.
	keepPartial = 2 * time.Minute
	// maxPartials is for how many blobs a node keeps one.
	maxPartials = 32
)

// partial is the beginning of a blob.
type partial struct {
	*writer
	expiry *time.Timer // set while it is in partials
}

// partials has what interrupted transfers have received. The zero value has none.
type partials struct {
	mu   sync.Mutex
	kept map[Digest]*partial // guarded by mu
}

// take removes the beginning of a blob and returns it, or nil.
func (ps *partials) take(d Digest) *partial {
	ps.mu.Lock()
	defer ps.mu.Unlock()
	p := ps.kept[d]
	if p != nil {
		p.expiry.Stop()
		delete(ps.kept, d)
	}
	return p
}

// sizeOf returns how many bytes of a blob it has.
func (ps *partials) sizeOf(d Digest) int64 {
	ps.mu.Lock()
	defer ps.mu.Unlock()
	if p := ps.kept[d]; p != nil {
		return p.size
	}
	return 0
}

// keep holds the beginning of a blob for a while. It returns false if there are too many.
func (ps *partials) keep(d Digest, p *partial) bool {
	ps.mu.Lock()
	defer ps.mu.Unlock()
	if len(ps.kept) >= maxPartials {
		return false
	}
	if ps.kept == nil {
		ps.kept = map[Digest]*partial{}
	}
	ps.kept[d] = p
	p.expiry = time.AfterFunc(keepPartial, func() {
		if p := ps.take(d); p != nil {
			p.discard()
		}
	})
	return true
}
