//go:build linux

package chaos

import (
	"context"
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"strconv"
	"strings"
	"testing"
	"time"
)

// response is a node's response to a request.
type response struct {
	status int
	header http.Header
	body   []byte
}

func (a response) String() string { return fmt.Sprintf("%d %.300s", a.status, a.body) }

// code returns the stable code of an error response.
func (a response) code() string {
	var v struct{ Code string }
	_ = json.Unmarshal(a.body, &v)
	return v.Code
}

// loopbackHost sends requests with an address as the host name, because nodes on loopback addresses
// accept no other names.
type loopbackHost struct{ http.RoundTripper }

// RoundTrip sends the request.
func (b loopbackHost) RoundTrip(r *http.Request) (*http.Response, error) {
	r = r.Clone(r.Context())
	r.Host = "127.0.0.1:8080"
	return b.RoundTripper.RoundTrip(r)
}

// send sends one request to the node, without retries.
func (n *node) send(within time.Duration, method, path, body string, headers ...string) (response, error) {
	return n.sendFrom(within, method, path, strings.NewReader(body), headers...)
}

// sendFrom is send with a body that may arrive slowly.
func (n *node) sendFrom(
	within time.Duration, method, path string, body io.Reader, headers ...string,
) (response, error) {
	ctx, cancel := context.WithTimeout(context.Background(), within)
	defer cancel()
	req, err := http.NewRequestWithContext(ctx, method, n.url()+path, body)
	if err != nil {
		return response{}, err
	}
	req.Header.Set("Content-Type", "application/json")
	if token := n.token(); token != "" && (method != http.MethodGet || n.isPrivate) {
		req.Header.Set("Authorization", token)
	}
	for i := 0; i < len(headers); i += 2 {
		req.Header.Set(headers[i], headers[i+1])
	}
	resp, err := n.http.Do(req)
	if err != nil {
		return response{}, err
	}
	defer resp.Body.Close()
	text, err := io.ReadAll(resp.Body)
	return response{resp.StatusCode, resp.Header, text}, err
}

// get returns the body for a path. The status must be 200.
func (n *node) get(path string) ([]byte, error) {
	a, err := n.send(10*time.Second, http.MethodGet, path, "")
	if err == nil && a.status != http.StatusOK {
		err = fmt.Errorf("%s: GET %s: %v", n.name, path, a)
	}
	return a.body, err
}

// member is a node as another one reports it.
type member struct{ Name, ID, Status, Role string }

// view is the cluster as one node reports it.
type view struct {
	Leader    string
	Term      uint64
	LastIndex uint64 `json:"last_index"` // of its log
	Nodes     []member
}

func (n *node) view() (view, error) {
	var v view
	text, err := n.get("/cluster")
	if err == nil {
		err = json.Unmarshal(text, &v)
	}
	return v, err
}

// record is a task as a node shows it.
type record struct {
	ID, Status, Node, Reason string
	Attempt                  int
	Attempts                 []struct{ Node, Reason string }
}

func (n *node) task(id string) (record, error) {
	var r record
	text, err := n.get("/task/" + id)
	if err == nil {
		err = json.Unmarshal(text, &r)
	}
	return r, err
}

// submit queues a task and returns its id.
func (n *node) submit(body string) string {
	n.t.Helper()
	var id string
	eventually(n.t, 20*time.Second, n.name+" accepts a task", func() error {
		a, err := n.send(10*time.Second, http.MethodPost, "/task", body)
		if err == nil && a.status != http.StatusOK {
			err = fmt.Errorf("%v", a)
		}
		if err != nil {
			return err
		}
		var r record
		err = json.Unmarshal(a.body, &r)
		id = r.ID
		return err
	})
	return id
}

// metric returns the value of a metric without labels.
func (n *node) metric(name string) (float64, error) {
	text, err := n.get("/metrics")
	if err != nil {
		return 0, err
	}
	for line := range strings.Lines(string(text)) {
		if value, ok := strings.CutPrefix(line, name+" "); ok {
			return strconv.ParseFloat(strings.TrimSpace(value), 64)
		}
	}
	return 0, fmt.Errorf("%s has no metric %s", n.name, name)
}

// statusError returns an error if a response has a different status than want.
func statusError(a response, err error, want int) error {
	if err == nil && a.status != want {
		err = fmt.Errorf("%v", a)
	}
	return err
}

// eventually calls try until it returns nil, and returns how long that took. After the timeout the
// test fails with the last error.
func eventually(t testing.TB, within time.Duration, what string, try func() error) time.Duration {
	t.Helper()
	return poll(t, 20*time.Millisecond, within, what, try)
}

// poll is eventually with a longer interval, for expensive checks.
func poll(t testing.TB, every, within time.Duration, what string, try func() error) time.Duration {
	t.Helper()
	start := time.Now()
	tick := time.NewTicker(every)
	defer tick.Stop()
	for {
		err := try()
		if err == nil {
			return time.Since(start)
		}
		if <-tick.C; time.Since(start) > within {
			t.Fatalf("%s: not within %s: %v", what, within, err)
		}
	}
}

func check(t testing.TB, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}
