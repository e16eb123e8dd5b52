package node

import (
	"errors"
	"io"
	"net"
	"strings"
	"testing"
	"testing/synctest"
)

// endless accepts connections that record what ReadFrom gets.
type endless struct{ net.Listener }

func (endless) Accept() (net.Conn, error) { return &recordingConn{}, nil }
func (endless) Close() error              { return nil }

type recordingConn struct {
	net.Conn
	from io.Reader
}

func (*recordingConn) Close() error { return nil }

func (c *recordingConn) ReadFrom(r io.Reader) (int64, error) {
	c.from = r
	return 0, nil
}

func TestLimitListener(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		l := newLimitListener(endless{}, 1)
		first, _ := l.Accept()
		results := make(chan error, 2)
		for range 2 {
			go func() {
				_, err := l.Accept()
				results <- err
			}()
		}
		synctest.Wait()
		if len(results) != 0 {
			t.Fatal("got a second connection, want it to wait")
		}
		first.Close()
		first.Close()
		synctest.Wait()
		if len(results) != 1 || <-results != nil {
			t.Fatal("want one more connection after the first was closed twice")
		}
		l.Close()
		if err := <-results; !errors.Is(err, net.ErrClosed) {
			t.Errorf("got %v after Close, want net.ErrClosed", err)
		}
	})
}

func TestLimitListenerKeepsSendfile(t *testing.T) {
	conn, _ := newLimitListener(endless{}, 1).Accept()
	body := io.LimitReader(strings.NewReader("file"), 4)
	io.Copy(conn, body)
	if got := conn.(*limitConn).Conn.(*recordingConn).from; got != body {
		t.Errorf("ReadFrom of the connection got %v, want the body itself", got)
	}
}
