package values

import (
	"bytes"
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"pytasks/cluster/blob"
	"pytasks/fsm"
)

// The methods between nodes.
const (
	MethodRead     = "values.read"     // as blob.read
	MethodFetch    = "values.fetch"    // fsm.Input -> nothing, once the called node has a copy
	MethodInputs   = "values.inputs"   // key of a running task, position -> fsm.Inputs from there
	MethodUnwanted = "values.unwanted" // keys of the values that the caller has -> verdicts, see askVerdicts
	MethodFind     = "values.find"     // key of a task -> ids of nodes that have its value, one in each line
)

const (
	keyLen = len(fsm.Key{})
	// maxKeys limits a call of MethodUnwanted, and maxInputBytes about the answer of MethodInputs.
	maxKeys, maxInputBytes = 2000, 4 << 20
	// callTimeout limits a call to the leader, and a transfer in addition to its blob.TransferTime.
	callTimeout = 10 * time.Second
)

// Cluster is what a Store needs of the other nodes. Methods without a comment are those of cluster.Cluster.
type Cluster interface {
	Call(ctx context.Context, id, method string, body []byte) ([]byte, error)
	CallLeader(ctx context.Context, method string, body []byte) ([]byte, error)
	Leader() (id string, known bool)
	IsLeader() bool
	Term() uint64
	Peers() []string               // the other nodes that are up, without invited ones
	CatchUp(context.Context) error // waits until the state has everything committed so far
}

// Handlers returns the methods that other nodes call.
func (s *Store) Handlers() map[string]blob.Handler {
	return map[string]blob.Handler{
		MethodRead: s.replicator.Handlers()["blob.read"], MethodFetch: s.handleFetch,
		MethodInputs: s.handleInputs, MethodUnwanted: s.handleUnwanted,
		MethodFind: s.handleFind,
	}
}

// callRead is Replicator.Call, which only reads.
func (s *Store) callRead(ctx context.Context, id, _ string, body []byte) ([]byte, error) {
	return s.cfg.Cluster.Call(ctx, id, MethodRead, body)
}

// fetch makes sure that this node has an undamaged copy of one blob of an input. If it cannot reach a node that may
// have it, it asks the leader to try: an attached node and another light node never reach each other.
func (s *Store) fetch(ctx context.Context, in *fsm.Input, b *fsm.Blob, mayRelay bool) error {
	if f, err := s.blobs.Open(blob.Digest(b.Digest)); err == nil {
		return f.Close()
	}
	var err error
	if !s.cfg.IsInvited() {
		err = s.fetchDirectly(ctx, in, b)
		if err == nil || !mayRelay || errors.Is(err, blob.ErrMissing) || errors.Is(err, fsm.ErrDiskFull) ||
			errors.Is(err, fsm.ErrNoLeader) {
			return err
		}
	}
	leader, known := s.cfg.Cluster.Leader()
	switch {
	case !known:
		return fsm.ErrNoLeader
	case s.cfg.IsInvited(): // the leader fetches the value when it checks the call
	case leader == in.Holder || leader == s.cfg.NodeID:
		return err
	default:
		if err := s.askToFetch(ctx, leader, &fsm.Input{Key: in.Key, Holder: in.Holder, ResultBlob: b}); err != nil {
			return err
		}
	}
	return s.fetchFrom(ctx, leader, b)
}

// fetchDirectly asks the holder, and then the nodes that have told the leader of a copy. A blob of another version of
// the value has another name, so it is never taken. The error is blob.ErrMissing only if all of them lack the blob.
func (s *Store) fetchDirectly(ctx context.Context, in *fsm.Input, b *fsm.Blob) error {
	result := blob.ErrMissing
	try := func(id string) (isDone bool) {
		if id == "" || id == s.cfg.NodeID {
			return false
		}
		if err := s.fetchFrom(ctx, id, b); !errors.Is(err, blob.ErrMissing) {
			result = err
		}
		return result == nil || errors.Is(result, fsm.ErrDiskFull)
	}
	if try(in.Holder) || s.cfg.State.Level() < fsm.Level6 {
		return result
	}
	ids, err := s.callLeader(ctx, MethodFind, in.Key)
	if err != nil {
		return fsm.ErrNoLeader
	}
	for id := range strings.SplitSeq(string(ids), "\n") {
		if id != in.Holder && try(id) {
			break
		}
	}
	return result
}

func (s *Store) fetchFrom(ctx context.Context, id string, b *fsm.Blob) error {
	ctx, cancel := context.WithTimeout(ctx, callTimeout+blob.TransferTime(b.Size))
	defer cancel()
	return s.replicator.FetchFrom(ctx, blob.Digest(b.Digest), b.Size, func() []string { return []string{id} })
}

func (s *Store) askToFetch(ctx context.Context, id string, in *fsm.Input) error {
	body, err := in.MarshalVT()
	if err != nil {
		return err
	}
	var size int64
	for _, b := range in.Blobs() {
		size += b.Size
	}
	ctx, cancel := context.WithTimeout(ctx, callTimeout+blob.TransferTime(size))
	defer cancel()
	if _, err = s.cfg.Cluster.Call(ctx, id, MethodFetch, body); err != nil {
		return fmt.Errorf("node %s could not get the value either: %v", id, err) // its full disk must not look like ours
	}
	return nil
}

// handleFetch gets blobs of a value. The copy stays until the value is unwanted.
func (s *Store) handleFetch(ctx context.Context, _ string, body []byte) ([]byte, error) {
	in := new(fsm.Input)
	err := in.UnmarshalVT(body)
	isInvalid := func(b *fsm.Blob) bool { return len(b.GetDigest()) != len(blob.Digest{}) }
	if err != nil || len(in.Key) != keyLen || len(in.Blobs()) == 0 || slices.ContainsFunc(in.Blobs(), isInvalid) {
		return nil, fsm.ErrInvalid
	}
	release, err := s.fetchInput(ctx, in, false)
	if err == nil {
		release()
	}
	return nil, err
}

func (s *Store) callLeader(ctx context.Context, method string, body []byte) ([]byte, error) {
	ctx, cancel := context.WithTimeout(ctx, callTimeout+blob.TransferTime(maxInputBytes))
	defer cancel()
	return s.cfg.Cluster.CallLeader(ctx, method, body)
}

// Inputs implements executor.Values. The node's own state may lag by 200 ms, so it asks the leader rather than wait.
func (s *Store) Inputs(ctx context.Context, index uint64, t *fsm.Task) ([]*fsm.Input, error) {
	inputs := t.Graph.Values
	isKnown := !s.cfg.State.IsExcerpt() && s.cfg.State.Applied() >= index
	for len(inputs) < int(t.Graph.Inputs) {
		more := new(fsm.Inputs)
		var err error
		if isKnown {
			more.Inputs, err = s.cfg.State.Inputs(fsm.Key(t.Key), len(inputs), maxInputBytes)
		} else if answer, failed := s.callLeader(
			ctx, MethodInputs, binary.BigEndian.AppendUint32(slices.Clone(t.Key), uint32(len(inputs))),
		); failed != nil {
			err = failed
		} else {
			err = more.UnmarshalVT(answer)
		}
		if err != nil {
			return nil, err
		}
		inputs = append(inputs, more.Inputs...)
	}
	return inputs, nil
}

func (s *Store) handleInputs(ctx context.Context, _ string, body []byte) ([]byte, error) {
	if len(body) != keyLen+4 {
		return nil, fmt.Errorf("a request for inputs has %d bytes", len(body))
	}
	key, from := fsm.Key(body), int(binary.BigEndian.Uint32(body[keyLen:]))
	inputs, err := s.cfg.State.Inputs(key, from, maxInputBytes)
	if err != nil && s.cfg.Cluster.CatchUp(ctx) == nil { // a new leader may not have applied the assignment
		inputs, err = s.cfg.State.Inputs(key, from, maxInputBytes)
	} else if err != nil {
		err = fsm.ErrNoLeader
	}
	if err != nil {
		return nil, err
	}
	return (&fsm.Inputs{Inputs: inputs}).MarshalVT()
}

// askVerdicts returns what is to become of some values, as far as the leader has answered. An invited node keeps only
// what its attempts use.
//
// The answer has the keys of each verdict from toDrop on, and a zero key after each but the last. Release 0.5 drops all
// these values, which is right below level 6, and answers only with those to drop.
func (s *Store) askVerdicts(ctx context.Context, keys []fsm.Key) (verdicts map[fsm.Key]verdict, err error) {
	verdicts = map[fsm.Key]verdict{}
	for some := range slices.Chunk(keys, maxKeys) {
		answer, v := joinKeys(some), toDrop
		if !s.cfg.IsInvited() {
			if answer, err = s.callLeader(ctx, MethodUnwanted, answer); err != nil {
				return verdicts, err
			}
		}
		for _, key := range some {
			verdicts[key] = toKeep
		}
		for _, key := range splitKeys(answer) {
			if key == (fsm.Key{}) {
				v++
			}
			verdicts[key] = v
		}
	}
	return verdicts, nil
}

// handleUnwanted needs the newest state: in an older one, a value may have no task or no reader yet.
func (s *Store) handleUnwanted(ctx context.Context, from string, body []byte) ([]byte, error) {
	if !s.cfg.Cluster.IsLeader() || s.cfg.Cluster.CatchUp(ctx) != nil {
		return nil, fsm.ErrNoLeader
	}
	var answers [verdictCount][]byte
	term := s.cfg.Cluster.Term()
	for _, key := range splitKeys(body) {
		use, err := s.cfg.State.ValueUse(key)
		if err != nil {
			return nil, err
		}
		v := s.directory.note(term, from, key, use)
		answers[v] = append(answers[v], key[:]...)
	}
	return bytes.Join(answers[toDrop:], make([]byte, keyLen)), s.markSpares()
}

func joinKeys(keys []fsm.Key) (joined []byte) {
	for _, key := range keys {
		joined = append(joined, key[:]...)
	}
	return joined
}

func splitKeys(joined []byte) (keys []fsm.Key) {
	for ; len(joined) >= keyLen; joined = joined[keyLen:] {
		keys = append(keys, fsm.Key(joined))
	}
	return keys
}
