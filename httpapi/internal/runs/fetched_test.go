package runs_test

import (
	"testing"
	"time"

	"pytasks/fsm"
	"pytasks/httpapi/wire"
)

func TestFetchedNamesItsProgram(t *testing.T) {
	c := newCluster(t)
	c.must(&fsm.Command{Kind: &fsm.Command_LevelRaise{LevelRaise: &fsm.LevelRaise{Level: fsm.Level6}}})
	var ids []string
	for range 2 {
		key := fsm.NewKey(time.Now())
		program := &fsm.NewTask{Key: key[:], Type: "p.f", Args: []byte(`{}`), Run: "r", Program: true}
		c.must(&fsm.Command{
			Actor: &fsm.Actor{User: "ann"}, Kind: &fsm.Command_Submit{Submit: &fsm.Submit{Tasks: []*fsm.NewTask{program}}},
		})
		c.must(&fsm.Command{Kind: &fsm.Command_Cancel{Cancel: &fsm.Cancel{Id: key.String()}}})
		ids = append(ids, key.String())
	}
	for i, id := range ids {
		got := ask[wire.Run](c.ann, "PUT /runs/r", `{"fetched":true,"program":"`+id+`"}`).Fetched
		if want := i == 1; got != want {
			t.Errorf("after program %d: got fetched %t, want %t", i+1, got, want)
		}
	}
}
