package fsm

import (
	"bytes"

	"google.golang.org/protobuf/proto"

	"pytasks/fsm/internal/record"
	"pytasks/fsm/internal/subject"
)

// Limits that Apply checks must be the same on all nodes: otherwise their states differ.
const (
	// MaxWebhooks limits the number of webhooks.
	MaxWebhooks = 100
	// MaxWebhookRetries limits the events that a webhook has not accepted yet, below Level3.
	MaxWebhookRetries = 100
	// MaxWebhookSpans replaces MaxWebhookRetries from Level3 on, where a retry can stand for many events.
	MaxWebhookSpans = 5_000
	// MaxWebhookURL limits the URL, in bytes.
	MaxWebhookURL = 2048
	// MaxWebhookText limits the filter of a webhook and the text of its last error, in bytes.
	MaxWebhookText = 1024
)

func validWebhook(c *WebhookPut) bool {
	return c.Name != "" && len(c.Name) <= record.MaxNameLen && c.Url != "" && len(c.Url) <= MaxWebhookURL &&
		len(c.Filter) <= MaxWebhookText && len(c.Sealed) <= subject.MaxSealed && len(c.SealedBy) <= subject.MaxKeyText
}

// webhookPut creates or replaces a webhook. A command that changes nothing succeeds, so it can be
// applied twice.
func (a *applier) webhookPut(c *WebhookPut) (*Outcome, error) {
	old := a.mem.Webhooks.ByName[c.Name]
	if !validWebhook(c) || old == nil && (len(c.Sealed) == 0 || len(a.mem.Webhooks.ByName) >= MaxWebhooks) {
		return &Outcome{Code: Code_INVALID}, nil
	}
	next := &Webhook{
		Name: c.Name, Url: c.Url, Filter: c.Filter, Sealed: c.Sealed, SealedBy: c.SealedBy, Version: a.changes.Index,
		ChangedMs: a.clock(), ChangedBy: a.actor.GetUser(), Progress: old.GetProgress(), Origin: a.input().Origin(old.GetOrigin()),
	}
	if len(c.Sealed) == 0 {
		next.Sealed, next.SealedBy = old.Sealed, old.SealedBy
	}
	enable := c.Enable && old.GetProgress().GetDisabled()
	switch {
	case old == nil:
		next.Progress = &WebhookProgress{Index: a.changes.Index + 1}
	case a.Level() >= Level3 && a.actor != nil && a.actor.User != old.ChangedBy && isAbandoned(old, a.mem.Users.ByName),
		!proto.Equal(next.Origin, old.Origin):
		// The actor takes it over.
	case !enable && old.Url == next.Url && bytes.Equal(old.Filter, next.Filter) && bytes.Equal(old.Sealed, next.Sealed):
		return &Outcome{}, nil
	case a.actor == nil: // the cluster encrypts the key again
		next.ChangedMs, next.ChangedBy = old.ChangedMs, old.ChangedBy
	}
	if c.Version != old.GetVersion() {
		return &Outcome{Code: Code_CONFLICT}, nil
	}
	if enable {
		next.Progress = next.Progress.Clone()
		next.Progress.Disabled, next.Progress.FailingMs = false, 0
		for i, r := range next.Progress.Retries { // each may be tried for the full time again
			next.Progress.Retries[i] = &WebhookRetry{
				Index: r.Index, Position: r.Position, FirstMs: a.clock(),
				Count: r.Count, AfterIndex: r.AfterIndex, AfterPosition: r.AfterPosition,
			}
		}
	}
	a.mem.Webhooks.Put(next.Name, record.Detach(next))
	return &Outcome{}, nil
}

func (a *applier) webhookRemove(c *WebhookRemove) (*Outcome, error) {
	if a.mem.Webhooks.ByName[c.Name] == nil {
		return &Outcome{Code: Code_NOT_FOUND}, nil
	}
	a.mem.Webhooks.Put(c.Name, nil)
	return &Outcome{}, nil
}

// webhookAck records which events a webhook has received. It refuses the command if the webhook has
// changed in the meantime, or if the command was applied already. In both cases the leader reads
// the record again.
func (a *applier) webhookAck(c *WebhookAck) (*Outcome, error) {
	old, maxRetries := a.mem.Webhooks.ByName[c.Name], MaxWebhookRetries
	if a.Level() >= Level3 {
		maxRetries = MaxWebhookSpans
	}
	switch {
	case old == nil:
		return &Outcome{Code: Code_NOT_FOUND}, nil
	case len(c.Progress.GetRetries()) > maxRetries || len(c.Progress.GetError()) > MaxWebhookText:
		return &Outcome{Code: Code_INVALID}, nil
	case c.Version != old.Version || c.Progress.GetNumber() != old.Progress.Number+1:
		return &Outcome{Code: Code_STALE}, nil
	}
	next := record.CopyWebhook(old)
	next.Progress = record.Detach(c.Progress)
	a.mem.Webhooks.Put(next.Name, next)
	return &Outcome{}, nil
}

// Webhook returns the record of a webhook, nil if there is none.
func (s *State) Webhook(name string) *Webhook {
	s.mu.RLock()
	defer s.mu.RUnlock()
	return s.visible().mem.Webhooks.ByName[name]
}

// Webhooks returns the records of all webhooks, sorted by name.
func (s *State) Webhooks() []*Webhook {
	s.mu.RLock()
	defer s.mu.RUnlock()
	return s.visible().mem.Webhooks.Sorted()
}

// IsAbandoned reports whether the user who set a webhook last was removed, or is no administrator any more,
// or the API key that they used was revoked. Such a webhook gets no events, because it would go on showing
// them the results of all tasks.
func (s *State) IsAbandoned(w *Webhook) bool {
	s.mu.RLock()
	defer s.mu.RUnlock()
	return isAbandoned(w, s.mem.Users.ByName)
}

// localUser is the name under which programs on a node's machine act. They are administrators, even if the
// user with this name is not.
const localUser = "admin"

func isAbandoned(w *Webhook, users map[string]*User) bool {
	u := users[w.ChangedBy] // nil if the token came from another program
	return u != nil && !record.IsAdmin(u) && (u.Name != localUser || u.ChangedMs >= w.ChangedMs) ||
		record.LacksKey(u, w.Origin.GetApiKey())
}

// UncountedEvents returns the first log entry whose events the leader has not yet counted for every
// webhook, for Purge.KeepFromIndex. A filter needs the records of the tasks, so after a purge nobody
// could tell how many events a webhook has lost. It returns 0 without webhooks, and below Level3.
func (s *State) UncountedEvents() (index uint64) {
	if s.Level() < Level3 {
		return 0
	}
	s.mu.RLock()
	defer s.mu.RUnlock()
	for _, w := range s.mem.Webhooks.ByName {
		first := s.firstEventsAfter(EventID{Index: w.Progress.GetIndex(), Position: w.Progress.GetPosition()})
		if index == 0 || first < index {
			index = first
		}
	}
	return index
}
