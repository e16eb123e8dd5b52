package values

import (
	"errors"
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/hashicorp/raft"

	"pytasks/fsm"
)

func (n *network) apply(t *testing.T, cmds ...*fsm.Command) {
	t.Helper()
	data, err := fsm.EncodeEntry(&fsm.Entry{NowMs: time.Now().UnixMilli(), Commands: cmds})
	if err != nil {
		t.Fatal(err)
	}
	outs := n.state.FSM().Apply(&raft.Log{Index: n.state.Applied() + 1, Type: raft.LogCommand, Data: data})
	for _, out := range outs.([]*fsm.Outcome) {
		if out.Err() != nil {
			t.Fatalf("%v: %v", cmds, out)
		}
	}
}

// testChain is testNetwork at level 6, with a chain of so many tasks.
func testChain(t *testing.T, length byte, test func(t *testing.T, n *network, a, b *Store)) {
	testNetwork(t, func(t *testing.T, n *network, a, b *Store) {
		tasks := []*fsm.NewTask{{Key: task1[:], Type: "p.f", Args: []byte(`{}`), Readers: 1}}
		for i := range length - 1 {
			tasks = append(tasks, &fsm.NewTask{
				Key: fsm.Key{i + 2}.Bytes(), Type: "p.f", Args: []byte(`{}`), Readers: 1,
				After: []string{fsm.Key{i + 1}.String()}, Inputs: 1,
			})
		}
		n.apply(t, &fsm.Command{Kind: &fsm.Command_LevelRaise{LevelRaise: &fsm.LevelRaise{Level: fsm.Level6}}},
			&fsm.Command{Kind: &fsm.Command_NodeUp{NodeUp: &fsm.NodeUp{Id: "a", Name: "a", Boot: 1, Slots: 1}}},
			&fsm.Command{Kind: &fsm.Command_Submit{Submit: &fsm.Submit{Tasks: tasks}}})
		test(t, n, a, b)
	})
}

// run lets a task of the chain succeed on the store a. Its value is a text, or in the log if that is "".
func (n *network) run(t *testing.T, task byte, text string, isCopied bool) *fsm.Input {
	t.Helper()
	key := fsm.Key{task}
	in, finish := &fsm.Input{Key: key[:], Depth: 1, Holder: "a"}, &fsm.Finish{Key: key[:], Attempt: 1, Result: []byte(`1`)}
	if text != "" {
		b, release, err := n.stores["a"].Save(strings.NewReader(text))
		if err != nil {
			t.Fatal(err)
		}
		defer release()
		n.stores["a"].Hold(key, []*fsm.Blob{b})
		in.ResultBlob, finish.Result, finish.Held = b, nil, &fsm.Held{Value: b, Depth: 1, Copied: isCopied}
	}
	n.apply(t, &fsm.Command{Kind: &fsm.Command_Tick{Tick: &fsm.Tick{Limit: 10}}},
		&fsm.Command{Kind: &fsm.Command_Assign{Assign: &fsm.Assign{Key: key[:], Attempt: 1, NodeBoot: &fsm.NodeBoot{Node: 1, Boot: 1}}}},
		&fsm.Command{Kind: &fsm.Command_Finish{Finish: finish}})
	return in
}

// settles checks how many bytes the stores a and b have in the long run.
func (n *network) settles(t *testing.T, a, b int64, when string) {
	t.Helper()
	time.Sleep(2 * forgetAfter)
	keeps(t, n.stores["a"], a, when)
	keeps(t, n.stores["b"], b, when)
}

func fetches(t *testing.T, s *Store, in *fsm.Input, want error) {
	t.Helper()
	release, err := s.Fetch(t.Context(), in)
	if !errors.Is(err, want) {
		t.Fatalf("%s got %v, want %v", s.cfg.NodeID, err, want)
	}
	if err == nil {
		release()
	}
}

// TestCopyOfReader takes a value from the node of a reader when its maker is dead, but never another version.
func TestCopyOfReader(t *testing.T) {
	for _, holder := range []string{"a", ""} {
		for _, terms := range []uint64{0, 1} {
			t.Run(fmt.Sprintf("holder %q, %d elections", holder, terms), func(t *testing.T) {
				testChain(t, 2, func(t *testing.T, n *network, a, b *Store) {
					in := n.run(t, 1, "value", false)
					n.settles(t, 5, 0, "before the reader")
					fetches(t, b, in, nil)
					n.settles(t, 5, 5, "after the reader")
					n.change(func() {
						if n.calls[MethodFind] > 0 {
							t.Error("the reader has looked for copies although the maker had the value")
						}
					})
					other := hold(t, a, "other")
					n.change(func() { n.dead, n.term, in.Holder = "a", terms, holder })
					fetches(t, n.stores["leader"], in, nil)
					fetches(t, n.stores["leader"], other, fsm.ErrNoBlob)
				})
			})
		}
	}
}

// TestFindWithoutLeader checks that a value does not count as lost while nobody can say where its copies are.
func TestFindWithoutLeader(t *testing.T) {
	testChain(t, 2, func(t *testing.T, n *network, _, b *Store) {
		in := n.run(t, 1, "value", false)
		n.change(func() { n.dead, in.Holder = "leader", "" })
		fetches(t, b, in, fsm.ErrNoLeader)
	})
}

// TestSpares follows the copies of a chain, which stay until the next copied value.
func TestSpares(t *testing.T) {
	testChain(t, 5, func(t *testing.T, n *network, _, _ *Store) {
		n.run(t, 1, "1", true)
		n.run(t, 2, "22", false)
		n.settles(t, 1+2, 1, "after a copied value and its reader")
		n.change(func() { n.cut = [2]string{"a", "b"} })
		n.run(t, 3, "3333", true)
		n.settles(t, 4, 0, "while the next copy fails")
		n.change(func() { n.cut = [2]string{} })
		n.settles(t, 4, 4, "when it has succeeded")
		n.run(t, 4, "44", false)
		n.change(func() { n.dead = "a" })
		n.settles(t, 4+2, 4, "long after the maker has died")
		n.change(func() { n.dead = "" })
		n.run(t, 5, "", false)
		n.settles(t, 0, 0, "at the end")
	})
}

// TestMakeRoom checks that a full disk loses its spares and second copies, but no value that only it has for a reader.
func TestMakeRoom(t *testing.T) {
	testChain(t, 3, func(t *testing.T, n *network, a, b *Store) {
		makesRoom := func(s *Store, want int64) {
			t.Helper()
			if s.MakeRoom(1); s.Bytes() != want {
				t.Errorf("%s has %d bytes left, want %d", s.cfg.NodeID, s.Bytes(), want)
			}
		}
		n.run(t, 1, "1", true)
		n.settles(t, 1, 1, "while the value is wanted")
		makesRoom(a, 1)
		makesRoom(b, 0)
		n.run(t, 2, "22", false)
		n.settles(t, 1+2, 1, "when it is a spare")
		n.change(func() { n.dead = "b" })
		n.settles(t, 1+2, 1, "when it has no second copy")
		makesRoom(a, 2)
	})
}

// TestAnswerForOldNodes checks that without copied values the leader names no value that a task wants.
func TestAnswerForOldNodes(t *testing.T) {
	testChain(t, 3, func(t *testing.T, n *network, _, _ *Store) {
		n.run(t, 1, "1", false)
		n.run(t, 2, "22", false)
		answer, err := n.stores["leader"].handleUnwanted(t.Context(), "a", joinKeys([]fsm.Key{{1}, {2}}))
		if got := slices.DeleteFunc(splitKeys(answer), func(k fsm.Key) bool { return k == fsm.Key{} }); err != nil ||
			!slices.Equal(got, []fsm.Key{{1}}) {
			t.Errorf("got %v, %v; want only the first value", got, err)
		}
	})
}
