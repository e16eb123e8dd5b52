package fsm

import (
	"bytes"
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strconv"
	"sync/atomic"
	"time"

	"github.com/klauspost/compress/s2"
	"google.golang.org/protobuf/proto"

	"pytasks/fsm/internal/record"
	"pytasks/fsm/internal/tables"
	"pytasks/fsm/store"
)

// A node without the log reads an excerpt of the leader's state: nodes, packs, users, keys, variables and
// the level, but no tasks. The excerpt is only in memory, and hides the node's own contents without changing
// them. So if the node gets the log again, Apply continues where it stopped. An invited node gets only a Selection.

// excerpt has the records that the leader has sent.
type excerpt struct {
	contents
	records map[recordKey]record.Message
	level   uint32
}

// ErrNoLog means that a read needs tasks or files, and this node has only an excerpt of the state.
var ErrNoLog = ErrNoLeader.WithMessage("This node does not hold the log. Try again.")

// ErrOldUpdate means that readers have already seen a later state than the one in an update.
var ErrOldUpdate = errors.New("the update is older than this node's state")

// visible returns the records that readers see. mu is held.
func (s *State) visible() *contents {
	if e := s.excerpt.Load(); e != nil {
		return &e.contents
	}
	return &s.contents
}

// IsExcerpt reports whether readers see an excerpt of the leader's state, and not the node's own log.
func (s *State) IsExcerpt() bool { return s.excerpt.Load() != nil }

// LogApplied returns the index of the last entry that was applied from this node's own log. It differs from
// Applied only while readers see an excerpt.
func (s *State) LogApplied() uint64 {
	s.mu.RLock()
	defer s.mu.RUnlock()
	return s.applied
}

// Awaited returns a channel that receives a value when a caller of WaitApplied needs a newer excerpt.
func (s *State) Awaited() <-chan struct{} { return s.awaited }

// ApplyUpdate makes readers see the excerpt that results from u. It calls deliver right before that, when
// the observer has received its last change from the log. Updates must come in the order of their
// Subscription.
func (s *State) ApplyUpdate(u *Update, deliver func()) error {
	s.publishing.Lock()
	defer s.publishing.Unlock()
	old := s.excerpt.Load()
	if u.Index < s.Applied() || !u.Complete && old == nil {
		return ErrOldUpdate
	}
	if err := checkLevel(u.level); err != nil {
		return err
	}
	next, changes := new(excerpt), Changes{Index: u.Index}
	if old != nil {
		*next = *old
	}
	if u.Complete {
		next.records = nil
		changes = Changes{
			Index: u.Index, Nodes: true, Packs: true, Users: true, SigningKeys: true, SecretRotation: true, Authority: true,
		}
	}
	if u.Complete || len(u.records) > 0 {
		next.change(u.records, &changes)
	}
	next.applied, next.now, next.clockOffset, next.level = u.Index, u.NowMs, u.clockOffset, u.level
	next.envIndex = u.envIndex
	deliver()
	s.mu.Lock()
	s.excerpt.Store(next)
	s.advance(s.applied)
	s.mu.Unlock()
	s.cfg.Observe(changes)
	return nil
}

// change puts and removes records. It builds new maps, because readers use the old ones.
func (e *excerpt) change(changed map[recordKey]record.Message, c *Changes) {
	records := map[recordKey]record.Message{}
	maps.Copy(records, e.records)
	for key, r := range changed {
		if records[key] = r; r == nil {
			delete(records, key)
		}
		c.Nodes = c.Nodes || key.kind == kindNode
		c.Packs = c.Packs || key.kind == kindPack
		c.Users = c.Users || key.kind == kindUser
		c.SigningKeys = c.SigningKeys || key.kind == kindKeys
		c.SecretRotation = c.SecretRotation || key.kind == kindRotation
		c.Authority = c.Authority || key.kind == kindAuthority
	}
	e.records, e.nodes, e.mem = records, map[uint32]*Node{}, tables.NewMemtable()
	tableOf := e.excerptTables()
	for key, r := range records {
		if n, ok := r.(*Node); ok {
			e.nodes[n.Number] = n
		} else {
			tableOf[key.kind].Set(key.name, r)
		}
	}
	e.nodeIndex, e.subjects = newNodeIndex(e.nodes), newSubjects(e.mem, nil)
}

// excerptTables returns the tables that are part of an excerpt, beside the nodes.
func (c *contents) excerptTables() map[recordKind]tables.AnyResident {
	return map[recordKind]tables.AnyResident{
		kindPack: c.mem.Packs, kindUser: c.mem.Users, kindKeys: c.mem.SigningKeys, kindRotation: c.mem.Rotation,
		kindVariable: c.mem.Variables, kindWebhook: c.mem.Webhooks, kindAuthority: c.mem.Authority,
	}
}

// excerptRecords returns the records that belong into an excerpt. mu is held.
func (c *contents) excerptRecords() map[recordKey]record.Message {
	records := map[recordKey]record.Message{}
	for _, n := range c.nodeIndex.present {
		records[recordKey{kindNode, strconv.Itoa(int(n.Number))}] = n
	}
	for kind, table := range c.excerptTables() {
		table.Each(func(name string, r record.Message) { records[recordKey{kind, name}] = r })
	}
	return records
}

// EndExcerpt waits until this node's own log has overtaken the excerpt, and then lets readers see the whole
// state. The observer gets a Reset. Do not call ApplyUpdate in the meantime.
func (s *State) EndExcerpt(ctx context.Context) error {
	e := s.excerpt.Load()
	if e == nil {
		return nil
	}
	if err := s.waitUntil(ctx, func() bool { return s.applied >= e.applied }); err != nil {
		return err
	}
	s.publishing.Lock()
	defer s.publishing.Unlock()
	s.mu.Lock()
	s.excerpt.Store(nil)
	s.advance(s.applied)
	s.mu.Unlock()
	s.publishReset()
	return nil
}

// WaitWhole waits until readers see the whole state, or ctx ends.
func (s *State) WaitWhole(ctx context.Context) error {
	return s.waitUntil(ctx, func() bool { return !s.IsExcerpt() })
}

// Update is what a node without the log gets in its place: the changes of the excerpt, and of the tasks that
// are assigned to the node.
type Update struct {
	Index    uint64 // the update includes the log up to here
	NowMs    int64  // the cluster's time
	Complete bool   // it replaces all earlier updates: Started has all tasks of the node
	// Ended has the key, the attempt and the node of the attempts that are over. They come before Started.
	Ended   []*Task
	Started []*Task // in the order of their assignment

	level       uint32
	clockOffset int64
	envIndex    uint64
	records     map[recordKey]record.Message // nil values are removed records
}

type recordKey struct {
	kind recordKind
	name string
}

// recordKind is the type of a record in an Update. The numbers are sent between nodes, so only append.
type recordKind uint64

const (
	kindEnded recordKind = iota
	kindStarted
	kindNode
	kindPack
	kindUser
	kindKeys
	kindRotation
	kindVariable
	kindWebhook
	kindAuthority
)

// newRecord has the function that makes an empty record, by kind.
var newRecord = [...]func() record.Message{
	kindEnded: empty[Task], kindStarted: empty[Task], kindNode: empty[Node], kindPack: empty[Pack],
	kindUser: empty[User], kindKeys: empty[SigningKeys], kindRotation: empty[SecretRotation],
	kindVariable: empty[EnvVariable], kindWebhook: empty[Webhook], kindAuthority: empty[Authority],
}

func empty[M any, P record.Pointer[M]]() record.Message { return P(new(M)) }

// Encode returns the update as bytes, compressed with s2: six numbers, and then the kind, name and value of
// each record. A removed record has an empty value.
func (u *Update) Encode() (b []byte, err error) {
	complete := uint64(0)
	if u.Complete {
		complete = 1
	}
	for _, n := range []uint64{u.Index, uint64(u.NowMs), complete, uint64(u.level), uint64(u.clockOffset), u.envIndex} {
		b = binary.AppendUvarint(b, n)
	}
	add := func(key recordKey, r record.Message) {
		var value []byte
		if r != nil && err == nil {
			value, err = r.MarshalVT()
		}
		b = binary.AppendUvarint(b, uint64(key.kind))
		b = append(binary.AppendUvarint(b, uint64(len(key.name))), key.name...)
		b = append(binary.AppendUvarint(b, uint64(len(value))), value...)
	}
	for _, t := range u.Ended {
		add(recordKey{kind: kindEnded}, t)
	}
	for _, t := range u.Started {
		add(recordKey{kind: kindStarted}, t)
	}
	for key, r := range u.records {
		add(key, r)
	}
	return s2.Encode(nil, b), err
}

var errShortUpdate = errors.New("it is cut short")

// DecodeUpdate reads what Update.Encode has written.
func DecodeUpdate(packed []byte) (*Update, error) {
	b, err := s2.Decode(nil, packed)
	number := func() uint64 {
		v, n := binary.Uvarint(b)
		if b = b[max(n, 0):]; n <= 0 && err == nil {
			err = errShortUpdate
		}
		return v
	}
	field := func() (f []byte) {
		if size := number(); size <= uint64(len(b)) {
			f, b = b[:size], b[size:]
		} else {
			err = errShortUpdate
		}
		return f
	}
	u := &Update{
		Index: number(), NowMs: int64(number()), Complete: number() == 1, level: uint32(number()),
		clockOffset: int64(number()), envIndex: number(), records: map[recordKey]record.Message{},
	}
	for len(b) > 0 && err == nil {
		key, value := recordKey{recordKind(number()), string(field())}, field()
		if err != nil || key.kind >= recordKind(len(newRecord)) { // only a later release knows the kind
			continue
		}
		r := newRecord[key.kind]()
		switch err = r.UnmarshalVT(value); {
		case key.kind == kindEnded:
			u.Ended = append(u.Ended, r.(*Task))
		case key.kind == kindStarted:
			u.Started = append(u.Started, r.(*Task))
		case len(value) == 0:
			u.records[key] = nil
		default:
			u.records[key] = r
		}
	}
	if err != nil {
		return nil, fmt.Errorf("decode update: %w", err)
	}
	return u, nil
}

const (
	// lazyDelay is how long news may wait for more if the node need not act on it: that its own result was
	// committed, or that the record of another node has changed.
	lazyDelay = 250 * time.Millisecond
	// refreshEvery is how often a node gets the cluster's time if nothing else happens.
	refreshEvery = time.Minute
)

// Subscription collects the changes that one node without the log needs.
type Subscription struct {
	state        *State
	id           string        // of the node
	urgent, lazy chan struct{} // capacity 1: there is news
	needed       atomic.Uint64 // see Needed

	choose func() Selection // nil means the whole excerpt
	sent   *recordSet       // nil before the first update; used by Next only

	// The other fields are guarded by the state's mu.

	node     *Node // its record when the subscription last looked; nil if there is none
	started  []*Task
	ended    []*Task
	restores uint64 // State.restores at the last update
}

// recordSet is the records of an excerpt at one time. It never changes, so subscriptions share it.
type recordSet struct{ records map[recordKey]record.Message }

// subscriptions has all subscriptions of a state. They are not replicated.
type subscriptions struct {
	byID     map[string]*Subscription
	current  *recordSet // nil if records have changed since
	envIndex uint64     // when the subscriptions last looked
	level    uint32     // the same
}

// Subscribe begins to collect the changes for a node. An earlier subscription of the node gets no more. The
// caller must call Close.
func (s *State) Subscribe(id string) *Subscription { return s.SubscribeTo(id, nil) }

// SubscribeTo is Subscribe for a node that gets only its own record, its tasks, and what choose returns. Next calls
// choose for each update, when the state is at least as new as the update. nil means the whole excerpt.
func (s *State) SubscribeTo(id string, choose func() Selection) *Subscription {
	sub := &Subscription{state: s, id: id, choose: choose, urgent: make(chan struct{}, 1), lazy: make(chan struct{}, 1)}
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.subscribed.byID == nil {
		s.subscribed.byID = map[string]*Subscription{}
	}
	s.subscribed.byID[id], s.subscribed.current = sub, nil
	sub.needed.Store(s.applied)
	sub.Hurry()
	return sub
}

// Close ends the subscription. It is safe to call twice.
func (sub *Subscription) Close() {
	s := sub.state
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.subscribed.byID[sub.id] == sub {
		delete(s.subscribed.byID, sub.id)
	}
	sub.Hurry()
}

// Hurry makes Next return now, even if nothing has changed.
func (sub *Subscription) Hurry() { signal(sub.urgent) }

// Needed returns the index of the last log entry that has given a task to the node, or taken one away. The
// node gets an update with at least that index without asking.
func (sub *Subscription) Needed() uint64 { return sub.needed.Load() }

func signal(c chan struct{}) {
	select {
	case c <- struct{}{}:
	default:
	}
}

// noteForSubscribers passes on what a log entry has changed. mu is held.
func (s *State) noteForSubscribers(c *Changes) {
	all := &s.subscribed
	if len(all.byID) == 0 {
		return
	}
	of := func(t *Task) *Subscription {
		if t.GetStatus() != Status_STARTED || t.NodeBoot == nil {
			return nil
		}
		return all.byID[s.nodes[t.NodeBoot.Node].GetId()]
	}
	for _, ch := range c.Tasks {
		from, to := of(ch.Old), of(ch.New)
		isSameAttempt := from == to && (from == nil || ch.Old.Attempt == ch.New.Attempt)
		if isSameAttempt && ch.Old.IsStopping() == ch.New.IsStopping() {
			continue
		}
		if from != nil && !isSameAttempt {
			from.ended = append(from.ended, &Task{
				Key: ch.Old.Key, Attempt: ch.Old.Attempt, NodeBoot: ch.Old.NodeBoot, Status: Status_STARTED,
			})
			if signal(from.lazy); ch.New.Status != Status_SUCCESS { // otherwise its code has ended
				from.needed.Store(c.Index)
				from.Hurry()
			}
		}
		if to != nil {
			to.started = append(to.started, ch.New)
			to.needed.Store(c.Index)
			to.Hurry()
		}
	}
	urgent := c.Packs || c.Users || c.SigningKeys || c.SecretRotation || c.Authority ||
		all.envIndex != s.envIndex || all.level != s.level.Load()
	if urgent || c.Nodes || c.Webhooks {
		all.current, all.envIndex, all.level = nil, s.envIndex, s.level.Load()
	}
	if !urgent && !c.Nodes {
		return
	}
	for _, sub := range all.byID {
		if urgent || sub.node != s.nodes[s.nodeIndex.byID[sub.id]] {
			sub.Hurry()
		} else if sub.choose == nil { // a Selection has no records of other nodes
			signal(sub.lazy)
		}
	}
}

// Next waits for changes and returns them. The first update is complete. After Close, Next returns ErrStale.
func (sub *Subscription) Next(ctx context.Context) (*Update, error) {
	due := time.NewTimer(refreshEvery)
	defer due.Stop()
	for lazy := sub.lazy; ; {
		select {
		case <-lazy:
			lazy = nil
			due.Reset(lazyDelay)
		case <-sub.urgent:
			return sub.take()
		case <-due.C:
			return sub.take()
		case <-ctx.Done():
			return nil, context.Cause(ctx)
		}
	}
}

// take returns what has changed since its last call.
func (sub *Subscription) take() (*Update, error) {
	u, err := sub.takeFromState()
	if err == nil && sub.choose != nil {
		sub.addSelection(u)
	}
	return u, err
}

// takeFromState is take without a Selection.
func (sub *Subscription) takeFromState() (*Update, error) {
	s := sub.state
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.subscribed.byID[sub.id] != sub || sub.sent != nil && sub.restores != s.restores.Load() {
		return nil, ErrStale
	}
	for _, news := range []chan struct{}{sub.urgent, sub.lazy} {
		select {
		case <-news:
		default:
		}
	}
	u := &Update{
		Index: s.applied, NowMs: s.now, Complete: sub.sent == nil,
		level: s.level.Load(), clockOffset: s.clockOffset, envIndex: s.envIndex,
	}
	sub.node, sub.restores = s.nodes[s.nodeIndex.byID[sub.id]], s.restores.Load()
	if sub.choose != nil {
		return u, sub.takeTasks(u)
	}
	if s.subscribed.current == nil {
		s.subscribed.current = &recordSet{s.excerptRecords()}
	}
	u.records, sub.sent = s.subscribed.current.since(sub.sent), s.subscribed.current
	return u, sub.takeTasks(u)
}

// takeTasks fills in the tasks of an update. mu is held.
func (sub *Subscription) takeTasks(u *Update) error {
	s, started := sub.state, sub.started
	u.Ended, sub.started, sub.ended = sub.ended, nil, nil
	if !u.Complete {
		for _, t := range started {
			l := s.index.tasks[Key(t.Key)]
			if l != nil && l.status == Status_STARTED && l.attempt == t.Attempt && l.nodeBoot.Is(t.NodeBoot) {
				u.Started = append(u.Started, s.withInputs(t))
			}
		}
		return nil
	}
	if u.Ended = nil; sub.node == nil {
		return nil
	}
	for _, l := range s.index.assignedTo(sub.node.Number) {
		t, err := s.task(l.Key)
		if err != nil {
			return err
		}
		u.Started = append(u.Started, t)
	}
	return nil
}

// since returns the records that differ from those in old, which may be nil. Records never change, so it
// compares their addresses.
func (set *recordSet) since(old *recordSet) map[recordKey]record.Message {
	switch old {
	case nil:
		return set.records
	case set:
		return nil
	}
	changed := map[recordKey]record.Message{}
	for key, r := range set.records {
		if old.records[key] != r {
			changed[key] = r
		}
	}
	for key := range old.records {
		if set.records[key] == nil {
			changed[key] = nil
		}
	}
	return changed
}

// The rest of this file is for invited nodes, whose excerpts have only what their tasks need.

// Selection has the packs and variables of an excerpt. They may differ from the records in the state.
type Selection struct {
	Packs     []*Pack
	Variables []*EnvVariable
}

// addSelection fills in the records of an update.
func (sub *Subscription) addSelection(u *Update) {
	chosen, set := sub.choose(), &recordSet{map[recordKey]record.Message{}}
	add := func(key recordKey, r record.Message) {
		if sub.sent != nil {
			if old := sub.sent.records[key]; old != nil && proto.Equal(old.(proto.Message), r.(proto.Message)) {
				r = old // since compares addresses
			}
		}
		set.records[key] = r
	}
	if n := sub.node; n != nil && !n.Gone { // only Next writes sub.node
		add(recordKey{kindNode, strconv.Itoa(int(n.Number))}, n)
	}
	for _, p := range chosen.Packs {
		add(recordKey{kindPack, p.Name}, p)
	}
	for _, v := range chosen.Variables {
		add(recordKey{kindVariable, tables.VariablePrefix + v.Name + "/" + v.Pack}, v)
	}
	u.records, sub.sent = set.since(sub.sent), set
}

// AssignedLines returns the lines of the tasks that are assigned to a node, in any order.
func (s *State) AssignedLines(node uint32) (lines []*Line) {
	s.mu.RLock()
	defer s.mu.RUnlock()
	if g := s.index.byNode[node]; g != nil {
		for l := g.first; l != nil; l = l.next {
			if !slices.Contains(lines, l.Line) {
				lines = append(lines, l.Line)
			}
		}
	}
	return lines
}

// TasksWithBlob returns the keys of the tasks that refer to a blob, and perhaps of some that no longer do.
func (s *State) TasksWithBlob(digest [32]byte) (keys []Key, err error) {
	s.mu.RLock()
	defer s.mu.RUnlock()
	for r := range s.mem.Blobs.Changes {
		if r.Digest == digest {
			keys = append(keys, r.Task)
		}
	}
	err = s.view(func(tx store.Tx) error {
		cur := tx.Bucket(tables.BucketBlobs).Cursor()
		for key, val := cur.Seek(digest[:]); bytes.HasPrefix(key, digest[:]); key, val = cur.Next() {
			r, _, err := tables.ParseBlobRef(key, val)
			if err != nil {
				return err
			}
			if r.Kind != tables.BlobUpload {
				keys = append(keys, r.Task)
			}
		}
		return nil
	})
	return keys, err
}
