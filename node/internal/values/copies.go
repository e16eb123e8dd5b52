package values

import (
	"context"
	"maps"
	"math/rand/v2"
	"slices"
	"strings"
	"sync"
	"time"

	"pytasks/fsm"
	"pytasks/node/internal/loops"
)

// With each sweep, a node tells the leader which values it has. So the leader knows where the copies are, which costly
// values have only one, and which spares can go; see fsm/repair.go. That is only in its memory, and an error costs a
// longer repair at most.

const (
	// maxHolders limits the nodes that the leader remembers for a value, each until it has been silent for forgetAfter.
	maxHolders, forgetAfter = 8, 10 * time.Second
	// settleTime is how long the nodes need to report to a new leader.
	settleTime = time.Second
	// markEvery is how often the leader looks for spares. It waits markPause times the last search longer.
	markEvery, markPause = time.Second, 20
	// keepSpares is how long a spare stays after it was last needed.
	keepSpares = 5 * time.Second
	// parallelCopies is how many values a node copies at once. It waits copyAgain for the leader to hear of a copy.
	parallelCopies, copyAgain = 16, 2 * time.Second
)

// verdict is what the leader says about a value on one node.
type verdict int

const (
	toKeep verdict = iota
	toDrop
	isSpare     // it may go if the disk is full
	toCopy      // no other node has it
	toCopySpare // both
	verdictCount
)

// directory is what the leader knows about the values on all nodes.
type directory struct {
	mu       sync.Mutex
	term     uint64 // the rest is about this term
	since    time.Time
	markedAt time.Time // when the last search for spares began
	nextMark time.Time
	entries  map[fsm.Key]*entry
}

type entry struct {
	holders  []holder // in the order of their first reports; none if the value is lost
	neededAt time.Time
}

type holder struct {
	id string
	at time.Time // of its last report
}

// lock locks the directory, and empties it if it is from an earlier term.
func (d *directory) lock(term uint64) {
	if d.mu.Lock(); d.entries == nil || d.term < term {
		d.term, d.since, d.entries = term, time.Now(), map[fsm.Key]*entry{}
	}
}

// note records that a node has a value, and returns the verdict.
func (d *directory) note(term uint64, id string, key fsm.Key, use fsm.ValueUse) verdict {
	d.lock(term)
	defer d.mu.Unlock()
	now := time.Now()
	if use == (fsm.ValueUse{}) {
		delete(d.entries, key)
		return toDrop
	}
	e := d.entries[key]
	if e == nil {
		e = &entry{neededAt: now}
		d.entries[key] = e
	}
	if use.IsWanted {
		e.neededAt = now
	} else if d.markedAt.Sub(e.neededAt) > keepSpares {
		return toDrop
	}
	if i := slices.IndexFunc(e.holders, func(h holder) bool { return h.id == id }); i >= 0 {
		e.holders[i].at = now
	} else if len(e.holders) < maxHolders {
		e.holders = append(e.holders, holder{id, now})
	}
	switch isAlone := use.IsCopied && len(e.holders) == 1 && now.Sub(d.since) > settleTime; {
	case isAlone && use.IsWanted:
		return toCopy
	case isAlone:
		return toCopySpare
	case !use.IsWanted || use.IsCopied && e.holders[0].id != id:
		return isSpare
	}
	return toKeep
}

// handleFind waits until the nodes have reported to a new leader.
func (s *Store) handleFind(ctx context.Context, _ string, body []byte) ([]byte, error) {
	if len(body) != keyLen {
		return nil, fsm.ErrInvalid
	}
	d := &s.directory
	d.lock(s.cfg.Cluster.Term())
	wait := settleTime - time.Since(d.since)
	d.mu.Unlock()
	if !loops.Sleep(ctx, wait) || !s.cfg.Cluster.IsLeader() {
		return nil, fsm.ErrNoLeader
	}
	d.mu.Lock()
	defer d.mu.Unlock()
	var ids []string
	if e := d.entries[fsm.Key(body)]; e != nil {
		for _, h := range e.holders {
			ids = append(ids, h.id)
		}
	}
	return []byte(strings.Join(ids, "\n")), nil
}

// markSpares notes which values are still needed, and forgets silent nodes, if that is due. A lost value stays in the
// directory while it is wanted, because its spares must.
func (s *Store) markSpares() error {
	d, now := &s.directory, time.Now()
	d.mu.Lock()
	if now.Before(d.nextMark) {
		d.mu.Unlock()
		return nil
	}
	keys := slices.Collect(maps.Keys(d.entries))
	d.nextMark = now.Add(time.Hour) // only one search runs at a time
	d.mu.Unlock()
	needed, err := s.cfg.State.NeededValues(keys)
	d.mu.Lock()
	defer d.mu.Unlock()
	if d.nextMark = now.Add(markEvery + markPause*time.Since(now)); err != nil {
		return err
	}
	d.markedAt = now
	for key, e := range d.entries {
		e.holders = slices.DeleteFunc(e.holders, func(h holder) bool { return now.Sub(h.at) > forgetAfter })
		if needed[key] {
			e.neededAt = now
		} else if len(e.holders) == 0 {
			delete(d.entries, key)
		}
	}
	return nil
}

// startCopy has a random node fetch a value. No task waits for that, and the leader asks again if it fails or must
// wait for its turn. mu is held.
func (s *Store) startCopy(ctx context.Context, key fsm.Key, v *value) {
	if v.isCopying || time.Since(v.copiedAt) < copyAgain {
		return
	}
	digests := slices.Collect(maps.Keys(v.blobs))
	v.isCopying = s.copies.TryGo(func() error {
		if peers := s.cfg.Cluster.Peers(); len(peers) > 0 {
			in := &fsm.Input{Key: key[:], Holder: s.cfg.NodeID} // one call, or a part of the value would count as a copy
			for _, d := range digests {
				in.Files = append(in.Files, &fsm.File{Blob: &fsm.Blob{Digest: d[:], Size: s.blobs.SizeOf(d)}})
			}
			if err := s.askToFetch(ctx, peers[rand.IntN(len(peers))], in); err != nil {
				s.log.Debug("could not copy an intermediate value", "task", key.String(), "err", err)
			}
		}
		s.mu.Lock()
		defer s.mu.Unlock()
		v.isCopying, v.copiedAt = false, time.Now()
		return nil
	})
}
