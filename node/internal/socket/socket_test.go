package socket

import (
	"bytes"
	"errors"
	"io"
	"math/rand/v2"
	"net"
	"os"
	"slices"
	"syscall"
	"testing"
	"time"

	"golang.org/x/net/nettest"
)

func pair(t *testing.T) (dialled, accepted net.Conn) {
	t.Helper()
	l, err := Listen("127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer l.Close()
	if dialled, err = Dial(t.Context(), l.Addr().String()); err != nil {
		t.Fatal(err)
	}
	if accepted, err = l.Accept(); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { dialled.Close(); accepted.Close() })
	return dialled, accepted
}

// TestConformance runs the Go project's own tests of a net.Conn.
func TestConformance(t *testing.T) {
	nettest.TestConn(t, func() (a, b net.Conn, stop func(), err error) {
		a, b = pair(t)
		return a, b, func() { a.Close(); b.Close() }, nil
	})
}

// TestPartialWrite fills the buffers of the kernel, and continues where the write has stopped.
func TestPartialWrite(t *testing.T) {
	a, b := pair(t)
	want := make([]byte, 32<<20)
	rand.NewChaCha8([32]byte{}).Read(want)
	send := func(p []byte) (sent int, err error) {
		for part := range slices.Chunk(p, 60_001) {
			n, err := a.Write(part)
			if sent += n; err != nil {
				return sent, err
			}
		}
		return sent, a.Close()
	}
	a.SetWriteDeadline(time.Now().Add(200 * time.Millisecond))
	sent, err := send(want)
	if !errors.Is(err, os.ErrDeadlineExceeded) {
		t.Fatalf("without a reader: got %v, want a timeout", err)
	}
	a.SetWriteDeadline(time.Time{})
	go send(want[sent:])
	if got, err := io.ReadAll(b); err != nil || !bytes.Equal(got, want) {
		t.Errorf("got %d bytes and %v, want the %d that were sent", len(got), err, len(want))
	}
}

func TestErrorsAreThoseOfNet(t *testing.T) {
	a, b := pair(t)
	check := func(op string, call func([]byte) (int, error), want error) {
		t.Helper()
		n, err := call([]byte{0})
		if failed, ok := err.(*net.OpError); n != 0 || !ok || failed.Op != op || !errors.Is(err, want) {
			t.Errorf("got %d and %v, want 0 and %v from %s", n, err, want, op)
		}
	}
	b.(interface{ SetLinger(int) error }).SetLinger(0)
	b.Close()
	check("read", a.Read, syscall.ECONNRESET)
	check("write", a.Write, syscall.EPIPE)
	check("read", b.Read, net.ErrClosed)
	check("write", b.Write, net.ErrClosed)
}

func TestMessagesDoNotAllocate(t *testing.T) {
	a, b := pair(t)
	p := make([]byte, 100)
	if got := testing.AllocsPerRun(100, func() { a.Write(p); io.ReadFull(b, p) }); got != 0 {
		t.Errorf("got %v allocations, want 0", got)
	}
}
