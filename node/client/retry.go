package client

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
	"strings"
	"time"
)

// This file decides when to send a request again, and to which node.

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
		first := int(c.preferred.Load())
		for i := range c.Addrs {
			at, sent := (first+i)%len(c.Addrs), time.Now()
			err := send(c.Addrs[at])
			for errors.Is(err, errTokenRenewed) {
				err = send(c.Addrs[at])
			}
			refused, _ := errors.AsType[*APIError](err)
			switch {
			case err == nil:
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
			return &UnreachableError{c.Addrs, c.proxy.explain(last, c.Addrs)}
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
