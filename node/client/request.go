package client

import (
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"maps"
	"net/http"
	"net/url"
	"os"
	"strings"
	"time"

	"pytasks/httpapi/wire"
	"pytasks/taskpacks/forms"
	"pytasks/taskpacks/rawjson"
)

const (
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

// request is an API request that can go to any node.
type request struct {
	method, path string
	query        url.Values
	json         any // the body as JSON; replaces body
	body         []byte
	file         string        // path of a file to send as the body; replaces body
	stream       *singleUse    // replaces body
	contentType  string        // of body; default JSON
	key          string        // Idempotency-Key header, if not empty
	wait         time.Duration // ?wait=: how long the node may wait for a task to finish
	work         time.Duration // extra time for slow requests, such as installing a pack
	idempotent   bool          // safe to repeat, although it is a POST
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

// wantsTags reports whether the response to a request should have tags.
func (c *Client) wantsTags(r request) bool { return c.Exact && r.method == http.MethodGet && !r.lines }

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
		ctx, cancel := context.WithCancelCause(ctx)
		defer cancel(nil)
		timer := time.AfterFunc(limit, func() { cancel(late) })
		defer timer.Stop()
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
		answer := io.Reader(resp.Body)
		if r.lines && isLines(resp) {
			answer = readerFunc(func(p []byte) (int, error) {
				defer timer.Reset(limit) // the limit starts again with each part
				return resp.Body.Read(p)
			})
		}
		if body, err = io.ReadAll(answer); err != nil {
			return sendError(ctx, err)
		}
		if r.lines && isLines(resp) {
			return lastLineError(base, body)
		}
		if c.wantsTags(r) && resp.Header.Get(wire.ValuesHeader) == "" { // an older cluster
			body = rawjson.Escape(body)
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
	if err == nil && isWebPage(r, resp) {
		_ = resp.Body.Close()
		return nil, &APIError{Addr: base, Status: resp.StatusCode}
	}
	if err != nil || resp.StatusCode < 300 && (r.from == 0 || resp.StatusCode == http.StatusPartialContent) {
		return resp, err
	}
	defer resp.Body.Close()
	switch {
	case resp.StatusCode < 300:
		return nil, errors.New("a proxy has ignored the header Range, so the download cannot continue")
	case resp.StatusCode == http.StatusUnauthorized && r.token == "" && c.hasNewerToken(ctx, base, resp.Request):
		return nil, errTokenRenewed
	case r.method == http.MethodHead: // without a body, nothing says whether a node or a proxy has refused
		return nil, &APIError{Addr: base, Status: resp.StatusCode, retryAfter: retryAfter(resp.Header),
			Message: fmt.Sprintf("%s returned %s", base, resp.Status)}
	}
	// Read only the JSON: a node ends its answer to a refused upload when the upload ends. One
	// that wants HTTPS may end its answer with a reset.
	var body bytes.Buffer
	var complete json.RawMessage
	if json.NewDecoder(io.TeeReader(resp.Body, &body)).Decode(&complete) != nil {
		if _, err := body.ReadFrom(resp.Body); err != nil && !wantsHTTPS.Match(body.Bytes()) {
			return nil, sendError(ctx, err)
		}
	}
	return nil, c.advise(readAPIError(base, resp, body.Bytes()), r)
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
	if progress, ok := ctx.Value(progressKey{}).(func(sent, size int64)); ok && req.ContentLength > 0 {
		req.Body = countSent(req.Body, req.ContentLength, progress)
	}
	if r.stream != nil {
		req.Body, req.ContentLength, req.GetBody = io.NopCloser(r.stream), -1, nil
	}
	if r.body != nil || r.stream != nil {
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
	if c.wantsTags(r) {
		req.Header.Set(wire.ValuesHeader, wire.ValuesExact)
	}
	if r.from > 0 {
		req.Header.Set("Range", fmt.Sprintf("bytes=%d-", r.from))
	}
	c.authorize(req, base, r)
	resp, err := c.http.Do(c.watchClearText(req, base))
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

type progressKey struct{}

// WithUploadProgress returns a context whose requests call progress while they send a body of size bytes. It may
// be called from any goroutine. If a request is repeated, sent starts at 0 again.
func WithUploadProgress(ctx context.Context, progress func(sent, size int64)) context.Context {
	return context.WithValue(ctx, progressKey{}, progress)
}

func countSent(body io.ReadCloser, size int64, progress func(sent, size int64)) io.ReadCloser {
	var sent int64
	return struct {
		io.Reader
		io.Closer
	}{readerFunc(func(p []byte) (int, error) {
		n, err := body.Read(p)
		sent += int64(n)
		progress(sent, size)
		return n, err
	}), body}
}

// call sends a request and decodes the JSON response. It also returns the raw JSON. The value is not
// nil even after an error.
func call[T any](ctx context.Context, c *Client, r request) (*T, json.RawMessage, error) {
	v := new(T)
	body, err := c.do(ctx, r)
	if err != nil {
		return v, nil, err
	}
	if err := json.Unmarshal(body, v); err != nil {
		return v, nil, fmt.Errorf("decode the response to %s %s: %w", r.method, r.path, err)
	}
	return v, body, nil
}

// get is call for a GET request.
func get[T any](ctx context.Context, c *Client, path string, query url.Values) (*T, json.RawMessage, error) {
	return call[T](ctx, c, request{method: http.MethodGet, path: path, query: query})
}

// optionalQuery returns a query with one parameter, or an empty query if the value is "".
func optionalQuery(name, value string) url.Values {
	if value == "" {
		return url.Values{}
	}
	return url.Values{name: {value}}
}

// withoutRaw drops the raw JSON from the results of call.
func withoutRaw[T any](v *T, _ json.RawMessage, err error) (*T, error) { return v, err }

// exec sends a request and ignores the body of the response.
func (c *Client) exec(ctx context.Context, r request) error {
	_, err := c.do(ctx, r)
	return err
}

// post sends v as JSON, or no body if v is nil, and ignores the body of the response.
func (c *Client) post(ctx context.Context, path string, v any, idempotent bool) error {
	return c.exec(ctx, request{method: http.MethodPost, path: path, json: v, idempotent: idempotent})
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
	select {
	case <-ctx.Done():
		return context.Cause(ctx)
	case <-time.After(d):
		return nil
	}
}

// This section decides when to send a request again, and to which node.

const (
	// slowFailure is how long a request must have lasted to count as cut off rather than refused.
	slowFailure = time.Second
	// typeLines is the content type of JSON lines.
	typeLines = "application/x-ndjson"
)

// errTokenRenewed means that the token of a request has expired, and the client has a newer one.
var errTokenRenewed = errors.New("the token has expired during the request")

// tryNodes calls send for one node after another until one responds. While all of them return 503,
// or their proxy 502 or 504, it starts over, for at most RetryFor. If a node refuses the request, the error
// is an *APIError. If no node can be reached, it is an *UnreachableError.
//
// If the connection breaks after the request was sent, the node may have carried it out. Then
// tryNodes tries again only if r is repeatable. A slow request that is cut off within its time limit
// gets RetryFor anew, because some proxies end all requests after a while.
func (c *Client) tryNodes(ctx context.Context, r request, send func(base string) error) error {
	giveUp, slowUntil := time.Now().Add(c.RetryFor), time.Now().Add(r.wait+r.work)
	for {
		var busy *APIError
		var last error
		cutOff := false
		if err := c.settle(ctx); err != nil {
			return err
		}
		first := int(c.preferred.Load())
		for i := range c.Addrs {
			at, sent := (first+i)%len(c.Addrs), time.Now()
			err := send(c.Addrs[at])
			for errors.Is(err, errTokenRenewed) {
				err = send(c.Addrs[at])
			}
			refused, _ := errors.AsType[*APIError](err)
			if err != nil && refused == nil {
				c.isSettled.Store(false)
			}
			switch {
			case err == nil:
				c.isSettled.Store(true)
				c.preferred.Store(int32(at))
				return nil
			case ctx.Err() != nil:
				return context.Cause(ctx)
			case refused != nil && refused.Status == http.StatusServiceUnavailable:
				busy = refused // there is no leader at the moment, or the node is stopping
				continue
			case refused != nil && !refused.fromProxy():
				c.preferred.Store(int32(at))
				return refused
			case !r.repeatable() && !neverSent(err):
				return fmt.Errorf("%s %s: lost the connection before the node responded; "+
					"it may have carried out the request: %w", r.method, c.Addrs[at]+r.path, err)
			case refused != nil:
				busy = refused
			default:
				last = err
			}
			if now := time.Now(); !neverSent(err) && now.Sub(sent) >= slowFailure && now.Before(slowUntil) {
				cutOff, giveUp = true, now.Add(c.RetryFor)
			}
		}
		pause := defaultRetryAfter
		switch {
		case cutOff:
		case busy == nil:
			return c.unreachable(last)
		case !time.Now().Add(busy.retryAfter).Before(giveUp) || !r.repeatable() && busy.Code == "unknown":
			return busy
		default:
			pause = busy.retryAfter
		}
		if err := Pause(ctx, pause); err != nil {
			return err
		}
	}
}

// learnLongestWait shortens all later waits if a proxy has ended one.
func (c *Client) learnLongestWait(err error, wait, took time.Duration) {
	refused, _ := errors.AsType[*APIError](err)
	if refused != nil && refused.Status == http.StatusGatewayTimeout && wait > 0 {
		c.longestWait.Store(int64(max(min(wait, took)/2, followStep).Truncate(time.Millisecond)))
	}
}

func isLines(resp *http.Response) bool {
	return strings.HasPrefix(resp.Header.Get("Content-Type"), typeLines)
}

// lastLineError checks a slow response, which has empty lines and then one JSON object. It returns the error in
// that object, if any.
func lastLineError(base string, body []byte) error {
	var last struct {
		Status int `json:"status"`
	}
	if body = bytes.TrimSpace(body); json.Unmarshal(body, &last) != nil {
		return io.ErrUnexpectedEOF // some proxies end a response properly even if the node has not
	}
	if last.Status < http.StatusBadRequest {
		return nil
	}
	return readAPIError(base, &http.Response{StatusCode: last.Status}, body)
}

// stream is a response that may take longer than its token is valid.
type stream struct {
	*http.Response
	base         string // of the node that sends it
	stopRenewing func()
}

// openStream sends a request to the first node that responds. The caller must call close.
func (c *Client) openStream(ctx context.Context, r request) (s *stream, err error) {
	err = c.tryNodes(ctx, r, func(base string) error {
		stop := c.keepRenewing(ctx, base)
		resp, err := c.open(ctx, base, r)
		if err != nil {
			stop()
			return err
		}
		s = &stream{resp, base, stop}
		return nil
	})
	return s, err
}

func (s *stream) close() {
	s.stopRenewing()
	_ = s.Body.Close() // everything that matters was read
}

// readStream passes the body of a response to read. If the node cuts it off because its token has expired, and
// the client has a newer one, readStream sends the request that next returns, and calls read again.
func (c *Client) readStream(ctx context.Context, next func() (request, error), read func(io.Reader) error) error {
	for {
		r, err := next()
		if err != nil {
			return err
		}
		s, err := c.openStream(ctx, r)
		if err != nil {
			return err
		}
		var broken error
		err = read(readerFunc(func(p []byte) (int, error) {
			n, err := s.Body.Read(p)
			if err != nil && err != io.EOF {
				broken = err
			}
			return n, err
		}))
		s.close()
		switch {
		case broken == nil:
			return err
		case ctx.Err() != nil:
			return context.Cause(ctx)
		case c.hasNewerToken(ctx, s.base, s.Request):
			continue
		}
		return c.whyCutOff(ctx, s.base, r, broken)
	}
}

// whyCutOff returns the error for a response that broke off. A node cannot say why it closes a connection, but if
// the token is the reason, it refuses the same request.
func (c *Client) whyCutOff(ctx context.Context, base string, r request, broken error) error {
	asking, cancel := context.WithTimeout(ctx, responseTimeout)
	defer cancel()
	resp, err := c.open(asking, base, request{method: http.MethodGet, path: r.path})
	if isRefusal(err) {
		return err
	}
	if err == nil {
		_ = resp.Body.Close() // only the status matters
	}
	return fmt.Errorf("lost the connection: %w", sendError(ctx, broken))
}

// Snapshot opens a stream with a snapshot of the cluster and passes it to read. If the stream
// breaks, the reader returns an error; the snapshot must then start over.
func (c *Client) Snapshot(ctx context.Context, read func(io.Reader) error) error {
	return c.readOnce(ctx, "/snapshot", "snapshot", read)
}

// TaskFolder is Snapshot for the tar file with the folder and the data of a task.
func (c *Client) TaskFolder(ctx context.Context, id string, read func(io.Reader) error) error {
	return c.readOnce(ctx, taskPath(id)+"/folder", "folder", read)
}

// readOnce passes a download that cannot be continued to read. what names it in errors.
func (c *Client) readOnce(ctx context.Context, path, what string, read func(io.Reader) error) error {
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	resp, err := c.openStream(ctx, request{method: http.MethodGet, path: path})
	if err != nil {
		return err
	}
	defer resp.close()
	stalled := time.AfterFunc(fileStall, func() {
		cancel(fmt.Errorf("received nothing for %s", forms.FormatDuration(fileStall)))
	})
	defer stalled.Stop()
	body := readerFunc(func(p []byte) (int, error) {
		n, err := resp.Body.Read(p)
		stalled.Reset(fileStall)
		if err != nil && !errors.Is(err, io.EOF) {
			err = fmt.Errorf("lost the connection while receiving the %s: %w", what, sendError(ctx, err))
			if c.hasNewerToken(ctx, resp.base, resp.Request) {
				err = fmt.Errorf("%w; if its token has expired, raise --token-ttl", err)
			}
		}
		return n, err
	})
	return read(body)
}

type readerFunc func([]byte) (int, error)

func (f readerFunc) Read(p []byte) (int, error) { return f(p) }
