package harness

import (
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"slices"
	"strings"
	"time"
)

// HTTPClient sends the requests of the tests. Every request has a timeout, and connections are
// reused.
var HTTPClient = &http.Client{
	Timeout:   40 * time.Second,
	Transport: &http.Transport{MaxIdleConnsPerHost: 64, DisableCompression: true},
}

// Response is a node's response to a request.
type Response struct {
	Status int
	Header http.Header
	Body   []byte
}

func (a Response) String() string {
	return fmt.Sprintf("%d %s", a.Status, a.Body[:min(len(a.Body), 1000)])
}

// Code returns the stable code of an error response.
func (a Response) Code() string { return StringField(a.Body, "code") }

// Send sends one request to the node, without retries. headers are pairs of names and values.
func (p *Process) Send(method, path, body string, headers ...string) (Response, error) {
	var r io.Reader
	if body != "" {
		r = strings.NewReader(body)
	}
	req, err := http.NewRequest(method, p.URL+path, r)
	if err != nil {
		return Response{}, err
	}
	req.Header.Set("Content-Type", "application/json")
	if p.Token != "" {
		req.Header.Set("Authorization", "Bearer "+p.Token)
	}
	for i := 0; i < len(headers); i += 2 {
		req.Header.Set(headers[i], headers[i+1])
	}
	resp, err := HTTPClient.Do(req)
	if err != nil {
		return Response{}, err
	}
	defer resp.Body.Close()
	text, err := io.ReadAll(resp.Body)
	return Response{resp.StatusCode, resp.Header, text}, err
}

// retryFor is how long SendPatiently repeats a request.
const retryFor = 30 * time.Second

// SendPatiently is Send for clients that repeat a request after a 503, because on a busy machine the
// cluster may lose its leader for some seconds. If a request may have succeeded, it is
// repeated only if that is safe. New tasks and workflows are safe to repeat: they get an Idempotency-Key
// if they have no id.
func (p *Process) SendPatiently(method, path, body string, headers ...string) (Response, error) {
	route, _, _ := strings.Cut(path, "?")
	submits := method == http.MethodPost &&
		(route == "/task" || route == "/tasks/batch" || route == "/workflows" || strings.HasPrefix(route, "/run/"))
	hasID := route == "/task" && StringField([]byte(body), "id") != ""
	if submits && !hasID && !slices.Contains(headers, "Idempotency-Key") {
		headers = append(slices.Clone(headers), newKey()...)
	}
	safe := method == http.MethodGet || submits || slices.Contains(headers, "Idempotency-Key") ||
		route == "/users" || strings.HasSuffix(route, "/cancel") || route == "/tasks/retry" || // the second request changes nothing
		route == "/keys/rotate" || // on a busy machine, its time can run out while it looks for primes
		route == "/env" || strings.HasSuffix(route, "/labels") || method == http.MethodPut && strings.HasPrefix(route, "/limits/")
	for start := time.Now(); ; time.Sleep(100 * time.Millisecond) {
		a, err := p.Send(method, path, body, headers...)
		if err != nil || a.Status != http.StatusServiceUnavailable || !safe && a.Code() != "no_leader" ||
			time.Since(start) > retryFor {
			return a, err
		}
	}
}

// Request is SendPatiently for a request whose response must have the status want. If that is 503,
// it sends the request only once.
func (p *Process) Request(want int, method, path, body string, headers ...string) Response {
	p.T.Helper()
	send := p.SendPatiently
	if want == http.StatusServiceUnavailable {
		send = p.Send
	}
	a, err := send(method, path, body, headers...)
	if err != nil {
		p.T.Fatalf("%s: %s %s: %v", p.Name, method, path, err)
	}
	if a.Status != want {
		p.T.Fatalf("%s: %s %s: got %v, want %d", p.Name, method, path, a, want)
	}
	return a
}

// GetJSON decodes the JSON that the node returns for a path.
func (p *Process) GetJSON(path string, into any, headers ...string) error {
	a, err := p.Send(http.MethodGet, path, "", headers...)
	if err != nil {
		return err
	}
	if a.Status != http.StatusOK {
		return fmt.Errorf("%s: GET %s: %v", p.Name, path, a)
	}
	return json.Unmarshal(a.Body, into)
}
