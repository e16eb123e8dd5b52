package bench

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
	"strconv"
	"strings"
	"time"

	"pytasks/node/client"
	"pytasks/taskpacks/rawjson"
)

// worker is one connection with its measurements.
type worker struct {
	load      *Load
	number    int
	transport *http.Transport
	at        int    // index of the current address
	path      string // where to submit tasks

	ids       []string      // of accepted tasks; the result of the i-th must be sumOf(i)
	took      time.Duration // of the last call
	latencies []time.Duration
	accepted  time.Time // when the last task was accepted
	retries   int

	lastFinished   time.Time // when the newest task finished, by the clock of the nodes
	latestFinished time.Time // the latest finish among the verified tasks, by the same clock
	verified       int
	failed         int
}

// taskState is the part of a task that verify checks.
type taskState struct {
	Status     string          `json:"status"`
	Result     json.RawMessage `json:"result"`
	FinishedAt time.Time       `json:"finished_at"`
}

// newWorker returns a worker. Workers with consecutive numbers use different addresses.
func newWorker(l *Load, number int) *worker {
	w := &worker{
		load: l, number: number, transport: client.NewTransport(1, l.TLS), at: number % len(l.Addrs), path: "/task",
	}
	w.transport.MaxConnsPerHost, w.transport.Proxy = 1, l.Proxy
	switch {
	case l.Batch > 1:
		w.path = "/tasks/batch"
	case l.Wait:
		w.path = "/task?wait=" + client.RequestWait.String()
	}
	return w
}

func (w *worker) addr() string { return w.load.Addrs[w.at] }

// submit submits the next n tasks.
func (w *worker) submit(ctx context.Context, n int) error {
	tasks := make([]string, n)
	for i := range tasks {
		args := cmp.Or(w.load.Args, "{}")
		if w.load.sums() {
			args = fmt.Sprintf(`{"x":%d,"y":7}`, len(w.ids)+i)
		}
		tasks[i] = fmt.Sprintf(`{"type":%q,"args":%s}`, w.load.Type, args)
	}
	body := tasks[0]
	if w.load.Batch > 1 {
		body = `{"tasks":[` + strings.Join(tasks, ",") + "]}"
	}
	text, err := w.call(ctx, http.MethodPost, w.path, body)
	if err != nil {
		return err
	}
	before := len(w.ids)
	for key, value := range rawjson.Members(text) { // decoding all of it would take CPU time from the nodes
		switch string(key) {
		case "id":
			w.addID(value)
		case "ids":
			for id := range rawjson.Elements(value) {
				w.addID(id)
			}
		}
	}
	if got := len(w.ids) - before; got != n {
		return fmt.Errorf("sent %d tasks to %s%s and got %d ids: %.40q", n, w.addr(), w.path, got, text)
	}
	return nil
}

func (w *worker) addID(value []byte) {
	if id, ok := rawjson.Text(value); ok {
		w.ids = append(w.ids, string(id))
	}
}

// sumOf returns the right result for a worker's i-th task.
func sumOf(i int) string { return strconv.Itoa(i + 7) }

// errNotFound means that a node does not know a task that it has accepted.
var errNotFound = errors.New("no such task")

// call sends a request and returns the body of the response. If a node fails or is busy, it tries
// the next one. Tasks may run twice if a connection breaks, which does no harm here.
func (w *worker) call(ctx context.Context, method, path, body string) ([]byte, error) {
	begin := time.Now()
	defer func() { w.took = time.Since(begin) }()
	giveUp := begin.Add(retryFor)
	for {
		status, text, err := w.send(ctx, method, path, body)
		switch {
		case err == nil && status < 300:
			return text, nil
		case ctx.Err() != nil:
			return nil, context.Cause(ctx)
		case err == nil && status == http.StatusNotFound && method == http.MethodGet:
			return nil, errNotFound
		case err == nil:
			var refusal struct{ Message string }
			json.Unmarshal(text, &refusal) // a proxy may have sent something else
			err = fmt.Errorf("%s%s returned %d: %s", w.addr(), path, status, refusal.Message)
			if status != http.StatusTooManyRequests && status != http.StatusServiceUnavailable {
				return nil, err
			}
		}
		if time.Now().After(giveUp) {
			return nil, &client.UnreachableError{Addrs: w.load.Addrs, Err: err}
		}
		w.retries++
		w.at = (w.at + 1) % len(w.load.Addrs)
		if err := client.Pause(ctx, 100*time.Millisecond); err != nil {
			return nil, err
		}
	}
}

// send sends one request and returns the status and the body of the response.
func (w *worker) send(ctx context.Context, method, path, body string) (int, []byte, error) {
	req, err := http.NewRequestWithContext(ctx, method, w.addr()+path, strings.NewReader(body))
	if err != nil {
		return 0, nil, err
	}
	req.Header.Set("Content-Type", "application/json")
	if token := w.load.Tokens[w.addr()]; token != "" {
		req.Header.Set("Authorization", "Bearer "+token)
	}
	resp, err := w.transport.RoundTrip(req)
	if err != nil {
		return 0, nil, err
	}
	defer resp.Body.Close()
	text, err := io.ReadAll(resp.Body)
	return resp.StatusCode, text, err
}

// read returns a task. With wait, the node waits until the task is finished.
func (w *worker) read(ctx context.Context, id string, wait bool) (*taskState, error) {
	path := "/task/" + id
	if wait {
		path += "?wait=" + client.RequestWait.String()
	}
	text, err := w.call(ctx, http.MethodGet, path, "")
	if err != nil {
		return nil, err
	}
	state := &taskState{}
	if err := json.Unmarshal(text, state); err != nil {
		return nil, fmt.Errorf("decode the response from %s%s: %w", w.addr(), path, err)
	}
	return state, nil
}

// await waits until a task is finished, and returns its state. It returns nil if the task does not
// exist or takes longer than finishTimeout.
func (w *worker) await(ctx context.Context, id string) (*taskState, error) {
	giveUp := time.Now().Add(finishTimeout)
	for wait := false; ; wait = true {
		state, err := w.read(ctx, id, wait)
		switch {
		case errors.Is(err, errNotFound):
			return nil, nil
		case err != nil:
			return nil, err
		case state.Status == "SUCCESS" || state.Status == "FAILURE" || state.Status == "REVOKED":
			return state, nil
		case time.Now().After(giveUp):
			return nil, nil
		}
	}
}
