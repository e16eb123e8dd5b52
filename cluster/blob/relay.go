package blob

import (
	"bytes"
	"context"
	"crypto/sha256"
	"io"
	"os"
	"sync"
	"sync/atomic"
	"time"
)

// This file moves blobs through lines, and checks what has come from invited nodes.

const (
	// sumOffset is where methodRead finds the SHA-256 of a blob. Only a node that has referred the caller is asked.
	sumOffset = trailerOffset - 1
	// probeAhead is how many chunks RouteConfig.Ahead is beyond the last one that was asked for.
	probeAhead = 8
)

// join returns a reader for the line of an origin. What w gets is available to the followers until leave is called.
// size is 0 for an early copy, whose end is not known.
func (r *Replicator) join(d Digest, w *writer, origin string, size int64) (read ReadChunk, _ *Route, leave func()) {
	g := &growing{path: w.file.Name(), total: size, size: w.size, changed: make(chan struct{})}
	w.growing = g
	r.growing.Store(d, g)
	var asked atomic.Int64 // the latest offset
	route := NewRoute(RouteConfig{
		Origin: origin, Call: r.Call, Method: methodRead, Serve: r.handleRead, Content: d[:], Size: w.limit, Direct: r.Direct,
		Ahead: func() []byte { return readRequest(d, min(asked.Load()+probeAhead*chunk, w.limit-chunk)) },
	})
	read = func(ctx context.Context, offset int64) (data []byte, err error) {
		asked.Store(offset)
		err = route.Read(ctx, readRequest(d, offset), func(answer []byte) bool {
			data = answer
			return size == 0 || int64(len(answer)) == min(chunk, size-offset)
		})
		return data, err
	}
	return read, route, func() {
		g.end(nil)
		route.Close()
		// The followers of an early copy know only its random name, and may be behind.
		time.AfterFunc(keepLine, func() { r.growing.CompareAndDelete(d, g) })
	}
}

// matches reports whether a file has the SHA-256 of a blob. For an ephemeral one, it asks the origin for that.
func (s *Store) matches(ctx context.Context, d Digest, path string, origin ReadChunk) bool {
	want := d[:]
	if d.IsEphemeral() {
		want, _ = origin(ctx, sumOffset) // without an answer, nothing matches
	}
	got, err := s.sumFile(path)
	return err == nil && bytes.Equal(got, want)
}

// sumOf returns the SHA-256 of a stored blob, which it computes once.
func (s *Store) sumOf(d Digest) ([]byte, error) {
	sum, _ := s.sums.LoadOrStore(d, sync.OnceValues(func() ([]byte, error) { return s.sumFile(s.path(d)) }))
	got, err := sum.(func() ([]byte, error))()
	if err != nil {
		s.sums.Delete(d)
	}
	return got, err
}

func (s *Store) sumFile(path string) ([]byte, error) {
	f, err := os.Open(path)
	if err != nil {
		return nil, err
	}
	defer f.Close()
	sum := sha256.New()
	n, err := io.Copy(sum, f)
	s.work.Hashed.Add(n)
	return sum.Sum(nil), err
}
