package commands

import (
	"fmt"
	"io"
	"os"
	"strings"
	"sync"
	"testing"
	"time"

	"golang.org/x/sys/unix"
)

// pty is a pseudo-terminal. It records everything that a program writes to tty.
type pty struct {
	tty *os.File // the end for the program

	user *os.File // the end of the user, who types keys and reads the output
	mu   sync.Mutex
	text strings.Builder // guarded by mu; all output
}

func openPTY(t *testing.T, width, height int) *pty {
	t.Helper()
	user, err := os.OpenFile("/dev/ptmx", os.O_RDWR, 0)
	if err != nil {
		t.Skipf("there are no pseudo-terminals here: %v", err)
	}
	p := &pty{user: user}
	n := 0
	err = p.control(func(fd int) error {
		if err := unix.IoctlSetPointerInt(fd, unix.TIOCSPTLCK, 0); err != nil {
			return err
		}
		n, err = unix.IoctlGetInt(fd, unix.TIOCGPTN)
		return err
	})
	if err != nil {
		t.Skipf("unlock a pseudo-terminal: %v", err)
	}
	if p.tty, err = os.OpenFile(fmt.Sprintf("/dev/pts/%d", n), os.O_RDWR|unix.O_NOCTTY, 0); err != nil {
		t.Skipf("open a pseudo-terminal: %v", err)
	}
	p.resize(t, width, height)
	copied := make(chan struct{})
	go func() {
		defer close(copied)
		_, _ = io.Copy(p, user) // ends with an error when it is closed
	}()
	t.Cleanup(func() {
		user.Close() // which ends reads of the other end as well
		<-copied
		p.tty.Close()
	})
	return p
}

// resize changes the size of the terminal. The program gets SIGWINCH.
func (p *pty) resize(t *testing.T, width, height int) {
	t.Helper()
	size := &unix.Winsize{Col: uint16(width), Row: uint16(height)}
	if err := p.control(func(fd int) error { return unix.IoctlSetWinsize(fd, unix.TIOCSWINSZ, size) }); err != nil {
		t.Fatal(err)
	}
}

// control calls f with the descriptor of the user's end. File.Fd would set it to blocking mode, and
// then Close could not interrupt a read.
func (p *pty) control(f func(fd int) error) (err error) {
	conn, err := p.user.SyscallConn()
	if err != nil {
		return err
	}
	if failed := conn.Control(func(fd uintptr) { err = f(int(fd)) }); failed != nil {
		return failed
	}
	return err
}

func (p *pty) Write(text []byte) (int, error) {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.text.Write(text)
}

// press types keys.
func (p *pty) press(t *testing.T, keys string) {
	t.Helper()
	if _, err := p.user.WriteString(keys); err != nil {
		t.Fatal(err)
	}
}

// shown returns the output so far.
func (p *pty) shown() string {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.text.String()
}

// shows waits until the output contains a text.
func (p *pty) shows(t *testing.T, want string) {
	t.Helper()
	eventually(t, 10*time.Second, fmt.Sprintf("the terminal shows %q", want), func() error {
		if got := p.shown(); !strings.Contains(got, want) {
			return fmt.Errorf("it shows %q", got[max(0, len(got)-1000):])
		}
		return nil
	})
}

// eventually calls try until it succeeds.
func eventually(t *testing.T, within time.Duration, what string, try func() error) {
	t.Helper()
	for end := time.Now().Add(within); ; time.Sleep(10 * time.Millisecond) {
		err := try()
		if err == nil {
			return
		}
		if time.Now().After(end) {
			t.Fatalf("%s: not within %s: %v", what, within, err)
		}
	}
}
