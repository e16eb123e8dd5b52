package history

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"net/http"
	"sync"
	"time"
)

// Config is the configuration of a workload. Two workloads on one cluster need different names.
type Config struct {
	Name  string // prefix of the ids, keys and tags of its tasks; "" means "load"
	Nodes []Node // at least one
	// Transport returns the transport of a client. Clients are numbered from 0. nil means
	// http.DefaultTransport for all.
	Transport func(client int) http.RoundTripper
	Recorder  *Recorder
	Seed      uint64

	Writers    int // clients that submit; 0 means 4
	Readers    int // clients that read; 0 means 2
	Cancellers int // clients that cancel; 0 means 1
	// Rate is the maximum number of requests per second of each client, and a tenth of that for
	// clients that cancel. A further client starts a fifth as many chains; see reuse.go. 0 means 20.
	Rate float64
	// LongShare is the share of tasks that take 20 to 80 s, from 0 to 1. Some have checkpoints or a
	// lost_after, so the cluster must be at level 3.
	LongShare float64
	// GraphRate is how many graphs a further client submits per second. They need level 4. 0 means none.
	GraphRate float64
	// GraphStepTime is how long a task of a graph takes on average. GraphHold is the longest delay of a graph's last
	// task. The longer they are, the more values a fault destroys.
	GraphStepTime, GraphHold time.Duration
	// Duration is how long Run takes. 0 means 10 s.
	Duration time.Duration
	// Timeout is the timeout of one request. 0 means 10 s.
	Timeout time.Duration
	// FinalTimeout is the timeout of WaitFinal. 0 means 60 s.
	FinalTimeout time.Duration
}

func (c *Config) validate() error {
	switch {
	case len(c.Nodes) == 0:
		return errors.New("at least one node is required")
	case c.Recorder == nil:
		return errors.New("a recorder is required")
	}
	c.Name = cmp.Or(c.Name, "load")
	c.Writers = cmp.Or(c.Writers, 4)
	c.Readers = cmp.Or(c.Readers, 2)
	c.Cancellers = cmp.Or(c.Cancellers, 1)
	c.Rate = cmp.Or(c.Rate, 20)
	c.Duration = cmp.Or(c.Duration, 10*time.Second)
	c.Timeout = cmp.Or(c.Timeout, 10*time.Second)
	c.FinalTimeout = cmp.Or(c.FinalTimeout, time.Minute)
	if c.Transport == nil {
		c.Transport = func(int) http.RoundTripper { return http.DefaultTransport }
	}
	return nil
}

// Workload is a number of clients that send requests. Call Run while the cluster has faults, and
// WaitFinal when it is healthy again.
type Workload struct {
	cfg     Config
	ids     knownIDs
	clients int // number of clients so far
}

// NewWorkload returns a workload. Run starts it.
func NewWorkload(cfg Config) (*Workload, error) {
	if err := cfg.validate(); err != nil {
		return nil, fmt.Errorf("workload: %w", err)
	}
	return &Workload{cfg: cfg}, nil
}

// Run runs all clients for the configured time or until ctx ends.
func (w *Workload) Run(ctx context.Context) {
	ctx, cancel := context.WithTimeout(ctx, w.cfg.Duration)
	defer cancel()
	var wg sync.WaitGroup
	drive := func(count int, rate float64, step func(context.Context, *worker)) {
		for range count {
			k := w.newWorker()
			wg.Go(func() { k.run(ctx, rate, step) })
		}
	}
	drive(w.cfg.Writers, w.cfg.Rate, func(ctx context.Context, k *worker) { k.submitRandom(ctx) })
	drive(w.cfg.Readers, w.cfg.Rate, func(ctx context.Context, k *worker) { k.readRandom(ctx) })
	drive(w.cfg.Cancellers, w.cfg.Rate/10, func(ctx context.Context, k *worker) { k.cancelRandom(ctx) })
	if w.cfg.GraphRate > 0 {
		drive(1, w.cfg.GraphRate, func(ctx context.Context, k *worker) { k.submitGraph(ctx) })
	}
	drive(1, w.cfg.Rate/5, func(ctx context.Context, k *worker) { k.reuseID(ctx) })
	wg.Wait()
}

// worker is a client that chooses its requests at random.
type worker struct {
	client
	load *Workload
	rng  *rand.Rand
}

func (w *Workload) newWorker() *worker {
	k := &worker{
		client: client{
			number:  w.clients,
			http:    &http.Client{Transport: w.cfg.Transport(w.clients)},
			timeout: w.cfg.Timeout,
			rec:     w.cfg.Recorder,
		},
		load: w,
		rng:  rand.New(rand.NewPCG(w.cfg.Seed, uint64(w.clients))),
	}
	w.clients++
	return k
}

// run calls step again and again, at most as often as rate allows.
func (k *worker) run(ctx context.Context, rate float64, step func(context.Context, *worker)) {
	pace := time.NewTicker(time.Duration(float64(time.Second) / rate))
	defer pace.Stop()
	for {
		select {
		case <-pace.C:
		case <-ctx.Done():
			return
		}
		if ctx.Err() != nil {
			return
		}
		step(ctx, k)
	}
}

// node returns a random node.
func (k *worker) node() Node { return k.load.cfg.Nodes[k.rng.IntN(len(k.load.cfg.Nodes))] }

// pause waits, unless ctx ends first.
func pause(ctx context.Context, d time.Duration) {
	timer := time.NewTimer(d)
	defer timer.Stop()
	select {
	case <-timer.C:
	case <-ctx.Done():
	}
}
