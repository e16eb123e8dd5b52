package storage

import (
	"cmp"
	"context"
	"errors"
	"sync"
	"time"

	"golang.org/x/sync/errgroup"

	"pytasks/cluster/blob"
	"pytasks/fsm"
	"pytasks/node/internal/loops"
)

// Durable is a store whose content the state refers to, so that every voter must have it.
type Durable interface {
	// List returns what the state needs. It may leave out what is safe on this node's disk.
	List() ([]fsm.Stored, error)
	// Keep fetches an item from other nodes, unless it is here, and syncs it. The error is blob.ErrMissing only if
	// all running nodes have answered that they lack it.
	Keep(ctx context.Context, item fsm.Stored) error
}

// Register adds a store to those that FetchAll and Run keep complete. Call it before both.
func (b *Blobs) Register(store Durable) { b.others = append(b.others, store) }

// FetchAll makes this node fetch all that the state refers to, from every store, even if the node does not vote. It
// leaves out what no running node has. If ctx ends, the next call continues the transfers.
func (b *Blobs) FetchAll(ctx context.Context) error {
	b.fetchedAll.Store(time.Now().Unix())
	if err := b.cfg.Cluster.CatchUp(ctx); err != nil {
		return err
	}
	lost, err := fetchListed(ctx, append([]Durable{b}, b.others...))
	for _, item := range lost {
		b.log.Warn("no running node has this blob or folder", "name", blob.Digest(item.Name), "bytes", item.Size)
	}
	return err
}

// runRepairs makes a voter fetch what the registered stores lack, until ctx ends.
func (b *Blobs) runRepairs(ctx context.Context) {
	for loops.Wait(ctx, b.repair) {
		if !b.isVoter() {
			continue
		}
		lost, err := fetchListed(ctx, b.others)
		if err != nil || lost != nil { // a node that has it may come back
			b.mayLack.Store(true)
		}
		if err != nil && ctx.Err() == nil {
			b.log.Warn("folders not fetched, will retry", "in", checkBlobsEvery, "err", err)
		}
	}
}

// fetchListed calls fetchEach for all that some stores list.
func fetchListed(ctx context.Context, stores []Durable) (lost []fsm.Stored, err error) {
	for _, store := range stores {
		items, listErr := store.List()
		some, fetchErr := fetchEach(ctx, store, items)
		lost, err = append(lost, some...), errors.Join(err, listErr, fetchErr)
	}
	return lost, err
}

// fetchEach fetches several items at a time. It returns those that no running node has, and the first other error.
func fetchEach(ctx context.Context, store Durable, items []fsm.Stored) (lost []fsm.Stored, err error) {
	var mu sync.Mutex
	var g errgroup.Group
	g.SetLimit(maxTransfers)
	for i := 0; i < len(items) && ctx.Err() == nil; i++ {
		g.Go(func() error {
			if err := store.Keep(ctx, items[i]); !errors.Is(err, blob.ErrMissing) {
				return err
			}
			mu.Lock()
			defer mu.Unlock()
			lost = append(lost, items[i])
			return nil
		})
	}
	err = g.Wait()
	return lost, cmp.Or(context.Cause(ctx), err)
}

// List implements Durable. It also makes Run fetch these blobs, if the node votes.
func (b *Blobs) List() (items []fsm.Stored, err error) {
	referenced, stored := b.findMissing()
	if stored == nil {
		return nil, errors.New("cannot find out which blobs this node lacks")
	}
	for d, size := range referenced {
		if _, ok := stored[d]; !ok {
			items = append(items, fsm.Stored{Name: d, Size: size})
		}
	}
	return items, nil
}

// Keep implements Durable.
func (b *Blobs) Keep(ctx context.Context, item fsm.Stored) error {
	err := b.Fetch(ctx, item.Name, item.Size)
	if blob.Digest(item.Name).IsEphemeral() && !errors.Is(err, fsm.ErrDiskFull) {
		return nil // one that is lost must not hold up the cluster
	}
	return err
}
