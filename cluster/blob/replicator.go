package blob

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"hash/crc32"
	"io"
	"io/fs"
	"os"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"pytasks/cluster/internal/loops"
	"pytasks/cluster/rpc"
)

const (
	methodRead = "blob.read" // digest, offset -> the bytes from there
	methodKeep = "blob.keep" // digest, size -> nothing; the called node fetches the blob from the caller
	// methodKeepToRead is methodKeep for a blob that the called node will read soon. Nodes before level 4 lack it.
	methodKeepToRead = "blob.keep_to_read"
	// methodPut is methodKeep with the bytes after the size, which saves a round trip. Nodes before level 4 lack it.
	methodPut = "blob.put"

	// MaxPut is the size of the largest blob that is sent without being asked for, in bytes.
	MaxPut = 256 << 10
	// chunk is how many bytes one call transfers.
	chunk = rpc.ChunkSize
	// replicateTimeout limits the transfers that continue after Replicate has returned, in addition to
	// their TransferTime.
	replicateTimeout = time.Minute
	// slowestRate is the share of a slow line that one of many transfers may get, in bytes per second.
	slowestRate = 16 << 10
)

// TransferTime is how long copying size bytes between nodes may take. It must suffice on any line. A node that stops
// answering breaks its connection much sooner.
func TransferTime(size int64) time.Duration { return time.Duration(size/slowestRate) * time.Second }

// ErrMissing means that all running nodes have answered, and none has an undamaged copy of the blob.
var ErrMissing = errors.New("no running node has it")

// errNoMethod has the code of cluster.ErrNoMethod.
var errNoMethod = rpc.NewError("no_method", "the node has no such method")

// errNotHere is the answer of a node that does not have the blob. Its code lets the caller recognize it.
var errNotHere = rpc.NewError("blob_not_here", "the node does not have the blob")

// Handler answers a call from another node.
type Handler = func(ctx context.Context, from string, body []byte) ([]byte, error)

// Replicator copies blobs between nodes.
type Replicator struct {
	Store *Store
	// Call runs a method on the node with the given id.
	Call func(ctx context.Context, id, method string, body []byte) ([]byte, error)
	// Peers returns the ids of the nodes to ask for a blob, the most likely ones first. Only they are
	// trusted to say which CRC a blob has. If it is nil, all nodes are.
	Peers func() []string
	// CheckSpace returns an error if there is no space for a blob of the given size. nil means no check.
	CheckSpace func(size int64) error
	// PutsCRC reports whether all nodes take a CRC after the bytes of methodPut, which saves the hash. nil means no.
	PutsCRC func() bool
	// OnToRead is called for each blob that this node has got or sent for ToRead. It must not block, and may be nil.
	OnToRead func(d Digest, size int64)
	// Direct lets an invited node take part in lines. It may be nil.
	Direct *Direct

	sent     atomic.Int64 // bytes
	window   Window
	partials partials
	growing  sync.Map // of *growing, by the name under which other nodes read it
	lines    Lines

	mu       sync.Mutex
	fetching map[Digest]*transfer // guarded by mu
}

// transfer brings a blob to this node.
type transfer struct {
	ended chan struct{}      // closed when it has ended
	yield context.CancelFunc // stops it in favor of an early copy; nil if it is one
}

// source says where a transfer gets a blob, and how.
type source struct {
	nodes func() []string
	spare bool   // nobody on this node is waiting to read the blob
	alone bool   // it does not join a line
	bytes []byte // if set, the node has sent the blob with its request; its CRC may follow
}

// Handlers returns the methods that other nodes call.
func (r *Replicator) Handlers() map[string]Handler {
	return map[string]Handler{
		methodRead: r.handleRead, methodKeep: r.handleKeep, methodFollow: r.handleFollow,
		methodKeepToRead: r.handleKeepToRead, methodPut: r.handlePut,
	}
}

// Fetch makes sure that this node has the blob. It asks one node after another and refuses bytes
// with a different digest. Each continues where the last transfer has stopped. If it fails,
// it returns the errors of all nodes, and ErrMissing if the
// blob is lost.
func (r *Replicator) Fetch(ctx context.Context, d Digest, size int64) error {
	return r.fetch(ctx, d, size, source{nodes: r.Peers})
}

// FetchFrom is Fetch with other nodes to ask than Peers.
func (r *Replicator) FetchFrom(ctx context.Context, d Digest, size int64, nodes func() []string) error {
	return r.fetch(ctx, d, size, source{nodes: nodes})
}

// Sent returns how many bytes other nodes have got from this one.
func (r *Replicator) Sent() int64 { return r.sent.Load() }

func (r *Replicator) fetch(ctx context.Context, d Digest, size int64, from source) error {
	for !r.Store.Has(d) {
		// After another transfer, check again: it may have failed for reasons that do not apply here.
		if again, err := r.fetchOrWait(ctx, d, size, from); !again {
			return err
		}
	}
	return nil
}

// fetchOrWait fetches a blob. again says that it has left the work to another transfer.
func (r *Replicator) fetchOrWait(ctx context.Context, d Digest, size int64, from source) (again bool, err error) {
	own, yield := context.WithCancel(ctx)
	defer yield()
	running, release := r.claim(d, yield)
	defer release()
	if running != nil {
		if !loops.Wait(ctx, running) {
			return false, fmt.Errorf("fetch blob %s: %w", d, context.Cause(ctx))
		}
		return true, nil
	}
	if r.Store.Has(d) { // another transfer has just ended
		return false, nil
	}
	err = r.fetchFromAny(own, d, size, from)
	return err != nil && own.Err() != nil && ctx.Err() == nil, err
}

// claim notes that a blob is on its way to this node, until release is called. If it was already, running is closed
// when that transfer has ended.
//
// An early copy passes nil for yield, and replaces a fetch. It has a head start, but the log may bring this node the
// blob's name before the trailer does.
func (r *Replicator) claim(d Digest, yield context.CancelFunc) (running <-chan struct{}, release func()) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if other := r.fetching[d]; other != nil {
		if yield != nil || other.yield == nil {
			return other.ended, func() {}
		}
		other.yield()
	}
	if r.fetching == nil {
		r.fetching = map[Digest]*transfer{}
	}
	own := &transfer{ended: make(chan struct{}), yield: yield}
	r.fetching[d] = own
	return nil, func() {
		r.mu.Lock()
		defer r.mu.Unlock()
		if r.fetching[d] == own {
			delete(r.fetching, d)
		}
		close(own.ended)
	}
}

// Open is like Store.Open, but fetches a blob that is missing or damaged on this node.
func (r *Replicator) Open(ctx context.Context, d Digest, size int64) (*os.File, error) {
	for tries := 1; ; tries++ {
		if err := r.Fetch(ctx, d, size); err != nil {
			return nil, err
		}
		f, err := r.Store.Open(d)
		again := errors.Is(err, ErrDigest) || errors.Is(err, fs.ErrNotExist)
		if !again || tries == 3 {
			return f, err
		}
	}
}

func (r *Replicator) fetchFromAny(ctx context.Context, d Digest, size int64, from source) error {
	if r.CheckSpace != nil {
		if err := r.CheckSpace(size - r.partials.sizeOf(d)); err != nil {
			return fmt.Errorf("fetch blob %s: %w", d, err)
		}
	}
	errs := []error{fmt.Errorf("blob %s could not be fetched from any node", d)}
	ids := from.nodes()
	missing := len(ids) > 0
	for _, id := range ids {
		err := r.fetchFrom(ctx, d, size, id, from)
		// The damage may be in a beginning that was kept, or come from the line. That says nothing about this node's copy.
		if errors.Is(err, ErrDigest) && size > chunk {
			err = r.fetchFrom(ctx, d, size, id, source{spare: from.spare, alone: true})
		}
		if err == nil {
			return nil
		}
		missing = missing && (errors.Is(err, errNotHere) || errors.Is(err, ErrDigest))
		errs = append(errs, fmt.Errorf("from node %s: %w", id, err))
		if ctx.Err() != nil {
			break
		}
	}
	if missing {
		errs = append(errs, ErrMissing)
	}
	return errors.Join(errs...)
}

// fetchFrom gets the rest of a blob from one node. If that node fails, what has arrived stays for the next transfer.
func (r *Replicator) fetchFrom(ctx context.Context, d Digest, size int64, id string, from source) error {
	isTrusted := r.Peers == nil || slices.Contains(r.Peers(), id)
	if d.IsEphemeral() && !isTrusted {
		return errors.New("a CRC cannot prove what this node sends")
	}
	inLine := !from.alone && isTrusted && size >= minRelayed
	if p := r.partials.take(d); p != nil && (p.limit != size || p.sum == nil && !isTrusted) {
		p.discard()
	} else if p != nil {
		// The followers would trust this node, so it does not pass on a beginning that only the hash will check.
		return r.complete(ctx, d, p, id, false, inLine && p.sum == nil)
	}
	w, err := r.Store.create(size)
	if err != nil {
		return err
	}
	if from.spare && size >= chunk {
		w.out = uncached(w.file)
	}
	w.expect(d)
	takesCRC := isTrusted && w.sum != nil && size >= minTrusted
	if from.bytes == nil {
		return r.complete(ctx, d, &partial{writer: w}, id, takesCRC, inLine)
	}
	defer w.discard()
	if crc := from.bytes[size:]; takesCRC && len(crc) == crc32.Size {
		w.sum, w.wantCRC = nil, new(binary.BigEndian.Uint32(crc))
	}
	if _, err := w.Write(from.bytes[:size]); err != nil {
		return fmt.Errorf("store blob: %w", err)
	}
	return w.commit(d)
}

func readRequest(d Digest, offset int64) []byte {
	return binary.BigEndian.AppendUint64(d[:len(d):len(d)], uint64(offset))
}

func (r *Replicator) readFrom(id string, d Digest) ReadChunk {
	return func(ctx context.Context, offset int64) ([]byte, error) {
		return r.Call(ctx, id, methodRead, readRequest(d, offset))
	}
}

// complete reads the rest of a blob from a node. It commits p, keeps it for later, or discards it. With askCRC,
// it does not hash the bytes if the node knows their CRC. With inLine, the node may refer it to others.
func (r *Replicator) complete(ctx context.Context, d Digest, p *partial, id string, askCRC, inLine bool) error {
	origin := r.readFrom(id, d)
	read, route := origin, new(Route)
	if inLine {
		var leave func()
		read, route, leave = r.join(d, p.writer, id, p.limit)
		defer leave()
	}
	chunks := r.window.Reader(ctx, p.size, p.limit, read)
	defer chunks.Close()
	if chunks.ask(); askCRC { // both calls share a round trip
		if t := readTrailer(ctx, origin); t != nil {
			p.sum, p.wantCRC = nil, &t.crc
		}
	}
	err := r.copyRest(p.writer, chunks)
	mayResume := p.file != nil && p.size > 0 && !errors.Is(err, ErrDigest) && !route.isForeign.Load()
	if err != nil && mayResume && r.partials.keep(d, p) {
		return err
	}
	defer p.discard()
	if err != nil {
		return err
	}
	if route.isForeign.Load() && !r.Store.matches(ctx, d, p.file.Name(), origin) {
		return fmt.Errorf("blob %s: %w", d, ErrDigest)
	}
	return p.commit(d)
}

// copyRest writes chunks until the blob ends. If a write fails, it discards w.
func (r *Replicator) copyRest(w *writer, chunks *ChunkReader) error {
	for w.size < w.limit {
		// Without a size, nobody could check the space beforehand.
		if chunks.mayEndEarly && w.size%checkSpaceEvery == 0 && r.CheckSpace != nil {
			if err := r.CheckSpace(checkSpaceEvery); err != nil {
				return err
			}
		}
		got, err := chunks.nextChunk()
		if err != nil {
			return err
		}
		if _, err := w.Write(got); err != nil {
			w.discard()
			return err
		}
		if len(got) < chunk {
			break
		}
	}
	return nil
}

type toReadKey struct{}

// ToRead returns a context with which Replicate makes the other nodes keep a blob in their page cache.
// That is faster if all will read it soon.
func ToRead(ctx context.Context) context.Context { return context.WithValue(ctx, toReadKey{}, true) }

// IsToRead reports whether a context is from ToRead.
func IsToRead(ctx context.Context) bool { return ctx.Value(toReadKey{}) != nil }

// Replicate makes other nodes fetch a blob from this one. enough receives the ids of the other
// nodes that have the blob on disk. Replicate returns as soon as enough returns true; the remaining
// transfers continue. If that never happens, it returns the errors of the nodes.
func (r *Replicator) Replicate(
	ctx context.Context, d Digest, size int64, ids []string, enough func(have []string) bool,
) error {
	if !r.Store.touch(d) {
		return fmt.Errorf("replicate blob %s: %w", d, fs.ErrNotExist)
	}
	if err := r.Store.persist(d); err != nil {
		return fmt.Errorf("replicate blob %s: %w", d, err)
	}
	if IsToRead(ctx) && r.OnToRead != nil {
		r.OnToRead(d, size)
	}
	if enough(nil) {
		return nil
	}
	type answer struct {
		id  string
		err error
	}
	answers := make(chan answer, len(ids))
	calls, stop := context.WithTimeout(context.WithoutCancel(ctx), replicateTimeout+TransferTime(size))
	put := sync.OnceValue(func() []byte { return r.putRequest(d, size) })
	var wg sync.WaitGroup
	for _, id := range ids {
		wg.Go(func() { // ends when the context of calls ends, or the connection
			answers <- answer{id, r.askToKeep(calls, id, d, size, put)}
		})
	}
	go func() { wg.Wait(); stop() }()
	var have []string
	errs := []error{fmt.Errorf("blob %s is not on the disks of a majority of the voters", d)}
	for range ids {
		var a answer
		select {
		case a = <-answers:
		case <-ctx.Done():
			stop()
			return errors.Join(append(errs, context.Cause(ctx))...)
		}
		if a.err != nil {
			errs = append(errs, fmt.Errorf("node %s: %w", a.id, a.err))
			continue
		}
		if have = append(have, a.id); enough(have) {
			return nil
		}
	}
	return errors.Join(errs...)
}

// putRequest returns the body of methodPut, or nil if the blob is too large or cannot be read.
func (r *Replicator) putRequest(d Digest, size int64) []byte {
	if size > MaxPut {
		return nil
	}
	f, err := r.Store.open(d) // the other node verifies the bytes
	if err != nil {
		return nil
	}
	defer f.Close()
	body := make([]byte, requestSize+size, requestSize+size+crc32.Size)
	binary.BigEndian.PutUint64(body[copy(body, d[:]):], uint64(size))
	if _, err := io.ReadFull(f, body[requestSize:]); err != nil {
		return nil
	}
	if crc, known := r.Store.CRC(d); known && r.PutsCRC != nil && r.PutsCRC() {
		return binary.BigEndian.AppendUint32(body, crc)
	}
	return body
}

// askToKeep makes another node fetch a blob from this one.
func (r *Replicator) askToKeep(ctx context.Context, id string, d Digest, size int64, put func() []byte) error {
	r.awaitEarlyCopy(ctx, d, id)
	body := binary.BigEndian.AppendUint64(d[:len(d):len(d)], uint64(size))
	if IsToRead(ctx) {
		if _, err := r.Call(ctx, id, methodKeepToRead, body); !errors.Is(err, errNoMethod) {
			return err
		}
	}
	if put() != nil {
		if _, err := r.Call(ctx, id, methodPut, put()); !errors.Is(err, errNoMethod) {
			if err == nil {
				r.sent.Add(size)
			}
			return err
		}
	}
	_, err := r.Call(ctx, id, methodKeep, body)
	return err
}

func (r *Replicator) handleRead(ctx context.Context, from string, body []byte) ([]byte, error) {
	body, mark := SplitMark(body)
	d, offset, err := decodeRequest(body)
	if err != nil {
		return nil, err
	}
	value, _ := r.growing.Load(d)
	g, _ := value.(*growing)
	isNew := g != nil && g.copies != nil
	if mark.Joins && (isNew || r.Store.Has(d)) {
		if err := r.lines.Join(ctx, d[:], from, mark); err != nil {
			return nil, err
		}
	}
	var f *os.File
	var t *trailer // nil if it is not known
	if isNew || g != nil && mark.Follows && !r.Store.Has(d) {
		f, t, err = g.open(ctx, r.Store, offset)
	} else {
		f, err = r.Store.open(d) // the caller verifies the bytes
		if crc, known := r.Store.CRC(d); known {
			t = &trailer{d, crc}
		}
	}
	if errors.Is(err, fs.ErrNotExist) {
		return nil, errNotHere
	}
	if err != nil {
		return nil, err
	}
	defer f.Close()
	if offset == sumOffset {
		return r.Store.sumOf(d)
	}
	if offset == trailerOffset && t != nil {
		return t.encode(), nil
	}
	buf := rpc.Borrow(ctx)[:chunk]
	n, err := f.ReadAt(buf, offset)
	if err != nil && !errors.Is(err, io.EOF) {
		return buf[:0], fmt.Errorf("read blob: %w", err)
	}
	r.sent.Add(int64(n))
	return buf[:n], nil
}

func (r *Replicator) handleKeep(ctx context.Context, from string, body []byte) ([]byte, error) {
	return nil, r.keep(ctx, from, body, source{spare: true})
}

func (r *Replicator) handleKeepToRead(ctx context.Context, from string, body []byte) ([]byte, error) {
	err := r.keep(ctx, from, body, source{})
	if d, size, _ := decodeRequest(body); err == nil && r.OnToRead != nil {
		r.OnToRead(d, size)
	}
	return nil, err
}

func (r *Replicator) handlePut(ctx context.Context, from string, body []byte) ([]byte, error) {
	request := body[:min(len(body), requestSize)]
	content := body[len(request):]
	if _, size, err := decodeRequest(request); err == nil && (size > int64(len(content)) || size > MaxPut) {
		return nil, fmt.Errorf("blob request has %d bytes for a blob of %d", len(content), size)
	}
	return nil, r.keep(ctx, from, request, source{bytes: content})
}

// keep makes sure that this node has an undamaged copy of the blob in a request.
func (r *Replicator) keep(ctx context.Context, from string, request []byte, how source) error {
	d, size, err := decodeRequest(request)
	if err != nil {
		return err
	}
	if !r.Store.touch(d) || r.Store.verify(d) != nil {
		how.nodes = func() []string { return []string{from} }
		if err := r.fetch(ctx, d, size, how); err != nil {
			return err
		}
	}
	return r.Store.persist(d)
}

// requestSize is the length of a digest with an offset or a size.
const requestSize = 32 + 8

// decodeRequest returns the digest and the offset or size in a request.
func decodeRequest(body []byte) (Digest, int64, error) {
	n := len(Digest{})
	if len(body) != requestSize {
		return Digest{}, 0, fmt.Errorf("blob request has %d bytes, want %d", len(body), requestSize)
	}
	number := binary.BigEndian.Uint64(body[n:])
	if number > trailerOffset {
		return Digest{}, 0, fmt.Errorf("blob request for invalid offset or size %d", number)
	}
	return Digest(body[:n]), int64(number), nil
}
