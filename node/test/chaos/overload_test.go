//go:build linux

package chaos

import (
	"encoding/json"
	"fmt"
	"net/http"
	"strings"
	"sync"
	"sync/atomic"
	"time"
)

const (
	overloadFor  = 60 * time.Second
	maxMemory    = 512 << 20 // memory that a node may use during the overload, in bytes
	recoverLimit = 5 * time.Second
)

// overload runs clients that send batches without a pause, hundreds of times the normal load, so
// that the queue is always full.
func (r *run) overload() {
	r.Helper()
	const flooders, batch, sleepers = 24, 200, 4
	// A cluster adds about as fast as it accepts. With the sleepers, its 48 slots finish at most 120 batches/s.
	tasks := strings.Repeat(`{"type":"test.main.add","args":{"x":1,"y":2}},`, batch-sleepers) +
		strings.Repeat(`{"type":"test.main.sleep","args":{"seconds":0.1}},`, sleepers)
	body := `{"tasks":[` + strings.TrimSuffix(tasks, ",") + `]}`
	var accepted, full, unavailable atomic.Int64
	over := make(chan struct{})
	var flood sync.WaitGroup
	r.faults++
	r.recorder.Note("overload", "")
	for i := range flooders {
		n := r.all[i%len(r.all)]
		flood.Go(func() {
			for {
				select {
				case <-over:
					return
				default:
				}
				a, err := n.send(30*time.Second, http.MethodPost, "/tasks/batch", body)
				switch {
				case err != nil:
					r.Errorf("%s during the overload: %v", n.name, err)
					return
				case a.status == http.StatusOK:
					accepted.Add(batch)
				case a.status == http.StatusTooManyRequests && a.header.Get("Retry-After") != "":
					full.Add(batch)
				case a.status == http.StatusServiceUnavailable && a.header.Get("Retry-After") != "":
					unavailable.Add(batch)
				default:
					r.Errorf("%s during the overload: got %v %v, want 200, or 429 or 503 with Retry-After", n.name, a,
						a.header)
					return
				}
			}
		})
	}
	most := r.watchMemory(over)
	time.Sleep(overloadFor)
	close(over)
	start := time.Now()
	flood.Wait()
	r.Logf("overload for %s: %d tasks accepted, %d rejected with 429, %d with 503; at most %d MiB of memory",
		overloadFor, accepted.Load(), full.Load(), unavailable.Load(), most()>>20)
	if offered := accepted.Load() + full.Load(); full.Load() < offered/10 {
		r.Errorf("only %d of %d tasks were rejected with 429, so this was no overload", full.Load(), offered)
	}
	if got := most(); got > maxMemory {
		r.Errorf("a node used %d MiB of memory, want at most %d", got>>20, maxMemory>>20)
	}
	eventually(r, 30*time.Second, "a task runs", func() error {
		a, err := r.all[0].send(recoverLimit, http.MethodPost, "/task?wait=4s",
			`{"type":"test.main.add","args":{"x":1,"y":2}}`)
		var t record
		if err := statusError(a, err, http.StatusOK); err != nil {
			return err
		}
		if err := json.Unmarshal(a.body, &t); err != nil || t.Status != "SUCCESS" {
			return fmt.Errorf("%v", a)
		}
		return nil
	})
	r.measure("recovered from overload", time.Since(start), recoverLimit)
}

// watchMemory samples the memory of all nodes until over is closed. The function that it returns
// gives the highest value of a single node.
func (r *run) watchMemory(over chan struct{}) func() int64 {
	var most atomic.Int64
	done := make(chan struct{})
	go func() {
		defer close(done)
		tick := time.NewTicker(500 * time.Millisecond)
		defer tick.Stop()
		for {
			for _, n := range r.all.running() {
				if rss, err := n.memory(); err == nil && rss > most.Load() {
					most.Store(rss)
				}
			}
			select {
			case <-tick.C:
			case <-over:
				return
			}
		}
	}()
	return func() int64 {
		<-done
		return most.Load()
	}
}
