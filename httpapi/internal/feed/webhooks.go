package feed

import (
	"context"
	"crypto/rand"
	"encoding/base64"
	"encoding/json"
	"errors"
	"fmt"
	"net/url"
	"regexp"
	"strings"
	"time"

	"pytasks/fsm"
	"pytasks/httpapi/event"
	"pytasks/httpapi/internal/problem"
	"pytasks/httpapi/internal/rest"
	"pytasks/httpapi/internal/tasks"
	"pytasks/httpapi/wire"
)

// Webhooks are the webhooks of the cluster. Errors carry the codes of package fsm.
type Webhooks interface {
	// Webhook returns a webhook from this node's data, nil if there is none.
	Webhook(name string) *fsm.Webhook
	// Webhooks returns all webhooks, sorted by name.
	Webhooks() []*fsm.Webhook
	// Put creates a webhook, or replaces it. If it was disabled, it gets events again. key signs
	// its requests; nil keeps the key. It returns fsm.ErrInvalid if there are too many webhooks.
	Put(ctx context.Context, name, url string, f event.Filter, key []byte) error
	// Remove removes a webhook.
	Remove(ctx context.Context, name string) error
	// Test sends a message to a webhook. It returns the answer as text, such as "200 OK", and an
	// error if the webhook has not accepted the message.
	Test(ctx context.Context, w *fsm.Webhook) (answer string, err error)
}

// webhookFacts is an optional part of Webhooks: see the methods of fsm.State.
type webhookFacts interface {
	IsAbandoned(*fsm.Webhook) bool
	ClockOffset() int64
}

// IsAbandoned reports whether a webhook gets no events because of its user.
func IsAbandoned(hooks Webhooks, w *fsm.Webhook) bool {
	facts, ok := hooks.(webhookFacts)
	return ok && facts.IsAbandoned(w)
}

// FailingMs returns since when a webhook has accepted nothing, by the members' clocks, or 0. Its record has the
// cluster's time.
func FailingMs(hooks Webhooks, w *fsm.Webhook) int64 {
	if facts, ok := hooks.(webhookFacts); ok && w.Progress.FailingMs != 0 {
		return w.Progress.FailingMs - facts.ClockOffset()
	}
	return w.Progress.FailingMs
}

// WhyAbandoned is the error of an abandoned webhook.
func WhyAbandoned(w *fsm.Webhook) string {
	if w.Origin.GetApiKey() != 0 {
		return "it was set with an API key of " + w.ChangedBy + ", and the key was revoked or its user is no administrator any more"
	}
	return "it was set by " + w.ChangedBy + ", who was removed or is no administrator any more"
}

// webhookName matches the names of webhooks.
var webhookName = regexp.MustCompile(`^[A-Za-z0-9_.-]{1,64}$`)

// The states of webhooks.
const (
	webhookOK       = "ok"
	WebhookFailing  = "failing"
	WebhookDisabled = "disabled"
)

func (a *API) viewWebhook(w *fsm.Webhook) wire.Webhook {
	p := w.Progress
	v := wire.Webhook{
		Name: w.Name, URL: w.Url, State: WebhookState(w), Error: p.Error, Accepted: p.Accepted,
		Dropped: p.Dropped, ChangedAt: time.UnixMilli(w.ChangedMs).UTC(), ChangedBy: w.ChangedBy,
	}
	for _, r := range p.Retries {
		if events := max(int(r.Count), 1); r.Attempts > 0 {
			v.Retrying += events
		} else {
			v.Queued += events
		}
	}
	if IsAbandoned(a.Webhooks, w) {
		v.State, v.Error = WebhookDisabled, WhyAbandoned(w)
	}
	_ = json.Unmarshal(w.Filter, &v.Filter) // nodes with a newer release may have written other fields
	for field, ms := range map[**time.Time]int64{&v.FailingAt: FailingMs(a.Webhooks, w), &v.LastAt: p.AcceptedMs} {
		if ms != 0 {
			*field = new(time.UnixMilli(ms).UTC())
		}
	}
	return v
}

func WebhookState(w *fsm.Webhook) string {
	switch {
	case w.Progress.Disabled:
		return WebhookDisabled
	case w.Progress.FailingMs != 0:
		return WebhookFailing
	}
	return webhookOK
}

// webhooks is GET /webhooks.
func (a *API) webhooks(c *rest.Call) (any, error) {
	list := []wire.Webhook{}
	for _, w := range a.Webhooks.Webhooks() {
		list = append(list, a.viewWebhook(w))
	}
	return wire.WebhookList{Webhooks: list}, nil
}

// webhook is GET /webhooks/:name.
func (a *API) webhook(c *rest.Call) (any, error) {
	w, err := a.findWebhook(c)
	if err != nil {
		return nil, err
	}
	return a.viewWebhook(w), nil
}

// findWebhook returns the webhook in the path.
func (a *API) findWebhook(c *rest.Call) (w *fsm.Webhook, err error) {
	name := c.Param("name")
	if w = a.Webhooks.Webhook(name); w == nil {
		return nil, noSuchWebhook(name)
	}
	return w, nil
}

func noSuchWebhook(name string) *problem.Problem {
	return problem.New(wire.CodeNotFound, "There is no webhook "+name+". GET /webhooks lists them.")
}

// webhookChange has a name of its own, because errors about the body mention it.
type webhookChange wire.WebhookChange

// key returns the signing key that the caller sent, or a new random one. It returns nil if the
// webhook exists and keeps its key.
func (w *webhookChange) key(exists bool) ([]byte, error) {
	if w.Secret != "" {
		text, ok := strings.CutPrefix(w.Secret, secretPrefix)
		key, err := base64.StdEncoding.DecodeString(text)
		if !ok || err != nil || len(key) < 24 || len(key) > 64 {
			return nil, errors.New("the secret must be whsec_, followed by 24 to 64 bytes as Base64; leave it out to get one")
		}
		return key, nil
	}
	if exists && !w.NewSecret {
		return nil, nil
	}
	key := make([]byte, 32)
	_, err := rand.Read(key)
	return key, err
}

// secretPrefix is the beginning of the secrets of webhooks, as standardwebhooks.com requires.
const secretPrefix = "whsec_"

func (w *webhookChange) check() error {
	u, err := url.Parse(w.URL)
	if err != nil || u.Host == "" || u.Scheme != "http" && u.Scheme != "https" || len(w.URL) > fsm.MaxWebhookURL {
		return errors.New("url must be the http or https address to which to send events")
	}
	if len(w.Status) == 0 { // most people want to know when something has finished
		w.Status = strings.Split(tasks.NamesOf(tasks.Finished), ", ")
	}
	if err := w.Filter.Check(); err != nil {
		return err
	}
	if text, err := json.Marshal(w.Filter); err != nil || len(text) > fsm.MaxWebhookText {
		return fmt.Errorf("the filter has more than %d characters", fsm.MaxWebhookText)
	}
	return nil
}

// putWebhook is PUT /webhooks/:name.
func (a *API) putWebhook(c *rest.Call) (any, error) {
	name := c.Param("name")
	if !webhookName.MatchString(name) {
		return nil, problem.New(wire.CodeInvalid,
			"The name of a webhook can have up to 64 letters, digits, dots, hyphens and underscores.")
	}
	var change webhookChange
	if err := c.ReadStruct(&change); err != nil {
		return nil, err
	}
	err := change.check()
	var key []byte
	if err == nil {
		key, err = change.key(a.Webhooks.Webhook(name) != nil)
	}
	if err != nil {
		return nil, problem.New(wire.CodeInvalid, err.Error())
	}
	if err := a.Webhooks.Put(c.WriteContext(), name, change.URL, change.Filter, key); err != nil {
		return nil, failWebhook(err, name)
	}
	w, err := a.findWebhook(c)
	if err != nil {
		return nil, err
	}
	v := a.viewWebhook(w)
	if key != nil {
		v.Secret = secretPrefix + base64.StdEncoding.EncodeToString(key)
	}
	return v, nil
}

// removeWebhook is DELETE /webhooks/:name.
func (a *API) removeWebhook(c *rest.Call) (any, error) {
	name := c.Param("name")
	if err := a.Webhooks.Remove(c.WriteContext(), name); err != nil {
		return nil, failWebhook(err, name)
	}
	return wire.Done{Name: name, Status: "removed"}, nil
}

func failWebhook(err error, name string) error {
	return problem.OfEntry(err, noSuchWebhook(name).Message,
		fmt.Sprintf("There are already %d webhooks. Remove one that nobody needs.", fsm.MaxWebhooks))
}

// testWebhook is POST /webhooks/:name/test. If the webhook was disabled and works again, it gets
// events again.
func (a *API) testWebhook(c *rest.Call) (any, error) {
	w, err := a.findWebhook(c)
	if err != nil {
		return nil, err
	}
	c.ExtendDeadline(time.Minute)
	began := time.Now()
	answer, err := a.Webhooks.Test(c.Request.Context(), w)
	v := wire.WebhookTest{Accepted: err == nil, Answer: answer, Seconds: time.Since(began).Seconds()}
	if err != nil {
		v.Error = err.Error()
	} else if w.Progress.Disabled && !IsAbandoned(a.Webhooks, w) { // a test must not take it over
		var f event.Filter
		_ = json.Unmarshal(w.Filter, &f) // an error does not matter: see viewWebhook
		if err := a.Webhooks.Put(c.WithActor(c.Request.Context()), w.Name, w.Url, f, nil); err != nil {
			return nil, failWebhook(err, w.Name)
		}
	}
	return v, nil
}
