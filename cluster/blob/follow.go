package blob

import (
	"cmp"
	"context"
	"crypto/rand"
	"encoding/binary"
	"encoding/json"
	"errors"
	"fmt"
	"hash/crc32"
	"os"
	"sync"

	"pytasks/cluster/internal/loops"
)

// This file copies a blob while it is still being received or hashed. It has no name yet, so other nodes read it under a
// random one, and its trailer tells them the real one. Replicate does whatever has failed here.

const (
	// methodFollow takes a followRequest, and returns when the called node has the blob. Nodes before level 5 lack it.
	methodFollow = "blob.follow"
	// minFollowed is the size from which a copy starts early, in bytes.
	minFollowed = 4 << 20
	// trailerOffset is where methodRead finds the trailer. Nodes before level 5 find no bytes there.
	trailerOffset = 1 << 40
	// checkSpaceEvery is how many bytes a follower writes between two checks of the free space.
	checkSpaceEvery = 8 * chunk
)

var errAbandoned = errors.New("the blob was not completed")

type followRequest struct {
	Name  Digest
	Limit int64 // in bytes
}

// trailer is what a node knows about a blob when it has read all bytes.
type trailer struct {
	name Digest
	crc  uint32
}

func (t trailer) encode() []byte { return binary.BigEndian.AppendUint32(t.name[:], t.crc) }

// readTrailer returns nil if the other node does not know it.
func readTrailer(ctx context.Context, read ReadChunk) *trailer {
	answer, err := read(ctx, trailerOffset)
	if err != nil || len(answer) != len(Digest{})+crc32.Size {
		return nil
	}
	return &trailer{Digest(answer), binary.BigEndian.Uint32(answer[len(Digest{}):])}
}

// growing is a blob whose writer has not finished. Only that writer calls grow and end, which do nothing on nil.
type growing struct {
	path  string // of the unfinished file
	total int64  // the size that the blob will have; 0 means that it is not known

	// These are nil unless the blob is new on this node.
	start  func()                   // makes other nodes follow; nil afterwards
	copies map[string]chan struct{} // by the id of a node: closed when its copy is no longer under way

	mu      sync.Mutex
	size    int64         // guarded by mu, like the rest
	isEnded bool          // size is final
	trailer *trailer      // nil if it was abandoned
	changed chan struct{} // closed and replaced after each change
}

func (g *growing) change(f func()) {
	g.mu.Lock()
	defer g.mu.Unlock()
	f()
	close(g.changed)
	g.changed = make(chan struct{})
}

func (g *growing) grow(size int64) {
	if g == nil {
		return
	}
	g.change(func() { g.size = max(g.size, size) })
	if start := g.start; start != nil && size >= minFollowed {
		g.start = nil
		start()
	}
}

func (g *growing) end(t *trailer) {
	if g != nil {
		g.change(func() { g.isEnded, g.trailer = true, cmp.Or(g.trailer, t) })
	}
}

// await waits until the file has size bytes, or all that it will get.
func (g *growing) await(ctx context.Context, size int64) (*trailer, error) {
	for {
		g.mu.Lock()
		has, isEnded, t, changed := g.size, g.isEnded, g.trailer, g.changed
		g.mu.Unlock()
		switch {
		case isEnded && t == nil:
			return nil, errAbandoned
		case isEnded || has >= size:
			return t, nil
		}
		if !loops.Wait(ctx, changed) {
			return nil, context.Cause(ctx)
		}
	}
}

// open waits until a blob has the chunk at an offset, and opens it, finished or not.
func (g *growing) open(ctx context.Context, s *Store, offset int64) (*os.File, *trailer, error) {
	t, err := g.await(ctx, min(offset+chunk, cmp.Or(g.total, offset+chunk)))
	if err != nil {
		return nil, nil, err
	}
	f, err := os.Open(g.path)
	if err != nil { // the file has got its name, or was discarded
		if t, err = g.await(ctx, trailerOffset); err == nil {
			f, err = s.open(t.name)
		}
	}
	return f, t, err
}

// Spreading returns a Sink whose large blobs other nodes copy while they are stored. They form a line, so this node
// sends the bytes once, whatever the last argument says. Call Replicate afterwards.
func (r *Replicator) Spreading(ids []string, _ bool) Sink {
	return sink{r.Store, func(w *writer) {
		r.lead(w, ids)
		if info, err := w.file.Stat(); err == nil && info.Size() <= w.limit {
			w.growing.grow(info.Size()) // an adopted file has all its bytes
		}
	}}
}

// lead makes nodes follow a writer once it is large.
func (r *Replicator) lead(w *writer, ids []string) {
	if len(ids) == 0 {
		return
	}
	g := &growing{path: w.file.Name(), changed: make(chan struct{}), copies: map[string]chan struct{}{}}
	w.growing, g.start = g, func() {
		request := followRequest{Limit: w.limit}
		rand.Read(request.Name[:])
		for _, id := range ids {
			g.copies[id] = make(chan struct{})
		}
		body, _ := json.Marshal(request) // cannot fail
		r.growing.Store(request.Name, g)
		var calls sync.WaitGroup
		for _, id := range ids {
			calls.Go(func() { // ends with the writer's last byte, or with the connection
				defer close(g.copies[id])
				_, _ = r.Call(context.Background(), id, methodFollow, body)
			})
		}
		go func() {
			calls.Wait()
			r.growing.Delete(request.Name)
		}()
	}
}

// awaitEarlyCopy waits while a node follows a blob.
func (r *Replicator) awaitEarlyCopy(ctx context.Context, d Digest, id string) {
	for _, value := range r.growing.Range {
		g := value.(*growing)
		g.mu.Lock()
		isSame := g.trailer != nil && g.trailer.name == d
		g.mu.Unlock()
		if isSame && g.copies[id] != nil {
			loops.Wait(ctx, g.copies[id])
		}
	}
}

func (r *Replicator) handleFollow(ctx context.Context, from string, body []byte) ([]byte, error) {
	var request followRequest
	if err := json.Unmarshal(body, &request); err != nil {
		return nil, fmt.Errorf("decode the request to follow a blob: %w", err)
	}
	w, err := r.Store.create(request.Limit)
	if err != nil {
		return nil, err
	}
	defer w.discard()
	w.sum, w.out = nil, uncached(w.file)
	line, _, leave := r.join(request.Name, w, from, 0)
	defer leave()

	// From the moment that the name is known, others on this node wait for this transfer instead of starting one.
	ctx, cancel := context.WithCancel(ctx)
	read, named, release := r.readFrom(from, request.Name), make(chan struct{}), func() {}
	var t *trailer
	go func() {
		defer close(named)
		if t = readTrailer(ctx, read); t != nil {
			_, release = r.claim(t.name, nil)
		}
	}()
	defer func() { cancel(); <-named; release() }()

	chunks := r.window.Reader(ctx, 0, min(w.limit, trailerOffset), line)
	chunks.mayEndEarly = true
	err = r.copyRest(w, chunks)
	chunks.Close() // it has asked for chunks past the end, which count in the window
	if err != nil {
		return nil, err
	}
	if <-named; t == nil {
		return nil, errAbandoned
	}
	w.wantCRC = &t.crc
	return nil, w.commit(t.name)
}
