package storage

import (
	"context"
	"errors"
	"io"
	"slices"
	"time"

	"pytasks/cluster/blob"
	"pytasks/fsm"
	"pytasks/node/internal/loops"
	"pytasks/taskpacks"
)

// The log refers to an ephemeral blob as to any other, so the same rules say who may read it, what it counts against,
// and when it goes. But no voter fetches it, and its loss is an answer that the caller expects: fsm.ErrValueLost.

const (
	// awaitHolder is how long a node asks again for an ephemeral blob while some node does not answer.
	awaitHolder = 5 * time.Second
	retryHolder = 200 * time.Millisecond

	methodRead = "blob.read"
)

// sinkFor returns where a new file goes, and its content without a taskpacks.Ephemeral around it.
func (f *Files) sinkFor(r io.Reader) (blob.Sink, io.Reader) {
	marked, ok := r.(taskpacks.Ephemeral)
	switch mayHold := f.blobs.cfg.MayHold; {
	case !ok:
		return f.blobs.spreading(), r
	case mayHold != nil && mayHold() && f.state.Level() >= fsm.Level5:
		return f.blobs.store.HashedEphemeral(f.blobs.cfg.NodeID, marked.Sum), marked.Reader
	}
	return f.blobs.spreading(), struct{ io.Reader }{marked.Reader} // its worker may still be able to change the file
}

// holdersOf returns the nodes that may have an ephemeral blob: its holder, and then the voters.
func (b *Blobs) holdersOf(d blob.Digest) (ids []string) {
	voters := b.cfg.Cluster.Voters()
	for _, id := range b.cfg.Cluster.Peers() {
		if d.IsHeldBy(id) {
			ids = slices.Insert(ids, 0, id)
		} else if slices.Contains(voters, id) {
			ids = append(ids, id)
		}
	}
	return ids
}

// passingOn makes a voter read an ephemeral blob of a node without a vote for others: attached and invited nodes do not
// reach that one.
func (b *Blobs) passingOn(read blob.Handler) blob.Handler {
	return func(ctx context.Context, from string, body []byte) ([]byte, error) {
		var d blob.Digest
		_, mark := blob.SplitMark(body)
		if copy(d[:], body); d.IsEphemeral() && !mark.Follows && !b.store.Has(d) && b.isVoter() {
			ids := b.holdersOf(d)
			if len(ids) > 0 && ids[0] != from && !slices.Contains(b.cfg.Cluster.Voters(), ids[0]) {
				return b.cfg.Cluster.Call(ctx, ids[0], methodRead, body)
			}
		}
		return read(ctx, from, body)
	}
}

// fetchEphemeral makes sure that this node has an undamaged copy.
func (b *Blobs) fetchEphemeral(ctx context.Context, ref *fsm.Blob) error {
	d := blob.Digest(ref.Digest)
	for end := time.Now().Add(awaitHolder); ; {
		ids := b.holdersOf(d)
		err := b.replicator.FetchFrom(ctx, d, ref.Size, func() []string { return ids })
		if err == nil {
			var f io.Closer
			if f, err = b.store.Open(d); err == nil {
				return f.Close()
			}
		}
		switch {
		case ctx.Err() != nil || errors.Is(err, fsm.ErrDiskFull):
			return err
		case errors.Is(err, blob.ErrMissing) || len(ids) == 0 || time.Now().After(end):
			b.log.Warn("value lost", "blob", d, "bytes", ref.Size, "err", err)
			return fsm.ErrValueLost
		}
		loops.Sleep(ctx, retryHolder)
	}
}

// Persist copies an ephemeral file to the disks of a majority. Other files are there already. The error may be
// fsm.ErrValueLost.
func (f *Files) Persist(ctx context.Context, b *fsm.Blob) error {
	if !b.IsEphemeral() {
		return nil
	}
	defer f.Keep(b)()
	if err := f.blobs.fetchEphemeral(ctx, b); err != nil {
		return err
	}
	if err := f.blobs.cfg.Fault.At("value.keep.before"); err != nil {
		return err
	}
	return f.blobs.replicateRef(ctx, b)
}

// Holds reports whether a file is ephemeral, and on this node's disk.
func (f *Files) Holds(digest [32]byte) bool {
	return blob.Digest(digest).IsEphemeral() && f.blobs.Has(digest)
}

// CRC returns the CRC-32 of a file if this node knows it.
func (f *Files) CRC(b *fsm.Blob) (crc uint32, known bool) {
	return f.blobs.store.CRC(blob.Digest(b.Digest))
}

// Serve is OpenFile for a client, which checks the content. An ephemeral file of another node passes through without a
// copy on this disk; holder is then the id of that node. The error may be fsm.ErrValueLost.
func (f *Files) Serve(ctx context.Context, b *fsm.Blob) (content io.ReadSeekCloser, holder string, err error) {
	if !b.IsEphemeral() {
		content, err = f.OpenFile(ctx, b)
		return content, "", err
	}
	if err := f.blobs.cfg.Fault.At("value.serve.before"); err != nil {
		return nil, "", err
	}
	d := blob.Digest(b.Digest)
	if file, err := f.blobs.store.Open(d); err == nil {
		return storedFile{file, f.blobs.store}, "", nil
	}
	stream, err := f.blobs.replicator.Stream(ctx, d, b.Size, f.blobs.holdersOf(d))
	switch {
	case err == nil:
		return stream, stream.From, nil
	case ctx.Err() != nil:
		return nil, "", err
	}
	f.blobs.log.Warn("value lost", "blob", d, "bytes", b.Size, "err", err)
	return nil, "", fsm.ErrValueLost
}
