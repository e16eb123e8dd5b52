package blob

import (
	"bytes"
	"context"
	"crypto/sha256"
	"errors"
	"io"
	"os"
	"sync"
	"sync/atomic"
	"time"
)

const (
	// sumOffset is where methodRead finds the SHA-256 of a blob. Only a node that has referred the caller is asked.
	sumOffset = trailerOffset - 1
	// probeAhead is how many chunks RouteConfig.Ahead is beyond the last one that was asked for.
	probeAhead = 8
)

// errRelayed says nothing about the origin's copy.
var errRelayed = errors.New("another node in the line has sent wrong bytes")

// arrival is a blob that this node gets through a line, and passes on meanwhile.
type arrival struct {
	name    Digest
	size    int64
	isEarly bool   // size is only a limit, and name is random: see follow.go
	path    string // of the unfinished file
	route   *Route
	written *growing
	asked   atomic.Int64 // the offset of the latest request
}

// join makes what w gets available to the followers in the line of an origin. The caller must call leave.
func (r *Replicator) join(d Digest, w *writer, origin string, isEarly bool) *arrival {
	w.growing = &growing{size: w.size, changed: make(chan struct{})}
	a := &arrival{name: d, size: w.limit, isEarly: isEarly, path: w.file.Name(), written: w.growing}
	a.route = NewRoute(RouteConfig{
		Origin: origin, Call: r.Call, Method: methodRead, Serve: r.handleRead, Content: d[:], Size: a.size, Direct: r.Direct,
		Ahead: func() []byte { return readRequest(d, min(a.asked.Load()+probeAhead*chunk, a.size-chunk)) },
	})
	r.arriving.Store(d, a)
	return a
}

// leave ends an arrival. The followers of an early copy may need its random name a little longer.
func (r *Replicator) leave(a *arrival) {
	a.written.end(nil)
	a.route.Close()
	time.AfterFunc(keepLine, func() { r.arriving.CompareAndDelete(a.name, a) })
}

// read is a ReadChunk.
func (a *arrival) read(ctx context.Context, offset int64) (data []byte, err error) {
	a.asked.Store(offset)
	err = a.route.Read(ctx, readRequest(a.name, offset), func(answer []byte) bool {
		data = answer
		return a.isEarly || int64(len(answer)) == min(chunk, a.size-offset)
	})
	return data, err
}

// openArriving opens a blob as soon as it has the chunk at an offset, finished or not.
func (r *Replicator) openArriving(ctx context.Context, d Digest, offset int64) (*os.File, error) {
	if value, ok := r.arriving.Load(d); ok {
		a := value.(*arrival)
		if _, err := a.written.await(ctx, min(offset+chunk, a.size)); err == nil {
			if f, err := os.Open(a.path); err == nil {
				return f, nil
			}
		}
		if t, _ := a.written.await(ctx, 0); t != nil { // the file has got its name
			d = t.name
		}
	}
	return r.Store.open(d)
}

// isForeign reports whether invited nodes may have sent some of the bytes, so that a CRC proves nothing.
func (a *arrival) isForeign() bool { return a != nil && a.route.contact != "" && a.route.IsReferred() }

// matches reports whether a file has the SHA-256 of a blob. For an ephemeral one, it asks the origin for that.
func (s *Store) matches(ctx context.Context, d Digest, path string, origin ReadChunk) bool {
	want := make(chan []byte, 1)
	if d.IsEphemeral() {
		go func() { // ends with ctx; the origin may have to hash, too
			sum, _ := origin(ctx, sumOffset)
			want <- sum
		}()
	} else {
		want <- d[:]
	}
	got, err := s.sumFile(path)
	return bytes.Equal(got, <-want) && err == nil
}

// sumOf returns the SHA-256 of a stored blob, which it computes once.
func (s *Store) sumOf(d Digest) ([]byte, error) {
	sum, _ := s.sums.LoadOrStore(d, sync.OnceValues(func() ([]byte, error) { return s.sumFile(s.path(d)) }))
	return sum.(func() ([]byte, error))()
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
