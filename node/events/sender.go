package events

import (
	"bytes"
	"cmp"
	"context"
	"crypto/hmac"
	"crypto/sha256"
	"encoding/base64"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net"
	"net/http"
	"net/url"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"pytasks/fsm"
	"pytasks/httpapi/event"
	"pytasks/node/internal/loops"
	"pytasks/taskpacks/forms"
)

const (
	// parallel is how many requests one webhook gets at the same time.
	parallel = 8
	// batchSize is how many events a webhook gets before its progress is recorded. After a change of leader, it
	// gets at most this many events twice.
	batchSize = 64
	// giveUpAfter is how long to retry an event, and how long a webhook may fail before it is disabled.
	giveUpAfter = 24 * time.Hour
	// firstRetry and maxRetry are the shortest and the longest time between two requests with the same event.
	firstRetry = 5 * time.Second
	maxRetry   = 10 * time.Minute
	// maxRetryAfter limits the pause that a server can ask for, so that a wrong header cannot stop a webhook
	// until its events are deleted.
	maxRetryAfter = time.Hour
	// retryPause is the pause between retries after a batch of them has failed completely. It protects a server
	// that is in trouble from a large backlog.
	retryPause = time.Second
	// recordEvery is how often to record the progress while there are events, but none to send. Purges wait for
	// it: see fsm.State.UncountedEvents.
	recordEvery = time.Second
	// lookEvery is how often an idle sender checks whether it may send again.
	lookEvery = time.Minute
)

// sender sends events to one webhook. It first adds all matching events to the backlog, whether the webhook
// works or not. So it knows how many there were even after a purge, and no event waits for an earlier one.
type sender struct {
	*Webhooks
	hook   *fsm.Webhook
	log    *slog.Logger
	filter event.Filter
	key    []byte
	broken bool // the filter or the key cannot be read

	progress  *fsm.WebhookProgress // the recorded progress, plus what has happened since; without retries
	backlog   backlog
	position  fsm.EventID // the events up to here are in the backlog, or done
	lastMatch fsm.EventID // no event between here and position matches the filter
	retryAt   time.Time   // no retries before this time
	resumeAt  time.Time   // no requests at all before this time, because the server has asked for that
	hurriedAt time.Time   // when all retries were last made due
	warnedAt  time.Time   // when lost events were last logged

	recordedAt time.Time
	changed    bool // there is progress to record
	stopped    bool // the webhook was changed or removed
}

func (w *Webhooks) newSender(hook *fsm.Webhook) *sender {
	p := hook.Progress.Clone()
	s := &sender{
		Webhooks: w, hook: hook, log: w.log.With("webhook", hook.Name), progress: p, backlog: backlogOf(p.Retries),
		position: fsm.EventID{Index: p.Index, Position: p.Position}, recordedAt: w.now(),
	}
	s.lastMatch, p.Retries = s.position, nil
	return s
}

// delivery is an event that is being sent.
type delivery struct {
	*event.Item
	span *span // has only this event
	err  error // why the webhook has not accepted the event
}

// run sends events until ctx ends or the webhook changes.
func (s *sender) run(ctx context.Context) {
	err := json.Unmarshal(s.hook.Filter, &s.filter)
	if err == nil {
		s.key, err = s.cfg.Keys.OpenWebhookKey(s.hook)
	}
	if s.broken = err != nil; s.broken {
		s.log.Error("cannot send events to a webhook; give it a new secret with `pytasks webhook set --new-secret`",
			"err", err)
	}
	for ctx.Err() == nil && !s.stopped {
		batch, err := s.next(ctx)
		if err != nil {
			s.log.Warn("events not read, will retry", "err", err)
			loops.Sleep(ctx, firstRetry)
			continue
		}
		batch = s.sendAll(ctx, batch)
		if ctx.Err() != nil {
			return // the next leader sends this batch again
		}
		s.note(batch)
		s.record(ctx)
	}
}

// maySend reports whether the webhook gets events at the moment.
func (s *sender) maySend() bool {
	return !s.broken && !s.progress.Disabled && !s.IsAbandoned(s.hook)
}

// hasSpans reports whether the log can record spans. Otherwise, the backlog has room for only a few events.
func (s *sender) hasSpans() bool { return s.Level() >= fsm.Level3 }

func (s *sender) isFull() bool { return !s.hasSpans() && len(s.backlog) >= fsm.MaxWebhookRetries }

// next waits for events to send. It returns an empty batch if there are none, but the progress must be recorded.
func (s *sender) next(ctx context.Context) ([]*delivery, error) {
	for {
		if err := s.collect(); err != nil {
			return nil, err
		}
		batch, err := s.pick()
		now := s.now()
		if len(batch) > 0 || err != nil || ctx.Err() != nil || s.changed && now.Sub(s.recordedAt) >= recordEvery {
			return batch, err
		}
		wait := s.idleTime(now)
		if s.isFull() {
			loops.Sleep(ctx, wait)
			continue
		}
		waiting, cancel := context.WithTimeout(ctx, wait)
		_, _, _ = s.cfg.Feed.await(waiting, s.position) // collect gets the same events, or the same error
		cancel()
	}
}

// idleTime returns how long there is nothing to do, unless new events arrive.
func (s *sender) idleTime(now time.Time) time.Duration {
	wait := lookEvery
	if s.changed {
		wait = s.recordedAt.Add(recordEvery).Sub(now)
	}
	if s.maySend() {
		for _, waiting := range s.backlog {
			wait = min(wait, max(time.UnixMilli(waiting.nextMs).Sub(now), s.retryAt.Sub(now), s.resumeAt.Sub(now)))
		}
	}
	return wait
}

// collect adds the new events that match the filter to the backlog, and removes those that were purged.
func (s *sender) collect() error {
	end := s.cfg.Feed.End()
	s.changed = s.changed || !s.isFull() && s.HasEventsAfter(s.position)
	for s.position.Compare(end) < 0 && !s.isFull() {
		events, _, err := s.cfg.Feed.read(s.position)
		switch {
		case errors.Is(err, fsm.ErrEventsGone): // only below Level3, where purges do not wait
			s.position = s.EventsGone()
			s.noteLost(0)
		case err != nil:
			return err
		case len(events) == 0:
			s.position = end
		}
		for _, e := range events {
			if s.isFull() {
				break
			}
			if s.filter.Matches(e) {
				s.backlog.add(s.lastMatch, e.Position)
				s.lastMatch = e.Position
			}
			s.position, s.changed = e.Position, true
		}
	}
	gone := s.EventsGone()
	if lost := s.backlog.drop(func(waiting *span) bool { return waiting.last.Compare(gone) <= 0 }); lost > 0 {
		s.noteLost(lost)
	}
	return nil
}

// noteLost counts events that were deleted before the webhook accepted them.
func (s *sender) noteLost(events int) {
	s.progress.Dropped += uint64(events)
	s.changed = true
	if s.progress.FailingMs == 0 { // otherwise, the error says why they were late
		s.progress.Error = "some events were deleted before it could accept them"
	}
	if now := s.now(); now.Sub(s.warnedAt) > maxRetry {
		s.warnedAt = now
		s.log.Warn("a webhook has missed events, because they were deleted before it accepted them")
	}
}

// pick returns the events to send now. New events come first, and retries get at most half of their room.
func (s *sender) pick() (batch []*delivery, err error) {
	now := s.now()
	if !s.maySend() || now.Before(s.resumeAt) {
		return nil, nil
	}
	unsent, retries := s.backlog.due(now.UnixMilli())
	room := batchSize / 2
	if len(retries) == 0 || now.Before(s.retryAt) {
		room, retries = batchSize, nil
	}
	if batch, err = s.take(nil, unsent, room); err == nil {
		batch, err = s.take(batch, retries, batchSize)
	}
	s.backlog.drop(func(*span) bool { return false })
	return batch, err
}

// take adds the events of spans to a batch, until it has size events.
func (s *sender) take(batch []*delivery, spans []*span, size int) ([]*delivery, error) {
	for _, from := range spans {
		if len(batch) >= size {
			break
		}
		events, all, err := s.eventsOf(from, min(size-len(batch), from.count))
		if err != nil {
			return nil, err
		}
		singles, lost := s.backlog.split(from, events, all)
		if lost > 0 {
			s.noteLost(lost)
		}
		for i, e := range events {
			batch = append(batch, &delivery{Item: e, span: singles[i]})
		}
	}
	return batch, nil
}

// eventsOf returns the first n events of a span that are still kept. all is true if it has no others.
func (s *sender) eventsOf(from *span, n int) (found []*event.Item, all bool, err error) {
	after := from.after
	if from.count == 1 {
		after = justBefore(from.last)
	}
	for after.Compare(from.last) < 0 {
		events, reached, err := s.cfg.Feed.read(after)
		if errors.Is(err, fsm.ErrEventsGone) {
			after = s.EventsGone()
			continue
		}
		if err != nil || len(events) == 0 {
			return found, true, err
		}
		for _, e := range events {
			if e.Position.Compare(from.last) > 0 || !s.filter.Matches(e) {
				continue
			}
			if len(found) == n {
				return found, false, nil
			}
			found = append(found, e)
		}
		after = reached
	}
	return found, true, nil
}

// sendAll sends the events of a batch, several at the same time, and returns those that it has sent. It stops
// early if a request fails slowly: each further event would take a timeout, and the progress would be recorded
// late. It also stops if the server asks for that.
func (s *sender) sendAll(ctx context.Context, batch []*delivery) (sent []*delivery) {
	var next atomic.Int32
	var failed, unwelcome atomic.Bool
	var workers sync.WaitGroup
	began := s.now()
	for range min(parallel, len(batch)) {
		workers.Go(func() {
			for ctx.Err() == nil && s.maySend() && !unwelcome.Load() && (!failed.Load() || s.now().Sub(began) < firstRetry) {
				i := int(next.Add(1)) - 1
				if i >= len(batch) {
					return
				}
				d := batch[i]
				if _, d.err = s.send(ctx, s.hook.Url, s.key, messageOf(d.Item)); d.err != nil {
					failed.Store(true)
				}
				if r, ok := errors.AsType[*refusal](d.err); ok && (r.isGone() || r.pausesAll()) {
					unwelcome.Store(true)
				}
			}
		})
	}
	workers.Wait()
	return batch[:min(int(next.Load()), len(batch))]
}

// This section sends one request to a webhook, as https://www.standardwebhooks.com describes it.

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

// This section turns the answers of a webhook into its progress, and records that in the log.

// note adds the outcome of a batch to the progress.
func (s *sender) note(batch []*delivery) {
	p, now := s.progress, s.now()
	nowMs, before := now.UnixMilli(), p.Accepted
	var failure error
	var retried, retryAccepted bool
	for _, d := range batch {
		isRetry := d.span.attempts > 0
		retried = retried || isRetry
		if d.err == nil {
			s.requests.WithLabelValues(accepted).Inc()
			p.Accepted++
			p.AcceptedMs, d.span.count, retryAccepted = s.cfg.Now().UnixMilli(), 0, retryAccepted || isRetry
			continue
		}
		s.requests.WithLabelValues(failed).Inc()
		if failure = d.err; !isRetry {
			d.span.firstMs = nowMs
		}
		d.span.attempts++
		d.span.nextMs = nowMs + retryAfter(d.span.attempts).Milliseconds()
	}
	if retried && !retryAccepted {
		s.retryAt = now.Add(retryPause)
	}
	if failure != nil {
		text := failure.Error()
		p.Error = strings.ToValidUTF8(text[:min(len(text), fsm.MaxWebhookText)], "")
	}
	switch {
	case p.Accepted > before:
		s.noteWorking(now, retryAccepted)
	case failure != nil:
		p.FailingMs = cmp.Or(p.FailingMs, nowMs)
		if p.Disabled = nowMs-p.FailingMs > giveUpAfter.Milliseconds(); p.Disabled {
			s.log.Warn("webhook disabled, because it has accepted nothing for a day", "err", p.Error)
		}
	}
	for _, d := range batch {
		if r, ok := errors.AsType[*refusal](d.err); ok {
			s.obey(r, d.span, now)
		}
	}
	if s.hasSpans() {
		p.Dropped += uint64(s.backlog.shrink(nowMs))
	}
}

// obey does what a server has asked for when it refused an event.
func (s *sender) obey(r *refusal, refused *span, now time.Time) {
	until := now.Add(r.wait)
	refused.nextMs = max(refused.nextMs, until.UnixMilli())
	if r.pausesAll() && until.After(s.resumeAt) {
		s.resumeAt = until
	}
	if p := s.progress; r.isGone() && !p.Disabled {
		p.Disabled, p.FailingMs, p.Error = true, cmp.Or(p.FailingMs, now.UnixMilli()), r.Error()
		s.log.Warn("webhook disabled, because its server wants no more events", "err", p.Error)
	}
}

// noteWorking is called when the webhook has accepted an event. If it was failing, everything is retried now.
// But a server that refuses some events for good seems to recover with each other event that it accepts, so
// this happens only once in a while, unless it has accepted a retry.
func (s *sender) noteWorking(now time.Time, retryAccepted bool) {
	if s.progress.FailingMs != 0 && (retryAccepted || now.Sub(s.hurriedAt) > maxRetry) {
		s.hurriedAt, s.retryAt = now, now
		for _, waiting := range s.backlog {
			waiting.nextMs = min(waiting.nextMs, now.UnixMilli())
		}
	}
	s.progress.FailingMs = 0
	// The webhook accepts other events, so it probably never accepts those that it has refused for a day.
	s.progress.Dropped += uint64(s.backlog.drop(func(waiting *span) bool {
		return waiting.attempts > 0 && now.Sub(time.UnixMilli(waiting.firstMs)) > giveUpAfter
	}))
}

// retryAfter returns how long to wait before sending an event again after this many attempts.
func retryAfter(attempts uint32) time.Duration {
	wait := firstRetry
	for ; attempts > 1 && wait < maxRetry; attempts-- {
		wait *= 3
	}
	return min(wait, maxRetry)
}

// record writes the progress to the log, and retries until that has worked.
func (s *sender) record(ctx context.Context) {
	s.progress.Number++
	p := s.progress.Clone()
	p.Index, p.Position, p.Retries = s.position.Index, s.position.Position, s.backlog.retries(s.hasSpans())
	ack := &fsm.WebhookAck{Name: s.hook.Name, Version: s.hook.Version, Progress: p}
	for ctx.Err() == nil {
		_, err := s.cfg.Queue.Do(ctx, &fsm.Command{Kind: &fsm.Command_WebhookAck{WebhookAck: ack}})
		w := s.Webhook(s.hook.Name)
		if s.stopped = w.GetVersion() != s.hook.Version; s.stopped { // Lead starts another sender
			return
		}
		if err == nil || w.Progress.Number >= p.Number { // it may be written, although the request has failed
			s.recordedAt, s.changed = s.now(), false
			return
		}
		s.log.Debug("progress of a webhook not recorded, will retry", "err", err)
		loops.Sleep(ctx, time.Second)
	}
}
