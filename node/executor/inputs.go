package executor

import (
	"bytes"
	"cmp"
	"context"
	"crypto/aes"
	"crypto/cipher"
	"crypto/sha256"
	"encoding/binary"
	"errors"
	"fmt"
	"hash"
	"io"
	"slices"
	"sync"
	"time"

	"golang.org/x/sync/errgroup"

	"pytasks/fsm"
	"pytasks/fsm/results"
	"pytasks/node/internal/loops"
	"pytasks/taskpacks"
)

// This file gets the inputs of a task, and keeps its result on this node if that is an intermediate value.

// Values has the intermediate values on this node, and gets those of other nodes.
type Values interface {
	// Inputs returns the inputs of a task that was assigned at a log index. The error is fsm.ErrStale if it no longer runs.
	Inputs(ctx context.Context, index uint64, t *fsm.Task) ([]*fsm.Input, error)
	// Fetch makes sure that this node has the blobs of a held input until release is called. The error is
	// fsm.ErrNoBlob if the input has to be made again.
	Fetch(ctx context.Context, in *fsm.Input) (release func(), err error)
	// MayHold reports whether other nodes can get values from this one.
	MayHold() bool
	// Save stores a blob until release is called.
	Save(r io.Reader) (b *fsm.Blob, release func(), err error)
	// Hold keeps stored blobs as the value of a task, until no other task wants it.
	Hold(task fsm.Key, blobs []*fsm.Blob)
	// Open opens a stored blob.
	Open(b *fsm.Blob) (io.ReadSeekCloser, error)
}

// inputs are those of one attempt. The zero value has none.
type inputs struct {
	list     []*fsm.Input
	held     map[string]bool    // digests of their blobs that are among the values
	depth    uint32             // the highest of the list
	saves    [][]taskpacks.File // see taskpacks.Call.Earlier
	releases []func()
	lost     []*fsm.LostInput // those that have to be made again
}

func (in *inputs) isHeld(b *fsm.Blob) bool { return in.held[string(b.Digest)] }

func (in *inputs) release() {
	for _, release := range in.releases {
		release()
	}
	*in = inputs{}
}

func (a *attempt) hasInputs() bool { return a.task.Graph.GetInputs() > 0 }

// loadInputs sets a.inputs, and fetches those that other nodes hold. It reports all lost ones together, so that they
// are made again at the same time.
func (e *Executor) loadInputs(ctx context.Context, a *attempt) error {
	if !a.hasInputs() {
		return nil
	}
	if e.cfg.Values == nil {
		a.wrongInput = errors.New("this node cannot run tasks with inputs")
		return nil
	}
	loaded := &a.inputs
	err := retryLoading(ctx, func() (err error) {
		loaded.list, err = e.cfg.Values.Inputs(ctx, a.noticeIndex, a.task)
		return err
	}, fsm.ErrStale)
	if err != nil {
		return err
	}
	var (
		fetches errgroup.Group
		mu      sync.Mutex // guards lost and loaded
		lost    []*fsm.LostInput
	)
	fetches.SetLimit(parallelTransfers)
	for _, in := range loaded.list {
		if in.Depth == 0 {
			continue
		}
		fetches.Go(func() error {
			release, err := e.cfg.Values.Fetch(ctx, in)
			mu.Lock()
			defer mu.Unlock()
			switch {
			case errors.Is(err, fsm.ErrNoBlob):
				lost = append(lost, &fsm.LostInput{Key: in.Key, Remade: in.Remade})
			case err != nil:
				return err
			default:
				loaded.add(in, release)
			}
			return nil
		})
	}
	if err := fetches.Wait(); err != nil || lost == nil {
		return err
	}
	loaded.lost = lost
	return fsm.ErrNoBlob
}

func (in *inputs) add(fetched *fsm.Input, release func()) {
	if in.held == nil {
		in.held = map[string]bool{}
	}
	for _, b := range fetched.Blobs() {
		in.held[string(b.Digest)] = true
	}
	in.depth, in.releases = max(in.depth, fetched.Depth), append(in.releases, release)
}

// filledArgs returns the arguments of an attempt with results in place of the references to them; see Results.Args.
func (e *Executor) filledArgs(ctx context.Context, a *attempt, limit int) (*results.Filled, error) {
	if !a.hasInputs() {
		return e.cfg.Results.Args(ctx, a.noticeIndex, a.task, a.args, limit)
	}
	reader := results.Reader{Blobs: inputBlobs{e, &a.inputs}}
	return reader.FillInputs(ctx, a.inputs.list, a.args, limit)
}

// inputBlobs implements results.Blobs.
type inputBlobs struct {
	e      *Executor
	inputs *inputs
}

func (b inputBlobs) Load(ctx context.Context, ref *fsm.Blob) ([]byte, error) {
	if !b.inputs.isHeld(ref) {
		return b.e.cfg.Blobs.Load(ctx, ref)
	}
	f, err := b.e.cfg.Values.Open(ref)
	if err != nil {
		return nil, err
	}
	defer f.Close()
	content := make([]byte, ref.Size)
	_, err = io.ReadFull(f, content)
	return content, err
}

// holdsResult reports whether the result of an attempt stays on this node.
func (e *Executor) holdsResult(a *attempt) bool {
	return a.task.Graph.GetReaders() > 0 && a.inputs.depth < fsm.MaxDepth && e.cfg.Values != nil && e.cfg.Values.MayHold()
}

// holdResult returns the outcome of an attempt whose result stays on this node, apart from its small part.
func (e *Executor) holdResult(a *attempt, result []byte, returned []*fsm.File, files *attemptFiles) *fsm.Finish {
	held := &fsm.Held{Files: returned, Depth: a.inputs.depth + 1}
	err := files.move(returned, true)
	if err == nil && len(result) > e.cfg.MaxInline {
		held.Value, err = files.save(bytes.NewReader(result), true)
		result = nil
	}
	switch {
	case err != nil:
		return failure(fmt.Errorf("could not store the result on the disk of node %s: %w", e.cfg.Node, err), nil)
	case held.Value == nil && len(held.Files) == 0:
		return &fsm.Finish{Result: result}
	}
	if e.hasLevel(fsm.Level6) {
		weigh(held, cmp.Or(a.usage.Compute, time.Since(a.started)-a.usage.Import), a.inputs.list)
	}
	e.cfg.Values.Hold(a.task.ValueKey(), held.Blobs())
	return &fsm.Finish{Result: result, Held: held}
}

const (
	// taskCost is about what a task costs besides its code, and copyCost what a copy costs besides its bytes.
	taskCost, copyCost = 5 * time.Millisecond, 3 * time.Millisecond
	copyBytesPerUs     = 100
	// copyFactor is how many times the cost of a copy a value must be worth to get one.
	copyFactor = 10
)

// weigh notes how much work the loss of a new value would repeat, or that the value is to be copied.
//
// A plain sum over the inputs would count each task of a stencil once for every path to it. Shares count it once, and
// add up the branches of a tree. But they fade along a chain whose values have other readers, too, and the path does not.
func weigh(held *fsm.Held, took time.Duration, inputs []*fsm.Input) {
	var pathUs, shareUs, size int64
	isCounted := map[string]bool{}
	for _, in := range inputs {
		if !isCounted[string(in.Key)] {
			isCounted[string(in.Key)] = true
			pathUs, shareUs = max(pathUs, in.PathUs), shareUs+in.ShareUs
		}
	}
	for _, b := range held.Blobs() {
		size += b.Size
	}
	ownUs := (max(0, took) + taskCost).Microseconds()
	held.Copied = ownUs+max(pathUs, shareUs) >= copyFactor*(copyCost.Microseconds()+size/copyBytesPerUs)
	if !held.Copied {
		held.PathUs, held.ShareUs = ownUs+pathUs, ownUs+shareUs
	}
}

// The files of an attempt are in two stores: among the values, or where a majority can copy them.

// where reports in which of the stores a file is.
func (f *attemptFiles) where(b *fsm.Blob) (isHeld, isDurable bool) {
	f.mu.Lock()
	defer f.mu.Unlock()
	isHeld = f.held != nil && f.held.isHeld(b)
	for _, k := range f.kept {
		if slices.Equal(k.blob.Digest, b.Digest) {
			isHeld, isDurable = isHeld || k.isHeld, isDurable || !k.isHeld
		}
	}
	return isHeld, isDurable || !isHeld
}

func (f *attemptFiles) open(b *fsm.Blob) (io.ReadCloser, error) {
	if isHeld, _ := f.where(b); isHeld {
		return f.values.Open(b)
	}
	return f.files.OpenFile(f.ctx, b)
}

// save stores a file in one of the stores, until the attempt ends.
func (f *attemptFiles) save(content io.Reader, holds bool) (*fsm.Blob, error) {
	if !holds {
		b, err := f.files.Save(content)
		if err == nil {
			f.keep(b, forResult)
		}
		return b, err
	}
	b, release, err := f.values.Save(content)
	if err == nil {
		f.mu.Lock()
		defer f.mu.Unlock()
		f.kept = append(f.kept, keptFile{blob: b, use: forResult, release: release, isHeld: true})
	}
	return b, err
}

// saveEphemeral is save for a file that needs no name by content. An intermediate value that this node does not hold
// must be durable all the same. It is always hashed, so that the cluster recognises it when it is made again.
func (f *attemptFiles) saveEphemeral(content io.Reader) (*fsm.Blob, error) {
	if !f.hasEphemeral || !f.isIntermediate && loops.IsClosed(f.stopping) {
		return f.save(struct{ io.Reader }{content}, f.holds) // a copy, because the worker may still change the file
	}
	if !f.isIntermediate {
		return f.save(taskpacks.Ephemeral{Reader: content}, false)
	}
	sum := newValueHash(f.valueKey)
	if f.holds {
		content = taskpacks.Ephemeral{Reader: content, Sum: sum}
	} else {
		content = io.TeeReader(content, sum)
	}
	b, err := f.save(content, f.holds)
	if err == nil {
		b.Checksum = binary.BigEndian.Uint64(sum.Sum(nil))
	}
	return b, err
}

// valueHash is the SHA-256 of the GMAC of each block, and of the bytes after the last whole one. That is five times as
// fast as SHA-256 alone. Unlike a CRC, it has no collisions that a format could produce, because each task has its key.
type valueHash struct {
	hash.Hash
	gcm     cipher.AEAD
	pending bytes.Buffer // less than a block
	nonce   [12]byte
	tag     [16]byte
}

func newValueHash(key fsm.Key) *valueHash {
	block, _ := aes.NewCipher(key[:]) // both fail only for other sizes
	gcm, _ := cipher.NewGCM(block)
	return &valueHash{Hash: sha256.New(), gcm: gcm}
}

func (h *valueHash) Write(p []byte) (int, error) {
	const blockSize = 16 << 10 // all releases must agree on it
	size := len(p)
	for h.pending.Len()+len(p) >= blockSize {
		rest := blockSize - h.pending.Len()
		block := p[:rest]
		if p = p[rest:]; rest < blockSize {
			h.pending.Write(block)
			block = h.pending.Next(blockSize)
		}
		h.Hash.Write(h.gcm.Seal(h.tag[:0], h.nonce[:], nil, block))
	}
	h.pending.Write(p)
	return size, nil
}

// Sum may be called only once.
func (h *valueHash) Sum(b []byte) []byte {
	h.Hash.Write(h.pending.Bytes())
	return h.Hash.Sum(b)
}

func (f *attemptFiles) makeDurable(files []*fsm.File) error { return f.move(files, false) }

// move copies the files that are not in a store yet from the other one.
func (f *attemptFiles) move(files []*fsm.File, holds bool) error {
	for _, file := range files {
		if isHeld, isDurable := f.where(file.Blob); holds && isHeld || !holds && isDurable {
			continue
		}
		if file.Blob.IsEphemeral() { // its copy would have another name
			return taskpacks.Permanent(fmt.Errorf("the value %x cannot be passed on as it is", file.Blob.Digest))
		}
		content, err := f.open(file.Blob)
		if err == nil {
			_, err = f.save(content, holds)
			err = errors.Join(err, content.Close())
		}
		if err != nil {
			return err
		}
	}
	return nil
}
