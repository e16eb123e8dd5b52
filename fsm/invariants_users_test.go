package fsm

import (
	"cmp"
	"maps"
	"slices"

	"google.golang.org/protobuf/proto"

	"pytasks/fsm/internal/subject/audit"
	"pytasks/fsm/internal/tables"
	"pytasks/fsm/store"
)

// users compares the users, the environment variables, the signing keys, the rotation and the
// cluster level.
func (c *comparison) users(s *State, want *model) {
	c.t.Helper()
	there := slices.SortedFunc(maps.Values(want.users), func(a, b *User) int { return cmp.Compare(a.Name, b.Name) })
	if got := s.Users(); !slices.EqualFunc(got, there, func(a, b *User) bool { return proto.Equal(a, b) && s.User(a.Name) == a }) {
		c.t.Fatalf("users are %v, want %v", got, there)
	}
	env := slices.SortedFunc(maps.Values(want.env), func(a, b *EnvVariable) int {
		return cmp.Compare(a.Name+" "+a.Pack, b.Name+" "+b.Pack)
	})
	if got := s.EnvVariables(); !slices.EqualFunc(got, env, func(a, b *EnvVariable) bool { return proto.Equal(a, b) }) {
		c.t.Fatalf("variables are %v, want %v", got, env)
	}
	if got := s.SigningKeys(); (got == nil) != (want.signing == nil) || !proto.Equal(got, want.signing) {
		c.t.Fatalf("keys are %v, want %v", got, want.signing)
	}
	if got := s.SecretRotation(); (got == nil) != (want.rotation == nil) || !proto.Equal(got, want.rotation) {
		c.t.Fatalf("the rotation is %v, want %v", got, want.rotation)
	}
	if got := s.Level(); got != want.level {
		c.t.Fatalf("the cluster level is %d, want %d", got, want.level)
	}
}

// audits compares the audit log. Like blobs, it does not flush.
func (c *comparison) audits(s *State, want *model) {
	c.t.Helper()
	var got []AuditRecord
	add := func(k, v []byte) error {
		var err error
		got, err = audit.AppendBatch(got, tables.ReadU64(k[1:]), v)
		return err
	}
	dropped := map[string]bool{}
	s.mu.RLock()
	defer s.mu.RUnlock()
	journals := []tables.JournalChanges{s.mem.Audits.Flushing, s.mem.Audits.Active}
	for _, m := range journals {
		for _, k := range m.Deleted {
			dropped[string(k)] = true
		}
	}
	err := s.view(func(tx store.Tx) error {
		return tx.Bucket(tables.BucketAudit).Each(func(k, v []byte) error {
			if dropped[string(k)] {
				return nil
			}
			return add(k, v)
		})
	})
	for _, m := range journals {
		for _, e := range m.Added {
			if !dropped[string(e.Key)] && err == nil {
				err = add(e.Key, e.Val)
			}
		}
	}
	if err != nil {
		c.t.Fatalf("read the audit log: %v", err)
	}
	slices.SortFunc(got, func(a, b AuditRecord) int {
		return cmp.Or(cmp.Compare(a.Index, b.Index), cmp.Compare(a.Position, b.Position))
	})
	c.sameAudits(got, want)
	for class, bytes := range s.audit.Bytes {
		var sum uint64
		for _, n := range want.auditSizes(audit.Class(class) == audit.Tasks) {
			sum += n
		}
		if uint64(bytes) != sum {
			c.t.Fatalf("class %d of the audit log is counted as %d bytes, want %d", class, bytes, sum)
		}
	}
}

func (c *comparison) sameAudits(got []AuditRecord, want *model) {
	c.t.Helper()
	if !slices.EqualFunc(got, want.audits, func(a AuditRecord, n noted) bool {
		return a.Index == n.index && a.TimeMs == n.ms && proto.Equal(a.Audit, n.Audit)
	}) {
		c.t.Fatalf("the audit log is\n%v\nwant\n%v", got, want.audits)
	}
}

// auditLog checks EachAudit, which flushes.
func (c *comparison) auditLog(s *State, want *model) {
	c.t.Helper()
	var got []AuditRecord
	err := s.EachAudit(0, func(r AuditRecord) error { got = append(got, r); return nil })
	if err != nil {
		c.t.Fatalf("EachAudit: %v", err)
	}
	c.sameAudits(got, want)
}
