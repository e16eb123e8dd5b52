package client

import (
	"cmp"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"net"
	"net/http"
	"net/url"
	"os"
	"slices"
	"strings"
	"sync/atomic"
	"time"
	"unicode"

	"pytasks/httpapi/wire"
	"pytasks/node/internal/local"
	"pytasks/node/internal/remembered"
	"pytasks/taskpacks/textfile"
)

// DefaultAddr is where a node listens unless it is configured otherwise.
const DefaultAddr = "http://127.0.0.1:8080"

// Client calls the API of a cluster. It is safe for concurrent use.
type Client struct {
	// Addrs are the base URLs of the nodes. A request goes to the node that responded last, then to
	// the others in turn.
	Addrs []string
	// TLS is the configuration for nodes with HTTPS, nil for the default.
	TLS *tls.Config
	// RetryFor is how long to retry while all nodes return 503, or their proxy 502 or 504.
	RetryFor time.Duration
	// OnStale, if set, is called with the address of a node that cannot reach a majority. Its
	// response may be out of date.
	OnStale func(addr string)
	// OnClearText, if set, is called once, when the client first sends a token or a password to another machine
	// without TLS. The text says what to do.
	OnClearText func(warning string)
	// Exact makes the arguments and results that the client reads keep their tags; see package rawjson. What it
	// sends is always plain JSON. Set it only while no request runs.
	Exact bool

	http        *http.Client
	preferred   atomic.Int32 // index in Addrs of the node that responded last
	longestWait atomic.Int64 // the longest ?wait= that a proxy allows, as a time.Duration; 0 if there is no known limit
	proxy       proxy
	credentials credentials
	renewals    renewals
	logins      map[string]*url.Userinfo // for proxies: the users and passwords in Options.Addrs, by base URL
	cluster     *remembered.Cluster      // nil if the nodes are not those of a remembered cluster
	dialer      *remembered.Dialer       // for cluster
	isSettled   atomic.Bool              // the preferred node of cluster has answered since the last failure
	hasWarned   atomic.Bool              // OnClearText was called
}

// Options configure a Client.
type Options struct {
	// Addrs are base URLs such as http://127.0.0.1:8080; http:// can be left out. Default: those in
	// PYTASKS_ADDR, with PYTASKS_TOKEN; or the current cluster of `pytasks up` or `pytasks login`; or DefaultAddr. While
	// `pytasks dev` runs, its node takes the place of the current cluster.
	Addrs []string
	// CA is a file with the CA certificates for HTTPS. Default: those of the system.
	CA string
	// Token is sent to all nodes. If empty, a remembered cluster gets its own key. For other nodes, the client
	// looks for a token on this machine, and sends it only to nodes on this machine.
	Token string
	// TokenDir is the folder where nodes write tokens; see LocalTokenDir. Empty: do not look there.
	TokenDir string
	// DataDir is the data directory of a node on this machine. If there is no token, the client
	// logs in with the password of the first user, which is stored there. Empty: do not look there.
	DataDir string
	// Getenv reads PYTASKS_PROXY, the HTTP proxy for nodes on other machines, and the variables that choose a
	// cluster. Default: os.Getenv.
	Getenv func(string) string
}

// New returns a client. It does not connect yet. Close ends its connections.
func New(o Options) (*Client, error) {
	if o.Getenv == nil {
		o.Getenv = os.Getenv
	}
	cluster, err := o.choose()
	if err != nil {
		return nil, err
	}
	return newClient(o, cluster)
}

// newClient returns a client for o.Addrs. cluster is the remembered cluster that has them, or nil.
func newClient(o Options, cluster *remembered.Cluster) (*Client, error) {
	tlsConfig, err := loadCA(o.CA)
	if err != nil {
		return nil, err
	}
	if strings.ContainsFunc(o.Token, unicode.IsControl) {
		return nil, errors.New("the token contains a line break or another control character; " +
			"pass only the token that `pytasks token` prints")
	}
	proxy, err := proxyFromEnv(o.Getenv)
	if err != nil {
		return nil, err
	}
	transport := NewTransport(4, tlsConfig)
	transport.Proxy = proxy.forRequest
	c := &Client{
		proxy:       proxy,
		logins:      map[string]*url.Userinfo{},
		TLS:         tlsConfig,
		http:        &http.Client{Transport: transport},
		RetryFor:    10 * time.Second,
		credentials: credentials{token: o.Token, tokenDir: o.TokenDir, dataDir: o.DataDir},
	}
	if cluster != nil {
		c.cluster, c.dialer, c.credentials.token = cluster, remembered.NewDialer(cluster), cmp.Or(o.Token, cluster.Key)
		c.TLS, transport.TLSClientConfig, transport.DialTLSContext = c.dialer.TLS, c.dialer.TLS, c.dialer.DialTLS
	}
	for _, addr := range o.Addrs {
		base, err := BaseURL(addr)
		if err != nil {
			return nil, fmt.Errorf("--addr: %w", err)
		}
		if u, _ := url.Parse(base); u.User != nil { // messages and links contain Addrs
			login := u.User
			u.User = nil
			base = u.String()
			c.logins[base] = login
		}
		c.Addrs = append(c.Addrs, base)
	}
	if len(c.Addrs) == 0 {
		c.Addrs = []string{DefaultAddr}
	}
	return c, nil
}

// loadCA returns a TLS configuration that trusts the certificates in a file, or nil if file is
// empty.
func loadCA(file string) (*tls.Config, error) {
	if file == "" {
		return nil, nil
	}
	text, err := textfile.ReadASCII(file)
	if err != nil {
		return nil, fmt.Errorf("--ca: %w", err)
	}
	roots := x509.NewCertPool()
	if !roots.AppendCertsFromPEM(text) {
		return nil, fmt.Errorf("--ca: %s contains no PEM certificate", file)
	}
	return &tls.Config{RootCAs: roots, MinVersion: tls.VersionTLS12}, nil
}

// NewTransport returns a transport that keeps at most the given number of idle connections to each
// node. It uses no proxy, and no compression, which would cost more time than it saves.
func NewTransport(connections int, tlsConfig *tls.Config) *http.Transport {
	return &http.Transport{
		TLSClientConfig:       tlsConfig,
		DialContext:           (&net.Dialer{Timeout: 3 * time.Second, KeepAlive: 15 * time.Second}).DialContext,
		DisableCompression:    true,
		MaxIdleConnsPerHost:   connections,
		IdleConnTimeout:       90 * time.Second,
		ExpectContinueTimeout: time.Second,
	}
}

// BaseURL checks the address of a node and adds http:// if the scheme is missing.
func BaseURL(addr string) (string, error) {
	full := strings.TrimSpace(addr)
	if !strings.Contains(full, "://") {
		full = "http://" + full
	}
	u, err := url.Parse(full)
	if err != nil || u.Host == "" || u.Scheme != "http" && u.Scheme != "https" || u.RawQuery != "" || u.Fragment != "" {
		return "", fmt.Errorf("%q is not the address of a node; write it like %s", Redact(addr), DefaultAddr)
	}
	return strings.TrimRight(full, "/"), nil
}

// Redact returns a URL for a message: without its user, password and query, even if it is not valid.
func Redact(address string) string {
	scheme, rest, ok := strings.Cut(address, "://")
	if scheme += "://"; !ok {
		scheme, rest = "", address
	}
	if at := strings.LastIndexByte(rest, '@'); at >= 0 {
		rest = "..." + rest[at:]
	}
	if query := strings.IndexAny(rest, "?#"); query >= 0 {
		rest = rest[:query+1] + "..."
	}
	return scheme + rest
}

// The JSON types of the API. Package wire describes them.
type (
	Task       = wire.Task
	TaskLimit  = wire.Limit
	Progress   = wire.Progress
	Attempt    = wire.PastAttempt
	Submission = wire.Submission
	Retry      = wire.Retry
	Workflow   = wire.Workflow
	Step       = wire.Step
	Parts      = wire.Parts
	Rerun      = wire.RerunRequest
	Member     = wire.NodeStatus
	User       = wire.User
	PackSource = wire.PackFrom
	Event      = wire.Event
	Webhook    = wire.WebhookChange
	taskError  = wire.TaskError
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
