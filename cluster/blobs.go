package cluster

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/hashicorp/raft"

	"pytasks/cluster/internal/loops"
	"pytasks/cluster/internal/wire"
)

// Large values are in blobs next to the log. This file makes sure that they are always on as many disks as the
// log entries that refer to them, although voters come and go.

const (
	blobsTimeout = 5 * time.Second // how long a change waits until others have all blobs
	blobsRetry   = 5 * time.Second // when a non-voter that could not fetch all blobs may try again
)

// nextVoter makes a non-voter fetch all blobs before it gets its vote. Only one non-voter does that at a time,
// because a large cluster has many more nodes than voters, and the blobs may fill a disk. Fetching can take hours,
// so reconcile does not wait for it.
type nextVoter struct {
	c       *Cluster
	id      string               // the non-voter that fetches all blobs now; "" means none
	fetched chan error           // capacity 1; receives the result; nil if id is ""
	cancel  context.CancelFunc   // ends the fetching
	failed  map[string]time.Time // when a non-voter last failed to fetch them, by id
}

// choose returns the non-voter that may vote now, if there is one.
func (v *nextVoter) choose(ctx context.Context, s clusterView) map[string]bool {
	select {
	case err := <-v.fetched:
		id := v.id
		v.stop()
		if err == nil && s.caughtUp[id] {
			return map[string]bool{id: true}
		}
		if err != nil {
			v.failed[id] = time.Now()
			v.c.log.Warn("node cannot vote yet: it could not fetch all large arguments, results and packs",
				"node", id, "err", err)
		}
	default:
	}
	for _, server := range s.servers {
		id := string(server.ID)
		if v.id == "" && s.caughtUp[id] && time.Since(v.failed[id]) > blobsRetry {
			v.start(ctx, id)
		}
	}
	return nil
}

func (v *nextVoter) start(ctx context.Context, id string) {
	ctx, cancel := context.WithCancel(ctx)
	fetched := make(chan error, 1)
	v.id, v.fetched, v.cancel = id, fetched, cancel
	v.c.wg.Go(func() {
		err := v.c.fetchBlobs(ctx, id)
		if err == nil { // that may have taken hours, so there may be new blobs
			err = v.c.fetchBlobs(ctx, id)
		}
		fetched <- err
		loops.Notify(v.c.wakeReconcile)
	})
}

// stop ends the fetching, for example because the voter that was missing is back.
func (v *nextVoter) stop() {
	if v.id != "" {
		v.cancel()
		v.id, v.fetched = "", nil
	}
}

// copyBlobs waits until a majority of the other voters has all blobs. Call it before a member loses its vote.
// Otherwise, a blob could be on fewer disks than the log entries that refer to it.
//
// If one of an even number of voters is demoted, copyBlobs does not wait: three of four voters have each blob, so
// two of the remaining three do. This matters for a node that shuts down. It must give up its vote while it is
// still running, or the others may have no majority. But a removal always waits, because a node that became a
// voter a few seconds ago may still lack the newest blobs.
func (c *Cluster) copyBlobs(ctx context.Context, servers []raft.Server, step change) error {
	ctx, cancel := context.WithTimeout(ctx, blobsTimeout)
	defer cancel()
	var voters []string
	wasVoter := false
	for _, server := range servers {
		switch id := string(server.ID); {
		case server.Suffrage != raft.Voter:
		case id == step.id:
			wasVoter = true
		default:
			voters = append(voters, id)
		}
	}
	if !wasVoter || step.action == demote && len(voters)%2 == 1 {
		return nil
	}
	answers := make(chan error, len(voters))
	for _, id := range voters {
		go func() { answers <- c.fetchBlobs(ctx, id) }() // ends with ctx
	}
	var errs []error
	for have := 0; have < majority(len(voters)); {
		if err := <-answers; err == nil {
			have++
		} else if errs = append(errs, err); len(errs) > len(voters)-majority(len(voters)) {
			return fmt.Errorf("%w: %w", wire.ErrCopying, errors.Join(errs...))
		}
	}
	return nil
}

// fetchBlobs makes a node fetch all blobs that it lacks, and returns when it has them.
func (c *Cluster) fetchBlobs(ctx context.Context, id string) error {
	_, err := c.Call(ctx, id, wire.MethodBlobs, nil)
	if errors.Is(err, wire.ErrNoMethod) { // an older release
		return nil
	}
	return err
}

func (c *Cluster) handleBlobs(ctx context.Context, _ string, _ []byte) ([]byte, error) {
	c.whileLight(ctx) // the leader asks for this before it gives a vote
	if ctx.Err() != nil {
		return nil, context.Cause(ctx)
	}
	return nil, c.cfg.FetchBlobs(ctx)
}
