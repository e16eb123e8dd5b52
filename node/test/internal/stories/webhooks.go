package stories

import (
	"context"
	"encoding/json"
	"maps"
	"math/rand/v2"
	"net/http"
	"path"
	"slices"
	"sync"
	"time"
)

// The tags that a picky webhook looks at.
const floodTag, refusedTag = "flood", "refused"

// The webhooks. They get an event when a task or a workflow ends.
const (
	steadyHook = "steady" // accepts everything
	flakyHook  = "flaky"  // is down now and then
	pickyHook  = "picky"  // is down now and then, and see Webhook.Picky
)

// finalEvents is the filter of the webhooks as query parameters.
const finalEvents = "&status=SUCCESS&status=FAILURE&status=REVOKED"

// wants reports whether the receiver accepts an event while it is up.
func (h *Webhook) wants(e Event) bool {
	return !h.Picky || slices.Contains(e.Tags, floodTag) && !slices.Contains(e.Tags, refusedTag)
}

// receiver is the server of the webhooks.
type receiver struct {
	mu    sync.Mutex
	hooks []*Webhook // the slice is constant, the webhooks are guarded by mu
	down  []string   // names of the webhooks that refuse everything; guarded by mu
}

func newReceiver() *receiver {
	r := new(receiver)
	for _, name := range []string{steadyHook, flakyHook, pickyHook} {
		r.hooks = append(r.hooks, &Webhook{
			Name: name, Picky: name == pickyHook, Offered: map[string]Event{}, Taken: map[string]bool{},
		})
	}
	return r
}

// ServeHTTP records an event. The path is the name of the webhook.
func (r *receiver) ServeHTTP(out http.ResponseWriter, req *http.Request) {
	var message struct{ Data Event }
	i := slices.IndexFunc(r.hooks, func(h *Webhook) bool { return h.Name == path.Base(req.URL.Path) })
	if i < 0 || json.NewDecoder(req.Body).Decode(&message) != nil {
		out.WriteHeader(http.StatusBadRequest)
		return
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	h, e := r.hooks[i], message.Data
	h.Offered[e.ID] = e
	switch {
	case slices.Contains(r.down, h.Name):
		out.WriteHeader(http.StatusServiceUnavailable)
	case !h.wants(e):
		out.WriteHeader(http.StatusUnprocessableEntity)
	default:
		h.Taken[e.ID] = true
		out.WriteHeader(http.StatusNoContent)
	}
}

// register creates the webhooks in the cluster.
func (r *receiver) register(ctx context.Context, admin *client) error {
	for _, h := range r.hooks {
		body := object{"url": admin.cfg.ReceiverURL + "/" + h.Name}
		if h.Picky {
			body["tag"] = floodTag
		}
		put := request{method: http.MethodPut, path: "/webhooks/" + h.Name, body: body}
		if err := admin.call(ctx, put, nil); err != nil {
			return err
		}
	}
	return nil
}

// failUntil turns the receivers that are not steady off and on, each time for up to longest.
func (r *receiver) failUntil(ctx context.Context, until time.Time, rng *rand.Rand, longest time.Duration) {
	for time.Now().Before(until) && ctx.Err() == nil {
		for _, down := range [][]string{{flakyHook, pickyHook}, nil} {
			pause(ctx, min(time.Duration(rng.Int64N(int64(longest))), time.Until(until)))
			r.setDown(down...)
		}
	}
}

// setDown makes these webhooks refuse everything, and the others work.
func (r *receiver) setDown(names ...string) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.down = names
}

// finish waits until the webhooks have caught up, adds them to the record and removes them. It gives up
// after three quarters of Config.Patience; Check then says what is missing.
func (r *receiver) finish(ctx context.Context, admin *client, record *Record) error {
	giveUp := time.Now().Add(admin.cfg.Patience * 3 / 4)
	for wait := pollEvery; ; wait = min(2*wait, 30*time.Second) {
		if err := r.addTo(ctx, admin, record); err != nil {
			return err
		}
		if len(checkWebhooks(record)) == 0 || time.Now().After(giveUp) || !pause(ctx, wait) {
			break
		}
	}
	for _, h := range r.hooks {
		if a, err := admin.ask(ctx, remove("/webhooks/"+h.Name)); err != nil {
			return err
		} else if !a.ok() && a.status != http.StatusNotFound {
			return a.unexpected()
		}
	}
	return nil
}

// addTo puts the kept events and the current state of the webhooks into the record.
func (r *receiver) addTo(ctx context.Context, admin *client, record *Record) (err error) {
	if record.KeptEvents, err = admin.keptEvents(ctx, finalEvents); err != nil {
		return err
	}
	record.Webhooks = nil
	for _, h := range r.hooks {
		var counts Counts
		if err := admin.call(ctx, get("/webhooks/"+h.Name), &counts); err != nil {
			return err
		}
		r.mu.Lock()
		record.Webhooks = append(record.Webhooks, &Webhook{
			Name: h.Name, Picky: h.Picky, Offered: maps.Clone(h.Offered), Taken: maps.Clone(h.Taken), Counts: counts,
		})
		r.mu.Unlock()
	}
	return nil
}
