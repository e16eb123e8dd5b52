// Package blobs keeps the large values next to the log on as many disks as the entries that refer to
// them, although voters come and go. Config.FetchBlobs does the copying.
package blobs

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"pytasks/cluster/internal/loops"
	"pytasks/cluster/internal/membership"
	"pytasks/cluster/internal/wire"
)

const (
	blobsTimeout = 5 * time.Second // how long a change waits until others have all blobs
	blobsRetry   = 5 * time.Second // when a non-voter that could not fetch all blobs may try again
)

// Transport is what a copier needs of the connections between nodes.
type Transport interface {
	Call(ctx context.Context, id, name string, body []byte) ([]byte, error)
}

// Copier makes nodes fetch all blobs. Only one goroutine at a time may call NextVoter and Stop.
type Copier struct {
	membership.Local
	wake    chan struct{} // capacity 1; see Fetched
	net     Transport
	id      string               // the non-voter that fetches all blobs now; "" means none
	fetched chan error           // capacity 1; receives the result; nil if id is ""
	cancel  context.CancelFunc   // ends the fetching
	failed  map[string]time.Time // when a non-voter last failed to fetch them, by id
}

// New returns a copier that has asked no node yet.
func New(local membership.Local, net Transport) *Copier {
	return &Copier{Local: local, wake: make(chan struct{}, 1), net: net, failed: map[string]time.Time{}}
}

// Fetched receives a value when it is worth calling NextVoter again.
func (c *Copier) Fetched() <-chan struct{} { return c.wake }

// NextVoter returns one of the candidates that has all blobs and may vote now, or "". Only one of them fetches
// at a time, because a large cluster has many more nodes than voters, and the blobs may fill a disk. Fetching
// can take hours, so NextVoter does not wait for it.
func (c *Copier) NextVoter(ctx context.Context, candidates []string) string {
	select {
	case err := <-c.fetched:
		id := c.id
		c.Stop()
		if err == nil && slices.Contains(candidates, id) {
			return id
		}
		if err != nil {
			c.failed[id] = time.Now()
			c.Logger.Warn("node cannot vote yet: it could not fetch all large arguments, results and packs",
				"node", id, "err", err)
		}
	default:
	}
	for _, id := range candidates {
		if c.id == "" && time.Since(c.failed[id]) > blobsRetry {
			c.start(ctx, id)
		}
	}
	return ""
}

func (c *Copier) start(ctx context.Context, id string) {
	ctx, cancel := context.WithCancel(ctx)
	fetched := make(chan error, 1)
	c.id, c.fetched, c.cancel = id, fetched, cancel
	c.Life.Go(func() {
		err := c.fetchBlobs(ctx, id)
		if err == nil { // that may have taken hours, so there may be new blobs
			err = c.fetchBlobs(ctx, id)
		}
		fetched <- err
		loops.Notify(c.wake)
	})
}

// Stop ends the fetching, for example because the voter that was missing is back.
func (c *Copier) Stop() {
	if c.id != "" {
		c.cancel()
		c.id, c.fetched = "", nil
	}
}

// Spread waits until a majority of the other voters has all blobs. Call it before a member loses its vote.
// Otherwise, a blob could be on fewer disks than the log entries that refer to it.
//
// If one of an even number of voters is demoted, Spread does not wait: three of four voters have each blob, so
// two of the remaining three do. This matters for a node that shuts down. It must give up its vote while it is
// still running, or the others may have no majority. But a removal always waits, because a node that became a
// voter a few seconds ago may still lack the newest blobs.
func (c *Copier) Spread(ctx context.Context, voters []string, id string, demoted bool) error {
	ctx, cancel := context.WithTimeout(ctx, blobsTimeout)
	defer cancel()
	wasVoter := slices.Contains(voters, id)
	voters = slices.DeleteFunc(slices.Clone(voters), func(voter string) bool { return voter == id })
	if !wasVoter || demoted && len(voters)%2 == 1 {
		return nil
	}
	answers := make(chan error, len(voters))
	for _, id := range voters {
		go func() { answers <- c.fetchBlobs(ctx, id) }() // ends with ctx
	}
	var errs []error
	for have := 0; have < membership.Majority(len(voters)); {
		if err := <-answers; err == nil {
			have++
		} else if errs = append(errs, err); len(errs) > len(voters)-membership.Majority(len(voters)) {
			return fmt.Errorf("%w: %w", wire.ErrCopying, errors.Join(errs...))
		}
	}
	return nil
}

// fetchBlobs makes a node fetch all blobs that it lacks, and returns when it has them.
func (c *Copier) fetchBlobs(ctx context.Context, id string) error {
	_, err := c.net.Call(ctx, id, wire.MethodBlobs, nil)
	if errors.Is(err, wire.ErrNoMethod) { // an older release
		return nil
	}
	return err
}

// HandleBlobs fetches all blobs that this node lacks.
func (c *Copier) HandleBlobs(ctx context.Context, _ string, _ []byte) ([]byte, error) {
	c.Self.WhileLight(ctx) // the leader asks for this before it gives a vote
	if ctx.Err() != nil {
		return nil, context.Cause(ctx)
	}
	return nil, c.Cfg.FetchBlobs(ctx)
}
