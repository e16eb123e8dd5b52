package fsm

import (
	"bytes"
	"cmp"
	"maps"
	"slices"
	"strings"

	"google.golang.org/protobuf/proto"
	"pgregory.net/rapid"
)

func (m *model) webhookPut(c *WebhookPut, byCluster bool) *Outcome {
	old := m.webhooks[c.Name]
	if c.Name == "" || c.Url == "" || old == nil && len(c.Sealed) == 0 {
		return &Outcome{Code: Code_INVALID}
	}
	w := &Webhook{
		Name: c.Name, Url: c.Url, Filter: c.Filter, Sealed: c.Sealed, SealedBy: c.SealedBy, Version: m.index, ChangedMs: m.clock(), ChangedBy: m.sub,
		Progress: &WebhookProgress{Index: m.index + 1}, Origin: m.origin(old.GetOrigin()),
	}
	if old != nil {
		w.Progress = proto.CloneOf(old.Progress)
		if len(c.Sealed) == 0 {
			w.Sealed, w.SealedBy = old.Sealed, old.SealedBy
		}
		again := c.Enable && old.Progress.Disabled
		setter := m.users[old.ChangedBy]
		abandoned := m.removed[old.ChangedBy] || setter != nil && !slices.Contains(setter.Scopes, ScopeAdmin)
		takenOver := m.level >= Level3 && !byCluster && m.sub != old.ChangedBy && abandoned || w.Origin != nil && old.Origin == nil
		if !again && !takenOver && w.Url == old.Url && bytes.Equal(w.Filter, old.Filter) && bytes.Equal(w.Sealed, old.Sealed) {
			return &Outcome{}
		}
		if byCluster {
			w.ChangedMs, w.ChangedBy = old.ChangedMs, old.ChangedBy
		}
		if again {
			w.Progress.Disabled, w.Progress.FailingMs = false, 0
			for _, r := range w.Progress.Retries {
				r.Attempts, r.FirstMs, r.NextMs = 0, m.clock(), 0
			}
		}
	}
	if c.Version != old.GetVersion() {
		return &Outcome{Code: Code_CONFLICT}
	}
	m.webhooks[c.Name] = w
	return &Outcome{}
}

func (m *model) webhookAck(c *WebhookAck) *Outcome {
	w := m.webhooks[c.Name]
	switch {
	case w == nil:
		return &Outcome{Code: Code_NOT_FOUND}
	case len(c.Progress.Error) > 1024:
		return &Outcome{Code: Code_INVALID}
	case c.Version != w.Version || c.Progress.Number != w.Progress.Number+1:
		return &Outcome{Code: Code_STALE}
	}
	m.webhooks[c.Name] = proto.CloneOf(w)
	m.webhooks[c.Name].Progress = c.Progress
	return &Outcome{}
}

// webhooks compares the records of the webhooks.
func (c *comparison) webhooks(s *State, want *model) {
	c.t.Helper()
	there := slices.SortedFunc(maps.Values(want.webhooks), func(a, b *Webhook) int { return cmp.Compare(a.Name, b.Name) })
	if got := s.Webhooks(); !slices.EqualFunc(got, there, func(a, b *Webhook) bool { return proto.Equal(a, b) && s.Webhook(a.Name) == a }) {
		c.t.Fatalf("webhooks are\n%v\nwant\n%v", got, there)
	}
}

// drawWebhook draws a command about one of two webhooks. kind is the number of the command.
func drawWebhook(rt *rapid.T, m *model, kind int) *Command {
	name := rapid.SampledFrom([]string{"pager", "pager", "pager", "log"}).Draw(rt, "webhook")
	w := m.webhooks[name]
	version := rapid.SampledFrom([]uint64{w.GetVersion(), w.GetVersion(), w.GetVersion(), w.GetVersion(), 0, m.index + 9}).Draw(rt, "version")
	switch {
	case kind == 37:
		return webhookRemove(name)
	case kind == 36 || w == nil && rapid.IntRange(0, 5).Draw(rt, "create") > 0:
		return webhookPut(func(p *WebhookPut) {
			p.Name, p.Version = name, version
			p.Url = rapid.SampledFrom([]string{"https://a", "https://a", "https://a", "https://b", ""}).Draw(rt, "url")
			p.Sealed = []byte(rapid.SampledFrom([]string{"k1", "k1", "k2", ""}).Draw(rt, "key"))
			p.Enable = rapid.Bool().Draw(rt, "enable")
		})
	}
	number := w.GetProgress().GetNumber()
	return webhookAck(&WebhookAck{Name: name, Version: version, Progress: &WebhookProgress{
		Number: rapid.SampledFrom([]uint64{number + 1, number + 1, number + 1, number}).Draw(rt, "number"),
		Index:  m.index, Position: 1, Disabled: rapid.Bool().Draw(rt, "disabled"), FailingMs: m.clock(),
		Retries: rapid.SampledFrom([][]*WebhookRetry{nil, {{Index: 3, Attempts: 2, FirstMs: 5, NextMs: 9}}}).Draw(rt, "retries"),
		Error:   rapid.SampledFrom([]string{"", "answered 500", "", "", strings.Repeat("e", 1025)}).Draw(rt, "error"),
	}})
}
