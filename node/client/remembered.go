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

	"pytasks/httpapi/wire"
	"pytasks/node/internal/remembered"
	"pytasks/taskpacks/textfile"
)

const howToLogIn = "log in with a line from `pytasks user invite`"

// choose fills in the addresses, and returns the remembered cluster that has them, if any.
func (o *Options) choose() (cluster *remembered.Cluster, isDev bool, err error) {
	if o.Cluster != "" && len(o.Addrs) > 0 {
		return nil, false, errors.New("choose a cluster either by its name or by its addresses")
	}
	if o.Cluster == "" && len(o.Addrs) == 0 {
		o.Addrs = strings.Fields(strings.ReplaceAll(textfile.Trim(o.Getenv("PYTASKS_ADDR")), ",", " "))
		if o.Token == "" && len(o.Addrs) > 0 {
			o.Token = textfile.Trim(o.Getenv("PYTASKS_TOKEN"))
		}
	}
	if len(o.Addrs) > 0 {
		urls := slices.Clone(o.Addrs)
		for i := range urls {
			urls[i], _ = BaseURL(urls[i]) // newClient returns the error
		}
		if o.CA != "" || !strings.HasPrefix(urls[0], "https://") {
			return nil, false, nil
		}
		return remembered.Owner(o.Getenv, urls), false, nil
	}
	tokenDir := LocalTokenDir(o.Getenv)
	cluster, dev, err := remembered.Choose(o.Getenv, o.Cluster, tokenDir)
	if cluster != nil {
		o.Addrs = cluster.URLs()
	} else if dev != "" {
		o.Addrs, o.TokenDir = []string{dev}, tokenDir
	}
	return cluster, dev != "", err
}

// ForCluster returns a client for a cluster that need not be saved yet. getenv is as in Options.
func ForCluster(cluster *remembered.Cluster, getenv func(string) string) (*Client, error) {
	return newClient(Options{Addrs: cluster.URLs(), Getenv: getenv}, cluster)
}

// Remembered returns the remembered cluster that the client uses, or nil.
func (c *Client) Remembered() *remembered.Cluster { return c.cluster }

// UsesDev reports whether the client uses the node of `pytasks dev` in place of the current cluster.
func (c *Client) UsesDev() bool { return c.isDev }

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

// Transport returns a new transport that reaches the nodes as this client does. It adds no token.
func (c *Client) Transport() *http.Transport { return c.http.Transport.(*http.Transport).Clone() }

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
	conn, url, err := c.dialer.First(ctx, c.Addrs)
	if err != nil {
		return cmp.Or(context.Cause(ctx), c.unreachable(err))
	}
	c.preferred.Store(int32(slices.Index(c.Addrs, url)))
	c.isSettled.Store(true)
	_ = conn.Close() // the transport opens its own
	return nil
}

func (c *Client) unreachable(err error) error {
	if err = c.proxy.explain(err, c.Addrs); c.cluster != nil {
		err = &clusterError{err, c.cluster.Name}
	}
	return &UnreachableError{c.Addrs, err}
}

// clusterError is the error of a connection to a remembered cluster.
type clusterError struct {
	error
	name string
}

func (e *clusterError) Unwrap() error { return e.error }

func (e *clusterError) describe() string {
	advice := "check that its machines run; `pytasks up` starts its nodes again"
	invalid, isInvalid := errors.AsType[x509.CertificateInvalidError](e)
	if errors.As(e, new(x509.UnknownAuthorityError)) || errors.As(e, new(x509.HostnameError)) {
		advice = "another cluster has this address, or the authority was replaced; run `pytasks up` again, or " + howToLogIn
	} else if isInvalid && invalid.Reason == x509.Expired {
		advice = "correct the clock of this machine or of the node"
	} else if errors.As(e, new(*proxyError)) {
		advice = connectionAdvice(e.error)
	} else if ssh, ok := errors.AsType[*remembered.SSHError](e); ok {
		advice = "check that `ssh " + ssh.Destination + "` works without a question, and that the nodes run"
	}
	return fmt.Sprintf("cannot reach the cluster %s (%s): %s. To use another cluster, see `pytasks cluster ls`",
		e.name, strings.TrimPrefix(e.error.Error(), "dial: "), advice)
}

// advise replaces the advice of a node with what fits this client.
func (c *Client) advise(refused *APIError, r request) *APIError {
	switch {
	case refused.Code == wire.CodeTLSRequired:
		refused.Message = refused.Addr + " refuses tokens and passwords in clear text: " + howToUseTLS(refused.Addr)
	case refused.Status == http.StatusUnauthorized && c.cluster != nil && r.user == "" && r.token == "" &&
		c.cluster.Key != "" && c.credentials.token == c.cluster.Key:
		refused.Message = "the cluster " + c.cluster.Name + " no longer accepts the key of this machine; " +
			"run `pytasks up` again, or " + howToLogIn
	}
	return refused
}

func howToUseTLS(base string) string {
	return fmt.Sprintf("use https://%s with --ca (`pytasks authority show` prints it), or %s",
		strings.TrimPrefix(base, "http://"), howToLogIn)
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
