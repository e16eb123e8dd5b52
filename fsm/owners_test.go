package fsm

import (
	"slices"
	"strings"
	"testing"
)

// byColleague sends a command as a user who may change only their own work.
func byColleague(user string, c *Command) *Command { return from(&Actor{User: user, OwnOnly: true}, c) }

func sharedCluster(t *testing.T) *machine {
	m := newCluster(t)
	m.ok(levelRaise(Level5))
	return m
}

// refusesAnn checks that ann cannot do something, and that the refusal has a text.
func (m *machine) refusesAnn(text string, c *Command) {
	m.t.Helper()
	if err := m.gives(Code_FORBIDDEN, byColleague("ann", c)).Err(); !strings.Contains(err.Error(), text) {
		m.t.Errorf("got %q, want %q in it", err, text)
	}
}

func removeByForce(release string) *Command {
	return packRemove(&PackRemove{Name: "p", Release: release, Force: true, Limit: RemoveLimit})
}

// TestScriptsOfOneName checks that a user removes only the versions of a script that nobody else has run.
func TestScriptsOfOneName(t *testing.T) {
	m := sharedCluster(t)
	m.ok(byColleague("ann", script("p", "anns")), by("ann", submit(task(1, released("anns")))),
		byColleague("ann", script("p", "shared")), by("bob", submit(task(2, released("shared")))),
		byColleague("bob", script("p", "bobs")), by("bob", submit(task(3, released("bobs")))))
	m.refusesAnn("belongs to bob", removeByForce("bobs"))
	m.refusesAnn("belongs to bob", removeByForce("shared"))
	m.refusesAnn("belongs to bob", packUse("p", "anns"))

	m.ok(byColleague("ann", removeByForce("")))
	m.hasPack("shared bobs", "bobs", "shared")
	m.is(Status_FAILURE, 0, k(1))
	m.is(Status_PENDING, 0, k(2), k(3))
	m.refusesAnn("belongs to bob", removeByForce(""))

	if out := m.gives(Code_PACK_BUSY, by("root", packRemove(&PackRemove{Name: "p"}))); !slices.Equal(out.Owners, []string{"bob"}) {
		t.Errorf("got the owners %q, want bob", out.Owners)
	}
	m.ok(by("root", removeByForce("")))
	m.is(Status_FAILURE, 0, k(2), k(3))
}

// TestPackOfOther checks that an installed pack stays with its author, also after an administrator has changed it.
func TestPackOfOther(t *testing.T) {
	m := sharedCluster(t)
	m.ok(byColleague("bob", packPut("p", "1")), by("root", packPut("p", "2")), packPut("q", "1"))
	for _, c := range []*Command{packPut("p", "3"), packPut("p", "1"), packUse("p", "1"), removeByForce(""), removeByForce("1")} {
		m.refusesAnn("belongs to bob, root", c)
	}
	m.refusesAnn("belongs to the cluster", packPut("q", "2"))
	m.ok(byColleague("ann", script("p", "s")), byColleague("bob", packPut("p", "3")), byColleague("bob", packUse("p", "1")))
	m.ok(byColleague("bob", removeByForce("")))
	m.hasPack("s", "s", "")
}

// TestOwnPackWithTasksOfOther checks that force does not reach the tasks of other users.
func TestOwnPackWithTasksOfOther(t *testing.T) {
	m := sharedCluster(t)
	m.ok(byColleague("ann", packPut("p", "1")), by("ann", submit(task(1, released("1")))),
		byColleague("ann", packPut("p", "2")), by("bob", submit(task(2, released("2")))))
	m.refusesAnn("unfinished tasks of bob", packRemove(&PackRemove{Name: "p"}))
	m.refusesAnn("unfinished tasks of bob", removeByForce(""))
	m.is(Status_PENDING, 0, k(1), k(2))
	m.ok(cancel(k(2).String()), byColleague("ann", removeByForce("")))
	m.hasPack("", "", "")
}

func TestVariablesOfOthers(t *testing.T) {
	m := sharedCluster(t)
	m.ok(byColleague("bob", packPut("p", "1")), byColleague("bob", envPut("KEY", "p", "b1", 0)),
		byColleague("bob", envPut("KEY", "sim", "b2", 0)), byColleague("ann", envPut("KEY", "mine", "a1", 0)))
	m.refusesAnn("belongs to bob", envPut("KEY", "sim", "a2", 0))
	m.refusesAnn("The pack p belongs to bob", envPut("DEBUG", "p", "a3", 0))
	m.refusesAnn("all users", envPut("DEBUG", AllPacks, "a4", 0))
	m.refusesAnn("belongs to bob", envRemove("KEY", "p"))
	m.ok(byColleague("ann", envPut("KEY", "mine", "a5", 0)), byColleague("ann", envRemove("KEY", "")))
	if got := m.EnvVariables(); len(got) != 2 || m.EnvVariable("mine", "KEY") != nil {
		t.Errorf("got %v, want bob's two variables", got)
	}
	m.ok(by("root", envRemove("KEY", "")))
}
