package fsm

import (
	"pytasks/fsm/internal/subject"
	"pytasks/fsm/internal/subject/keys"
	"pytasks/fsm/internal/subject/variables"
	"pytasks/fsm/internal/tables"
)

// This file connects the packages in internal/subject to the state: see "Subjects" in doc.go.

// subjects has the parts of the state that do not belong to a task's life. Each field has the name of its package,
// by which the reads in aliases.go find it.
type subjects struct {
	variables *variables.Subject
	users     map[string]*User
	packs     map[string]*Pack
	keys      *keys.Subject
}

// newSubjects gives each subject its tables.
func newSubjects(m *tables.Memtable) (s subjects) {
	s.variables = variables.New(m.Variables)
	s.users = m.Users.ByName
	s.packs = m.Packs.ByName
	s.keys = keys.New(m.SigningKeys, m.Rotation)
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
