package fsm

import (
	"strings"
	"testing"

	"pytasks/fsm/internal/subject"
)

// TestWebhook checks that a new webhook gets the events after its creation, that changes keep its
// progress and its key, and that its progress never goes back.
func TestWebhook(t *testing.T) {
	m := newMachine(t)
	m.ok(levelRaise(Level2))
	m.gives(Code_INVALID, webhookPut(func(p *WebhookPut) { p.Sealed = nil }))
	m.ok(by("root", webhookPut()))
	w := m.Webhook("pager")
	if start := (EventID{Index: w.Progress.Index, Position: w.Progress.Position}); start != m.EventsEnd() || w.ChangedBy != "root" {
		t.Errorf("a new webhook is %v, want it to start at %s", w, m.EventsEnd())
	}

	progress := func(number uint64, disabled bool) *WebhookAck {
		return &WebhookAck{Name: "pager", Version: w.Version, Progress: &WebhookProgress{
			Number: number, Index: 50 + number, Disabled: disabled, FailingMs: 7, Retries: []*WebhookRetry{{Index: 9, Attempts: 5, FirstMs: 1}},
		}}
	}
	m.ok(webhookAck(progress(1, false)), webhookAck(progress(2, true)))
	m.gives(Code_STALE, webhookAck(progress(1, false)))
	m.gives(Code_STALE, webhookAck(progress(2, false)))

	m.gives(Code_CONFLICT, webhookPut(func(p *WebhookPut) { p.Url = "https://other.example.org" }))
	m.ok(webhookPut(func(p *WebhookPut) { p.Sealed, p.Enable, p.Version = nil, true, w.Version }))
	before := w.Version
	w = m.Webhook("pager")
	if p := w.Progress; string(w.Sealed) != "key" || w.Version == before || p.Disabled || p.FailingMs != 0 || p.Index != 52 ||
		p.Retries[0].Attempts != 0 || p.Retries[0].FirstMs != startClock {
		t.Errorf("enabled again, the webhook is %v, want it to continue with the same key", w)
	}
	m.ok(webhookPut(func(p *WebhookPut) { p.Enable, p.Version = true, before })) // the same command, applied again
	if again := m.Webhook("pager"); again != w {
		t.Errorf("a command that was applied before changes the webhook to %v", again)
	}

	m.ok(webhookRemove("pager"))
	m.gives(Code_NOT_FOUND, webhookRemove("pager"))
	m.gives(Code_NOT_FOUND, webhookAck(progress(3, false)))
}

// TestWebhookLimits checks which webhooks are refused.
func TestWebhookLimits(t *testing.T) {
	m := newMachine(t)
	m.ok(levelRaise(Level2))
	for name, change := range map[string]func(*WebhookPut){
		"no name":     func(p *WebhookPut) { p.Name = "" },
		"no URL":      func(p *WebhookPut) { p.Url = "" },
		"long URL":    func(p *WebhookPut) { p.Url = strings.Repeat("u", MaxWebhookURL+1) },
		"long filter": func(p *WebhookPut) { p.Filter = make([]byte, MaxWebhookText+1) },
		"long key":    func(p *WebhookPut) { p.Sealed = make([]byte, subject.MaxSealed+1) },
	} {
		if out := m.do(webhookPut(change))[0]; out.Code != Code_INVALID {
			t.Errorf("%s: %v, want %v", name, out.Code, Code_INVALID)
		}
	}
	for i := range MaxWebhooks + 1 {
		want := Code_OK
		if i == MaxWebhooks {
			want = Code_INVALID
		}
		m.gives(want, webhookPut(func(p *WebhookPut) { p.Name = strings.Repeat("n", i+1) }))
	}
}
