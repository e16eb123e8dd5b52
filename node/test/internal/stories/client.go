package stories

import (
	"bytes"
	"context"
	"encoding/json"
	"fmt"
	"io"
	"math/rand/v2"
	"net/http"
	"net/url"
	"slices"
	"time"

	"pytasks/node/test/history"
)

const (
	// requestTimeout is how long one request may take. It is longer than any ?wait= of this package.
	requestTimeout = 15 * time.Second
	// pollEvery is the pause between two requests that wait for something, and after a failed request.
	pollEvery = time.Second
)

// client sends the requests of one user to random nodes. It is for one goroutine.
type client struct {
	cfg   *Config
	rng   *rand.Rand
	token func(history.Node) string
}

// request is a request to any node.
type request struct {
	method, path string
	body         any    // sent as JSON; nil means none
	key          string // Idempotency-Key, or ""
}

// answer is the response to a request.
type answer struct {
	request
	status int
	text   []byte
}

func (a answer) ok() bool { return a.status/100 == 2 }

// code returns the code of an error.
func (a answer) code() string {
	var e struct{ Code string }
	if json.Unmarshal(a.text, &e) != nil || e.Code == "" {
		return fmt.Sprint("http_", a.status)
	}
	return e.Code
}

// unexpected returns the error for an answer that the caller cannot go on with.
func (a answer) unexpected() error {
	return fmt.Errorf("%s %s: %d %.300s", a.method, a.path, a.status, bytes.TrimSpace(a.text))
}

// decode reads a successful answer into v, which may be nil.
func (a answer) decode(v any) error {
	if !a.ok() || v != nil && json.Unmarshal(a.text, v) != nil {
		return a.unexpected()
	}
	return nil
}

// open sends a request to a random node. The caller closes the body.
func (c *client) open(ctx context.Context, r request) (*http.Response, error) {
	var body []byte
	if r.body != nil {
		var err error
		if body, err = json.Marshal(r.body); err != nil {
			return nil, err
		}
	}
	n := c.cfg.Nodes[c.rng.IntN(len(c.cfg.Nodes))]
	req, err := http.NewRequestWithContext(ctx, r.method, n.URL+r.path, bytes.NewReader(body))
	if err != nil {
		return nil, err
	}
	req.Header.Set("Content-Type", "application/json")
	if token := c.token(n); token != "" {
		req.Header.Set("Authorization", "Bearer "+token)
	}
	if r.key != "" {
		req.Header.Set("Idempotency-Key", r.key)
	}
	return c.cfg.Transport.RoundTrip(req)
}

// try sends a request once.
func (c *client) try(ctx context.Context, r request) (answer, error) {
	ctx, cancel := context.WithTimeout(ctx, requestTimeout)
	defer cancel()
	resp, err := c.open(ctx, r)
	if err != nil {
		return answer{}, err
	}
	defer resp.Body.Close()
	text, err := io.ReadAll(resp.Body)
	return answer{r, resp.StatusCode, text}, err
}

// ask repeats a request until a node gives an answer that does not depend on a fault. A node with an
// empty disk does not know the user yet, so 401 is not such an answer.
func (c *client) ask(ctx context.Context, r request) (answer, error) {
	for {
		a, err := c.try(ctx, r)
		if err == nil {
			isTemporary := a.status > http.StatusInternalServerError || a.status == http.StatusUnauthorized ||
				slices.Contains([]string{"too_many_requests", "upgrade_needed"}, a.code())
			if !isTemporary {
				return a, nil
			}
			err = a.unexpected()
		}
		if !pause(ctx, pollEvery) {
			return answer{}, fmt.Errorf("no node answers %s %s: %w", r.method, r.path, err)
		}
	}
}

// call is ask for a request that must succeed. It reads the answer into v, which may be nil.
func (c *client) call(ctx context.Context, r request, v any) error {
	a, err := c.ask(ctx, r)
	if err != nil {
		return err
	}
	return a.decode(v)
}

func get(path string) request { return request{method: http.MethodGet, path: path} }

func post(path string, body any) request {
	return request{method: http.MethodPost, path: path, body: body}
}

func remove(path string) request { return request{method: http.MethodDelete, path: path} }

// current is the query parameter for a read that includes all earlier changes.
const current = "consistency=linearizable"

// list returns the tasks that match a filter, such as "tag=x". Never nil without an error.
func (c *client) list(ctx context.Context, filter string) ([]Task, error) {
	tasks := []Task{}
	for cursor := ""; ; {
		var page struct {
			Items []struct {
				Task
				Args struct{ N json.RawMessage }
			}
			Next string `json:"next_cursor"`
		}
		path := "/task?limit=1000&fields=args,result&" + current + "&" + filter + cursor
		if err := c.call(ctx, get(path), &page); err != nil {
			return nil, err
		}
		for _, item := range page.Items {
			_ = json.Unmarshal(item.Args.N, &item.N) // N stays 0 for a reference
			tasks = append(tasks, item.Task)
		}
		if page.Next == "" {
			return tasks, nil
		}
		cursor = "&cursor=" + url.QueryEscape(page.Next)
	}
}

// waitTasks waits until no task that matches a filter is unfinished.
func (c *client) waitTasks(ctx context.Context, filter string) error {
	const unfinished = "&status=SCHEDULED&status=PENDING&status=STARTED&status=RETRY"
	for left := 0; ; {
		var count struct{ Total int }
		err := c.call(ctx, get("/tasks/count?"+current+"&"+filter+unfinished), &count)
		if err == nil {
			if left = count.Total; left == 0 {
				return nil
			}
		} else if ctx.Err() == nil || left == 0 {
			return err
		}
		if !pause(ctx, 2*pollEvery) {
			return fmt.Errorf("%d tasks with %s never ended", left, filter)
		}
	}
}

// changeAll cancels or deletes all tasks that match a filter.
func (c *client) changeAll(ctx context.Context, action, filter string) error {
	for cursor := ""; ; {
		var page struct {
			Next string `json:"next_cursor"`
		}
		err := c.call(ctx, post("/tasks/"+action+"?"+filter+cursor, nil), &page)
		if err != nil || page.Next == "" {
			return err
		}
		cursor = "&cursor=" + url.QueryEscape(page.Next)
	}
}

// keptEvents returns the events that match a filter and that the cluster still has.
func (c *client) keptEvents(ctx context.Context, filter string) (events []Event, err error) {
	const oldest = "since=1000h"
	for from := oldest; ; {
		a, err := c.ask(ctx, get("/events?wait=1s&"+from+filter))
		if err != nil {
			return nil, err
		}
		if a.status == http.StatusGone {
			events, from = nil, oldest
			continue
		}
		var page struct {
			Events []Event
			After  string
		}
		if err := a.decode(&page); err != nil || len(page.Events) == 0 {
			return events, err
		}
		events, from = append(events, page.Events...), "after="+page.After
	}
}

// Results are the results of the parts of a step, or the one result of a step without parts.
type Results []Result

// UnmarshalJSON reads a list of results, or a single one.
func (r *Results) UnmarshalJSON(text []byte) error {
	if text[0] == '{' {
		*r = make(Results, 1)
		return json.Unmarshal(text, &(*r)[0])
	}
	return json.Unmarshal(text, (*[]Result)(r))
}
