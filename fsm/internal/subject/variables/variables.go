// Package variables keeps the environment variables for tasks. Their values are encrypted with the cluster secret.
package variables

import (
	"bytes"
	"cmp"
	"maps"
	"slices"
	"strings"

	"pytasks/fsm/internal/record"
	"pytasks/fsm/internal/subject"
	"pytasks/fsm/internal/tables"
	"pytasks/taskpacks/forms"
)

// Subject has the variables.
type Subject struct {
	table *tables.Resident[*record.EnvVariable]
	pack  func(name string) *record.Pack
}

// New returns the subject for a table. pack returns the record of a pack, or nil.
func New(table *tables.Resident[*record.EnvVariable], pack func(name string) *record.Pack) *Subject {
	return &Subject{table, pack}
}

// AllPacks is the EnvPut.Pack of a variable for the tasks of all packs.
//
//fsm:export
const AllPacks = forms.AllPacks

// Limits that Apply checks must be the same on all nodes: otherwise their states differ.
//
//fsm:export
const (
	// MaxEnvVariables limits the number of environment variables for tasks. A name that several packs
	// have counts once for each pack.
	MaxEnvVariables = forms.MaxEnvVariables
	// MaxEnvValue limits the value of a variable, in bytes.
	MaxEnvValue = subject.MaxValue
)

// MaxName limits the name of a variable, in bytes.
const MaxName = 128

// envKey returns the name of a variable in the table. Neither name nor pack contains a slash.
func envKey(name, pack string) string { return tables.VariablePrefix + name + "/" + pack }

// validVariable checks only what protects the state. Which names are allowed may change with each release,
// so package httpapi checks that.
func validVariable(c *record.EnvPut) bool {
	validText := func(text string, size int) bool {
		return text != "" && len(text) <= size && !strings.Contains(text, "/")
	}
	return validText(c.Name, MaxName) && validText(c.Pack, record.MaxNameLen) &&
		len(c.Sealed) > 0 && len(c.Sealed) <= subject.MaxSealed && len(c.SealedBy) <= subject.MaxKeyText
}

// Put sets an environment variable. If the command has a version, it only replaces the encrypted
// text: the value is the same, encrypted with another secret.
func (s *Subject) Put(in subject.Input, c *record.EnvPut) *record.Outcome {
	if refusal := s.refusePut(in.Actor, c); refusal != nil {
		return refusal
	}
	return &record.Outcome{Code: s.put(in, c)}
}

// refusePut returns nil unless a command would change another user's work. A variable belongs to the user who has
// set it, and a new one changes the packs that get it.
func (s *Subject) refusePut(a *record.Actor, c *record.EnvPut) *record.Outcome {
	if old := s.table.ByName[envKey(c.Name, c.Pack)]; old != nil {
		return record.Refuse(a.Others([]string{old.ChangedBy}), "The variable "+c.Name+" for "+c.Pack+" belongs to",
			"Give your variable, pack or script another name.")
	}
	if c.Pack == AllPacks {
		return record.Refuse(a.Others([]string{"all users"}), "A variable for * goes to the packs of",
			"Name yours with --pack.")
	}
	return record.Refuse(s.pack(c.Pack).OtherInstallers(a), "The pack "+c.Pack+" belongs to",
		"Ask them to set the variable, or give your script another name.")
}

func (s *Subject) put(in subject.Input, c *record.EnvPut) record.Code {
	key := envKey(c.Name, c.Pack)
	old := s.table.ByName[key]
	switch {
	case !validVariable(c):
		return record.Code_INVALID
	case bytes.Equal(c.Sealed, old.GetSealed()): // the command was applied before
		return record.Code_OK
	case c.Version != 0 && c.Version != old.GetVersion():
		return record.Code_CONFLICT
	case old == nil && len(s.table.ByName) >= MaxEnvVariables:
		return record.Code_INVALID
	}
	next := &record.EnvVariable{
		Name: c.Name, Pack: c.Pack, Sealed: c.Sealed, SealedBy: c.SealedBy, Version: in.Index,
		ChangedMs: in.Clock, ChangedBy: in.Actor.GetUser(),
	}
	if c.Version != 0 {
		next.ChangedMs, next.ChangedBy = old.ChangedMs, old.ChangedBy
	}
	s.table.Put(key, record.Detach(next))
	return record.Code_OK
}

// Remove removes a variable of one pack, or of each pack if the command names none. Those that the actor may not
// remove stay.
func (s *Subject) Remove(in subject.Input, c *record.EnvRemove) *record.Outcome {
	var removed *record.Outcome
	var others []string
	for key, v := range s.table.ByName {
		switch {
		case v.Name != c.Name || c.Pack != "" && v.Pack != c.Pack:
		case len(in.Actor.Others([]string{v.ChangedBy})) > 0:
			others = append(others, v.ChangedBy)
		default:
			s.table.Put(key, nil)
			removed = &record.Outcome{}
		}
	}
	refusal := record.Refuse(in.Actor.Others(others), "The variable "+c.Name+" belongs to", "Ask them to remove it.")
	return cmp.Or(removed, refusal, &record.Outcome{Code: record.Code_NOT_FOUND})
}

// EnvVariable returns an environment variable for the tasks of a pack, nil if the pack has none
// with that name. A variable for the pack itself overrides one for all packs.
//
//fsm:export
func (s *Subject) EnvVariable(pack, name string) *record.EnvVariable {
	return cmp.Or(s.table.ByName[envKey(name, pack)], s.table.ByName[envKey(name, AllPacks)])
}

// EnvVariables returns the environment variables for tasks, sorted by name and pack.
//
//fsm:export
func (s *Subject) EnvVariables() []*record.EnvVariable {
	if len(s.table.ByName) == 0 {
		return nil // every attempt asks
	}
	return slices.SortedFunc(maps.Values(s.table.ByName), func(a, b *record.EnvVariable) int {
		return cmp.Or(cmp.Compare(a.Name, b.Name), cmp.Compare(a.Pack, b.Pack))
	})
}
