package tunnel

import (
	"bufio"
	"cmp"
	"context"
	"io"
	"net"
	"regexp"
	"slices"
	"strings"
	"sync"
	"time"
)

const (
	loginTimeout = 20 * time.Second // includes jump hosts

	checkConfig  = "correct your SSH options or ~/.ssh/config"
	checkHost    = "check your network, and that the machine runs"
	needsForward = "ask the administrator to set `AllowTcpForwarding yes` in sshd_config, or to open the node's port"
)

var (
	errSilent = &Error{"no answer in time", checkHost}

	loggedIn = regexp.MustCompile(`^debug1: .*(Entering interactive session|master session id)`)
	refused  = regexp.MustCompile(`Permission denied [(w]|Too many authentication|Host key verification failed`)
	chatter  = regexp.MustCompile(`^(debug\d|OpenSSH_|Authenticated|Transferred|Bytes per|stdio forw|kex_exch|$)|UNKNOWN port`)
)

// Error says why there is no way through SSH.
type Error struct {
	Cause  string // mostly in the words of ssh
	Remedy string
}

func (e *Error) Error() string { return e.Cause }

// Dial opens one TCP stream to target, a host:port as the destination sees it. It never asks a question. ctx bounds only
// the login. If the host cannot connect to target, the first Read or Write may be the one to return the *Error.
func Dial(ctx context.Context, options []string, destination, target string) (net.Conn, error) {
	r, err := routeTo(ctx, options, destination)
	if err != nil {
		return nil, err
	}
	s := r.start("-oClearAllForwardings=yes", "-W", target)
	if err := s.wait(ctx, loginTimeout); err != nil {
		return nil, err
	}
	return s, nil
}

func routeTo(ctx context.Context, options []string, destination string) (route, error) {
	defaults := []string{"-oConnectTimeout=8", "-oServerAliveInterval=5", "--", destination}
	return findRoute(ctx, unattended, slices.Concat(options, defaults), 0)
}

// stream is the input and output of an ssh process.
type stream struct {
	net.Conn
	kill         func()
	ready, ended chan struct{} // closed after the login, and after the end of ssh
	isShared     bool          // goes through a ControlMaster; set before ready is closed
	err          error         // why ssh has failed, or nil; set before ended is closed
}

func (r route) start(options ...string) *stream {
	ctx, kill := context.WithCancel(context.Background())
	near, far := net.Pipe() // has deadlines, which the pipes of Windows lack
	s := &stream{Conn: near, kill: kill, ready: make(chan struct{}), ended: make(chan struct{})}
	cmd := r.command(ctx, "", append(options, "-oLogLevel=DEBUG1")...)
	input, err1 := cmd.StdinPipe()
	output, err2 := cmd.StdoutPipe()
	log, err3 := cmd.StderrPipe()
	go func() {
		defer far.Close()
		defer close(s.ended)
		if s.err = cmp.Or(err1, err2, err3, Start(cmd)); s.err != nil {
			return
		}
		defer context.AfterFunc(ctx, func() { output.Close(); log.Close() })() // a ControlMaster may keep them open
		var copying sync.WaitGroup
		copying.Go(func() { _, _ = io.Copy(far, output) })
		go func() { _, _ = io.Copy(input, far) }() // ends with far
		cause, isReady := "ssh has ended", false
		for lines := bufio.NewScanner(log); lines.Scan(); {
			if line := strings.TrimRight(lines.Text(), ".\r "); !isReady && loggedIn.MatchString(line) {
				cause, isReady, s.isShared = "ssh has ended", true, strings.Contains(line, "master")
				close(s.ready)
			} else if !chatter.MatchString(line) && !refused.MatchString(cause) {
				cause = line
			}
		}
		if copying.Wait(); cmd.Wait() != nil && ctx.Err() == nil {
			s.err = &Error{cause, r.remedy(cause, isReady)}
		}
	}()
	return s
}

func (r route) remedy(cause string, hasLoggedIn bool) string {
	switch {
	case strings.Contains(cause, "Host key"):
		return "log in once with ssh, and check the host key"
	case refused.MatchString(cause) && r.endMasters != nil:
		return "your ControlMaster does not answer; end it with `" + strings.Join(r.endMasters, "; ") + "`, and log in again"
	case refused.MatchString(cause):
		return needsLogin
	case strings.Contains(cause, "administratively prohibited"):
		return needsForward
	case strings.Contains(cause, "refused by peer") && len(r.logins) == 0: // a ControlMaster does not pass the reason on
		return "if the node does not run, `pytasks up` starts it; otherwise " + needsForward
	case strings.Contains(cause, "connect failed") && hasLoggedIn:
		return "the node does not run; `pytasks up` starts it again"
	}
	return checkHost
}

// wait waits for the login, and closes the stream if that fails.
func (s *stream) wait(ctx context.Context, timeout time.Duration) error {
	select {
	case <-s.ready:
		return nil
	case <-s.ended:
	case <-ctx.Done():
	case <-time.After(timeout):
	}
	s.Close()
	select {
	case <-s.ready: // and has ended already
		return s.err
	default:
		return cmp.Or[error](s.err, context.Cause(ctx), errSilent)
	}
}

func (s *stream) Read(p []byte) (int, error)  { return s.explain(s.Conn.Read(p)) }
func (s *stream) Write(p []byte) (int, error) { return s.explain(s.Conn.Write(p)) }

func (s *stream) explain(n int, err error) (int, error) {
	if err == io.EOF || err == io.ErrClosedPipe {
		<-s.ended
		err = cmp.Or(s.err, err)
	}
	return n, err
}

// Close ends ssh at once, and waits for it.
func (s *stream) Close() error {
	s.kill()
	s.Conn.Close()
	<-s.ended
	return nil
}
