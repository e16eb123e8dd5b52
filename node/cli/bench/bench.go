package bench

import (
	"cmp"
	"context"
	"crypto/tls"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"math"
	"net/http"
	"net/url"
	"slices"
	"strconv"
	"strings"
	"sync/atomic"
	"time"

	"golang.org/x/sync/errgroup"

	"pytasks/node/client"
	"pytasks/taskpacks/rawjson"
)

const (
	// DefaultType is a task that adds two numbers, so that the results can be checked.
	DefaultType = "test.main.add"
	// maxBatch is the largest number of tasks that a node accepts in one request.
	maxBatch = 10_000
	// sampleSize is how many tasks the option Verify "sample" checks, and how many different ones
	// Get reads.
	sampleSize = 1000
)

// Options are the flags of `pytasks bench`.
type Options struct {
	Addrs       []string          // base URLs; the connections are spread over them
	Tokens      map[string]string // by base URL; "" if the node needs none
	TLS         *tls.Config
	Proxy       func(*http.Request) (*url.URL, error) // as in http.Transport; nil means none
	Tasks       int                                   // how many tasks to submit, or to read with Get
	Connections int
	Batch       int    // tasks per request
	Wait        bool   // each request waits for the result of its task
	Get         bool   // read finished tasks instead of submitting new ones
	Type        string // task type
	Args        string // JSON object; empty means two numbers for DefaultType, and {} for other types
	Verify      string // which tasks to check afterwards: all, sample or none
}

// Validate returns an error if an option is invalid. The error names the flag.
func (o *Options) Validate() error {
	switch {
	case o.Tasks < 1:
		return fmt.Errorf("--tasks %d: must be at least 1", o.Tasks)
	case o.Connections < 1 || o.Connections > 10_000:
		return fmt.Errorf("--connections %d: must be 1 to 10000", o.Connections)
	case o.Batch < 1 || o.Batch > maxBatch:
		return fmt.Errorf("--batch %d: must be 1 to %d", o.Batch, maxBatch)
	case o.Wait && o.Batch > 1:
		return errors.New("--wait cannot be combined with --batch")
	case o.Get && (o.Wait || o.Batch > 1):
		return errors.New("--get cannot be combined with --wait or --batch")
	case !slices.Contains([]string{"all", "sample", "none"}, o.Verify):
		return fmt.Errorf("--verify %q: must be all, sample or none", o.Verify)
	case o.Type == "":
		return fmt.Errorf("--type is empty; write a task type, such as %s", DefaultType)
	}
	var object map[string]json.RawMessage
	if o.Args != "" && (json.Unmarshal([]byte(o.Args), &object) != nil || object == nil) {
		return fmt.Errorf("--args %.40s is not a JSON object, such as {\"seconds\": 0.1}", o.Args)
	}
	return nil
}

// sums reports whether the tasks add numbers, so that the results can be checked.
func (o *Options) sums() bool { return o.Type == DefaultType && o.Args == "" }

func (o *Options) mode() string {
	switch {
	case o.Get:
		return "get"
	case o.Wait:
		return "wait"
	}
	return "submit"
}

// Report is the result of a benchmark. Rates are per second.
type Report struct {
	Tasks        int     `json:"tasks"`
	Connections  int     `json:"connections"`
	Batch        int     `json:"batch"`
	Mode         string  `json:"mode"` // submit, wait or get
	Type         string  `json:"type"`
	AcceptPerS   float64 `json:"accept_per_s"`     // from the first request to the last response
	EndToEndPerS float64 `json:"end_to_end_per_s"` // from the first request until all tasks are finished
	GetPerS      float64 `json:"get_per_s,omitempty"`
	Latency      Latency `json:"latency_ms"`
	Seconds      float64 `json:"seconds"`
	Verified     int     `json:"verified"` // tasks that were checked afterwards
	Failed       int     `json:"failed"`   // tasks that are not finished or have the wrong result
	Retries      int     `json:"retries"`  // requests that were repeated after 429, 503 or a lost connection
}

// Latency contains percentiles of the request latencies, in milliseconds. First is the first
// request on the first connection. With Wait, it includes the start of the processes that run the
// tasks.
type Latency struct {
	First float64 `json:"first"`
	P50   float64 `json:"p50"`
	P90   float64 `json:"p90"`
	P99   float64 `json:"p99"`
	Max   float64 `json:"max"`
}

// newLatency returns the percentiles of all latencies, by nearest rank. It sorts them.
func newLatency(all []time.Duration) Latency {
	if len(all) == 0 {
		return Latency{}
	}
	slices.Sort(all)
	at := func(percent int) float64 {
		rank := (len(all)*percent + 99) / 100
		return milliseconds(all[max(rank, 1)-1])
	}
	return Latency{P50: at(50), P90: at(90), P99: at(99), Max: at(100)}
}

func milliseconds(d time.Duration) float64 { return float64(d.Microseconds()) / 1000 }

const (
	retryFor      = 20 * time.Second // how long to retry a request
	finishTimeout = 2 * time.Minute  // how long to wait for the result of a task after the last submission
)

// Load is one run of a benchmark. It has a worker for each connection. The workers share the tasks.
type Load struct {
	Options
	workers []*worker
	claimed atomic.Int64 // number of tasks that workers have taken
	phase   atomic.Pointer[phaseCounter]
}

// phaseCounter counts the progress of one phase, such as "accepted".
type phaseCounter struct {
	name  string
	total int64
	done  atomic.Int64
}

// NewLoad returns a Load. The options must be valid.
func NewLoad(o Options) *Load {
	l := &Load{Options: o}
	l.begin("connecting", o.Connections)
	for i := range o.Connections {
		l.workers = append(l.workers, newWorker(l, i))
	}
	return l
}

// Close closes the connections.
func (l *Load) Close() {
	for _, w := range l.workers {
		w.transport.CloseIdleConnections()
	}
}

// Progress returns the name of the current phase, and how many of its steps are done.
func (l *Load) Progress() (phase string, done, total int64) {
	p := l.phase.Load()
	return p.name, p.done.Load(), p.total
}

func (l *Load) begin(name string, total int) *phaseCounter {
	p := &phaseCounter{name: name, total: int64(total)}
	l.phase.Store(p)
	return p
}

// Run runs the benchmark.
func (l *Load) Run(ctx context.Context) (*Report, error) {
	if err := l.each(ctx, (*worker).connect); err != nil {
		return nil, err
	}
	if l.Get {
		return l.runGet(ctx)
	}
	phase := l.begin("accepted", l.Tasks)
	start := time.Now()
	err := l.each(ctx, func(w *worker, ctx context.Context) error {
		if err := w.submitAll(ctx, phase); err != nil {
			return err
		}
		w.accepted = time.Now()
		return w.awaitLast(ctx)
	})
	if err != nil {
		return nil, err
	}
	finished := time.Now()
	if err := l.verifyAll(ctx); err != nil {
		return nil, err
	}
	return l.report(start, finished), nil
}

// runGet submits some tasks, waits until they are finished, and measures how fast they can be read.
func (l *Load) runGet(ctx context.Context) (*Report, error) {
	first := l.workers[0]
	if err := first.prepare(ctx, min(l.Tasks, sampleSize)); err != nil {
		return nil, err
	}
	phase := l.begin("read", l.Tasks)
	start := time.Now()
	err := l.each(ctx, func(w *worker, ctx context.Context) error { return w.readTasks(ctx, first.ids, phase) })
	if err != nil {
		return nil, err
	}
	seconds := time.Since(start).Seconds()
	report := l.report(start, start)
	report.Seconds, report.GetPerS = seconds, rate(l.Tasks, seconds)
	report.Verified = l.Tasks
	return report, nil
}

// each runs a step on all workers at the same time. The first error stops the others.
func (l *Load) each(ctx context.Context, step func(*worker, context.Context) error) error {
	group, running := errgroup.WithContext(ctx)
	for _, w := range l.workers {
		group.Go(func() error { return step(w, running) })
	}
	err := group.Wait()
	return cmp.Or(context.Cause(ctx), err)
}

// claim takes up to Batch tasks for a worker and returns their number. It returns 0 if there are
// none left.
func (l *Load) claim() int {
	end := l.claimed.Add(int64(l.Batch))
	over := max(end-int64(l.Tasks), 0)
	return max(l.Batch-int(over), 0)
}

// verifyAll checks the tasks that Verify selects.
func (l *Load) verifyAll(ctx context.Context) error {
	share := l.Tasks // per worker
	switch l.Verify {
	case "none":
		return nil
	case "sample":
		share = (sampleSize + l.Connections - 1) / l.Connections
	}
	total := 0
	for _, w := range l.workers {
		total += min(share, len(w.ids))
	}
	phase := l.begin("checked", total)
	return l.each(ctx, func(w *worker, ctx context.Context) error { return w.verify(ctx, share, phase) })
}

// report adds up the results of the workers. finished is when the last task of every worker was
// seen to be finished. If other tasks finished later, according to the clock of the nodes, the
// measurement ends later by that difference.
func (l *Load) report(start, finished time.Time) *Report {
	r := &Report{Tasks: l.Tasks, Connections: l.Connections, Batch: l.Batch, Mode: l.mode(), Type: l.Type}
	accepted := start
	var last, latest time.Time
	var latencies []time.Duration
	taken := 0
	for _, w := range l.workers {
		latencies = append(latencies, w.latencies...)
		r.Retries += w.retries
		r.Verified += w.verified
		r.Failed += w.failed
		taken += len(w.ids)
		accepted = later(accepted, w.accepted)
		last = later(last, w.lastFinished)
		latest = later(latest, later(w.lastFinished, w.latestFinished))
	}
	if !last.IsZero() {
		finished = finished.Add(latest.Sub(last))
	}
	if len(latencies) > 0 {
		first := latencies[0] // newLatency sorts them
		r.Latency = newLatency(latencies)
		r.Latency.First = milliseconds(first)
	}
	r.Seconds = finished.Sub(start).Seconds()
	r.AcceptPerS = rate(taken, accepted.Sub(start).Seconds())
	r.EndToEndPerS = rate(taken, r.Seconds)
	return r
}

// rate returns n per second with one decimal place, or 0 if no time has passed.
func rate(n int, seconds float64) float64 {
	if seconds <= 0 {
		return 0
	}
	return math.Round(float64(n)/seconds*10) / 10
}

func later(a, b time.Time) time.Time {
	if b.After(a) {
		return b
	}
	return a
}

// connect opens the worker's connection before the measurement starts.
func (w *worker) connect(ctx context.Context) error {
	status, _, err := w.send(ctx, http.MethodGet, "/ping", "")
	if ctx.Err() != nil {
		return context.Cause(ctx)
	}
	if err != nil {
		return &client.UnreachableError{Addrs: []string{w.addr()}, Err: err}
	}
	if status != http.StatusOK {
		return fmt.Errorf("%s/ping returned %d; is it a pytasks node?", w.addr(), status)
	}
	w.load.phase.Load().done.Add(1)
	return nil
}

// submitAll submits tasks until there are none left.
func (w *worker) submitAll(ctx context.Context, phase *phaseCounter) error {
	for n := w.load.claim(); n > 0; n = w.load.claim() {
		if err := w.submit(ctx, n); err != nil {
			return err
		}
		w.latencies = append(w.latencies, w.took)
		phase.done.Add(int64(n))
	}
	return nil
}

// awaitLast waits until the worker's newest task is finished. Most of its other tasks finish
// earlier.
func (w *worker) awaitLast(ctx context.Context) error {
	if len(w.ids) == 0 {
		return nil
	}
	state, err := w.await(ctx, w.ids[len(w.ids)-1])
	w.lastFinished = state.FinishedAt
	return err
}

// prepare submits n tasks and waits until all are finished.
func (w *worker) prepare(ctx context.Context, n int) error {
	phase := w.load.begin("preparing", n)
	for range n {
		if err := w.submit(ctx, 1); err != nil {
			return err
		}
		phase.done.Add(1)
	}
	for _, id := range w.ids {
		state, err := w.await(ctx, id)
		if err != nil {
			return err
		}
		if state.Status != "SUCCESS" {
			return fmt.Errorf("task %s, which is needed for --get, did not succeed", id)
		}
	}
	return nil
}

// readTasks reads finished tasks, one after the other.
func (w *worker) readTasks(ctx context.Context, ids []string, phase *phaseCounter) error {
	for w.load.claim() > 0 {
		id := ids[(w.number+len(w.latencies))%len(ids)]
		state, err := w.read(ctx, id, false)
		if err != nil {
			return fmt.Errorf("read the finished task %s from %s: %w", id, w.addr(), err)
		}
		w.latencies = append(w.latencies, w.took)
		if state.Status != "SUCCESS" {
			w.failed++
		}
		phase.done.Add(1)
	}
	return nil
}

// verify checks up to share of the worker's tasks, evenly spread, and counts those without the
// right result.
func (w *worker) verify(ctx context.Context, share int, phase *phaseCounter) error {
	count := min(share, len(w.ids))
	for k := range count {
		i := k * len(w.ids) / count
		state, err := w.await(ctx, w.ids[i])
		if err != nil {
			return err
		}
		w.verified++
		if state.Status != "SUCCESS" || w.load.sums() && string(state.Result) != sumOf(i) {
			w.failed++
		} else {
			w.latestFinished = later(w.latestFinished, state.FinishedAt)
		}
		phase.done.Add(1)
	}
	return nil
}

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
func (w *worker) read(ctx context.Context, id string, wait bool) (state taskState, err error) {
	path := "/task/" + id
	if wait {
		path += "?wait=" + client.RequestWait.String()
	}
	text, err := w.call(ctx, http.MethodGet, path, "")
	if err != nil {
		return state, err
	}
	if err := json.Unmarshal(text, &state); err != nil {
		return state, fmt.Errorf("decode the response from %s%s: %w", w.addr(), path, err)
	}
	return state, nil
}

// await waits until a task is finished, and returns its state. That is the zero value if the task
// does not exist or takes longer than finishTimeout.
func (w *worker) await(ctx context.Context, id string) (taskState, error) {
	giveUp := time.Now().Add(finishTimeout)
	for wait := false; ; wait = true {
		state, err := w.read(ctx, id, wait)
		switch {
		case errors.Is(err, errNotFound):
			return taskState{}, nil
		case err != nil || state.Status == "SUCCESS" || state.Status == "FAILURE" || state.Status == "REVOKED":
			return state, err
		case time.Now().After(giveUp):
			return taskState{}, nil
		}
	}
}
