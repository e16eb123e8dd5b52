// Package webhooks keeps the webhooks, and which events each of them has received. The events themselves belong to
// the tasks: see fsm/events.go.
package webhooks

import (
	"bytes"

	"google.golang.org/protobuf/proto"

	"pytasks/fsm/internal/record"
	"pytasks/fsm/internal/subject"
	"pytasks/fsm/internal/tables"
)

// Subject has the webhooks.
type Subject struct {
	table *tables.Resident[*record.Webhook]
	user  func(name string) *record.User
}

// New returns the subject for a table. user returns the record of a user, even of a removed one, or nil.
func New(table *tables.Resident[*record.Webhook], user func(name string) *record.User) *Subject {
	return &Subject{table, user}
}

// Limits that Apply checks must be the same on all nodes: otherwise their states differ.
//
//fsm:export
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

func validWebhook(c *record.WebhookPut) bool {
	return c.Name != "" && len(c.Name) <= record.MaxNameLen && c.Url != "" && len(c.Url) <= MaxWebhookURL &&
		len(c.Filter) <= MaxWebhookText && len(c.Sealed) <= subject.MaxSealed && len(c.SealedBy) <= subject.MaxKeyText
}

// Put creates or replaces a webhook. A command that changes nothing succeeds, so it can be
// applied twice.
func (s *Subject) Put(in subject.Input, c *record.WebhookPut) record.Code {
	old := s.table.ByName[c.Name]
	if !validWebhook(c) || old == nil && (len(c.Sealed) == 0 || len(s.table.ByName) >= MaxWebhooks) {
		return record.Code_INVALID
	}
	next := &record.Webhook{
		Name: c.Name, Url: c.Url, Filter: c.Filter, Sealed: c.Sealed, SealedBy: c.SealedBy, Version: in.Index,
		ChangedMs: in.Clock, ChangedBy: in.Actor.GetUser(), Progress: old.GetProgress(), Origin: in.Origin(old.GetOrigin()),
	}
	if len(c.Sealed) == 0 {
		next.Sealed, next.SealedBy = old.Sealed, old.SealedBy
	}
	enable := c.Enable && old.GetProgress().GetDisabled()
	switch {
	case old == nil:
		next.Progress = &record.WebhookProgress{Index: in.Index + 1}
	case in.Level >= record.Level3 && in.Actor != nil && in.Actor.User != old.ChangedBy && s.IsAbandoned(old),
		!proto.Equal(next.Origin, old.Origin):
		// The actor takes it over.
	case !enable && old.Url == next.Url && bytes.Equal(old.Filter, next.Filter) && bytes.Equal(old.Sealed, next.Sealed):
		return record.Code_OK
	case in.Actor == nil: // the cluster encrypts the key again
		next.ChangedMs, next.ChangedBy = old.ChangedMs, old.ChangedBy
	}
	if c.Version != old.GetVersion() {
		return record.Code_CONFLICT
	}
	if enable {
		next.Progress = next.Progress.Clone()
		next.Progress.Disabled, next.Progress.FailingMs = false, 0
		for i, r := range next.Progress.Retries { // each may be tried for the full time again
			next.Progress.Retries[i] = &record.WebhookRetry{
				Index: r.Index, Position: r.Position, FirstMs: in.Clock,
				Count: r.Count, AfterIndex: r.AfterIndex, AfterPosition: r.AfterPosition,
			}
		}
	}
	s.table.Put(next.Name, record.Detach(next))
	return record.Code_OK
}

// Remove removes a webhook.
func (s *Subject) Remove(c *record.WebhookRemove) record.Code {
	if s.table.ByName[c.Name] == nil {
		return record.Code_NOT_FOUND
	}
	s.table.Put(c.Name, nil)
	return record.Code_OK
}

// Ack records which events a webhook has received. It refuses the command if the webhook has
// changed in the meantime, or if the command was applied already. In both cases the leader reads
// the record again.
func (s *Subject) Ack(in subject.Input, c *record.WebhookAck) record.Code {
	old, maxRetries := s.table.ByName[c.Name], MaxWebhookRetries
	if in.Level >= record.Level3 {
		maxRetries = MaxWebhookSpans
	}
	switch {
	case old == nil:
		return record.Code_NOT_FOUND
	case len(c.Progress.GetRetries()) > maxRetries || len(c.Progress.GetError()) > MaxWebhookText:
		return record.Code_INVALID
	case c.Version != old.Version || c.Progress.GetNumber() != old.Progress.Number+1:
		return record.Code_STALE
	}
	next := record.Copy(old)
	next.Progress = record.Detach(c.Progress)
	s.table.Put(next.Name, next)
	return record.Code_OK
}

// StartNewCluster lets all webhooks continue with the events after a log entry.
func (s *Subject) StartNewCluster(index uint64) {
	for name, w := range s.table.ByName {
		w = proto.CloneOf(w)
		w.Progress.Index, w.Progress.Position, w.Progress.Retries = index+1, 0, nil
		s.table.Put(name, w)
	}
}

// Webhook returns the record of a webhook, nil if there is none.
//
//fsm:export
func (s *Subject) Webhook(name string) *record.Webhook { return s.table.ByName[name] }

// Webhooks returns the records of all webhooks, sorted by name.
//
//fsm:export
func (s *Subject) Webhooks() []*record.Webhook { return s.table.Sorted() }

// localUser is the name under which programs on a node's machine act. They are administrators, even if the
// user with this name is not.
const localUser = "admin"

// IsAbandoned reports whether the user who set a webhook last was removed, or is no administrator any more,
// or the API key that they used was revoked. Such a webhook gets no events, because it would go on showing
// them the results of all tasks.
//
//fsm:export
func (s *Subject) IsAbandoned(w *record.Webhook) bool {
	u := s.user(w.ChangedBy) // nil if the token came from another program
	return u != nil && !record.IsAdmin(u) && (u.Name != localUser || u.ChangedMs >= w.ChangedMs) ||
		record.LacksKey(u, w.Origin.GetApiKey())
}
