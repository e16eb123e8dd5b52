package folders

import (
	"bytes"
	"context"
	"crypto/sha256"
	"encoding/binary"
	"errors"
	"slices"
	"sync"
	"sync/atomic"

	"golang.org/x/sync/errgroup"

	"pytasks/cluster/blob"
	"pytasks/fsm"
)

// The methods that nodes call on each other. Each takes a Request.
const (
	// MethodRead returns blocks, each after its size in four bytes; 0 means that the node lacks it. Without blocks in the
	// request, it returns the head of the version, or nothing.
	MethodRead = "folder.read"
	// MethodKeep makes a node fetch a version, and write it to its disk.
	MethodKeep = "folder.keep"
	// MethodSees returns one byte if the node's tasks can use a version in place, and otherwise nothing.
	MethodSees = "folder.sees"
)

const (
	// A request asks for maxBatch blocks at most, and for no more once they have batchBytes.
	maxBatch, batchBytes = 4096, 4 << 20
	// parallelBatches is how many requests are under way, so that a distant node is kept busy.
	parallelBatches = 4
)

// Request is the body of a call between nodes.
type Request struct {
	Owner   string
	Version Hash
	Blocks  []Hash

	from string // the caller, and how it reads; they are not encoded
	mark blob.Mark
}

func (r Request) encode() []byte {
	b := append(binary.BigEndian.AppendUint32(nil, uint32(len(r.Owner))), r.Owner...)
	b = append(b, r.Version[:]...)
	for i := range r.Blocks {
		b = append(b, r.Blocks[i][:]...)
	}
	return b
}

// ParseRequest reads the body of a call.
func ParseRequest(body []byte) (r Request, err error) {
	const hashSize = len(Hash{})
	body, r.mark = blob.SplitMark(body)
	if len(body) < 4+hashSize || int(binary.BigEndian.Uint32(body)) > len(body)-4-hashSize {
		return r, fsm.ErrInvalid
	}
	end := 4 + int(binary.BigEndian.Uint32(body))
	r.Owner, r.Version = string(body[4:end]), Hash(body[end:])
	for body = body[end+hashSize:]; len(body) >= hashSize && len(r.Blocks) < maxBatch; body = body[hashSize:] {
		r.Blocks = append(r.Blocks, Hash(body))
	}
	return r, nil
}

// Handlers returns the methods that other nodes call.
func (s *Store) Handlers() map[string]func(ctx context.Context, from string, body []byte) ([]byte, error) {
	handlers := map[string]func(context.Context, string, []byte) ([]byte, error){}
	for name, method := range map[string]func(context.Context, Request) ([]byte, error){
		MethodRead: s.read, MethodKeep: s.keep, MethodSees: s.sees,
	} {
		handlers[name] = func(ctx context.Context, from string, body []byte) ([]byte, error) {
			r, err := ParseRequest(body)
			if err != nil {
				return nil, err
			}
			r.from = from
			return method(ctx, r)
		}
	}
	return handlers
}

func (s *Store) read(ctx context.Context, r Request) (answer []byte, err error) {
	sh, err := s.shelfOf(r.Owner)
	if err != nil {
		return nil, err
	}
	sh.mu.Lock()
	v := sh.versions[r.Version]
	isOld := v != nil && !v.isChecked
	isWhole, isArriving := v != nil && v.isWhole, v != nil && v.build != nil
	sh.mu.Unlock()
	if v != nil && len(r.Blocks) == 0 {
		return v.text, nil
	}
	switch {
	case r.mark.Joins && isArriving: // the caller belongs in the line of a node that has everything
		return nil, errLost
	case r.mark.Joins && isWhole:
		if err := s.lines.Join(ctx, Request{Owner: r.Owner, Version: r.Version}.encode(), r.from, r.mark); err != nil {
			return nil, err
		}
	case r.mark.Follows && isArriving:
		sh.awaitBlocks(ctx, v, r.Blocks)
	}
	if isOld {
		sh.checkAll(v)
	}
	for _, hash := range r.Blocks {
		start := len(answer)
		if answer = append(answer, 0, 0, 0, 0); start < 2*batchBytes {
			answer, _ = sh.appendBlock(answer, hash) // the caller asks another node
			binary.BigEndian.PutUint32(answer[start:], uint32(len(answer)-start-4))
		}
	}
	s.sent.Add(int64(len(answer)))
	return answer, nil
}

// awaitBlocks waits until the shelf has some blocks, or the work on their version has ended.
func (sh *shelf) awaitBlocks(ctx context.Context, v *version, blocks []Hash) {
	for len(blocks) > 0 && ctx.Err() == nil {
		sh.mu.Lock()
		_, has := sh.blocks[blocks[0]]
		if !has && sh.added == nil {
			sh.added = make(chan struct{})
		}
		added, b := sh.added, v.build
		sh.mu.Unlock()
		if has || b == nil {
			blocks = blocks[1:]
			continue
		}
		select {
		case <-added:
		case <-b.done:
		case <-ctx.Done():
		}
	}
}

func (s *Store) keep(ctx context.Context, r Request) ([]byte, error) {
	sh, v, err := s.fetch(ctx, r.Owner, r.Version)
	if err != nil {
		return nil, err
	}
	defer sh.release(v)
	return nil, sh.sync(v)
}

func (s *Store) sees(ctx context.Context, r Request) ([]byte, error) {
	sh, v, err := s.fetchHead(ctx, r.Owner, r.Version)
	if err != nil {
		return nil, err
	}
	defer sh.release(v)
	if !s.hasProof(&v.head) {
		return nil, nil
	}
	return []byte{1}, nil
}

// replicate makes a majority of the voters keep a version. The others go on fetching it.
func (s *Store) replicate(ctx context.Context, r Request) error {
	voters := s.cfg.Cluster.Voters()
	answers := make(chan error, len(voters))
	for _, id := range voters {
		s.wg.Go(func() {
			var err error
			if id == s.cfg.NodeID {
				_, err = s.keep(s.base, r)
			} else {
				_, err = s.cfg.Cluster.Call(s.base, id, MethodKeep, r.encode())
			}
			answers <- err
		})
	}
	kept, failure := 0, error(fsm.ErrNoLeader)
	for range voters {
		select {
		case err := <-answers:
			if err == nil {
				kept++
			} else if errors.Is(err, fsm.ErrDiskFull) || errors.Is(err, errQuota) {
				failure = err
			}
		case <-ctx.Done():
			return context.Cause(ctx)
		}
		if kept > len(voters)/2 {
			return nil
		}
	}
	return failure
}

// peers are the nodes that may have the blocks of a version.
type peers struct {
	store   *Store
	request Request // without blocks

	mu  sync.Mutex
	ids []string // the best first; guarded by mu
}

func (s *Store) peersFor(owner string, id Hash) *peers {
	return &peers{store: s, request: Request{Owner: owner, Version: id}, ids: slices.Clone(s.cfg.Cluster.Peers())}
}

// fetch puts blocks on a shelf, and returns those that no node has.
func (p *peers) fetch(ctx context.Context, sh *shelf, wants []want) (missing []Hash, err error) {
	var batches [][]want
	var total int64
	for len(wants) > 0 {
		count, size := 0, int64(0)
		for ; count < min(len(wants), maxBatch) && size < batchBytes; count++ {
			size += wants[count].size
		}
		batches, wants, total = append(batches, wants[:count]), wants[count:], total+size
	}
	var begun atomic.Int64
	cfg := blob.RouteConfig{
		Call: p.store.cfg.Cluster.Call, Method: MethodRead, Serve: p.store.Handlers()[MethodRead],
		Content: p.request.encode(), Size: total, Direct: blob.DirectOf(p.store.cfg.Cluster),
		Ahead: func() []byte { return p.requestFor(batches[min(int(begun.Load())+1, len(batches)-1)]) },
	}
	routes := map[string]*blob.Route{}
	for _, id := range p.ids {
		cfg.Origin = id
		routes[id] = blob.NewRoute(cfg)
		defer routes[id].Close()
	}
	group, ctx := errgroup.WithContext(ctx)
	group.SetLimit(parallelBatches)
	for i := 0; i < len(batches) && ctx.Err() == nil; i++ {
		group.Go(func() error {
			begun.Add(1)
			left, err := p.fetchBatch(ctx, sh, batches[i], routes)
			p.mu.Lock()
			defer p.mu.Unlock()
			for _, w := range left {
				missing = append(missing, w.hash)
			}
			return err
		})
	}
	err = group.Wait()
	return missing, err
}

func (p *peers) requestFor(wants []want) []byte {
	r := p.request
	for _, w := range wants {
		r.Blocks = append(r.Blocks, w.hash)
	}
	return r.encode()
}

// fetchBatch asks one node after the other, and returns what is left.
func (p *peers) fetchBatch(ctx context.Context, sh *shelf, wants []want, routes map[string]*blob.Route) ([]want, error) {
	p.mu.Lock()
	ids := slices.Clone(p.ids)
	p.mu.Unlock()
	for i, once := 0, len(ids); i < len(ids) && len(wants) > 0; i++ {
		left := wants // after an error: a node that fails has nothing
		var err error
		accept := func(answer []byte) bool {
			left, err = sh.putAnswer(wants, answer)
			return len(left) == 0
		}
		if i >= once {
			answer, _ := p.store.cfg.Cluster.Call(ctx, ids[i], MethodRead, p.requestFor(wants))
			accept(answer)
		} else if errors.Is(routes[ids[i]].Read(ctx, p.requestFor(wants), accept), errLost) {
			ids = append(ids, ids[i]) // it is still at work, but may be the only one with a block
		}
		if err != nil {
			return nil, err
		}
		if len(left) == len(wants) {
			p.mu.Lock()
			p.ids = append(slices.DeleteFunc(p.ids, func(id string) bool { return id == ids[i] }), ids[i])
			p.mu.Unlock()
		}
		wants = left
	}
	return wants, ctx.Err()
}

// putAnswer stores the blocks of an answer that have the right hash, and returns the other wants.
func (sh *shelf) putAnswer(wants []want, answer []byte) (left []want, err error) {
	for _, w := range wants {
		var content []byte
		if content, answer = nextBlock(answer); int64(len(content)) != w.size || sha256.Sum256(content) != w.hash {
			left = append(left, w)
		} else if err := sh.put(w.slot, w.part, bytes.NewReader(content)); err != nil {
			return nil, err
		}
	}
	return left, nil
}

// nextBlock splits an answer of MethodRead.
func nextBlock(answer []byte) (content, rest []byte) {
	if len(answer) < 4 || int(binary.BigEndian.Uint32(answer)) > len(answer)-4 {
		return nil, nil
	}
	end := 4 + int(binary.BigEndian.Uint32(answer))
	return answer[4:end], answer[end:]
}
