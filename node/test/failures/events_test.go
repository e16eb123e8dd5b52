package failures

import (
	"crypto/hmac"
	"crypto/sha256"
	"encoding/base64"
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"slices"
	"sync"
	"testing"
	"time"

	"pytasks/fsm"
	"pytasks/httpapi/event"
	"pytasks/node/client"
	"pytasks/node/test/harness"
)

// receiver is a webhook that counts the events of each task. It refuses some requests, but only one for
// each task: the waits between retries grow, so more would take minutes.
type receiver struct {
	*httptest.Server
	key []byte

	mu       sync.Mutex
	requests int            // guarded by mu
	tasks    map[string]int // guarded by mu; accepted events, by task
	refused  map[string]int // guarded by mu; refused events, by task
	problem  error          // guarded by mu
}

func newReceiver(t *testing.T, key []byte) *receiver {
	r := &receiver{key: key, tasks: map[string]int{}, refused: map[string]int{}}
	r.Server = httptest.NewServer(r)
	t.Cleanup(r.Close)
	return r
}

func (r *receiver) ServeHTTP(w http.ResponseWriter, req *http.Request) {
	body, err := io.ReadAll(req.Body)
	r.mu.Lock()
	defer r.mu.Unlock()
	mac := hmac.New(sha256.New, r.key)
	fmt.Fprintf(mac, "%s.%s.%s", req.Header.Get("webhook-id"), req.Header.Get("webhook-timestamp"), body)
	var message struct{ Data event.Event }
	if err == nil {
		err = json.Unmarshal(body, &message)
	}
	if want := "v1," + base64.StdEncoding.EncodeToString(mac.Sum(nil)); err == nil && req.Header.Get("webhook-signature") != want {
		err = fmt.Errorf("the signature is %s, want %s", req.Header.Get("webhook-signature"), want)
	}
	if err != nil {
		r.problem = err
	}
	if r.requests++; r.requests%10 == 0 && r.refused[message.Data.Task] == 0 {
		r.refused[message.Data.Task]++
		w.WriteHeader(http.StatusServiceUnavailable)
		return
	}
	r.tasks[message.Data.Task]++
}

// TestEventsDuringFailures kills the leader twice while tasks run. Two readers keep switching between
// the nodes. Both must see each change of each task once, in the same order. A webhook must get the end
// of each task at least once.
func TestEventsDuringFailures(t *testing.T) {
	harness.SkipIfShort(t)
	tasks := 1000
	if testing.Short() {
		tasks = 300
	}
	ps := harness.StartCluster(t, 3, "--cpus", "4")
	ps.WaitAllRunTasks()
	key := make([]byte, 32)
	hook := newReceiver(t, key)
	ps[0].CLI("webhook", "set", "counter", hook.URL, "--status", "SUCCESS", "--secret", "whsec_"+base64.StdEncoding.EncodeToString(key))
	start := harness.StringField(ps[0].Request(http.StatusOK, http.MethodGet, "/events?wait=0", "").Body, "after")

	var readers sync.WaitGroup
	seen := make([][]*event.Event, 2)
	for i := range seen {
		readers.Go(func() { seen[i] = followTasks(t, ps, i, start, tasks) })
	}
	var ids []string
	for round := range 3 {
		if round > 0 {
			leader := ps.Leader()
			leader.Kill()
			ids = append(ids, ps.Without(leader).SubmitAll(harness.Repeat(harness.SleepTask(20*time.Millisecond), 20), 4)...)
			leader.Start()
			ps.WaitReady()
		}
		n := tasks*(round+1)/3 - len(ids)
		ids = append(ids, ps.SubmitAll(harness.Repeat(harness.SleepTask(20*time.Millisecond), n), 8)...)
	}
	ps.WaitAllSucceeded(ids)
	readers.Wait()

	same := func(a, b *event.Event) bool { return a.ID == b.ID && a.Task == b.Task && a.Status == b.Status }
	if !slices.EqualFunc(seen[0], seen[1], same) {
		t.Errorf("one reader has seen %d events, the other one %d, or others", len(seen[0]), len(seen[1]))
	}
	checkOrder(t, seen[0], ids)

	harness.Eventually(t, time.Minute, "the webhook has the end of each task", func() error {
		hook.mu.Lock()
		defer hook.mu.Unlock()
		for _, id := range ids {
			if hook.tasks[id] == 0 {
				return fmt.Errorf("%d of %d tasks, in %d requests", len(hook.tasks), len(ids), hook.requests)
			}
		}
		return hook.problem
	})
}

// followTasks reads the events after an id until a number of tasks have succeeded. It switches to
// another node after 100 events, or when a node fails.
func followTasks(t *testing.T, ps harness.Cluster, node int, after string, tasks int) (seen []*event.Event) {
	var last error
	for deadline := time.Now().Add(3 * time.Minute); tasks > 0; node++ {
		if time.Now().After(deadline) {
			t.Errorf("a reader misses the end of %d tasks: %v", tasks, last)
			return seen
		}
		part := 0
		err := ps[node%len(ps)].ReadEvents(t.Context(), after, func(e *event.Event) bool {
			seen, after = append(seen, e), e.ID
			if e.Status == "SUCCESS" {
				tasks--
			}
			part++
			return part < 100 && tasks > 0
		})
		if err != nil {
			last = err
			_ = client.Pause(t.Context(), 10*time.Millisecond) // the node may be down
		}
	}
	return seen
}

// checkOrder checks that the events are in the order of the log, that no change of a task comes twice,
// and that the last event of each task is its success.
func checkOrder(t *testing.T, events []*event.Event, ids []string) {
	t.Helper()
	last := map[string]event.Step{}
	position := fsm.EventID{}
	for _, e := range events {
		next, ok := fsm.ParseEventID(e.ID)
		if !ok || next.Compare(position) <= 0 {
			t.Errorf("event %s comes after %s", e.ID, position)
		}
		position = next
		step := event.Step{Attempt: e.Attempt, Status: fsm.Status(fsm.Status_value[e.Status])}
		if before, ok := last[e.Task]; ok && step.Compare(before) <= 0 {
			t.Errorf("task %s is %s after %s", e.Task, step, before)
		}
		last[e.Task] = step
	}
	for _, id := range ids {
		if last[id].Status != fsm.Status_SUCCESS {
			t.Errorf("the last event of task %s is %s", id, last[id])
		}
	}
}
