package client

import (
	"errors"
	"fmt"
	"net"
	"net/http"
	"net/url"
	"slices"
	"strings"

	"pytasks/node/internal/local"
)

// commonProxyVariables are what other programs use. They are often set for the internet on machines that reach
// their cluster directly, so the client does not obey them.
var commonProxyVariables = []string{"HTTPS_PROXY", "https_proxy", "HTTP_PROXY", "http_proxy", "ALL_PROXY", "all_proxy"}

// proxy says how to reach nodes on other machines.
type proxy struct {
	url    *url.URL // nil means directly
	unused string   // the first of commonProxyVariables that is set, if any
}

func proxyFromEnv(getenv func(string) string) (p proxy, err error) {
	address := getenv("PYTASKS_PROXY")
	full := strings.TrimSpace(address)
	if full == "" {
		if i := slices.IndexFunc(commonProxyVariables, func(name string) bool { return getenv(name) != "" }); i >= 0 {
			p.unused = commonProxyVariables[i]
		}
		return p, nil
	}
	if !strings.Contains(full, "://") {
		full = "http://" + full
	}
	u, err := url.Parse(full)
	if err != nil || u.Scheme != "http" || u.Hostname() == "" || strings.Trim(u.Path, "/")+u.RawQuery+u.Fragment != "" {
		return proxy{}, fmt.Errorf("PYTASKS_PROXY: %q is not the address of an HTTP proxy; "+
			"write it like http://proxy.example.com:3128", Redact(address))
	}
	return proxy{url: u}, nil
}

// Proxy returns the proxy for a request, as http.Transport.Proxy does.
func (c *Client) Proxy(r *http.Request) (*url.URL, error) { return c.proxy.forRequest(r) }

// forRequest never returns a proxy for a node on this machine, whose token must stay here.
func (p proxy) forRequest(r *http.Request) (*url.URL, error) {
	if local.IsLoopback(r.URL.Hostname()) {
		return nil, nil
	}
	return p.url, nil
}

// explain adds what proxies have to do with a failed connection to one of addrs.
func (p proxy) explain(err error, addrs []string) error {
	remote := slices.ContainsFunc(addrs, func(addr string) bool {
		u, err := url.Parse(addr)
		return err == nil && !local.IsLoopback(u.Hostname())
	})
	op, _ := errors.AsType[*net.OpError](err)
	switch {
	case !remote:
	case p.url != nil:
		return &proxyError{fmt.Errorf("through the proxy %s in PYTASKS_PROXY: %w", p.url.Host, err)}
	case p.unused != "" && op != nil:
		return &proxyHint{err, p.unused}
	}
	return err
}

// proxyError is the error of a connection through a proxy.
type proxyError struct{ error }

func (e *proxyError) Unwrap() error { return e.error }

// proxyHint is the error of a direct connection on a machine that may need a proxy.
type proxyHint struct {
	error
	variable string
}

func (h *proxyHint) Unwrap() error { return h.error }

func (h *proxyHint) advice() string {
	return fmt.Sprintf(`%s is set, but pytasks does not use it; to connect through that proxy, set PYTASKS_PROXY="$%[1]s"`,
		h.variable)
}
