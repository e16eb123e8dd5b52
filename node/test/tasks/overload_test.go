package tasks

import (
	"bytes"
	"fmt"
	"io"
	"net/http"
	"os"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"pytasks/node/test/harness"
)

const (
	// overloadFor is how long nodes are overloaded, and overloadShort the same under -short.
	// PYTASKS_TEST_OVERLOAD=60s makes it longer.
	overloadFor, overloadShort = 10 * time.Second, 3 * time.Second
	// maxNodeMemory is the most memory that a node may use, in bytes, even when it is overloaded.
	maxNodeMemory = 512 << 20
)

// memoryOf returns how much memory the process uses, now and at most since its start, in bytes.
func memoryOf(p *harness.Process) (now, peak int64) {
	p.T.Helper()
	text, err := os.ReadFile(fmt.Sprintf("/proc/%d/status", p.Cmd.Process.Pid))
	if err != nil {
		p.T.Skipf("this system does not report the memory of a process: %v", err)
	}
	for line := range strings.Lines(string(text)) {
		_, _ = fmt.Sscanf(line, "VmRSS: %d kB", &now)
		_, _ = fmt.Sscanf(line, "VmHWM: %d kB", &peak)
	}
	return now << 10, peak << 10
}

// TestOverload sends several times as many tasks as three nodes can run. The nodes reject the
// excess with 429 and Retry-After, and their memory stays bounded. Soon after the clients stop, a
// new task runs at once. On a busy machine the cluster may lose its leader for a moment, and answers
// 503 then.
func TestOverload(t *testing.T) {
	harness.SkipIfShort(t)
	duration := overloadFor
	if testing.Short() {
		duration = overloadShort
	}
	if text := os.Getenv("PYTASKS_TEST_OVERLOAD"); text != "" {
		var err error
		if duration, err = time.ParseDuration(text); err != nil {
			t.Fatal(err)
		}
	}
	// 3 nodes with 8 slots run 240 tasks of 100 ms per second. The queue holds what they run in 2 s.
	const clientCount, perSecond, maxQueued = 600, 240, 480
	ps := harness.StartCluster(t, 3, "--cpus", "8", "--max-queued", fmt.Sprint(maxQueued))
	client := &http.Client{Timeout: 30 * time.Second, Transport: &http.Transport{MaxIdleConnsPerHost: 512}}
	var sent, accepted, rejected, noLeader, unexpected atomic.Int64
	begun := time.Now()
	tick := time.NewTicker(time.Second / 2400)
	defer tick.Stop()
	stop := time.After(duration)
	work := make(chan struct{}, 2400)
	var clients sync.WaitGroup
	for c := range clientCount {
		clients.Go(func() {
			for range work {
				resp, err := client.Post(ps[c%3].URL+"/task", "application/json",
					strings.NewReader(harness.SleepTask(100*time.Millisecond)))
				if err != nil {
					unexpected.Add(1)
					continue
				}
				_, _ = io.Copy(io.Discard, resp.Body)
				resp.Body.Close()
				switch {
				case resp.StatusCode == http.StatusOK:
					accepted.Add(1)
				case resp.StatusCode == http.StatusTooManyRequests && resp.Header.Get("Retry-After") != "":
					rejected.Add(1)
				case resp.StatusCode == http.StatusServiceUnavailable && resp.Header.Get("Retry-After") != "":
					noLeader.Add(1)
				default:
					unexpected.Add(1)
				}
			}
		})
	}
load:
	for {
		select {
		case <-tick.C:
			select {
			case work <- struct{}{}:
				sent.Add(1)
			default: // this machine cannot send more
			}
		case <-stop:
			break load
		}
	}
	close(work)
	clients.Wait()
	start := time.Now()
	most := maxQueued + int64(perSecond*start.Sub(begun).Seconds())
	harness.Eventually(t, 20*time.Second, "a task runs soon after the overload", func() error {
		a, err := ps[1].Send(http.MethodPost, "/task?wait=5s", harness.SleepTask(0))
		if err == nil && a.Status != http.StatusOK {
			err = fmt.Errorf("got %v", a)
		}
		return err
	})
	t.Logf("%d sent in %v: %d accepted, %d rejected, %d without a leader, %d others; recovered after %v",
		sent.Load(), duration, accepted.Load(), rejected.Load(), noLeader.Load(), unexpected.Load(),
		time.Since(start).Round(time.Millisecond))
	if got := accepted.Load(); got == 0 || got > most {
		t.Errorf("%d of %d tasks were accepted, want some, and at most the %d that fit into the queue or have run",
			got, sent.Load(), most)
	}
	if noLeader.Load() > 2*clientCount || unexpected.Load() > sent.Load()/100 {
		t.Errorf("%d responses without a leader and %d unexpected ones to %d requests, want hardly any", noLeader.Load(),
			unexpected.Load(), sent.Load())
	}
	checkMemory(ps)
}

// TestLargeBatches checks that many large batches at once do not use too much memory.
func TestLargeBatches(t *testing.T) {
	harness.SkipIfShort(t)
	ps := harness.StartCluster(t, 3)
	var batch bytes.Buffer
	batch.WriteString(`{"tasks":[`)
	for i := range 24 {
		if i > 0 {
			batch.WriteByte(',')
		}
		fmt.Fprintf(&batch, `{"type":"test.main.echo","args":{"value":"%s"},"delay":3600}`,
			strings.Repeat(string(rune('a'+i)), 500<<10))
	}
	batch.WriteString(`]}`)
	body := batch.String()
	var accepted, later, others atomic.Int64
	harness.InParallel(8, func(i int) {
		for range 3 {
			a, err := ps[i%3].Send(http.MethodPost, "/tasks/batch", body)
			switch {
			case err == nil && a.Status == http.StatusOK:
				accepted.Add(1)
			case err == nil && a.Status == http.StatusServiceUnavailable && a.Header.Get("Retry-After") != "":
				later.Add(1)
			default:
				t.Errorf("got %v, %v", a, err)
				others.Add(1)
			}
		}
	})
	t.Logf("24 batches of 12 MiB: %d accepted, %d told to retry, %d others", accepted.Load(), later.Load(),
		others.Load())
	if accepted.Load() == 0 {
		t.Error("no batch was accepted")
	}
	checkMemory(ps)
}

// TestLargestTasks checks that tasks with the largest allowed arguments and results do not use too
// much memory when several are sent, run and read at once.
func TestLargestTasks(t *testing.T) {
	harness.LeaveToTestAll(t)
	ps := harness.StartCluster(t, 3, "--cpus", "4")
	const around = len(`{"value":""}`)
	var done, later atomic.Int64
	harness.InParallel(6, func(i int) {
		value := strings.Repeat(string(rune('a'+i)), (64<<20)-around)
		var id string
		harness.Eventually(t, 60*time.Second, "a large task is accepted", func() error {
			a, err := ps[i%3].Send(http.MethodPost, "/task", `{"type":"test.main.echo","args":{"value":"`+value+`"}}`)
			if err == nil && a.Status == http.StatusServiceUnavailable && a.Header.Get("Retry-After") != "" {
				later.Add(1)
			}
			if err == nil && a.Status != http.StatusOK {
				err = fmt.Errorf("%v", a)
			}
			id = harness.StringField(a.Body, "id")
			return err
		})
		p := ps[(i+1)%3]
		harness.Eventually(t, 60*time.Second, "it has finished", func() error {
			resp, err := harness.HTTPClient.Get(p.URL + "/task/" + id + "?wait=20s")
			if err != nil {
				return err
			}
			defer resp.Body.Close()
			n, err := io.Copy(io.Discard, resp.Body)
			if err == nil && n < 2*int64(len(value)) {
				err = fmt.Errorf("%d, and %d bytes", resp.StatusCode, n)
			}
			return err
		})
		done.Add(1)
	})
	t.Logf("6 tasks with 64 MiB of arguments and results: %d done, %d times told to retry", done.Load(), later.Load())
	checkMemory(ps)
}

func checkMemory(ps harness.Cluster) {
	t := ps[0].T
	t.Helper()
	for _, p := range ps {
		now, peak := memoryOf(p)
		t.Logf("%s: %d MiB now, %d MiB at most", p.Name, now>>20, peak>>20)
		if peak > maxNodeMemory && !harness.RaceEnabled() { // the race detector needs several times as much memory
			t.Errorf("%s used %d MiB, want at most %d", p.Name, peak>>20, maxNodeMemory>>20)
		}
	}
}
