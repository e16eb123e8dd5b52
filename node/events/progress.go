package events

import (
	"cmp"
	"context"
	"errors"
	"strings"
	"time"

	"pytasks/fsm"
)

// This file turns the answers of a webhook into its progress, and records that in the log.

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
		sleep(ctx, time.Second)
	}
}
