package fsm

import (
	"context"
	"errors"
	"maps"
	"strconv"
)

// A node without the log reads an excerpt of the leader's state: nodes, packs, users, keys, variables and
// the level, but no tasks. The excerpt is only in memory, and hides the node's own contents without changing
// them. So if the node gets the log again, Apply continues where it stopped.

// excerpt has the records that the leader has sent.
type excerpt struct {
	contents
	records map[recordKey]vtMessage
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
		changes = Changes{Index: u.Index, Nodes: true, Packs: true, Users: true, SigningKeys: true, SecretRotation: true}
	}
	if u.Complete || len(u.records) > 0 {
		next.change(u.records, &changes)
	}
	next.applied, next.now, next.clockOffset, next.level = u.Index, u.NowMs, u.clockOffset, u.level
	next.auth.envIndex = u.envIndex
	deliver()
	s.mu.Lock()
	s.excerpt.Store(next)
	s.advance(s.applied)
	s.mu.Unlock()
	s.cfg.Observe(changes)
	return nil
}

// change puts and removes records. It builds new maps, because readers use the old ones.
func (e *excerpt) change(changed map[recordKey]vtMessage, c *Changes) {
	records := map[recordKey]vtMessage{}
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
	}
	e.records, e.nodes, e.packs, e.users = records, map[uint32]*Node{}, map[string]*Pack{}, map[string]*User{}
	e.auth = authState{env: map[string]*EnvVariable{}, webhooks: map[string]*Webhook{}}
	for key, record := range records {
		switch r := record.(type) {
		case *Node:
			e.nodes[r.Number] = r
		case *Pack:
			e.packs[key.name] = r
		case *User:
			e.users[key.name] = r
		case *SigningKeys:
			e.auth.keys = r
		case *SecretRotation:
			e.auth.secretRotation = r
		case *EnvVariable:
			e.auth.env[key.name] = r
		case *Webhook:
			e.auth.webhooks[key.name] = r
		}
	}
	e.nodeIndex = newNodeIndex(e.nodes)
}

// excerptRecords returns the records that belong into an excerpt. mu is held.
func (c *contents) excerptRecords() map[recordKey]vtMessage {
	records := map[recordKey]vtMessage{}
	for _, n := range c.nodeIndex.present {
		records[recordKey{kindNode, strconv.Itoa(int(n.Number))}] = n
	}
	addRecords(records, kindPack, c.packs)
	addRecords(records, kindUser, c.users)
	addRecords(records, kindVariable, c.auth.env)
	addRecords(records, kindWebhook, c.auth.webhooks)
	if c.auth.keys != nil {
		records[recordKey{kind: kindKeys}] = c.auth.keys
	}
	if c.auth.secretRotation != nil {
		records[recordKey{kind: kindRotation}] = c.auth.secretRotation
	}
	return records
}

func addRecords[R vtMessage](to map[recordKey]vtMessage, kind recordKind, from map[string]R) {
	for name, r := range from {
		to[recordKey{kind, name}] = r
	}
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
