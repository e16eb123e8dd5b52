package events

import (
	"context"
	"encoding/json"
	"errors"
	"log/slog"
	"sync"
	"sync/atomic"
	"time"

	"pytasks/fsm"
	"pytasks/httpapi/event"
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
			sleep(ctx, firstRetry)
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

func sleep(ctx context.Context, d time.Duration) {
	select {
	case <-time.After(d):
	case <-ctx.Done():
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
			sleep(ctx, wait)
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
