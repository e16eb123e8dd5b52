package fsm

import (
	"slices"
	"testing"
)

func latest(release string) func(*NewTask) {
	return func(n *NewTask) { n.Release, n.Latest = release, true }
}

func (m *machine) hasRelease(want string, keys ...Key) {
	m.t.Helper()
	for _, key := range keys {
		if got := m.get(key.String()).Release; got != want {
			m.t.Fatalf("task %s has the release %q, want %q", key, got, want)
		}
	}
}

// TestLatest follows tasks through an install and a rollback.
func TestLatest(t *testing.T) {
	m := linkMachine(t)
	m.ok(packPut("p", "1"), submit(
		task(1, latest("1"), delayed(500)), task(2, latest("1")), task(3, latest("1")), task(4, released("1")),
		task(5, latest("1"), attempts(2), at(place(1, 1))),
	))
	m.ok(packPut("p", "2"), tick(1))
	m.hasRelease("2", k(2))
	m.gives(Code_INVALID, assign(k(3), 1, place(1, 1)))
	if due, _ := m.NextDue(); due != m.Now() {
		t.Errorf("the next Tick is due at %d, want now", due)
	}
	m = m.restored(t)
	m.ok(tick(10), submit(task(6, latest("1"), at(place(1, 1)))))
	m.hasRelease("2", k(1), k(6))
	m.hasRelease("1", k(4), k(5))
	if got, want := keysOf(m.pendingIn(plain("p@2"))), []Key{k(2), k(3), k(6)}; !slices.Equal(got, want) {
		t.Errorf("the new release has the queue %v, want %v", got, want)
	}
	chosenEarlier := assign(k(2), 1, place(1, 1))
	chosenEarlier.GetAssign().Pack = "p@1"
	m.gives(Code_INVALID, chosenEarlier)
	m.ok(fail(k(5), 1))
	m.hasRelease("2", k(5))
	m.ok(packUse("p", "1"), tick(10), packRemove(&PackRemove{Name: "p", Release: "2"}))
	m.hasRelease("1", k(1), k(2), k(5))
}

// TestLatestSurvivesRemoval checks that removing the current release by force moves tasks to the next one, but
// never to a script.
func TestLatestSurvivesRemoval(t *testing.T) {
	m := linkMachine(t)
	m.ok(packPut("p", "1"), packPut("p", "2"), script("p", "3"), submit(task(1, latest("2"))))
	m.ok(packRemove(&PackRemove{Name: "p", Release: "2", Force: true, Limit: 10}))
	m.hasRelease("1", k(1))
	m.is(Status_PENDING, 0, k(1))
	m.ok(packRemove(&PackRemove{Name: "p", Release: "1", Force: true, Limit: 10}))
	m.is(Status_FAILURE, 0, k(1))
}

// TestLatestLeavesTheCache checks that the result of new code is not cached as that of the old code.
func TestLatestLeavesTheCache(t *testing.T) {
	m := linkMachine(t)
	m.ok(packPut("p", "1"), submit(task(1, latest("1"), cached("a")), task(2, released("1"), cached("a"))))
	m.ok(packPut("p", "2"), tick(10), assign(k(1), 1, place(1, 1)), finish(k(1), 1, `"new"`))
	m.ok(submit(task(3, released("1"), cached("a"))), tick(10))
	m.is(Status_PENDING, 0, k(2))
	m.is(Status_SCHEDULED, 0, k(3))
}

// TestGroupLoad checks that the tasks of a group need their resources once for each full or partial set.
func TestGroupLoad(t *testing.T) {
	m := linkMachine(t)
	for i, tt := range []struct {
		taskType, group string
		want            int64
	}{{"p.f", "", 1000}, {"p.g", "", 1000}, {"p.f", "", 2000}, {"p.f", "other", 3000}, {"q.f", "", 4000}} {
		m.ok(submit(task(i, typed(tt.taskType), at(place(1, 1)), func(n *NewTask) {
			n.Resources = &Resources{Concurrency: 2, Group: tt.group}
		})))
		if got := m.NodeLoad(1).Used().CPU; got != tt.want {
			t.Errorf("%d tasks use %d, want %d", i+1, got, tt.want)
		}
	}
}
