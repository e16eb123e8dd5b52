package rpc

import (
	"bufio"
	"bytes"
	"context"
	"net"
	"sync"
	"testing"
	"time"
)

// records stands in for TLS: it writes small pieces to the connection below it.
type records struct{ net.Conn }

func (r records) NetConn() net.Conn { return r.Conn }

func (r records) Write(p []byte) (n int, err error) {
	for n < len(p) && err == nil {
		var more int
		more, err = r.Conn.Write(p[n:min(len(p), n+16<<10)])
		n += more
	}
	return n, err
}

// TestChunks: concurrent callers get their own bytes, although all buffers are used again.
func TestChunks(t *testing.T) {
	near, far := net.Pipe()
	var ends, callers sync.WaitGroup
	ends.Go(func() {
		Serve(t.Context(), records{BelowTLS(far)}, bufio.NewReader(far), time.Minute,
			func(ctx context.Context, _, body []byte) ([]byte, error) {
				chunk := Borrow(ctx)[:ChunkSize>>body[1]]
				copy(chunk, bytes.Repeat(body[:1], len(chunk)))
				return chunk, nil
			})
	})
	client := NewClient(near, bufio.NewReader(near), "far", time.Minute)
	ends.Go(func() { client.Run() })
	for caller := range byte(4) {
		callers.Go(func() {
			for round := range byte(12) {
				fill, shift := caller*16+round, round%3*round
				got, err := client.Call(t.Context(), "read", []byte{fill, shift})
				if want := bytes.Repeat([]byte{fill}, ChunkSize>>shift); err != nil || !bytes.Equal(got, want) {
					t.Errorf("got %d bytes, %v; want %d times the byte %d", len(got), err, len(want), fill)
				}
				Recycle(got)
			}
		})
	}
	callers.Wait()
	client.Close(errClosed)
	ends.Wait()
}
