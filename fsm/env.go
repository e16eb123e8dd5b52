package fsm

import (
	"bytes"
	"cmp"
	"maps"
	"slices"
	"strings"

	"pytasks/fsm/internal/record"
)

// AllPacks is the EnvPut.Pack of a variable for the tasks of all packs.
const AllPacks = "*"

// Limits that Apply checks must be the same on all nodes: otherwise their states differ.
const (
	// MaxEnvVariables limits the number of environment variables for tasks. A name that several packs
	// have counts once for each pack.
	MaxEnvVariables = 1000
	// MaxEnvValue limits the value of a variable, in bytes.
	MaxEnvValue = 32 << 10

	maxEnvName   = 128              // bytes
	maxEnvSealed = MaxEnvValue + 64 // encryption adds a few bytes
)

// envPrefix begins the keys of variables in tables.BucketAuth. The name and the pack follow. Neither
// contains a slash.
const envPrefix = "env/"

func envKey(name, pack string) string { return envPrefix + name + "/" + pack }

// validVariable checks only what protects the state. Which names are allowed may change with each release,
// so package httpapi checks that.
func validVariable(c *EnvPut) bool {
	validText := func(text string, size int) bool {
		return text != "" && len(text) <= size && !strings.Contains(text, "/")
	}
	return validText(c.Name, maxEnvName) && validText(c.Pack, record.MaxNameLen) &&
		len(c.Sealed) > 0 && len(c.Sealed) <= maxEnvSealed && len(c.SealedBy) <= maxKeyText
}

// envPut sets an environment variable. If the command has a version, it only replaces the encrypted
// text: the value is the same, encrypted with another secret.
func (a *applier) envPut(c *EnvPut) (*Outcome, error) {
	key := envKey(c.Name, c.Pack)
	old := a.auth.env[key]
	switch {
	case !validVariable(c):
		return &Outcome{Code: Code_INVALID}, nil
	case bytes.Equal(c.Sealed, old.GetSealed()): // the command was applied before
		return &Outcome{}, nil
	case c.Version != 0 && c.Version != old.GetVersion():
		return &Outcome{Code: Code_CONFLICT}, nil
	case old == nil && len(a.auth.env) >= MaxEnvVariables:
		return &Outcome{Code: Code_INVALID}, nil
	}
	next := &EnvVariable{
		Name: c.Name, Pack: c.Pack, Sealed: c.Sealed, SealedBy: c.SealedBy, Version: a.changes.Index,
		ChangedMs: a.clock(), ChangedBy: a.actor.GetUser(),
	}
	if c.Version != 0 {
		next.ChangedMs, next.ChangedBy = old.ChangedMs, old.ChangedBy
	}
	v := new(EnvVariable)
	if err := a.putAuth(key, next, v); err != nil {
		return nil, err
	}
	a.auth.env[key], a.auth.envIndex = v, a.changes.Index
	return &Outcome{}, nil
}

func (a *applier) envRemove(c *EnvRemove) (*Outcome, error) {
	out := &Outcome{Code: Code_NOT_FOUND}
	for key, v := range a.auth.env {
		if v.Name == c.Name && (c.Pack == "" || v.Pack == c.Pack) {
			delete(a.auth.env, key)
			a.mem.Auth.Put(key, nil)
			a.auth.envIndex, out.Code = a.changes.Index, Code_OK
		}
	}
	return out, nil
}

// EnvVariable returns an environment variable for the tasks of a pack, nil if the pack has none
// with that name. A variable for the pack itself overrides one for all packs.
func (s *State) EnvVariable(pack, name string) *EnvVariable {
	s.mu.RLock()
	defer s.mu.RUnlock()
	return cmp.Or(s.visible().auth.env[envKey(name, pack)], s.visible().auth.env[envKey(name, AllPacks)])
}

// EnvIndex returns a log index after which no environment variable has changed. A node that has
// applied it has the same variables as this one, or newer ones. It may differ between nodes.
func (s *State) EnvIndex() uint64 {
	s.mu.RLock()
	defer s.mu.RUnlock()
	return s.visible().auth.envIndex
}

// EnvVariables returns the environment variables for tasks, sorted by name and pack.
func (s *State) EnvVariables() []*EnvVariable {
	s.mu.RLock()
	defer s.mu.RUnlock()
	if len(s.visible().auth.env) == 0 {
		return nil // every attempt asks
	}
	return slices.SortedFunc(maps.Values(s.visible().auth.env), func(a, b *EnvVariable) int {
		return cmp.Or(cmp.Compare(a.Name, b.Name), cmp.Compare(a.Pack, b.Pack))
	})
}
