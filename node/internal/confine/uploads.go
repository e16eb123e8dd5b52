package confine

import (
	"bytes"
	"context"
	"encoding/binary"
	"encoding/json"
	"errors"
	"fmt"
	"hash/crc32"
	"io"
	"maps"
	"slices"
	"time"
	"unicode/utf8"

	"pytasks/cluster"
	"pytasks/cluster/blob"
	"pytasks/cluster/rpc"
	"pytasks/fsm"
	"pytasks/node/internal/loops"
	"pytasks/node/storage"
	"pytasks/taskpacks"
)

const (
	// maxTransfers is how many blobs an invited node can send to one node at a time.
	maxTransfers = 16
	// chunkTimeout is how long it may take for each MiB.
	chunkTimeout = time.Minute
	// retryChunk is the pause before it is asked for a chunk again, after its connection has broken.
	retryChunk = 250 * time.Millisecond
	// keepReceipt is longer than package storage keeps a blob that nothing refers to.
	keepReceipt = 15 * time.Minute
	// maxValue limits a result or a checkpoint, in bytes. It is the highest --max-result, with room for escapes.
	maxValue = 128 << 20
)

// receipt says that a node has sent a blob, and that no task refers to the blob yet.
type receipt struct {
	size int64
	at   time.Time // when the node last asked to keep the blob
}

// cost returns what a blob counts against Config.MaxUnclaimed.
func cost(size int64) int64 { return max(size, fsm.MinUploadSize) }

const digestLen = len(blob.Digest{})

// keepBlob stores a blob of a node that runs a task.
func (g *Guard) keepBlob(ctx context.Context, c call) ([]byte, error) {
	return g.storeBlob(ctx, c, nil)
}

// putBlob is keepBlob for a request that has the bytes. It ignores a CRC after them, which is easy to forge.
func (g *Guard) putBlob(ctx context.Context, c call) ([]byte, error) {
	content := c.body[min(len(c.body), digestLen+8):]
	if len(content) > blob.MaxPut+crc32.Size {
		return nil, forbidden("the request is too long")
	}
	return g.storeBlob(ctx, c, content)
}

func (g *Guard) storeBlob(ctx context.Context, c call, content []byte) ([]byte, error) {
	if len(c.body) < digestLen+8 {
		return nil, forbidden("the request is too short")
	}
	d, size := blob.Digest(c.body), int64(binary.BigEndian.Uint64(c.body[digestLen:]))
	err := g.require(ctx, fsm.ErrStale, func() (bool, error) {
		return g.state.Running(g.state.NodeByID(c.from).GetNumber()) > 0, nil
	})
	if err == nil {
		err = g.obtain(ctx, c.from, d, size, content)
	}
	if err != nil {
		return nil, err
	}
	return c.next(c.body) // finds the blob, and keeps it from being removed as unused
}

// obtain makes sure that this node has a blob, and that an invited node has the right to refer to it: its tasks may
// read the blob, or it has sent the bytes. The error is fsm.ErrInvalid or fsm.ErrTooLarge if that will never be so.
// content is nil unless the bytes came with the request.
func (g *Guard) obtain(ctx context.Context, from string, d blob.Digest, size int64, content []byte) error {
	if d.IsEphemeral() { // only its CRC could be checked, which is easy to forge
		return errNotSent
	}
	n := g.guest(from)
	if g.cfg.Blobs.Has(d) {
		if n.renew(d, size) {
			return nil
		}
		if b, err := g.blobOf(from, nil, d); err != nil || b != nil && b.Size == size {
			return err
		}
	}
	if size < 0 || size > max(g.cfg.MaxFile(), maxValue) {
		return fsm.ErrTooLarge
	}
	// A node that asks again, or whose result reaches the leader before its blob, waits for the same transfer.
	receive := func() (any, error) { return nil, g.receive(ctx, n, d, size, content) }
	select {
	case r := <-n.receiving.DoChan(fmt.Sprint(d, size), receive):
		return r.Err
	case <-ctx.Done():
		return context.Cause(ctx)
	}
}

// renew reports whether there is a receipt for a blob, and makes it last longer.
func (n *guest) renew(d blob.Digest, size int64) bool {
	n.mu.Lock()
	defer n.mu.Unlock()
	r, ok := n.receipts[d]
	if ok = ok && r.size == size; ok {
		n.receipts[d] = receipt{size, time.Now()}
	}
	return ok
}

// receive fetches a blob from an invited node, and makes a receipt for whatever has arrived. Once the transfer has
// begun, it outlasts ctx: on a slow line, the node gives up long before the end, and would always start from zero.
func (g *Guard) receive(ctx context.Context, n *guest, d blob.Digest, size int64, content []byte) error {
	select {
	case n.transfers <- struct{}{}:
		defer func() { <-n.transfers }()
	case <-ctx.Done():
		return context.Cause(ctx)
	}
	ctx = context.WithoutCancel(ctx) // each chunk has a timeout
	n.mu.Lock()
	maps.DeleteFunc(n.receipts, func(_ blob.Digest, r receipt) bool { return time.Since(r.at) > keepReceipt })
	n.reserved += cost(size)
	total := n.reserved
	for _, r := range n.receipts {
		total += cost(r.size)
	}
	n.mu.Unlock()
	var got *fsm.Blob
	err := error(fsm.ErrTooLarge)
	if total <= g.cfg.MaxUnclaimed() {
		got, err = g.save(ctx, n.id, d, size, content)
	}
	n.mu.Lock()
	defer n.mu.Unlock()
	if n.reserved -= cost(size); err != nil {
		return err
	}
	n.receipts[blob.Digest(got.Digest)] = receipt{got.Size, time.Now()}
	if !bytes.Equal(got.Digest, d[:]) || got.Size != size {
		return errNotSent
	}
	return nil
}

var errNotSent = invalid("refer to a file or a value that its tasks do not have")

// save stores content, or else what an invited node sends for a digest.
func (g *Guard) save(ctx context.Context, id string, d blob.Digest, size int64, content []byte) (*fsm.Blob, error) {
	var r io.Reader = bytes.NewReader(content)
	if content == nil {
		chunks := g.window.Reader(ctx, 0, size, func(ctx context.Context, offset int64) ([]byte, error) {
			return g.readChunk(ctx, id, d, offset)
		})
		defer chunks.Close()
		r = chunks
	}
	got, err := g.cfg.Blobs.Receive(ctx, io.LimitReader(r, size), size)
	if errors.Is(err, blob.ErrDigest) {
		return nil, errNotSent
	}
	return got, err
}

// readChunk returns a part of a blob on an invited node. If the connection breaks, it waits for the next one.
func (g *Guard) readChunk(ctx context.Context, id string, d blob.Digest, offset int64) ([]byte, error) {
	ctx, cancel := context.WithTimeout(ctx, chunkTimeout)
	defer cancel()
	for {
		chunk, err := g.cfg.Cluster.Call(ctx, id, "blob.read", binary.BigEndian.AppendUint64(d[:], uint64(offset)))
		switch {
		case errors.Is(err, cluster.ErrClosed), err != nil && ctx.Err() != nil:
			return nil, err
		case errors.Is(err, cluster.ErrUnknown), errors.Is(err, cluster.ErrUnreachable):
			if offset == 0 { // there is nothing to lose
				return nil, err
			}
		case err != nil || len(chunk) > rpc.ChunkSize:
			return nil, errNotSent
		default:
			return chunk, nil
		}
		if !loops.Sleep(ctx, retryChunk) {
			return nil, err
		}
	}
}

// Observe drops the receipts of the blobs that tasks now refer to. It does not block.
func (g *Guard) Observe(c fsm.Changes) {
	for _, change := range c.Tasks {
		t := change.New
		if t.ResultBlob == nil && t.ArgsBlob == nil && len(t.ResultFiles) == 0 && t.Saved == nil {
			continue
		}
		node := g.state.Node(t.NodeBoot.GetNode())
		if node.GetInvited() == nil {
			continue
		}
		blobs := []*fsm.Blob{t.ResultBlob, t.ArgsBlob, t.Saved.GetValueBlob()}
		for _, f := range slices.Concat(t.ResultFiles, t.Saved.GetFiles()) {
			blobs = append(blobs, f.Blob)
		}
		n := g.guest(node.Id)
		n.mu.Lock()
		for _, b := range blobs {
			if b != nil {
				delete(n.receipts, blob.Digest(b.Digest))
			}
		}
		n.mu.Unlock()
	}
}

// checkValue checks a result, a checkpoint or new arguments, and cleans the names of the files, which clients
// write to their disks. The error is fsm.ErrInvalid if the node may not report the value.
func (g *Guard) checkValue(ctx context.Context, from string, inline []byte, large *fsm.Blob, files []*fsm.File) error {
	if len(inline) > storage.MaxInline || len(files) > fsm.MaxFiles ||
		large != nil && (len(inline) > 0 || large.Size <= 0 || large.Size > maxValue) {
		return invalid("report a value of this size")
	}
	for _, f := range files {
		f.Name = taskpacks.CleanFileName(f.Name)
		f.Type = taskpacks.CleanMediaType(f.Type, f.Name)
	}
	for _, b := range (&fsm.Saved{ValueBlob: large, Files: files}).Blobs() {
		if len(b.GetDigest()) != len(blob.Digest{}) {
			return errNotSent
		}
		if err := g.obtain(ctx, from, blob.Digest(b.Digest), b.Size, nil); errors.Is(err, fsm.ErrTooLarge) {
			return invalid("store this much data")
		} else if err != nil {
			return err
		}
	}
	if large != nil {
		g.parsing <- struct{}{}
		defer func() { <-g.parsing }()
		var err error
		if inline, err = g.cfg.Blobs.Load(ctx, large); err != nil {
			return err
		}
	}
	if len(inline) > 0 && !isJSON(inline) { // the API puts it into its answers as it is, beside other tasks
		return invalid("report a value that is not JSON")
	}
	return nil
}

func isJSON(text []byte) bool { return utf8.Valid(text) && json.Valid(text) }
