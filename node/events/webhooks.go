package events

import (
	"context"
	"encoding/json"
	"log/slog"
	"net"
	"net/http"
	"sync"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"pytasks/fsm"
	"pytasks/httpapi/event"
	"pytasks/node/internal/loops"
	"pytasks/taskpacks/rawjson"
)

// WebhooksConfig is what NewWebhooks needs.
type WebhooksConfig struct {
	Feed  *Feed
	State *fsm.State
	Queue *fsm.Queue
	Keys  interface { // see security.Secrets
		SealWebhookKey(key []byte) (by string, sealed []byte)
		OpenWebhookKey(w *fsm.Webhook) ([]byte, error)
	}
	// Dial connects to the server of a webhook. nil means TCP, through the proxy of the environment.
	Dial      func(ctx context.Context, network, addr string) (net.Conn, error)
	Now       func() time.Time
	UserAgent string
	// ClusterTime returns the cluster's time in ms, which goes on evenly when clocks are set. nil means Now.
	ClusterTime func() int64
	Logger      *slog.Logger
}

// Webhooks sends events to webhooks while this node leads. It also implements httpapi.Webhooks.
type Webhooks struct {
	*fsm.State // for Webhook and Webhooks
	cfg        WebhooksConfig
	log        *slog.Logger
	http       *http.Client
	requests   *prometheus.CounterVec // by outcome
	wake       chan struct{}          // capacity 1; receives a value when a webhook has changed
}

// NewWebhooks returns the webhooks of the cluster. The caller must pass all changes of the state to Observe.
func NewWebhooks(cfg WebhooksConfig) *Webhooks {
	w := &Webhooks{
		State: cfg.State, cfg: cfg, log: cfg.Logger.With("component", "webhooks"),
		http: newHTTPClient(cfg.Dial), wake: make(chan struct{}, 1),
		requests: prometheus.NewCounterVec(prometheus.CounterOpts{
			Name: "pytasks_webhook_requests_total",
			Help: "Requests that this node has sent to webhooks, by outcome: accepted or failed.",
		}, []string{"outcome"}),
	}
	for _, outcome := range []string{accepted, failed} {
		w.requests.WithLabelValues(outcome)
	}
	return w
}

// now returns the time for timers and for the times of retries.
func (w *Webhooks) now() time.Time {
	if w.cfg.ClusterTime == nil {
		return w.cfg.Now()
	}
	return time.UnixMilli(max(w.cfg.ClusterTime(), w.State.Now()))
}

// The outcomes of requests to webhooks.
const (
	accepted = "accepted"
	failed   = "failed"
)

// Metrics returns the metrics of the webhooks.
func (w *Webhooks) Metrics() []prometheus.Collector {
	failing := prometheus.NewGaugeFunc(prometheus.GaugeOpts{
		Name: "pytasks_webhooks_failing",
		Help: "Webhooks that accept no events at the moment, or were disabled for that reason. All nodes report the same.",
	}, func() (n float64) {
		for _, record := range w.Webhooks() {
			if record.Progress.FailingMs != 0 || record.Progress.Disabled || w.IsAbandoned(record) {
				n++
			}
		}
		return n
	})
	return []prometheus.Collector{w.requests, failing}
}

// Observe tells Lead when a webhook has changed. It does not block.
func (w *Webhooks) Observe(c fsm.Changes) {
	if !c.Webhooks && !c.Reset {
		return
	}
	loops.Notify(w.wake)
}

// Lead sends events to all webhooks until ctx ends. It runs while this node leads. Each webhook has its own
// goroutine, so that a webhook that does not answer cannot delay the others.
func (w *Webhooks) Lead(ctx context.Context, _ uint64) error {
	type running struct {
		version uint64
		stop    context.CancelFunc
	}
	byName := map[string]running{}
	var senders sync.WaitGroup
	defer w.http.CloseIdleConnections()
	defer senders.Wait()
	for {
		for name, r := range byName {
			if w.Webhook(name).GetVersion() != r.version { // it was changed or removed
				r.stop()
				delete(byName, name)
			}
		}
		for _, record := range w.Webhooks() {
			if _, ok := byName[record.Name]; ok {
				continue
			}
			one, stop := context.WithCancel(ctx)
			byName[record.Name] = running{record.Version, stop}
			senders.Go(func() {
				defer stop()
				w.newSender(record).run(one)
			})
		}
		if !loops.Wait(ctx, w.wake) {
			return nil
		}
	}
}

// Put creates or replaces a webhook; see httpapi.Webhooks.
func (w *Webhooks) Put(ctx context.Context, name, url string, filter event.Filter, key []byte) error {
	text, err := json.Marshal(filter)
	if err != nil {
		return err
	}
	for {
		put := &fsm.WebhookPut{Name: name, Url: url, Filter: text, Version: w.Webhook(name).GetVersion(), Enable: true}
		if key != nil {
			put.SealedBy, put.Sealed = w.cfg.Keys.SealWebhookKey(key)
		}
		_, err = w.cfg.Queue.Do(ctx, &fsm.Command{Kind: &fsm.Command_WebhookPut{WebhookPut: put}})
		if err != nil || key == nil {
			return err
		}
		// If the cluster secret has changed since, the nodes may be unable to decrypt the key. So
		// encrypt it again with the new secret.
		if by, _ := w.cfg.Keys.SealWebhookKey(key); by == put.SealedBy {
			return nil
		}
	}
}

// Remove removes a webhook.
func (w *Webhooks) Remove(ctx context.Context, name string) error {
	remove := &fsm.WebhookRemove{Name: name}
	_, err := w.cfg.Queue.Do(ctx, &fsm.Command{Kind: &fsm.Command_WebhookRemove{WebhookRemove: remove}})
	return err
}

// Test sends a message of the type "test" from this node; see httpapi.Webhooks.
func (w *Webhooks) Test(ctx context.Context, record *fsm.Webhook) (answer string, err error) {
	key, err := w.cfg.Keys.OpenWebhookKey(record)
	if err != nil {
		return "", err
	}
	now := w.cfg.Now().UTC()
	defer w.http.CloseIdleConnections()
	return w.send(ctx, record.Url, key, message{
		id: "test-" + fsm.NewKey(now).String(), Type: "test", Timestamp: now,
		Data: json.RawMessage(`{"webhook":` + string(rawjson.Quote(record.Name)) + `}`),
	})
}
