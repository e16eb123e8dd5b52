package client

import (
	"bytes"
	"cmp"
	"context"
	"crypto/tls"
	"crypto/x509"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"maps"
	"net"
	"net/http"
	"net/url"
	"os"
	"strings"
	"sync/atomic"
	"time"
	"unicode"

	"pytasks/httpapi/wire"
	"pytasks/taskpacks/forms"
	"pytasks/taskpacks/textfile"
)

const (
	// DefaultAddr is where a node listens unless it is configured otherwise.
	DefaultAddr = "http://127.0.0.1:8080"
	// responseTimeout is how long to wait for a response, in addition to request.wait and
	// request.work.
	responseTimeout = 10 * time.Second
	// defaultRetryAfter is the pause before a retry if the response has no Retry-After header.
	defaultRetryAfter = 500 * time.Millisecond
	// minWait is the shortest time that a wait takes if nothing happens. A node that is stopping, or a proxy,
	// may answer at once, and callers wait in a loop.
	minWait = 250 * time.Millisecond
	// largeBody is the size in bytes from which a request asks whether the node takes its body. A node that
	// refuses it closes the connection, and a client that is still sending may not see the reason.
	largeBody = 1 << 20
	// maxFetched limits the size of the response that Fetch reads, in bytes.
	maxFetched = 64 << 20
)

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

	http        *http.Client
	preferred   atomic.Int32 // index in Addrs of the node that responded last
	longestWait atomic.Int64 // the longest ?wait= that a proxy allows, as a time.Duration; 0 if there is no known limit
	proxy       proxy
	credentials credentials
	renewals    renewals
	logins      map[string]*url.Userinfo // for proxies: the users and passwords in Options.Addrs, by base URL
}

// Options configure a Client.
type Options struct {
	// Addrs are base URLs such as http://127.0.0.1:8080; http:// can be left out. Default:
	// DefaultAddr.
	Addrs []string
	// CA is a file with the CA certificates for HTTPS. Default: those of the system.
	CA string
	// Token is sent to all nodes. If empty, the client looks for a token on this machine, and sends
	// it only to nodes on this machine.
	Token string
	// TokenDir is the folder where nodes write tokens; see LocalTokenDir. Empty: do not look there.
	TokenDir string
	// DataDir is the data directory of a node on this machine. If there is no token, the client
	// logs in with the password of the first user, which is stored there. Empty: do not look there.
	DataDir string
	// Getenv reads PYTASKS_PROXY, the HTTP proxy for nodes on other machines. Default: os.Getenv.
	Getenv func(string) string
}

// New returns a client. It does not connect yet.
func New(o Options) (*Client, error) {
	tlsConfig, err := loadCA(o.CA)
	if err != nil {
		return nil, err
	}
	if strings.ContainsFunc(o.Token, unicode.IsControl) {
		return nil, errors.New("the token contains a line break or another control character; " +
			"pass only the token that `pytasks token` prints")
	}
	if o.Getenv == nil {
		o.Getenv = os.Getenv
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

// request is an API request that can go to any node.
type request struct {
	method, path string
	query        url.Values
	json         any // the body as JSON; replaces body
	body         []byte
	file         string        // path of a file to send as the body; replaces body
	contentType  string        // of body; default JSON
	key          string        // Idempotency-Key header, if not empty
	wait         time.Duration // ?wait=: how long the node may wait for a task to finish
	work         time.Duration // extra time for slow requests, such as installing a pack
	idempotent   bool          // safe to repeat, although it is a POST
	progress     func(int)     // if set, called with the number of bytes of body that were sent
	user         string        // log in with user and password instead of a token
	password     string
	token        string // replaces the client's token
	lines        bool   // ask for JSON lines; for do, they are empty lines and then the outcome
	from         int64  // get the body of the response from this byte on
}

// repeatable reports whether the request can be sent twice.
func (r request) repeatable() bool {
	return r.method == http.MethodGet || r.method == http.MethodDelete || r.key != "" || r.idempotent
}

// do sends a request and returns the body of the response.
func (c *Client) do(ctx context.Context, r request) (body []byte, err error) {
	if r.json != nil {
		if r.body, err = json.Marshal(r.json); err != nil {
			return nil, fmt.Errorf("encode the body of %s %s: %w", r.method, r.path, err)
		}
	}
	err = c.tryNodes(ctx, r, func(base string) error {
		r := r
		if longest := time.Duration(c.longestWait.Load()); longest > 0 {
			r.wait = min(r.wait, longest)
		}
		limit := r.wait + r.work + responseTimeout
		late := fmt.Errorf("no response within %s", forms.FormatDuration(limit))
		ctx, cancel := context.WithTimeoutCause(ctx, limit, late)
		defer cancel()
		if r.wait+r.work > 0 {
			defer c.keepRenewing(ctx, base)()
		}
		sent := time.Now()
		resp, err := c.open(ctx, base, r)
		if err != nil {
			c.learnLongestWait(err, r.wait, time.Since(sent))
			return err
		}
		defer resp.Body.Close()
		if body, err = io.ReadAll(resp.Body); err != nil {
			return sendError(ctx, err)
		}
		if r.lines && isLines(resp) {
			return lastLineError(base, body)
		}
		if c.OnStale != nil && resp.Header.Get(wire.StaleHeader) != "" {
			c.OnStale(base)
		}
		if resp.StatusCode == http.StatusAccepted { // not finished
			return pauseIfEarly(ctx, sent, r.wait)
		}
		return nil
	})
	return body, err
}

// pauseIfEarly makes a wait that has ended without news take at least minWait.
func pauseIfEarly(ctx context.Context, sent time.Time, wait time.Duration) error {
	return Pause(ctx, min(wait, minWait)-time.Since(sent))
}

// open sends a request to one node. It returns an *APIError if the node refuses; otherwise the
// caller must close the body.
func (c *Client) open(ctx context.Context, base string, r request) (*http.Response, error) {
	resp, err := c.send(ctx, base, r)
	if err != nil || resp.StatusCode < 300 && (r.from == 0 || resp.StatusCode == http.StatusPartialContent) {
		return resp, err
	}
	defer resp.Body.Close()
	switch {
	case resp.StatusCode < 300:
		return nil, errors.New("a proxy has ignored the header Range, so the download cannot continue")
	case resp.StatusCode == http.StatusUnauthorized && r.token == "" && c.hasNewerToken(ctx, base, resp.Request):
		return nil, errTokenRenewed
	}
	// Read only the JSON: a node ends its answer to a refused upload when the upload ends.
	var body bytes.Buffer
	var complete json.RawMessage
	if json.NewDecoder(io.TeeReader(resp.Body, &body)).Decode(&complete) != nil {
		if _, err := body.ReadFrom(resp.Body); err != nil {
			return nil, sendError(ctx, err)
		}
	}
	return nil, readAPIError(base, resp, body.Bytes())
}

// send sends a request to one node and returns its response, whatever the status. The caller must
// close the body.
func (c *Client) send(ctx context.Context, base string, r request) (*http.Response, error) {
	target, query := base+r.path, r.query
	if r.wait > 0 {
		if query = maps.Clone(query); query == nil {
			query = url.Values{}
		}
		query.Set("wait", r.wait.String())
	}
	if len(query) > 0 {
		target += "?" + query.Encode()
	}
	req, err := http.NewRequestWithContext(ctx, r.method, target, bytes.NewReader(r.body))
	if err != nil {
		return nil, err
	}
	if r.file != "" {
		file, err := os.Open(r.file)
		if err != nil {
			return nil, err
		}
		info, err := file.Stat()
		if err != nil {
			return nil, errors.Join(err, file.Close())
		}
		req.Body, req.ContentLength = file, info.Size() // the transport closes it
		req.GetBody = nil
		if info.Size() == 0 {
			req.Body = http.NoBody
			_ = file.Close()
		}
		req.Header.Set("Content-Type", "application/octet-stream")
	}
	if r.progress != nil && len(r.body) > 0 {
		req.GetBody = func() (io.ReadCloser, error) {
			return io.NopCloser(&progressReader{bytes.NewReader(r.body), len(r.body), r.progress}), nil
		}
		req.Body, _ = req.GetBody()
	}
	if r.body != nil {
		req.Header.Set("Content-Type", cmp.Or(r.contentType, "application/json"))
	}
	if r.key != "" {
		req.Header.Set("Idempotency-Key", r.key)
	}
	if req.ContentLength >= largeBody {
		req.Header.Set("Expect", "100-continue")
	}
	if r.lines {
		req.Header.Set("Accept", typeLines)
	}
	if r.from > 0 {
		req.Header.Set("Range", fmt.Sprintf("bytes=%d-", r.from))
	}
	c.authorize(req, base, r)
	resp, err := c.http.Do(req)
	if err != nil {
		return nil, sendError(ctx, err)
	}
	return resp, nil
}

// authorize adds the password or the token to a request.
func (c *Client) authorize(req *http.Request, base string, r request) {
	if r.user != "" {
		req.SetBasicAuth(r.user, r.password)
		return
	}
	token := r.token
	if token == "" {
		token, _ = c.currentToken(req.Context(), base, false)
	}
	if login := c.logins[base]; token == "" && login != nil {
		password, _ := login.Password()
		req.SetBasicAuth(login.Username(), password)
	} else if token != "" {
		req.Header.Set("Authorization", "Bearer "+token)
	}
}

// progressReader reports how much of a request body has been read.
type progressReader struct {
	body     *bytes.Reader
	size     int
	progress func(int)
}

func (r *progressReader) Read(p []byte) (int, error) {
	n, err := r.body.Read(p)
	r.progress(r.size - r.body.Len())
	return n, err
}

// get sends a GET request and decodes the JSON response into a value. It also returns the raw JSON.
func (c *Client) get(ctx context.Context, r request, into any) (json.RawMessage, error) {
	r.method = http.MethodGet
	return c.call(ctx, r, into)
}

// call sends a request and decodes the JSON response into a value. It also returns the raw JSON.
func (c *Client) call(ctx context.Context, r request, into any) (json.RawMessage, error) {
	body, err := c.do(ctx, r)
	if err != nil {
		return nil, err
	}
	if err := json.Unmarshal(body, into); err != nil {
		return nil, fmt.Errorf("decode the response to %s %s: %w", r.method, r.path, err)
	}
	return body, nil
}

// Fetched is the response from one node, whatever its status.
type Fetched struct {
	Status int
	Body   []byte
	Clock  time.Time     // the node's clock, to the second; zero if it sent no Date header
	Took   time.Duration // until the response was complete
}

// Fetch sends one GET request to one node.
func (c *Client) Fetch(ctx context.Context, base, path string) (*Fetched, error) {
	ctx, cancel := context.WithTimeout(ctx, responseTimeout)
	defer cancel()
	start := time.Now()
	resp, err := c.send(ctx, base, request{method: http.MethodGet, path: path})
	if err != nil {
		return nil, err
	}
	defer resp.Body.Close()
	f := &Fetched{Status: resp.StatusCode}
	f.Clock, _ = http.ParseTime(resp.Header.Get("Date"))
	if f.Body, err = io.ReadAll(io.LimitReader(resp.Body, maxFetched)); err != nil {
		return nil, sendError(ctx, err)
	}
	f.Took = time.Since(start)
	return f, nil
}

// Pause waits for d. It returns an error if ctx ends first.
func Pause(ctx context.Context, d time.Duration) error {
	timer := time.NewTimer(d)
	defer timer.Stop()
	select {
	case <-ctx.Done():
		return context.Cause(ctx)
	case <-timer.C:
		return nil
	}
}
