package history

import (
	"encoding/json"
	"fmt"
	"math/rand/v2"
)

// request submits one or more tasks. It may be sent several times.
type request struct {
	tasks []Task
	body  []byte
	key   string // Idempotency-Key, or ""
	long  bool   // it takes so long that a cancel can arrive before its end
}

// payload returns a hash of the body, for the history.
func (r *request) payload() string { return checksum(r.body) }

// repeatable reports whether the request can be sent again without creating a second task.
func (r *request) repeatable() bool { return r.key != "" || len(r.tasks) == 1 && r.tasks[0].ID != "" }

// taskBody is a task in the format of the API.
type taskBody struct {
	Type      string         `json:"type"`
	Args      map[string]int `json:"args"`
	ID        string         `json:"id,omitempty"`
	Tags      []string       `json:"tags"`
	Priority  *int           `json:"priority,omitempty"`
	Delay     float64        `json:"delay,omitempty"` // seconds
	Retry     *retryBody     `json:"retry,omitempty"`
	Limit     map[string]any `json:"limit,omitempty"`
	Deadline  float64        `json:"deadline,omitempty"`   // seconds
	LostAfter int            `json:"lost_after,omitempty"` // seconds
}

type retryBody struct {
	MaxAttempts int      `json:"max_attempts"`
	Initial     float64  `json:"initial"` // seconds
	Max         float64  `json:"max"`     // seconds
	On          []string `json:"on,omitzero"`
}

// taskTag returns the tag of task n. It identifies the tasks of a workload in lists.
func taskTag(name string, n int) string { return fmt.Sprintf("%s:%d", name, n) }

// randomTask returns task n with random properties.
func randomTask(rng *rand.Rand, name string, n int) (Task, taskBody) {
	t := Task{N: n, Func: workFunc, Ms: rng.IntN(20)}
	b := taskBody{Type: t.Func, Tags: []string{taskTag(name, n)}}
	switch p := rng.IntN(100); {
	case p < 4:
		t.Func, t.Ms = ignoreCancelFunc, 200+rng.IntN(1800)
	case p < 9:
		t.Ms = 1000 + rng.IntN(2000)
	case p < 19:
		t.Fail, t.MaxAttempts = 1+rng.IntN(2), 3
	case p < 24:
		t.Fail, t.MaxAttempts = -1, 1+rng.IntN(3)
	case p < 32:
		t.Once, t.Ms = true, rng.IntN(500)
	case p < 37:
		t.Deadline, t.Ms = 500+rng.IntN(2000), rng.IntN(1000)
	}
	b.Type, b.Args = t.Func, map[string]int{"n": n, "ms": t.Ms}
	if t.Func == workFunc {
		b.Args["fail"] = t.Fail
	}
	if t.MaxAttempts > 0 {
		b.Retry = &retryBody{MaxAttempts: t.MaxAttempts, Initial: 0.1, Max: 1}
	}
	if t.Once {
		b.Retry = &retryBody{MaxAttempts: 1, On: []string{}}
	}
	b.Deadline = float64(t.Deadline) / 1000
	if rng.IntN(10) == 0 && t.Deadline == 0 {
		b.Delay = 0.05 + 2*rng.Float64()
	}
	if rng.IntN(3) == 0 {
		priority := rng.IntN(10)
		b.Priority = &priority
	}
	if isLimited(n) {
		b.Limit = map[string]any{"key": limitKey, "running": limitRunning}
	}
	return t, b
}

// newRequest returns a request with new tasks. If there are several, it is a batch. id is the id of a
// single task, and key the Idempotency-Key.
func (k *worker) newRequest(numbers []int, id, key string) *request {
	r := &request{key: key}
	bodies := make([]taskBody, len(numbers))
	for i, n := range numbers {
		var t Task
		if cfg := &k.load.cfg; cfg.LongShare > 0 && !isLimited(n) && k.rng.Float64() < cfg.LongShare {
			t, bodies[i] = randomLongTask(k.rng, cfg.Name, n)
		} else {
			t, bodies[i] = randomTask(k.rng, cfg.Name, n)
		}
		if len(numbers) == 1 {
			t.ID, bodies[i].ID = id, id
		}
		r.tasks = append(r.tasks, t)
		r.long = r.long || t.Ms >= 1000 || bodies[i].Delay > 0
	}
	var body any = map[string]any{"tasks": bodies}
	if len(numbers) == 1 {
		body = bodies[0]
	}
	r.body, _ = json.Marshal(body) // cannot fail for these types
	return r
}
