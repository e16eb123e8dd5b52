package client

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/url"
	"os"
	"path/filepath"
	"regexp"
	"strconv"
	"time"

	"pytasks/httpapi/wire"
	"pytasks/taskpacks"
)

const (
	// RequestWait is how long one request waits for a task to finish. Then the client sends another
	// one. Some load balancers end all requests after 30 s.
	RequestWait = 20 * time.Second
	// WaitStep is a longer time for the same purpose.
	//
	// Deprecated: Use RequestWait.
	WaitStep = 30 * time.Second
	// followStep is how often Follow reads a task. When the task finishes, Follow returns at once.
	followStep = 500 * time.Millisecond
)

// Types returns the task types that the cluster can run, with the description of each from GET
// /tasks.
func (c *Client) Types(ctx context.Context) (map[string]json.RawMessage, error) {
	types, _, err := get[map[string]json.RawMessage](ctx, c, "/tasks", nil)
	return *types, err
}

// Submit queues a task. The idempotency key can be empty.
func (c *Client) Submit(ctx context.Context, s *Submission, key string) (*Task, error) {
	return c.taskCall(ctx, request{method: http.MethodPost, path: "/task", json: bodyOf(s), key: key})
}

// bodyOf returns a submission with its GPUShare as the option gpu. A method MarshalJSON would do that, too, but a struct
// that embeds Submission would then lose its own fields.
func bodyOf(s *Submission) any {
	if s == nil || s.GPUShare == 0 {
		return s
	}
	return struct {
		*Submission
		GPU float64 `json:"gpu"`
	}{s, s.GPUShare}
}

// Task returns a task. If the task is not finished, the node waits up to wait before it responds.
func (c *Client) Task(ctx context.Context, id string, wait time.Duration) (*Task, error) {
	return c.taskCall(ctx, request{method: http.MethodGet, path: taskPath(id), wait: wait})
}

// Explanation says why a task has not started yet.
type Explanation struct {
	Raw    json.RawMessage `json:"-"`
	ID     string          `json:"id"`
	Status string          `json:"status"`
	Reason string          `json:"reason"`
	Advice string          `json:"advice"` // what to do about it, or ""
	Nodes  []struct {
		Node   string `json:"node"`
		Reason string `json:"reason"`
	} `json:"nodes"` // why each node does not run it
}

// Explain returns why a task has not started yet.
func (c *Client) Explain(ctx context.Context, id string) (*Explanation, error) {
	e, raw, err := get[Explanation](ctx, c, taskPath(id)+"/explain", nil)
	e.Raw = raw
	return e, err
}

// Await waits until a task is finished, and returns it.
func (c *Client) Await(ctx context.Context, id string) (*Task, error) {
	for {
		t, err := c.Task(ctx, id, RequestWait)
		if err != nil || t.Finished() {
			return t, err
		}
	}
}

// Cancel cancels a task.
func (c *Client) Cancel(ctx context.Context, id string) (*Task, error) {
	return c.taskCall(ctx, request{method: http.MethodPost, path: taskPath(id) + "/cancel"})
}

// DeleteTask deletes a finished task.
func (c *Client) DeleteTask(ctx context.Context, id string) (*Task, error) {
	return c.taskCall(ctx, request{method: http.MethodDelete, path: taskPath(id)})
}

// Retry queues a finished task again and returns the new task. If the task was retried before, it
// returns that retry and queues nothing. release can be "", a release of the pack, or "latest".
func (c *Client) Retry(ctx context.Context, id, release, key string) (*Task, error) {
	query := optionalQuery("release", release)
	return c.taskCall(ctx, request{method: http.MethodPost, path: taskPath(id) + "/retry", query: query, key: key})
}

// TaskPage returns the address of a task's page on the dashboard.
func (c *Client) TaskPage(id string) string {
	return c.Addrs[c.preferred.Load()] + "/#task/" + url.PathEscape(id)
}

func taskPath(id string) string { return "/task/" + url.PathEscape(id) }

func (c *Client) taskCall(ctx context.Context, r request) (*Task, error) {
	t, raw, err := call[Task](ctx, c, r)
	if err != nil {
		return nil, err
	}
	t.Raw = raw
	return t, nil
}

// Follow calls changed with a task now, and again whenever its state or progress changes, until the
// task is finished.
func (c *Client) Follow(ctx context.Context, id string, changed func(*Task) error) (*Task, error) {
	last, wait := "", time.Duration(0)
	for {
		t, err := c.Task(ctx, id, wait)
		if err != nil {
			return nil, err
		}
		var p Progress
		if t.Progress != nil {
			p = *t.Progress
		}
		reason := digits.ReplaceAllString(t.Pending, "")
		state := fmt.Sprintf("%s %s %d %s %.2f %s", t.Status, reason, t.Attempt, t.Node, p.Fraction, p.Text)
		if p.Data != nil {
			state += string(*p.Data)
		}
		if state != last {
			last = state
			if err := changed(t); err != nil {
				return nil, err
			}
		}
		if t.Finished() {
			return t, nil
		}
		// Each response contains the args: read less often if they are large.
		wait = min(followStep+time.Duration(len(t.Raw)>>20)*time.Second, RequestWait)
	}
}

// digits are left out of the reason why a task waits. That often contains the number of tasks ahead of it, and
// Follow must not report each change of that number.
var digits = regexp.MustCompile(`[0-9]+`)

// Stack returns the current stack trace of a running task as text.
func (c *Client) Stack(ctx context.Context, id string) (string, error) {
	body, err := c.do(ctx, request{method: http.MethodGet, path: taskPath(id) + "/stack"})
	return string(body), err
}

// ListPage is the size of a page of tasks, the largest that a node accepts.
const ListPage = 1000

// List returns a page of tasks, newest first, and the cursor of the next page, or "" if this is the
// last one.
func (c *Client) List(ctx context.Context, filter url.Values) (tasks []*Task, next string, err error) {
	type list struct {
		Items []json.RawMessage `json:"items"`
		Next  string            `json:"next_cursor"`
	}
	page, _, err := get[list](ctx, c, "/task", filter)
	if err != nil {
		return nil, "", err
	}
	for _, raw := range page.Items {
		t := &Task{Raw: raw}
		if err := json.Unmarshal(raw, t); err != nil {
			return nil, "", fmt.Errorf("decode the list of tasks: %w", err)
		}
		tasks = append(tasks, t)
	}
	return tasks, page.Next, nil
}

// Counts says how many tasks match a filter.
type Counts struct {
	Total  int    `json:"total"`
	More   bool   `json:"more"`   // there may be more, because the node stopped counting
	Cursor string `json:"cursor"` // with this cursor, a list leaves out tasks created after the count; "" from older nodes
}

// Count counts the tasks that match a filter.
func (c *Client) Count(ctx context.Context, filter url.Values) (*Counts, error) {
	return withoutRaw(get[Counts](ctx, c, "/tasks/count", filter))
}

// Failures are failed tasks in groups that have the same cause.
type Failures struct {
	Raw      json.RawMessage `json:"-"`
	Failures []struct {
		Cause  string    `json:"cause"` // the parameter cause of GET /task and POST /tasks/retry
		Type   string    `json:"type"`
		Error  taskError `json:"error"`
		Count  int       `json:"count"`
		LastAt string    `json:"last_at"`
		Task   string    `json:"task"` // id of the newest one
	} `json:"failures"`
	More bool `json:"more"` // there may be more tasks or groups
}

// Failures returns why the tasks that match a filter have failed.
func (c *Client) Failures(ctx context.Context, filter url.Values) (*Failures, error) {
	f, raw, err := get[Failures](ctx, c, "/tasks/failures", filter)
	f.Raw = raw
	return f, err
}

// Changed is the response to a request that retries, cancels or deletes a page of tasks.
type Changed struct {
	IDs            []string `json:"ids"`             // the new tasks of a retry
	AlreadyRetried int      `json:"already_retried"` // tasks that had a retry before
	Cancelled      int      `json:"cancelled"`
	Deleted        int      `json:"deleted"`
	Skipped        []struct {
		ID      string `json:"id"`
		Message string `json:"message"`
	} `json:"skipped"`
	Next     string   `json:"next_cursor"`
	Warnings []string `json:"warnings"`
}

// Total returns how many tasks the page had.
func (c *Changed) Total() int {
	return len(c.IDs) + c.AlreadyRetried + c.Cancelled + c.Deleted + len(c.Skipped)
}

// ChangeAll retries, cancels or deletes all tasks that match a filter. If limit is not 0, it changes only that
// many of the newest tasks. action is "retry", "cancel" or "delete". ChangeAll calls done after each page.
func (c *Client) ChangeAll(
	ctx context.Context, action string, filter url.Values, limit int, done func(*Changed) error,
) error {
	filter.Set("all", "true") // without this, the node refuses an empty filter
	for left := limit; ; {
		if limit > 0 {
			filter.Set("limit", strconv.Itoa(min(left, ListPage)))
		}
		r := request{method: http.MethodPost, path: "/tasks/" + action, query: filter, idempotent: true}
		page, _, err := call[Changed](ctx, c, r)
		if err != nil {
			return err
		}
		if err := done(page); err != nil {
			return err
		}
		left -= page.Total()
		if page.Next == "" || limit > 0 && left <= 0 {
			return nil
		}
		filter.Set("cursor", page.Next)
	}
}

// Limits returns the limits of task types.
func (c *Client) Limits(ctx context.Context) ([]wire.TypeLimit, json.RawMessage, error) {
	list, raw, err := get[wire.LimitList](ctx, c, "/limits", nil)
	return list.Limits, raw, err
}

// ChangeLimit changes the limit of a task type. The keys of change are running, rate and paused. A nil
// value removes that part of the limit.
func (c *Client) ChangeLimit(ctx context.Context, taskType string, change map[string]any) error {
	return c.exec(ctx, request{method: http.MethodPut, path: "/limits/" + url.PathEscape(taskType), json: change})
}

// RemoveLimit removes the limit of a task type.
func (c *Client) RemoveLimit(ctx context.Context, taskType string) error {
	return c.exec(ctx, request{method: http.MethodDelete, path: "/limits/" + url.PathEscape(taskType)})
}

// SubmitBatch queues all tasks or none. The idempotency key can be empty.
func (c *Client) SubmitBatch(ctx context.Context, tasks []Submission, key string) (*wire.BatchQueued, error) {
	bodies := make([]any, len(tasks))
	for i := range tasks {
		bodies[i] = bodyOf(&tasks[i])
	}
	return withoutRaw(call[wire.BatchQueued](ctx, c, request{
		method: http.MethodPost, path: "/tasks/batch", json: map[string]any{"tasks": bodies}, key: key, work: RequestWait,
	}))
}

// AwaitSome calls finished for each of up to 10,000 tasks as soon as it ends. For a task that the node cannot
// show, it passes an *APIError instead. AwaitSome returns after RequestWait at the latest, so call it again with
// the remaining ids.
func (c *Client) AwaitSome(ctx context.Context, ids []string, finished func(id string, t *Task, err error)) error {
	body, err := json.Marshal(wire.Wait{IDs: ids})
	if err != nil {
		return err
	}
	r := request{
		method: http.MethodPost, path: "/tasks/wait", query: url.Values{"timeout": {RequestWait.String()}}, body: body,
		idempotent: true, work: RequestWait,
	}
	seen := map[string]bool{} // the next node starts over
	return c.tryNodes(ctx, r, func(base string) error {
		ctx, cancel := context.WithTimeout(ctx, RequestWait+responseTimeout)
		defer cancel()
		defer c.keepRenewing(ctx, base)()
		sent := time.Now()
		resp, err := c.open(ctx, base, r)
		if err != nil {
			return err
		}
		defer resp.Body.Close()
		for lines := json.NewDecoder(resp.Body); len(seen) < len(ids); {
			var line struct {
				Task
				Code, Message string
			}
			switch err := lines.Decode(&line); {
			case err == io.EOF, err == nil && line.Code == wire.CodeUnfinished:
				return pauseIfEarly(ctx, sent, RequestWait)
			case err != nil:
				return sendError(ctx, err)
			case line.ID == "":
				return &APIError{
					Addr: base, Status: http.StatusServiceUnavailable, Code: line.Code, Message: line.Message,
					retryAfter: defaultRetryAfter,
				}
			case seen[line.ID]:
			case line.Code != "":
				finished(line.ID, nil, &APIError{Addr: base, Code: line.Code, Message: line.Message})
			default:
				finished(line.ID, &line.Task, nil)
			}
			seen[line.ID] = true
		}
		return nil
	})
}

// HasFile reports whether the cluster has a file with this SHA-256 that the caller may use.
func (c *Client) HasFile(ctx context.Context, digest string) (bool, error) {
	err := c.exec(ctx, request{method: http.MethodHead, path: "/files/" + url.PathEscape(digest), idempotent: true})
	if refused, ok := errors.AsType[*APIError](err); ok && refused.Status == http.StatusNotFound {
		return false, nil
	}
	return err == nil, err
}

// fileStall is how long a download may pause before the client gives up. The node may first have to get the
// file from another one.
const fileStall = 2 * time.Minute

// CopyFile writes the file of a task with this SHA-256 to w, without the first skip bytes. It returns how many bytes
// it has written, so that the caller can continue after an error.
func (c *Client) CopyFile(ctx context.Context, id, digest string, skip int64, w io.Writer) (written int64, err error) {
	return c.copyFrom(ctx, taskPath(id)+"/files/"+url.PathEscape(digest), nil, skip, w)
}

// CopySaved is CopyFile for a path in the last save of a submitted program.
func (c *Client) CopySaved(ctx context.Context, id, path string, skip int64, w io.Writer) (written int64, err error) {
	return c.copyFrom(ctx, taskPath(id)+"/saved", url.Values{"path": {path}}, skip, w)
}

func (c *Client) copyFrom(
	ctx context.Context, path string, query url.Values, skip int64, w io.Writer,
) (written int64, err error) {
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	stalled := time.AfterFunc(fileStall, func() { cancel(fmt.Errorf("received nothing for %s", fileStall)) })
	defer stalled.Stop()
	next := func() (request, error) {
		return request{method: http.MethodGet, path: path, query: query, from: skip + written}, nil
	}
	err = c.readStream(ctx, next, func(body io.Reader) error {
		n, err := io.Copy(w, readerFunc(func(p []byte) (int, error) {
			stalled.Reset(fileStall)
			defer stalled.Stop() // a slow writer is no stall
			return body.Read(p)
		}))
		written += n
		return err
	})
	return written, err
}

// slowestTransfer is the slowest upload, in bytes per second, that does not time out.
const slowestTransfer = 1 << 20

// File is a file of a task.
type File struct {
	taskpacks.File
	In  string `json:"in"` // args or result
	URL string `json:"url"`
}

// Upload sends a file to the cluster. It returns the JSON that stands for the file in the args of a task.
func (c *Client) Upload(ctx context.Context, path string) (json.RawMessage, error) {
	info, err := os.Stat(path)
	if err != nil {
		return nil, err
	}
	return c.do(ctx, request{
		method: http.MethodPost, path: "/files", query: url.Values{"name": {filepath.Base(path)}}, file: path,
		idempotent: true, work: time.Duration(info.Size()/slowestTransfer) * time.Second,
	})
}

// Files returns the files of a task, and the answer as JSON.
func (c *Client) Files(ctx context.Context, id string) ([]File, json.RawMessage, error) {
	type fileList struct {
		Files []File `json:"files"`
	}
	list, raw, err := get[fileList](ctx, c, taskPath(id)+"/files", nil)
	return list.Files, raw, err
}

// Download writes a file of a task to a folder and returns its path. An existing file with the
// same name is replaced only after the download is complete.
func (c *Client) Download(ctx context.Context, f File, dir string) (path string, err error) {
	part, err := os.CreateTemp(dir, ".pytasks-")
	if err != nil {
		return "", err
	}
	defer os.Remove(part.Name()) // fails after the rename below
	r := request{method: http.MethodGet, path: f.URL}
	err = c.readStream(ctx, func() (request, error) { return r, nil }, func(body io.Reader) error {
		n, err := io.Copy(part, body)
		r.from += n
		return err
	})
	if err != nil {
		err = fmt.Errorf("receive the file %s: %w", f.Name, err)
	}
	path = filepath.Join(dir, taskpacks.CleanFileName(f.Name))
	if err = errors.Join(err, part.Chmod(0o644), part.Close()); err == nil {
		err = os.Rename(part.Name(), path)
	}
	return path, err
}
