package fsm

import (
	"bytes"
	"fmt"
	"strings"
	"testing"

	"pytasks/fsm/internal/subject"
	"pytasks/fsm/internal/subject/variables"
)

// TestEnv checks who gets which value of an environment variable, and that encrypting it anew keeps
// who set it.
func TestEnv(t *testing.T) {
	m := newMachine(t)
	m.ok(levelRaise(Level2))
	is := func(pack, want string) {
		t.Helper()
		m.mustFlush()
		v := m.EnvVariable(pack, "KEY")
		if got := string(v.GetSealed()) + " " + v.GetChangedBy(); got != want {
			t.Errorf("entry %d: the pack %s gets %q, want %q", m.index, pack, got, want)
		}
	}
	m.ok(by("ann", envPut("KEY", "p", "a", 0)))
	first := m.index
	is("p", "a ann")
	is("q", " ")
	m.ok(by("bob", envPut("KEY", AllPacks, "b", 0)))
	is("p", "a ann")
	is("q", "b bob")

	m.ok(envPut("KEY", "p", "a2", first))
	m.ok(envPut("KEY", "p", "a2", first)) // the same command, applied again
	is("p", "a2 ann")
	m.gives(Code_CONFLICT, envPut("KEY", "p", "a3", first))
	m.gives(Code_CONFLICT, envPut("KEY", "q", "a3", first))

	other := newMachine(t)
	if err := other.Restore(bytes.NewReader(snapshotBytes(t, m.State))); err != nil {
		t.Fatal(err)
	}
	if _, err := other.StartNewCluster(); err != nil {
		t.Fatal(err)
	}
	if got := other.EnvVariables(); len(got) != 2 || string(got[1].Sealed) != "a2" {
		t.Errorf("a new cluster made from the snapshot has the variables %v", got)
	}

	m.gives(Code_NOT_FOUND, envRemove("KEY", "q"))
	m.ok(envRemove("KEY", "p"))
	is("p", "b bob")
	m.ok(envPut("KEY", "p", "a", 0), envRemove("KEY", ""))
	is("p", " ")
	is("q", " ")
}

// TestEnvLimits checks the limits of environment variables.
func TestEnvLimits(t *testing.T) {
	m := newMachine(t)
	m.ok(levelRaise(Level2))
	for name, c := range map[string]*Command{
		"no name":     envPut("", "p", "v", 0),
		"long name":   envPut(strings.Repeat("N", variables.MaxName+1), "p", "v", 0),
		"no pack":     envPut("KEY", "", "v", 0),
		"slash":       envPut("KEY/p", "q", "v", 0),
		"no value":    envPut("KEY", "p", "", 0),
		"large value": envPut("KEY", "p", strings.Repeat("v", subject.MaxSealed+1), 0),
	} {
		if out := m.do(c)[0]; out.Code != Code_INVALID {
			t.Errorf("%s: %v, want %v", name, out.Code, Code_INVALID)
		}
	}
	for i := range MaxEnvVariables {
		m.ok(envPut(fmt.Sprint("KEY", i), "p", "v", 0))
	}
	m.gives(Code_INVALID, envPut("KEY", "p", "v", 0))
	m.ok(envPut("KEY1", "p", "v2", 0))
}
