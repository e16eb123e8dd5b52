package remembered

import (
	"cmp"
	"context"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"io"
	"net"
	"os"
	"os/exec"
	"slices"
	"strings"
	"sync"
	"syscall"
	"time"
)

const (
	// ServerName is in each certificate that the authority of a cluster signs for a node.
	ServerName = "pytasks.internal"

	directHeadStart = 300 * time.Millisecond // of all direct connections, before SSH is tried as well
	sshHeadStart    = time.Second            // of one SSH connection, before the next node is tried as well
	connectTimeout  = 5 * time.Second
	sshTimeout      = 20 * time.Second // includes the login, and jump hosts
)

// Dialer opens TLS connections to the nodes of a cluster, directly or through SSH. It is safe for concurrent use.
type Dialer struct {
	cluster *Cluster
	// TLS trusts only the cluster's authority.
	TLS *tls.Config

	mu       sync.Mutex
	tunnels  map[string]*tunnel // by URL; guarded by mu
	needsSSH map[string]bool    // the URLs for which SSH was faster last time; guarded by mu
}

// NewDialer returns a Dialer for a cluster that has passed Check.
func NewDialer(c *Cluster) *Dialer {
	roots := x509.NewCertPool()
	roots.AppendCertsFromPEM([]byte(c.Authority))
	return &Dialer{
		cluster: c, tunnels: map[string]*tunnel{}, needsSSH: map[string]bool{},
		TLS: &tls.Config{RootCAs: roots, ServerName: ServerName, MinVersion: tls.VersionTLS12},
	}
}

// DialTLS connects to the node at a host:port, as http.Transport.DialTLSContext does.
func (d *Dialer) DialTLS(ctx context.Context, _, addr string) (net.Conn, error) {
	conn, _, err := d.First(ctx, []string{"https://" + addr})
	return conn, err
}

// route is one way to a node.
type route struct {
	Node      // SSH is empty for the direct way
	headStart time.Duration
}

// routes returns the ways to some nodes, in the order in which to try them.
func (d *Dialer) routes(urls []string) []route {
	d.mu.Lock()
	defer d.mu.Unlock()
	var proven, direct, others []route
	for _, url := range urls {
		direct = append(direct, route{Node{URL: url}, directHeadStart / time.Duration(len(urls))})
	}
	for _, n := range d.cluster.Nodes {
		switch {
		case n.SSH == "" || !slices.Contains(urls, n.URL):
		case d.needsSSH[n.URL]:
			proven = append(proven, route{n, sshHeadStart})
		default:
			others = append(others, route{n, sshHeadStart})
		}
	}
	return slices.Concat(proven, direct, others)
}

// First connects to the node that answers first, and returns its URL. A firewall that drops packets and a machine
// that is off say nothing, so each route has only a head start before the next one begins.
func (d *Dialer) First(ctx context.Context, urls []string) (net.Conn, string, error) {
	type outcome struct {
		route
		conn net.Conn
		err  error
	}
	ctx, cancel := context.WithCancel(ctx)
	waiting, running, outcomes := d.routes(urls), 0, make(chan outcome)
	defer func() {
		for cancel(); running > 0; running-- {
			if late := <-outcomes; late.err == nil {
				late.conn.Close()
			}
		}
	}()
	var directErr, sshErr error
	for len(waiting)+running > 0 {
		var next <-chan time.Time
		if len(waiting) > 0 {
			r := waiting[0]
			waiting, running, next = waiting[1:], running+1, time.After(r.headStart)
			go func() {
				conn, err := d.connect(ctx, r.Node)
				outcomes <- outcome{r, conn, err}
			}()
		}
		select {
		case <-next:
		case o := <-outcomes:
			running--
			switch {
			case o.err == nil:
				d.mu.Lock()
				defer d.mu.Unlock()
				d.needsSSH[o.URL] = o.SSH != ""
				return o.conn, o.URL, nil
			case o.SSH == "":
				directErr = cmp.Or(directErr, o.err)
			case sshErr == nil:
				sshErr = fmt.Errorf("through `ssh %s`, which must work without a question: %w", o.SSH, o.err)
			}
		}
	}
	if sshErr != nil {
		directErr = fmt.Errorf("%w; %w", directErr, sshErr)
	}
	return nil, "", &net.OpError{Op: "dial", Err: directErr} // says that no request was sent
}

// connect includes the handshake, because in another network a different machine may have the node's address.
func (d *Dialer) connect(ctx context.Context, n Node) (net.Conn, error) {
	if n.SSH == "" {
		dialer := tls.Dialer{Config: d.TLS, NetDialer: &net.Dialer{Timeout: connectTimeout, KeepAlive: 15 * time.Second}}
		conn, err := dialer.DialContext(ctx, "tcp", strings.TrimPrefix(n.URL, "https://"))
		if op, ok := err.(*net.OpError); ok && op.Op == "dial" {
			err = fmt.Errorf("%s: %w", n.URL, op.Err)
		}
		return conn, err
	}
	ctx, cancel := context.WithTimeoutCause(ctx, sshTimeout, errors.New("no answer in time"))
	defer cancel()
	t, err := d.tunnelTo(n)
	if err != nil {
		return nil, err
	}
	for {
		hasEnded := t.hasEnded()
		if raw, err := net.Dial("unix", t.socket); err == nil {
			conn := tls.Client(raw, d.TLS)
			if err = conn.HandshakeContext(ctx); err == nil {
				return conn, nil
			}
			raw.Close()
			if errors.Is(err, io.EOF) || errors.Is(err, syscall.ECONNRESET) || errors.Is(err, syscall.EPIPE) {
				err = errors.New("the node does not run, or sshd forbids forwarding (AllowTcpForwarding)")
			}
			return nil, err
		}
		if hasEnded {
			return nil, errors.New(t.lastWords)
		}
		select {
		case <-ctx.Done():
			return nil, context.Cause(ctx)
		case <-time.After(10 * time.Millisecond): // ssh does not say when it listens
		}
	}
}

// Close ends the SSH tunnels, and waits for their processes. Later connections open new ones.
func (d *Dialer) Close() {
	d.mu.Lock()
	tunnels := d.tunnels
	d.tunnels = map[string]*tunnel{}
	d.mu.Unlock()
	for _, t := range tunnels {
		t.close()
	}
}

// tunnelScript runs ssh with the arguments after $1 until its own input ends, and then deletes the folder $1. Its
// stderr ends with ssh. If the user has a ControlMaster, the forwarding belongs to that process until it is cancelled.
// The last signal is for a ProxyCommand that is still connecting.
const tunnelScript = `dir=$1; shift; exec 3<&0
ssh "$@" <&3 & ssh=$!
exec 2>/dev/null
{ read -r _ <&3; kill $ssh; } & watcher=$!
wait $ssh; kill $watcher; wait; read -r _
ssh -O cancel "$@"; rm -rf -- "$dir"; kill -TERM -$$`

// tunnel is an ssh process that forwards a Unix socket to a node.
type tunnel struct {
	socket    string
	close     func()
	ended     chan struct{} // closed when ssh has ended
	lastWords string        // of ssh; set before that
}

func (t *tunnel) hasEnded() bool {
	select {
	case <-t.ended:
		return true
	default:
		return false
	}
}

// tunnelTo returns the tunnel to a node, which may still be logging in. It replaces one that has ended.
func (d *Dialer) tunnelTo(n Node) (*tunnel, error) {
	d.mu.Lock()
	defer d.mu.Unlock()
	if old := d.tunnels[n.URL]; old != nil {
		if !old.hasEnded() {
			return old, nil
		}
		if conn, err := net.Dial("unix", old.socket); err == nil { // the user's ControlMaster has taken over
			return old, conn.Close()
		}
		delete(d.tunnels, n.URL)
		go old.close() // only cleans up
	}
	dir, err := os.MkdirTemp("/tmp", "pytasks-ssh-") // $TMPDIR may be too long for the path of a socket
	if err != nil {
		return nil, err
	}
	target := "127.0.0.1" + n.URL[strings.LastIndexByte(n.URL, ':'):] // works even if the node's address has changed
	t := &tunnel{socket: dir + "/api", ended: make(chan struct{})}
	shell := exec.Command("/bin/sh", slices.Concat([]string{"-c", tunnelScript, "sh", dir}, d.cluster.SSHOptions, []string{
		"-NT", "-oBatchMode=yes", "-oControlMaster=no", "-oClearAllForwardings=no", "-oExitOnForwardFailure=no",
		"-oConnectTimeout=8", "-oServerAliveInterval=5",
		"-L", t.socket + ":" + target, "--", n.SSH,
	})...)
	shell.SysProcAttr = &syscall.SysProcAttr{Setsid: true} // after Ctrl-C, the program may still cancel its tasks
	lifeline, err1 := shell.StdinPipe()
	stderr, err2 := shell.StderrPipe()
	if err = errors.Join(err1, err2); err == nil {
		err = shell.Start()
	}
	if err != nil {
		return nil, errors.Join(err, os.Remove(dir))
	}
	go func() {
		defer close(t.ended)
		text, _ := io.ReadAll(io.LimitReader(stderr, 64<<10))
		_, _ = io.Copy(io.Discard, stderr)
		lines := strings.Split(strings.TrimSpace(string(text)), "\n")
		t.lastWords = cmp.Or(strings.TrimRight(lines[len(lines)-1], ".\r"), "ssh has ended")
	}()
	t.close = func() {
		lifeline.Close()
		_ = shell.Wait() // also closes stderr
		<-t.ended
	}
	d.tunnels[n.URL] = t
	return t, nil
}
