package events

import (
	"cmp"
	"slices"

	"pytasks/fsm"
	"pytasks/httpapi/event"
)

const (
	// maxSpan is the most events that are merged into one span. A span that is purged in part counts as
	// waiting until it is sent or purged completely, so smaller spans keep the numbers more current.
	maxSpan = 10_000
	// slowestAttempt is the number of attempts from which on retryAfter returns maxRetry.
	slowestAttempt = 6
)

// span is a series of events that a webhook has not accepted yet: all that match its filter from after (not
// included) up to last. A server that is down needs only a few spans, however many events it misses.
type span struct {
	after, last fsm.EventID
	count       int // of the events, including those that were deleted since; 0 if the span is done
	attempts    uint32
	firstMs     int64 // when they were first sent
	nextMs      int64 // when to send them again
}

// backlog is the spans of a webhook, in the order of the log.
type backlog []*span

func backlogOf(retries []*fsm.WebhookRetry) (b backlog) {
	for _, r := range retries {
		s := &span{
			after: fsm.EventID{Index: r.AfterIndex, Position: r.AfterPosition},
			last:  fsm.EventID{Index: r.Index, Position: r.Position},
			count: int(r.Count), attempts: r.Attempts, firstMs: r.FirstMs, nextMs: r.NextMs,
		}
		if s.count == 0 {
			s.after, s.count = justBefore(s.last), 1
		}
		b = append(b, s)
	}
	return b
}

func justBefore(id fsm.EventID) fsm.EventID {
	return fsm.EventID{Index: id.Index, Position: id.Position - 1}
}

// retries returns the backlog for the log. Without spans, as below fsm.Level3, each must have one event.
func (b backlog) retries(spans bool) (list []*fsm.WebhookRetry) {
	for _, s := range b {
		r := &fsm.WebhookRetry{
			Index: s.last.Index, Position: s.last.Position, Attempts: s.attempts, FirstMs: s.firstMs, NextMs: s.nextMs,
		}
		if spans {
			r.Count, r.AfterIndex, r.AfterPosition = uint32(s.count), s.after.Index, s.after.Position
		}
		list = append(list, r)
	}
	return list
}

// add adds an event that was not sent yet. after is the position of the matching event before it.
func (b *backlog) add(after, id fsm.EventID) {
	s := &span{after: after, last: id, count: 1}
	if n := len(*b); n > fsm.MaxWebhookRetries && (*b)[n-1].isLike(s, 0) {
		(*b)[n-1].absorb(s)
		return
	}
	*b = append(*b, s)
}

// isLike reports whether next follows s directly, and can be sent at the same times. Retries that are due
// stay apart: otherwise, the first events of a long span could take all the turns.
func (s *span) isLike(next *span, nowMs int64) bool {
	return s.last == next.after && s.count+next.count <= maxSpan &&
		min(s.attempts, slowestAttempt) == min(next.attempts, slowestAttempt) &&
		(s.attempts == 0 || s.nextMs > nowMs && next.nextMs > nowMs)
}

func (s *span) absorb(next *span) {
	s.last, s.count, s.attempts = next.last, s.count+next.count, min(s.attempts, next.attempts)
	s.firstMs, s.nextMs = max(s.firstMs, next.firstMs), min(s.nextMs, next.nextMs)
}

// split gives each of the first events of a span its own span, and returns those. If all is true, the span
// has no other events left, and lost is how many of them were deleted.
func (b *backlog) split(s *span, events []*event.Item, all bool) (singles []*span, lost int) {
	for _, e := range events {
		single := *s
		single.last, single.count = e.Position, 1
		singles = append(singles, &single)
		s.after, s.count = e.Position, s.count-1
	}
	if all {
		lost, s.count = s.count, 0
	}
	*b = slices.Insert(*b, slices.Index(*b, s), singles...)
	return singles, lost
}

// drop removes the spans for which f returns true, and those that are done. It returns the number of their
// events.
func (b *backlog) drop(f func(*span) bool) (events int) {
	*b = slices.DeleteFunc(*b, func(s *span) bool {
		if s.count > 0 && !f(s) {
			return false
		}
		events += s.count
		return true
	})
	return events
}

// shrink merges spans if there are many. If there are still more than fsm.MaxWebhookSpans, the webhook has
// accepted events between all of them, so its server works and refuses these. Then shrink gives up the
// shortest spans, oldest first, and returns the number of their events.
func (b *backlog) shrink(nowMs int64) (lost int) {
	if len(*b) > fsm.MaxWebhookRetries { // single events are cheaper to find again
		b.merge(func(s, next *span) bool { return s.isLike(next, nowMs) })
	}
	if len(*b) > fsm.MaxWebhookSpans {
		b.merge(func(s, next *span) bool { return s.last == next.after })
	}
	excess := len(*b) - fsm.MaxWebhookSpans
	if excess <= 0 {
		return 0
	}
	sent := slices.DeleteFunc(slices.Clone(*b), func(s *span) bool { return s.attempts == 0 })
	unsent := slices.DeleteFunc(slices.Clone(*b), func(s *span) bool { return s.attempts > 0 })
	slices.SortStableFunc(sent, func(x, y *span) int { return cmp.Compare(x.count, y.count) })
	shortest := append(sent, unsent...)[:excess]
	return b.drop(func(s *span) bool { return slices.Contains(shortest, s) })
}

func (b *backlog) merge(f func(s, next *span) bool) {
	merged := (*b)[:1]
	for _, next := range (*b)[1:] {
		if s := merged[len(merged)-1]; f(s, next) {
			s.absorb(next)
		} else {
			merged = append(merged, next)
		}
	}
	*b = merged
}

// due returns the spans that were never sent, oldest first, and the retries that are due, the most overdue
// first.
func (b backlog) due(nowMs int64) (unsent, retries []*span) {
	for _, s := range b {
		if s.attempts == 0 {
			unsent = append(unsent, s)
		} else if s.nextMs <= nowMs {
			retries = append(retries, s)
		}
	}
	slices.SortStableFunc(retries, func(x, y *span) int { return cmp.Compare(x.nextMs, y.nextMs) })
	return unsent, retries
}
