package node

import (
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"
	"testing/synctest"

	"github.com/hashicorp/raft"

	"pytasks/fsm"
)

// TestDebugState checks the answer of /debug/state.
func TestDebugState(t *testing.T) {
	state, err := fsm.Open(fsm.Config{Dir: t.TempDir()})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		if err := state.Close(); err != nil {
			t.Error(err)
		}
	})
	entry, err := fsm.EncodeEntry(&fsm.Entry{NowMs: 5, Commands: []*fsm.Command{
		{Kind: &fsm.Command_NodeUp{NodeUp: &fsm.NodeUp{Id: "id", Name: "alpha", Boot: 1}}},
	}})
	if err != nil {
		t.Fatal(err)
	}
	state.FSM().Apply(&raft.Log{Index: 7, Type: raft.LogCommand, Data: entry})
	_, sum, err := state.Digest()
	if err != nil {
		t.Fatal(err)
	}
	w := httptest.NewRecorder()
	debugHandler(state).ServeHTTP(w, httptest.NewRequest(http.MethodGet, "/debug/state", nil))
	if want := fmt.Sprintf("{\"applied\":7,\"sha256\":\"%x\"}\n", sum); w.Code != http.StatusOK || w.Body.String() != want {
		t.Errorf("got %d %q, want %q", w.Code, w.Body, want)
	}
}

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
