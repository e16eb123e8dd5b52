package client

import (
	"cmp"
	"context"
	"crypto/x509"
	"errors"
	"fmt"
	"net"
	"net/http"
	"net/http/httptrace"
	"slices"
	"strings"
	"syscall"

	"pytasks/httpapi/wire"
	"pytasks/node/internal/remembered"
	"pytasks/node/internal/tunnel"
	"pytasks/taskpacks/textfile"
)

const howToLogIn = "run `pytasks up` again, or log in with a line from `pytasks user invite`"

// choose fills in missing addresses, and returns the remembered cluster if they come from one.
func (o *Options) choose() (*remembered.Cluster, error) {
	if len(o.Addrs) > 0 {
		return nil, nil
	}
	if o.Addrs = strings.Fields(strings.ReplaceAll(textfile.Trim(o.Getenv("PYTASKS_ADDR")), ",", " ")); len(o.Addrs) > 0 {
		o.Token = cmp.Or(o.Token, textfile.Trim(o.Getenv("PYTASKS_TOKEN")))
		return nil, nil
	}
	tokenDir := LocalTokenDir(o.Getenv)
	cluster, dev, err := remembered.Choose(o.Getenv, tokenDir)
	if cluster != nil {
		o.Addrs = cluster.URLs()
	} else if dev != "" {
		o.Addrs, o.TokenDir = []string{dev}, tokenDir
	}
	return cluster, err
}

// ForCluster returns a client for a cluster that need not be saved yet. getenv is as in Options.
func ForCluster(cluster *remembered.Cluster, getenv func(string) string) (*Client, error) {
	return newClient(Options{Addrs: cluster.URLs(), Getenv: getenv}, cluster)
}

// Remembered returns the remembered cluster that the client uses, or nil.
func (c *Client) Remembered() *remembered.Cluster { return c.cluster }

// Node returns a client for one node of a remembered cluster, which shares this client's key and connections.
func (c *Client) Node(url string) (*Client, error) {
	if c.cluster == nil || !strings.HasPrefix(url, "https://") {
		return nil, fmt.Errorf("%s is not the HTTPS address of a node of a remembered cluster", Redact(url))
	}
	return &Client{
		Addrs: []string{url}, TLS: c.TLS, RetryFor: c.RetryFor, http: c.http, proxy: c.proxy, cluster: c.cluster,
		dialer: c.dialer, credentials: credentials{token: c.credentials.token},
	}, nil
}

// Close closes idle connections, and ends SSH tunnels. These also end with the program.
func (c *Client) Close() {
	c.http.CloseIdleConnections()
	if c.dialer != nil {
		c.dialer.Close()
	}
}

// settle prefers the node of a remembered cluster that answers first, so that a machine that is off costs no timeout.
func (c *Client) settle(ctx context.Context) error {
	if c.dialer == nil || c.proxy.url != nil || c.isSettled.Load() || len(c.Addrs) == 0 ||
		!strings.HasPrefix(c.Addrs[0], "https://") {
		return nil
	}
	url, err := c.dialer.First(ctx, c.Addrs)
	if err != nil {
		return cmp.Or(context.Cause(ctx), c.unreachable(err))
	}
	c.preferred.Store(int32(slices.Index(c.Addrs, url)))
	c.isSettled.Store(true)
	return nil
}

func (c *Client) unreachable(err error) error {
	unreachable := &UnreachableError{Addrs: c.Addrs, Err: c.proxy.explain(err, c.Addrs)}
	if c.cluster != nil {
		advice := "check that its machines run; `pytasks up` starts its nodes again"
		if errors.As(err, new(x509.UnknownAuthorityError)) {
			advice = "another cluster has this address, or the authority was replaced; " + howToLogIn
		} else if ssh, ok := errors.AsType[*tunnel.Error](err); ok {
			// A direct connection is refused by a machine without a node, but also by some firewalls.
			if advice = ssh.Remedy; isConnectionRefused(err) && !strings.Contains(advice, "pytasks up") {
				advice = "if the node does not run, `pytasks up` starts it; otherwise " + advice
			}
		}
		unreachable.Err = &clusterError{unreachable.Err, c.cluster.Name, advice}
	}
	return unreachable
}

func isConnectionRefused(err error) bool {
	return errors.Is(err, syscall.ECONNREFUSED) || errors.Is(err, syscall.Errno(10061)) // WSAECONNREFUSED on Windows
}

// clusterError is the error of a connection to a remembered cluster.
type clusterError struct {
	error
	name, advice string
}

func (e *clusterError) Unwrap() error { return e.error }

// advise replaces the advice of a node with what fits this client.
func (c *Client) advise(refused *APIError, r request) *APIError {
	switch {
	case refused.Code == wire.CodeTLSRequired:
		refused.Message = refused.Addr + " refuses tokens and passwords in clear text: " + howToUseTLS(refused.Addr)
	case refused.Status == http.StatusUnauthorized && c.cluster != nil && r.user == "" && r.token == "" &&
		c.cluster.Key != "" && c.credentials.token == c.cluster.Key:
		refused.Message = "the cluster " + c.cluster.Name + " no longer accepts the key of this machine; " + howToLogIn
	}
	return refused
}

func howToUseTLS(base string) string {
	return "use https://" + strings.TrimPrefix(base, "http://") + " with --ca (`pytasks authority show` prints the file)"
}

// watchClearText makes a request call OnClearText. Only the connection shows whether the node is on this machine.
func (c *Client) watchClearText(req *http.Request, base string) *http.Request {
	login := req.Header.Get("Authorization")
	if c.OnClearText == nil || req.URL.Scheme != "http" || login == "" || strings.HasPrefix(login, "Bearer task-") {
		return req
	}
	proxy, _ := c.proxy.forRequest(req)
	return req.WithContext(httptrace.WithClientTrace(req.Context(), &httptrace.ClientTrace{
		GotConn: func(info httptrace.GotConnInfo) {
			here, there := info.Conn.LocalAddr().(*net.TCPAddr).IP, info.Conn.RemoteAddr().(*net.TCPAddr).IP
			if (proxy != nil || !there.IsLoopback() && !there.Equal(here)) && !c.hasWarned.Swap(true) {
				c.OnClearText("your token or password goes to " + base + " in clear text; " + howToUseTLS(base))
			}
		},
	}))
}
