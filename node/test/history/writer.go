package history

import (
	"context"
	"fmt"
	"sync"
	"time"
)

const (
	// maxTries is how often a client sends the same request at most.
	maxTries = 4
	// maxBatch is the largest number of tasks in a batch.
	maxBatch = 8
)

// submitRandom submits something new, in one of the ways that clients have.
func (k *worker) submitRandom(ctx context.Context) {
	book := &k.load.ids
	name := k.load.cfg.Name
	number := func(count int) []int { return book.newNumbers(count) }
	single := func(id, key bool) *request {
		numbers := number(1)
		own := fmt.Sprintf("%s-%d", name, numbers[0])
		r := []string{"", ""}
		if id {
			r[0] = own
		}
		if key {
			r[1] = own + "-key"
		}
		return k.newRequest(numbers, r[0], r[1])
	}
	switch p := k.rng.IntN(100); {
	case p < 25:
		k.submitWithRetries(ctx, single(false, false), 0)
	case p < 37:
		k.submitWithRetries(ctx, single(k.rng.IntN(2) == 0, false), time.Duration(1+k.rng.IntN(3000))*time.Millisecond)
	case p < 52:
		k.submitWithRetries(ctx, single(true, false), 0)
	case p < 62:
		k.submitWithRetries(ctx, single(false, true), 0)
	case p < 70: // act as if the first response was lost
		r := single(p%2 == 0, p%2 == 1)
		k.submitWithRetries(ctx, r, 0)
		k.submitWithRetries(ctx, r, 0)
	case p < 80:
		k.submitTwice(ctx, single(p%2 == 0, p%2 == 1))
	case p < 85: // use a key again for a different request, which must be rejected
		r := single(false, true)
		k.submitWithRetries(ctx, r, 0)
		other := k.newRequest(number(1), "", r.key)
		k.submitWithRetries(ctx, other, 0)
	default:
		numbers := number(2 + k.rng.IntN(maxBatch-1))
		key := ""
		if k.rng.IntN(2) == 0 {
			key = fmt.Sprintf("%s-%d-batch", name, numbers[0])
		}
		r := k.newRequest(numbers, "", key)
		k.submitWithRetries(ctx, r, 0)
		if key != "" && k.rng.IntN(3) == 0 {
			k.submitWithRetries(ctx, r, 0)
		}
	}
}

// submitWithRetries sends a request like a good client. After a temporary rejection it waits as
// long as the node says and repeats the request. After an unknown outcome it sometimes repeats it,
// if that cannot create a second task.
func (k *worker) submitWithRetries(ctx context.Context, r *request, wait time.Duration) {
	for range maxTries {
		op, a := k.send(ctx, k.node(), r, wait)
		switch {
		case op.Outcome == Refused && (a.retryAfter > 0 || a.code == "io"):
		case op.Outcome == Unknown && r.repeatable() && k.rng.IntN(3) > 0:
		default:
			return
		}
		if pause(ctx, max(a.retryAfter, 100*time.Millisecond)); ctx.Err() != nil {
			return
		}
	}
}

// submitTwice sends a request to two nodes at the same time.
func (k *worker) submitTwice(ctx context.Context, r *request) {
	one, two := k.node(), k.node()
	var wg sync.WaitGroup
	wg.Go(func() { k.send(ctx, one, r, 0) })
	k.send(ctx, two, r, 0)
	wg.Wait()
}

// send sends a request once.
func (k *worker) send(ctx context.Context, n Node, r *request, wait time.Duration) (op Op, a response) {
	if len(r.tasks) > 1 {
		op, a = k.batch(ctx, n, r)
	} else {
		op, a = k.submit(ctx, n, r, wait)
	}
	k.load.ids.addSubmitted(&op)
	return op, a
}
