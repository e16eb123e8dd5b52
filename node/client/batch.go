package client

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/url"
	"time"

	"pytasks/httpapi/wire"
)

// SubmitBatch queues all tasks or none. The idempotency key can be empty.
func (c *Client) SubmitBatch(ctx context.Context, tasks []Submission, key string) (*wire.BatchQueued, error) {
	return withoutRaw(call[wire.BatchQueued](ctx, c, request{
		method: http.MethodPost, path: "/tasks/batch", json: wire.Batch{Tasks: tasks}, key: key, work: RequestWait,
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
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	stalled := time.AfterFunc(fileStall, func() { cancel(fmt.Errorf("received nothing for %s", fileStall)) })
	defer stalled.Stop()
	next := func() (request, error) {
		return request{method: http.MethodGet, path: taskPath(id) + "/files/" + url.PathEscape(digest), from: skip + written}, nil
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
