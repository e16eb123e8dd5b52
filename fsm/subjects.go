package fsm

import (
	"slices"
	"strconv"

	"pytasks/fsm/internal/record"
	"pytasks/fsm/internal/subject"
	"pytasks/fsm/internal/subject/audit"
	"pytasks/fsm/internal/subject/invitations"
	"pytasks/fsm/internal/subject/keys"
	"pytasks/fsm/internal/subject/ledgers"
	"pytasks/fsm/internal/subject/packs"
	"pytasks/fsm/internal/subject/users"
	"pytasks/fsm/internal/subject/variables"
	"pytasks/fsm/internal/subject/webhooks"
	"pytasks/fsm/internal/tables"
	"pytasks/fsm/store"
)

// This file connects the packages in internal/subject to the state: see "Subjects" in doc.go.

// subjects has the parts of the state that do not belong to a task's life. Each field has the name of its package,
// by which the reads in aliases.go find it.
type subjects struct {
	variables   *variables.Subject
	keys        *keys.Subject
	users       *users.Subject
	webhooks    *webhooks.Subject
	audit       *audit.Subject
	packs       *packs.Subject
	invitations *invitations.Subject
	ledgers     *ledgers.Subject
}

// newSubjects gives each subject its tables. tasks is nil for an excerpt, which gets no commands.
func newSubjects(m *tables.Memtable, tasks packs.Tasks) (s subjects) {
	s.keys = keys.New(m.SigningKeys, m.Rotation, m.Authority)
	s.users = users.New(m.Users)
	s.webhooks = webhooks.New(m.Webhooks, s.users.Record)
	s.audit = audit.New(m.Audits)
	s.packs = packs.New(m.Packs, tasks)
	s.variables = variables.New(m.Variables, s.packs.Pack)
	s.invitations = invitations.New(m.Invitations, m.Credentials)
	s.ledgers = ledgers.New(m.Ledgers, m.LedgerPages, &m.Bytes)
	return s
}

// input describes the current command to a subject.
func (a *applier) input() subject.Input {
	return subject.Input{Index: a.changes.Index, Level: a.Level(), Now: a.now, Clock: a.clock(), Actor: a.actor}
}

// outcome returns the outcome of a command that has only a code.
func outcome(code Code) (*Outcome, error) { return &Outcome{Code: code}, nil }

// audited is outcome for a command that also tells the audit log what it has changed.
func (a *applier) audited(code Code, detail string) (*Outcome, error) {
	a.auditDetail = detail
	return outcome(code)
}

// noteSubjectChanges notes which tables of the subjects the log entry has changed.
func (a *applier) noteSubjectChanges() {
	c, m := &a.changes, a.mem
	c.Packs, c.Users, c.Webhooks = m.Packs.TakeDirty(), m.Users.TakeDirty(), m.Webhooks.TakeDirty()
	c.SigningKeys, c.SecretRotation = m.SigningKeys.TakeDirty(), m.Rotation.TakeDirty()
	c.Authority = m.Authority.TakeDirty()
	if m.Variables.TakeDirty() {
		a.envIndex = c.Index
	}
}

// EnvIndex returns a log index after which no environment variable has changed. A node that has
// applied it has the same variables as this one, or newer ones. It may differ between nodes.
func (s *State) EnvIndex() uint64 {
	s.mu.RLock()
	defer s.mu.RUnlock()
	return s.visible().envIndex
}

// userPut creates or changes a user.
func (a *applier) userPut(c *UserPut) (*Outcome, error) {
	code, detail := a.users.Put(a.input(), c)
	if code == Code_OK {
		a.endInvitations(c.Name)
	}
	return a.audited(code, detail)
}

// endInvitations revokes the invitations of a user who has just lost the key or the rights with which they made them.
func (a *applier) endInvitations(user string) {
	u := a.users.User(user)
	if a.Level() < Level5 {
		if u == nil {
			a.invitations.RemoveOf(user, func(*Invitation) bool { return true })
		}
		return
	}
	a.invitations.RemoveOf(user, func(i *Invitation) bool {
		return !record.IsAdmin(u) || record.LacksKey(u, i.Origin.GetApiKey())
	})
	// An invitation to log in may have any right that its inviter had.
	a.users.RevokeKeysIf(func(k *ApiKey) bool {
		return k.Inviter == user && (u == nil || u.Narrowed == a.changes.Index || record.LacksKey(u, k.InviterKey))
	})
}

// userRemove removes a user and pauses their schedules. Otherwise, these would start again without notice if the user
// is restored. The schedules of packs do not depend on who installed them. The user's invitations end, too.
func (a *applier) userRemove(c *UserRemove) (*Outcome, error) {
	code := a.users.Remove(a.input(), c)
	if code == Code_OK {
		a.pauseSchedules(func(s *Schedule) bool { return s.Owner == c.Name && s.Plan.Pack == "" })
		a.endInvitations(c.Name)
	}
	return outcome(code)
}

// apiKeyRevoke removes an API key, pauses the schedules that were set with it, and ends its invitations.
func (a *applier) apiKeyRevoke(c *ApiKeyRevoke) (*Outcome, error) {
	key := a.users.Record(c.User).KeyWithHash(c.Hash)
	code := a.users.RevokeKey(c)
	if code == Code_OK {
		a.pauseSchedules(func(s *Schedule) bool { return s.Origin.GetApiKey() == key.ID() })
		a.endInvitations(c.User)
	}
	return outcome(code)
}

// ledgerAppend adds an entry to a ledger.
func (a *applier) ledgerAppend(c *LedgerAppend) (out *Outcome, err error) {
	err = a.view(func(tx store.Tx) (err error) {
		out, err = a.ledgers.Append(tx, a.input(), c)
		return err
	})
	return out, err
}

// ReadLedger returns a ledger, or nil, and up to LedgerWindow bytes of its whole entries after a position. The error is
// ErrBadCursor if no entry ends there.
func (s *State) ReadLedger(owner, name string, after uint64) (l *Ledger, entries []string, err error) {
	if s.IsExcerpt() {
		return nil, nil, ErrNoLog
	}
	s.mu.RLock()
	defer s.mu.RUnlock()
	err = s.view(func(tx store.Tx) (err error) {
		l, entries, err = s.ledgers.Read(tx, owner, name, after)
		return err
	})
	return l, entries, err
}

// nodeByID returns the record of a node, even if it is gone; nil if the node has never registered.
func (a *applier) nodeByID(id string) *Node { return a.nodes[a.nodeIndex.byID[id]] }

// nodeName returns the name of a node for the audit log, or its number if the node is unknown.
func (a *applier) nodeName(b *NodeBoot) string {
	if n := a.nodes[b.GetNode()]; n != nil {
		return n.Name
	}
	return strconv.FormatUint(uint64(b.GetNode()), 10)
}

// EachAudit calls f for every audit record whose index is above after, in the order of the log, up
// to the entry that was applied last when EachAudit was called. It stops at the first error of f and
// returns it. f may be slow: EachAudit holds no lock while f runs. Records that are purged in the
// meantime may be missing. Several records may have the same index.
func (s *State) EachAudit(after uint64, f func(AuditRecord) error) error {
	return s.eachAudit(after, []audit.Class{audit.Admin, audit.Tasks}, f)
}

// EachChange is like EachAudit, but leaves out requests for tasks and workflows, and uploaded files.
// It does not read their records, so it is fast even if there are a million of them between two
// changes.
func (s *State) EachChange(after uint64, f func(AuditRecord) error) error {
	return s.eachAudit(after, []audit.Class{audit.Admin}, f)
}

func (s *State) eachAudit(after uint64, classes []audit.Class, f func(AuditRecord) error) error {
	if err := s.flush(); err != nil {
		return err
	}
	for last := s.Applied(); after < last; {
		var page []AuditRecord
		err := s.viewUnlocked(func(tx store.Tx) (err error) {
			page, err = audit.Read(tx, after, last, classes)
			return err
		})
		if err != nil || len(page) == 0 {
			return err
		}
		for _, r := range page {
			if err := f(r); err != nil {
				return err
			}
		}
		after = page[len(page)-1].Index
	}
	return nil
}

// AuditUsage returns the time of the oldest audit record, in ms since 1970, and the size of the larger
// class in bytes. The time is 0 if the store has no record yet: the latest ones may still be in memory.
func (s *State) AuditUsage() (oldestMs, bytes int64) {
	s.mu.RLock()
	defer s.mu.RUnlock()
	_ = s.view(func(tx store.Tx) error { oldestMs = audit.Oldest(tx); return nil })
	return oldestMs, slices.Max(s.audit.Bytes[:])
}
