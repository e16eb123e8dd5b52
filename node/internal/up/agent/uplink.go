package agent

import (
	"cmp"
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"io"
	"net"
	"os"
	"path/filepath"
	"regexp"
	"strconv"
	"strings"
	"sync"
	"time"

	"pytasks/httpapi/wire"
	"pytasks/node/client"
	"pytasks/node/config"
	"pytasks/node/datadir"
	"pytasks/node/internal/invitetext"
	"pytasks/node/internal/tunnel"
	"pytasks/node/internal/up/protocol"
)

// This file has both ends of an uplink through SSH.

const (
	// Firewalls and fail2ban shut out a machine that logs in too often.
	loginPause   = 7 * time.Second
	refusalPause = 3 * time.Minute

	hostAlias = "gateway"
)

// invite returns an invitation for one node that only runs tasks.
func (a *agent) invite(ctx context.Context, _ any) (string, error) {
	i, _, err := a.api("").Invite(ctx, wire.NewInvitation{Temporary: true, Expires: []byte(`"1h"`)})
	if err != nil {
		return "", err
	}
	return i.Text, nil
}

// key makes a new SSH key for the node, and returns its public part.
func (a *agent) key(context.Context, any) (string, error) {
	file := a.path(keyFile)
	if err := errors.Join(a.stop(), os.MkdirAll(a.path(runFolder), 0o700), os.RemoveAll(file)); err != nil {
		return "", err
	}
	if _, err := command("", "ssh-keygen", "-q", "-t", "ecdsa", "-N", "", "-C", "", "-f", file); err != nil {
		return "", fmt.Errorf("create an SSH key: %w", err)
	}
	public, err := os.ReadFile(file + ".pub")
	return strings.TrimSpace(string(public)), errors.Join(err, os.Remove(file+".pub"))
}

// grant changes what a node may do here. It returns the keys of this machine's sshd, as lines of known_hosts.
func (a *agent) grant(_ context.Context, g protocol.Grant) (hostKeys []string, err error) {
	if g.Key == "" {
		return nil, a.editGrants(g.Node, "")
	}
	if !regexp.MustCompile(`^[\w-]+ [\w+/=]+$`).MatchString(g.Key) || config.CheckName(g.Node) != nil {
		return nil, fmt.Errorf("node %q has sent no valid key", g.Node)
	}
	address, port := sshServer()
	out, err := command("", "ssh-keyscan", "-t", "ed25519,ecdsa,rsa", "-p", strconv.Itoa(port), address)
	for line := range strings.Lines(out) {
		if host, key, _ := strings.Cut(line, " "); host != "#" {
			hostKeys = append(hostKeys, hostAlias+" "+key)
		}
	}
	if len(hostKeys) == 0 {
		return nil, errors.Join(errors.New("ssh-keyscan finds no host key"), err)
	}
	// permitlisten cannot be empty, but only root can listen on port 1.
	line := fmt.Sprintf(`restrict,port-forwarding,permitopen="127.0.0.1:%d",permitlisten="127.0.0.1:1",command="false" %s`,
		a.service().Ports[protocol.ClusterPort], g.Key)
	return hostKeys, a.editGrants(g.Node, line+a.grantMark()+g.Node+"\n")
}

func authorizedKeys() string { return filepath.Join(os.Getenv("HOME"), ".ssh", "authorized_keys") }

// grantMark comes before the name of a node in the comment of its key. Several gateways may share the file.
func (f folder) grantMark() string {
	return " pytasks:" + protocol.NodeName(filepath.Base(string(f))) + ":"
}

// granted returns the nodes that have a key here.
func (f folder) granted() (nodes []string) {
	text, _ := os.ReadFile(authorizedKeys())
	for line := range strings.Lines(string(text)) {
		if _, node, ok := strings.Cut(line, f.grantMark()); ok {
			nodes = append(nodes, strings.TrimSpace(node))
		}
	}
	return nodes
}

// editGrants removes the key of a node, or those of all nodes for "", and adds a line. It replaces the file in one step,
// so that a full disk cannot lock the user out.
func (f folder) editGrants(node, added string) error {
	if added == "" && f.granted() == nil {
		return nil
	}
	file, _ := filepath.EvalSymlinks(authorizedKeys())
	file = cmp.Or(file, authorizedKeys())
	old, err := os.ReadFile(file)
	if err != nil && !errors.Is(err, os.ErrNotExist) {
		return err
	}
	text := added // first, because the last line may have no end
	for line := range strings.Lines(string(old)) {
		if _, owner, ok := strings.Cut(line, f.grantMark()); !ok || node != "" && strings.TrimSpace(owner) != node {
			text += line
		}
	}
	next := file + "." + rand.Text() // another machine may write to this home folder at the same time
	if err := cmp.Or(os.MkdirAll(filepath.Dir(file), 0o700), datadir.WriteDurably(next, []byte(text))); err != nil {
		return err
	}
	return os.Rename(next, file)
}

// dialGateway uses nothing of the user's own SSH configuration.
func (f folder) dialGateway(ctx context.Context, u protocol.Uplink) (net.Conn, error) {
	quoted := func(name string) string { return `"` + strings.ReplaceAll(f.path(name), "%", "%%") + `"` }
	return tunnel.Dial(ctx, []string{
		"-F", os.DevNull, "-l", u.User, "-p", strconv.Itoa(u.SSHPort), "-oIdentityFile=" + quoted(keyFile),
		"-oIdentitiesOnly=yes", "-oIdentityAgent=none", "-oPreferredAuthentications=publickey",
		"-oUserKnownHostsFile=" + quoted(hostsFile), "-oHostKeyAlias=" + hostAlias, "-oStrictHostKeyChecking=yes",
	}, u.Address, "127.0.0.1:"+strconv.Itoa(u.Port))
}

// prepareUplink tries a new way through SSH. The node could only say that its connection was closed.
func (f folder) prepareUplink(ctx context.Context, s protocol.Spec) error {
	if s.HostKeys == nil {
		return nil
	}
	if err := datadir.WriteDurably(f.path(hostsFile), []byte(strings.Join(s.HostKeys, ""))); err != nil {
		return err
	}
	conn, err := f.dialGateway(ctx, s.Uplink)
	if err == nil {
		defer conn.Close()
		_ = conn.SetReadDeadline(time.Now().Add(time.Second / 2))
		if _, err = conn.Read(make([]byte, 1)); err == nil || errors.Is(err, os.ErrDeadlineExceeded) {
			return nil
		}
	}
	return fmt.Errorf("it cannot attach to node %s through SSH (%w); ask an administrator to open port %d there, or to "+
		"allow PubkeyAuthentication and AllowTcpForwarding", s.Uplink.Gateway, err, s.Uplink.Port)
}

// openUplink returns the invitation that leads the node to its gateway, until stop is called.
func (f folder) openUplink(s service, log io.Writer) (invitation string, stop func(), err error) {
	if s.Uplink.SSHPort == 0 {
		invitation, err = invitetext.Via(s.Invitation, net.JoinHostPort(s.Uplink.Address, strconv.Itoa(s.Uplink.Port)))
		return invitation, func() {}, err
	}
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		return "", nil, err
	}
	if invitation, err = invitetext.Via(s.Invitation, l.Addr().String()); err != nil {
		return "", nil, errors.Join(err, l.Close())
	}
	ctx, cancel := context.WithCancel(context.Background()) // a node that stops still needs the way
	var running sync.WaitGroup
	callers, tried := make(chan net.Conn), make(chan struct{})
	running.Go(func() {
		for conn, err := l.Accept(); err == nil; conn, err = l.Accept() {
			select {
			case callers <- conn:
			case <-time.After(time.Second): // the node tries again
				conn.Close()
			}
		}
	})
	running.Go(func() { f.forward(ctx, s.Uplink, callers, sync.OnceFunc(func() { close(tried) }), log) })
	<-tried
	return invitation, func() { cancel(); l.Close(); running.Wait() }, nil
}

// forward carries the node's one connection. It logs in first, because that can take longer than the node waits.
func (f folder) forward(ctx context.Context, u protocol.Uplink, callers <-chan net.Conn, tried func(), log io.Writer) {
	for logins := 1; ctx.Err() == nil; logins++ {
		began, pause := time.Now(), loginPause
		gateway, err := f.dialGateway(ctx, u)
		if tried(); err == nil {
			err = relay(ctx, gateway, callers)
		}
		if _, ok := errors.AsType[*tunnel.Error](err); ok {
			fmt.Fprintf(log, "time=%s level=WARN msg=\"no tunnel to the gateway\" err=%q\n", began.Format(time.RFC3339), err)
			if strings.Contains(err.Error(), "Permission denied") {
				pause = refusalPause
			}
		} else if logins == 1 { // a new node redeems its invitation first
			continue
		}
		_ = client.Pause(ctx, pause-time.Since(began))
	}
}

func relay(ctx context.Context, gateway net.Conn, callers <-chan net.Conn) error {
	var copying sync.WaitGroup
	defer copying.Wait()
	defer gateway.Close()
	defer context.AfterFunc(ctx, func() { gateway.Close() })()
	select {
	case <-ctx.Done():
		return nil
	case node := <-callers:
		defer node.Close()
		copying.Go(func() { _, _ = io.Copy(gateway, node); gateway.Close() })
		_, err := io.Copy(node, gateway)
		return err
	}
}
