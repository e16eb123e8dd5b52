// Command nats uses NATS JetStream as a task queue, for make compare. It does the work of "pytasks
// bench": clients submit tasks that add two numbers, and workers store the results. Tasks, results
// and acknowledgements have three copies. It prints the time from the first submission until the
// last task is acknowledged, as JSON.
//
// It is a module of its own, so that pytasks does not depend on NATS. go.mod also pins the server.
package main

import (
	"context"
	"encoding/json"
	"errors"
	"flag"
	"fmt"
	"os"
	"runtime/debug"
	"strconv"
	"sync"
	"sync/atomic"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"
)

const (
	stream     = "tasks" // also its subject
	consumer   = "workers"
	bucket     = "results"
	copies     = 3
	sampleSize = 1000 // results to check, as in "pytasks bench --verify sample"
	addend     = 7
)

type task struct {
	Run string `json:"run"`
	X   int    `json:"x"`
	Y   int    `json:"y"`
}

func (t task) key() string { return t.Run + "-" + strconv.Itoa(t.X) }

// load is one measurement.
type load struct {
	id                             string // keeps its results apart from those of earlier runs
	tasks, clients, batch, workers int
}

func main() {
	l := load{id: strconv.FormatInt(time.Now().UnixNano(), 36)}
	servers := flag.String("servers", "", "URLs of the servers, separated by commas")
	create := flag.Bool("create", false, "only create the stream, its consumer and the bucket")
	flag.IntVar(&l.tasks, "tasks", 10_000, "how many tasks to submit")
	flag.IntVar(&l.clients, "clients", 64, "how many clients submit at the same time")
	flag.IntVar(&l.batch, "batch", 1, "how many tasks a client sends before it waits for their confirmations")
	flag.IntVar(&l.workers, "workers", 1024, "how many tasks run at the same time")
	flag.Parse()
	debug.SetGCPercent(400) // as in "pytasks bench"

	var err error
	switch {
	case *servers == "" || min(l.tasks, l.clients, l.batch, l.workers) < 1:
		err = errors.New("-servers is required, and all numbers must be at least 1")
	case *create:
		err = createQueue(*servers)
	default:
		err = l.run(*servers)
	}
	if err != nil {
		fmt.Fprintln(os.Stderr, err)
		os.Exit(1)
	}
}

func connect(servers string) (jetstream.JetStream, error) {
	conn, err := nats.Connect(servers)
	if err != nil {
		return nil, fmt.Errorf("connect: %w", err)
	}
	return jetstream.New(conn)
}

// createQueue fails until the servers have elected a leader. It can be repeated.
func createQueue(servers string) error {
	ctx, cancel := context.WithTimeout(context.Background(), time.Second)
	defer cancel()
	js, err := connect(servers)
	if err != nil {
		return err
	}
	defer js.Conn().Close()
	if _, err := js.CreateStream(ctx, jetstream.StreamConfig{
		Name: stream, Retention: jetstream.WorkQueuePolicy, Storage: jetstream.FileStorage, Replicas: copies,
	}); err != nil {
		return fmt.Errorf("create the stream: %w", err)
	}
	if _, err := js.CreateConsumer(ctx, stream, jetstream.ConsumerConfig{
		Durable: consumer, AckPolicy: jetstream.AckExplicitPolicy, MaxAckPending: -1, Replicas: copies,
	}); err != nil {
		return fmt.Errorf("create the consumer: %w", err)
	}
	if _, err := js.CreateKeyValue(ctx, jetstream.KeyValueConfig{
		Bucket: bucket, Storage: jetstream.FileStorage, Replicas: copies,
	}); err != nil {
		return fmt.Errorf("create the bucket: %w", err)
	}
	return nil
}

// run measures the load. The clients share one connection and the workers another, as is usual for
// NATS, which then joins their messages into fewer writes.
func (l load) run(servers string) error {
	ctx, cancel := context.WithTimeout(context.Background(), 100*time.Second)
	defer cancel()
	clients, err := connect(servers)
	if err != nil {
		return err
	}
	defer clients.Conn().Close()
	workers, err := connect(servers)
	if err != nil {
		return err
	}
	defer workers.Conn().Close()
	results, err := workers.KeyValue(ctx, bucket)
	if err != nil {
		return fmt.Errorf("open the bucket: %w", err)
	}
	queue, err := workers.Consumer(ctx, stream, consumer)
	if err != nil {
		return fmt.Errorf("open the consumer: %w", err)
	}
	delivered := make(chan jetstream.Msg, l.workers)
	consuming, err := queue.Consume(func(m jetstream.Msg) { delivered <- m }, jetstream.PullMaxMessages(1000))
	if err != nil {
		return fmt.Errorf("consume: %w", err)
	}
	defer consuming.Stop()

	ctx, fail := context.WithCancelCause(ctx)
	defer fail(nil)
	var wg sync.WaitGroup
	// spread calls step with each number below count, on several goroutines.
	spread := func(count, goroutines int, step func(int) error) {
		var taken atomic.Int64
		for range goroutines {
			wg.Go(func() {
				for i := int(taken.Add(1)); i <= count && ctx.Err() == nil; i = int(taken.Add(1)) {
					if err := step(i - 1); err != nil {
						fail(err)
					}
				}
			})
		}
	}
	finished := make([]atomic.Bool, l.tasks)
	spread(l.tasks, l.workers, func(int) error { return l.work(ctx, delivered, results, finished) })
	start := time.Now()
	spread((l.tasks+l.batch-1)/l.batch, l.clients, func(i int) error { return l.submit(ctx, clients, i*l.batch) })
	wg.Wait()
	took := time.Since(start)

	sample := min(sampleSize, l.tasks)
	spread(sample, l.clients, func(i int) error { return l.check(ctx, results, i*l.tasks/sample) })
	wg.Wait()
	if err := context.Cause(ctx); err != nil {
		return err
	}
	return json.NewEncoder(os.Stdout).Encode(map[string]float64{"seconds": took.Seconds()})
}

// submit sends one batch, and waits until all of it is stored.
func (l load) submit(ctx context.Context, js jetstream.JetStream, first int) error {
	sent := make([]jetstream.PubAckFuture, min(l.batch, l.tasks-first))
	for i := range sent {
		var err error
		body := fmt.Appendf(nil, `{"run":%q,"x":%d,"y":%d}`, l.id, first+i, addend)
		if sent[i], err = js.PublishAsync(stream, body); err != nil {
			return fmt.Errorf("send a task: %w", err)
		}
	}
	for _, future := range sent {
		select {
		case <-future.Ok():
		case err := <-future.Err():
			return fmt.Errorf("store a task: %w", err)
		case <-ctx.Done():
			return ctx.Err()
		}
	}
	return nil
}

// work runs the next task.
func (l load) work(
	ctx context.Context, delivered <-chan jetstream.Msg, results jetstream.KeyValue, finished []atomic.Bool,
) error {
	var message jetstream.Msg
	select {
	case message = <-delivered:
	case <-ctx.Done():
		return ctx.Err()
	}
	var t task
	if err := json.Unmarshal(message.Data(), &t); err != nil {
		return fmt.Errorf("decode a task: %w", err)
	}
	if t.Run != l.id || finished[t.X].Swap(true) { // it would be counted in place of another task
		return fmt.Errorf("task %s was delivered twice", t.key())
	}
	if _, err := results.PutString(ctx, t.key(), strconv.Itoa(t.X+t.Y)); err != nil {
		return fmt.Errorf("store a result: %w", err)
	}
	if err := message.DoubleAck(ctx); err != nil {
		return fmt.Errorf("acknowledge a task: %w", err)
	}
	return nil
}

// check reads the result of a task. Any server may answer, also one that is a little behind.
func (l load) check(ctx context.Context, results jetstream.KeyValue, x int) error {
	key := task{Run: l.id, X: x}.key()
	entry, err := results.Get(ctx, key)
	for tries := 0; errors.Is(err, jetstream.ErrKeyNotFound) && tries < 100; tries++ {
		time.Sleep(20 * time.Millisecond)
		entry, err = results.Get(ctx, key)
	}
	if err != nil {
		return fmt.Errorf("read the result of task %s: %w", key, err)
	}
	if got, want := string(entry.Value()), strconv.Itoa(x+addend); got != want {
		return fmt.Errorf("task %s has the result %s, want %s", key, got, want)
	}
	return nil
}
