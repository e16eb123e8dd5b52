package streams

import (
	"bytes"
	"encoding/binary"
	"errors"
	"io"
	"math/rand/v2"
	"net"
	"os"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"
)

// run starts a session that ends with the test. The channel receives why it ended.
func run(t *testing.T, conn net.Conn, dialed bool, accept func(net.Conn)) (*Session, <-chan error) {
	s, ended := New(conn, dialed, time.Second), make(chan error, 1)
	var running sync.WaitGroup
	running.Go(func() { ended <- s.Run(accept) })
	t.Cleanup(func() {
		s.Close(net.ErrClosed)
		running.Wait()
	})
	return s, ended
}

func echo(conn net.Conn) {
	defer conn.Close()
	_, _ = io.Copy(conn, conn)
}

func pair(t *testing.T, accept func(net.Conn)) (a, b *Session) {
	near, far := net.Pipe()
	a, _ = run(t, near, true, accept)
	b, _ = run(t, far, false, accept)
	return a, b
}

func open(t *testing.T, s *Session) net.Conn {
	t.Helper()
	conn, err := s.Open()
	if err != nil {
		t.Fatal(err)
	}
	return conn
}

func roundTrip(t *testing.T, conn net.Conn, size int) {
	want := make([]byte, size)
	_, _ = rand.NewChaCha8([32]byte{byte(size)}).Read(want)
	go func() { _, _ = conn.Write(want) }()
	got := make([]byte, size)
	if _, err := io.ReadFull(conn, got); err != nil || !bytes.Equal(got, want) {
		t.Errorf("%d bytes came back changed, err = %v", size, err)
	}
}

func TestBothSidesOpenStreams(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		a, b := pair(t, echo)
		var all sync.WaitGroup
		for _, size := range []int{1, maxData, maxData + 1, 3*window + 7} {
			for _, s := range []*Session{a, b} {
				conn := open(t, s)
				all.Go(func() { roundTrip(t, conn, size) })
			}
		}
		all.Wait()
	})
}

func TestStalledStreamHoldsUpOnlyItself(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		a, _ := pair(t, echo)
		stalled := open(t, a)
		stalled.SetWriteDeadline(time.Now().Add(time.Minute)) // much longer than the silence that ends a session
		if _, err := stalled.Write(make([]byte, 3*window)); !errors.Is(err, os.ErrDeadlineExceeded) {
			t.Errorf("write without a reader: err = %v, want a timeout", err)
		}
		roundTrip(t, open(t, a), 2*window)
	})
}

func TestCloseDeliversWhatWasWritten(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		a, b := pair(t, func(conn net.Conn) {
			_, _ = conn.Write(make([]byte, 100_000))
			conn.Close()
		})
		for range 3 * MaxStreams {
			conn := open(t, a)
			got, err := io.ReadAll(conn)
			if err = errors.Join(err, conn.SetDeadline(time.Time{})); len(got) != 100_000 || err != nil {
				t.Fatalf("got %d bytes and %v, want 100000", len(got), err)
			}
		}
		synctest.Wait()
		if len(a.streams)+len(b.streams) != 0 {
			t.Errorf("%d and %d streams are left", len(a.streams), len(b.streams))
		}
	})
}

func TestStreamsAreLimited(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		a, _ := pair(t, echo)
		for range MaxStreams {
			open(t, a)
		}
		if _, err := a.Open(); !errors.Is(err, ErrTooMany) {
			t.Errorf("err = %v, want %v", err, ErrTooMany)
		}
	})
}

// If a writer waited for a mutex, time would stand still here, and the session would never end.
func TestTimePassesWhileWritersWait(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		near, _ := net.Pipe() // nobody reads
		s, ended := run(t, near, true, echo)
		open(t, s)
		open(t, s)
		if err := <-ended; !errors.Is(err, os.ErrDeadlineExceeded) {
			t.Errorf("err = %v, want a timeout", err)
		}
	})
}

func TestFaultyPeerEndsTheSession(t *testing.T) {
	frame := func(kind byte, id, size uint32) []byte {
		b := binary.BigEndian.AppendUint32(binary.BigEndian.AppendUint32([]byte{kind}, id), size)
		if kind == kindData && size <= maxData {
			b = append(b, make([]byte, size)...)
		}
		return b
	}
	for want, sent := range map[string][]byte{
		"timeout":          nil,
		"unexpected frame": frame(99, 1, 0),
		"bytes of data":    frame(kindData, 1, 1<<30),
		"not available":    frame(kindOpen, 2, 0),
		"window":           append(frame(kindOpen, 1, 0), bytes.Repeat(frame(kindData, 1, maxData), window/maxData+1)...),
	} {
		synctest.Test(t, func(t *testing.T) {
			near, far := net.Pipe()
			_, ended := run(t, near, false, func(net.Conn) {})
			go func() { _, _ = io.Copy(io.Discard, far) }()
			_, _ = far.Write(sent)
			if err := <-ended; !strings.Contains(err.Error(), want) {
				t.Errorf("err = %v, want %q", err, want)
			}
		})
	}
}
