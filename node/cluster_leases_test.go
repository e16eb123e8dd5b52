package node

import (
	"log/slog"
	"testing"
	"time"

	"github.com/hashicorp/raft"

	"pytasks/fsm"
)

// TestRemovalRespectsLeases: a node that does not answer cannot be removed while its attempts may run on.
func TestRemovalRespectsLeases(t *testing.T) {
	state, err := fsm.Open(fsm.Config{Dir: t.TempDir(), Logger: slog.New(slog.DiscardHandler)})
	if err != nil {
		t.Fatal(err)
	}
	defer func() { _ = state.Close() }()
	state.FSM().Apply(&raft.Log{Index: 1, Data: fsm.LevelRaiseEntry(fsm.Level3)})
	for i, id := range []string{"short", "long"} {
		task := &fsm.NewTask{
			Key: fsm.NewKey(time.Now()).Bytes(), Type: "p.f", LostAfterMs: int64(i) * 300_000,
			NodeBoot: &fsm.NodeBoot{Node: uint32(i + 1), Boot: 1},
		}
		data, err := fsm.EncodeEntry(&fsm.Entry{NowMs: 1, Commands: []*fsm.Command{
			{Kind: &fsm.Command_NodeUp{NodeUp: &fsm.NodeUp{Id: id, Name: id, Boot: 1, Slots: 1}}},
			{Kind: &fsm.Command_Submit{Submit: &fsm.Submit{Tasks: []*fsm.NewTask{task}}}},
		}})
		if err != nil {
			t.Fatal(err)
		}
		state.FSM().Apply(&raft.Log{Index: uint64(i + 2), Data: data})
	}
	for id, want := range map[string]bool{"short": false, "long": true, "unknown": false} {
		if err := (&clusterAPI{state: state}).refuseLeased(id); (err != nil) != want {
			t.Errorf("node %s: got %v, want an error: %v", id, err, want)
		}
	}
}
