//go:build linux

package lan

import (
	"context"
	"fmt"
	"io"
	"net"
	"os"
	"strings"
	"testing"
	"time"
)

// listen starts a server that tells each caller the address that it came from.
func listen(h *Host) {
	var l net.Listener
	h.must(h.inNetwork(func() (err error) {
		l, err = net.Listen("tcp4", ":80")
		return err
	}))
	h.network.t.Cleanup(func() { l.Close() })
	go func() {
		for conn, err := l.Accept(); err == nil; conn, err = l.Accept() {
			_, _ = io.WriteString(conn, conn.RemoteAddr().(*net.TCPAddr).IP.String())
			conn.Close()
		}
	}()
}

// seenAs returns the address of from as the server at ip sees it, or "" if from cannot connect.
func seenAs(from *Host, ip string, patience time.Duration) string {
	ctx, cancel := context.WithTimeout(context.Background(), patience)
	defer cancel()
	conn, err := from.Dial(ctx, "tcp", ip+":80")
	if err != nil {
		return ""
	}
	defer conn.Close()
	text, _ := io.ReadAll(conn)
	return string(text)
}

func TestNAT(t *testing.T) {
	n := New(t)
	a, laptop := n.Add("a"), n.AddBehindNAT("laptop")
	listen(a)
	listen(laptop)
	for _, want := range []string{"192.0.2.2", "192.0.2.3"} {
		if got := seenAs(laptop, a.IP, time.Minute); got != want {
			t.Errorf("the laptop comes from %q, want %q", got, want)
		}
		if got := seenAs(a, want, 100*time.Millisecond) + seenAs(a, laptop.IP, 100*time.Millisecond); got != "" {
			t.Errorf("a reaches the laptop from %q, want no connection", got)
		}
		laptop.ChangeAddress()
	}
	laptop.Delay(50 * time.Millisecond)
	start := time.Now()
	if got := seenAs(laptop, a.IP, time.Minute); got == "" || time.Since(start) < 100*time.Millisecond {
		t.Errorf("with a delay: got %q after %s, want an answer after two round trips", got, time.Since(start))
	}
}

func TestDaemonsEnd(t *testing.T) {
	start := func(h *Host) string { return strings.TrimSpace(h.Shell("setsid sleep 600 >/dev/null 2>&1 & echo $!")) }
	checkEnded := func(pid, when string) {
		if _, err := os.Stat("/proc/" + pid + "/ns/net"); err == nil {
			t.Errorf("process %s still runs %s", pid, when)
		}
	}
	pid := "none"
	t.Cleanup(func() { checkEnded(pid, "after the test") })
	a := New(t).Add("a")
	pid = start(a)
	a.SwitchOff()
	checkEnded(pid, "on a host that is off")
	a.Plug()
	pid = start(a)
}

func TestProcessesWhileSomeEnd(t *testing.T) {
	n := New(t)
	a, b := n.Add("a"), n.Add("b")
	a.Shell(`setsid sh -c 'while :; do sleep 0.005; done' >/dev/null 2>&1 &`)
	named := false // a process that is just starting its program has no command line
	for range 100 {
		onA, onB := a.Processes(), b.Processes()
		if len(onA) == 0 || len(onB) > 0 {
			t.Fatalf("a runs %v and b runs %v, want the loop on a, and nothing on b", onA, onB)
		}
		named = named || strings.Contains(fmt.Sprint(onA), "sh -c while :; do sleep")
	}
	if !named {
		t.Errorf("a runs %v, want the words of the loop", a.Processes())
	}
	a.SwitchOff()
	if running := a.Processes(); len(running) > 0 {
		t.Errorf("a is off and runs %v", running)
	}
}
