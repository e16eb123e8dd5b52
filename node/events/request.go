package events

import (
	"bytes"
	"context"
	"crypto/hmac"
	"crypto/sha256"
	"encoding/base64"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/url"
	"slices"
	"strconv"
	"strings"
	"time"

	"pytasks/httpapi/event"
	"pytasks/taskpacks/forms"
)

// This file sends one request to a webhook, as https://www.standardwebhooks.com describes it.

// requestTimeout is how long a webhook may take to answer.
const requestTimeout = 15 * time.Second

// message is the content of a request.
type message struct {
	id        string          // stays the same when the message is sent again
	Type      string          `json:"type"`
	Timestamp time.Time       `json:"timestamp"`
	Data      json.RawMessage `json:"data"`
}

// messageOf returns the message about an event.
func messageOf(e *event.Item) message {
	return message{
		// If a cluster is restored twice from the same snapshot, event ids can repeat. The time makes them unique.
		id:   e.Event.ID + "-" + strconv.FormatInt(e.Time.UnixMilli(), 10),
		Type: e.Kind + "." + strings.ToLower(e.Status), Timestamp: e.Time, Data: e.JSON,
	}
}

// newHTTPClient returns a client that does not follow redirects, because they could send events to a server
// that no administrator has chosen.
func newHTTPClient(dial func(ctx context.Context, network, addr string) (net.Conn, error)) *http.Client {
	transport := &http.Transport{
		DialContext: dial, MaxIdleConnsPerHost: parallel, IdleConnTimeout: time.Minute, ForceAttemptHTTP2: true,
	}
	if dial == nil {
		transport.Proxy = http.ProxyFromEnvironment
	}
	return &http.Client{
		Timeout: requestTimeout, Transport: transport,
		CheckRedirect: func(*http.Request, []*http.Request) error { return http.ErrUseLastResponse },
	}
}

// send sends a message, signed with key. It returns the answer as text, such as "200 OK", and an error if the
// webhook has not accepted the message. Neither contains the URL, which may be a secret.
func (w *Webhooks) send(ctx context.Context, address string, key []byte, m message) (answer string, err error) {
	body, err := json.Marshal(m)
	if err != nil {
		return "", err
	}
	r, err := http.NewRequestWithContext(ctx, http.MethodPost, address, bytes.NewReader(body))
	if err != nil {
		return "", errors.New("the URL is invalid")
	}
	timestamp := strconv.FormatInt(w.cfg.Now().Unix(), 10)
	r.Header.Set("Content-Type", "application/json")
	r.Header.Set("User-Agent", w.cfg.UserAgent)
	r.Header.Set("Webhook-Id", m.id)
	r.Header.Set("Webhook-Timestamp", timestamp)
	r.Header.Set("Webhook-Signature", sign(key, m.id, timestamp, body))
	resp, err := w.http.Do(r)
	if err != nil {
		return "", plainError(err)
	}
	defer resp.Body.Close()
	_, _ = io.Copy(io.Discard, io.LimitReader(resp.Body, 64<<10)) // so that the next request can use the connection
	answer = strings.TrimSpace(fmt.Sprint(resp.StatusCode, " ", http.StatusText(resp.StatusCode)))
	switch resp.StatusCode / 100 {
	case 2:
		return answer, nil
	case 3:
		return answer, fmt.Errorf("it answered %s; redirects are not followed", answer)
	}
	return answer, &refusal{
		answer: answer, status: resp.StatusCode, wait: parseRetryAfter(resp.Header.Get("Retry-After"), w.cfg.Now()),
	}
}

// refusal is an answer with an error status.
type refusal struct {
	answer string
	status int
	wait   time.Duration // from Retry-After; 0 if there is none
}

func (r *refusal) Error() string {
	if r.wait > 0 {
		return fmt.Sprintf("it answered %s, and gets %s to recover (Retry-After)", r.answer, forms.FormatDuration(r.wait))
	}
	return "it answered " + r.answer
}

// isGone reports whether the server wants no more events.
func (r *refusal) isGone() bool { return r.status == http.StatusGone }

// pausesAll reports whether wait is about the server, and not only about this event.
func (r *refusal) pausesAll() bool {
	return r.wait > 0 && slices.Contains([]int{
		http.StatusTooManyRequests, http.StatusBadGateway, http.StatusServiceUnavailable, http.StatusGatewayTimeout,
	}, r.status)
}

// parseRetryAfter reads seconds or a date. It returns at most maxRetryAfter, and 0 for other texts.
func parseRetryAfter(text string, now time.Time) time.Duration {
	if seconds, err := strconv.ParseUint(text, 10, 64); err == nil || errors.Is(err, strconv.ErrRange) {
		return time.Duration(min(seconds, uint64(maxRetryAfter/time.Second))) * time.Second
	}
	at, err := http.ParseTime(text)
	if err != nil {
		return 0
	}
	return min(max(at.Sub(now.Truncate(time.Second)), 0), maxRetryAfter)
}

// sign returns the value of the header Webhook-Signature.
func sign(key []byte, id, timestamp string, body []byte) string {
	mac := hmac.New(sha256.New, key)
	fmt.Fprintf(mac, "%s.%s.%s", id, timestamp, body)
	return "v1," + base64.StdEncoding.EncodeToString(mac.Sum(nil))
}

// plainError returns the cause of a failed request without its URL.
func plainError(err error) error {
	if failed, ok := errors.AsType[*url.Error](err); ok {
		if failed.Timeout() {
			return fmt.Errorf("it did not answer within %s", requestTimeout)
		}
		err = failed.Err
	}
	if failed, ok := errors.AsType[*net.OpError](err); ok && failed.Op == "dial" {
		return shortened(fmt.Errorf("no connection: %w", failed.Err))
	}
	return shortened(err)
}

// shortened cuts off a long error, because the record of a webhook has little room. For example, if a certificate
// is for other hosts, the error lists all of them.
func shortened(err error) error {
	const longest = 500
	text := err.Error()
	if len(text) <= longest {
		return err
	}
	return errors.New(strings.ToValidUTF8(text[:longest], "") + "...")
}
