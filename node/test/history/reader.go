package history

import (
	"context"
	"time"
)

// readRandom reads a random task.
func (k *worker) readRandom(ctx context.Context) {
	id := k.load.ids.random(k.rng)
	if id == "" {
		return
	}
	k.readAnyhow(ctx, k.node(), id)
}

// readAnyhow reads a task with a random consistency.
func (k *worker) readAnyhow(ctx context.Context, n Node, id string) {
	var a response
	switch p := k.rng.IntN(10); {
	case p < 3:
		_, a = k.read(ctx, n, id, Stale, 0)
	case p < 5:
		_, a = k.read(ctx, n, id, Default, 0)
	case p < 9:
		_, a = k.read(ctx, n, id, Linearizable, 0)
	default:
		_, a = k.read(ctx, n, id, "", time.Duration(1+k.rng.IntN(2000))*time.Millisecond)
	}
	if a.retryAfter > 0 {
		pause(ctx, a.retryAfter)
	}
}

// cancelRandom cancels either a random task or a new long one.
func (k *worker) cancelRandom(ctx context.Context) {
	id := k.load.ids.random(k.rng)
	if k.rng.IntN(3) > 0 {
		id = k.submitLong(ctx)
		pause(ctx, time.Duration(k.rng.IntN(1000))*time.Millisecond)
	}
	if id == "" {
		return
	}
	if _, a := k.cancel(ctx, k.node(), id); a.retryAfter > 0 {
		pause(ctx, a.retryAfter)
	}
}

// submitLong submits a task that runs or waits for long, and returns its id, or "" if there is
// none.
func (k *worker) submitLong(ctx context.Context) string {
	numbers := k.load.ids.newNumbers(1)
	r := k.newRequest(numbers, "", "")
	for !r.long {
		r = k.newRequest(numbers, "", "")
	}
	op, _ := k.send(ctx, k.node(), r, 0)
	return op.Tasks[0].ID
}
