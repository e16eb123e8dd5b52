package fsm

import (
	"os"
	"slices"
	"testing"

	"google.golang.org/protobuf/proto"
	"pgregory.net/rapid"

	"pytasks/fsm/internal/record"
)

// TestRepeatedCommands applies each command of a user twice. If a leader dies before it answers, the
// node sends the command to the next one, and the user must not get an error for something that has
// worked.
func TestRepeatedCommands(t *testing.T) {
	dir := fastDir(t)
	rapid.Check(t, func(rt *rapid.T) {
		folder, err := os.MkdirTemp(dir, "")
		if err != nil {
			rt.Fatal(err)
		}
		defer os.RemoveAll(folder)
		m, model := openMachine(rt, folder), newModel()
		defer m.Close()
		still(m.State)
		apply := func(c *Command) *Outcome {
			model.begin(m.index+1, m.clock)
			model.command(c)
			return m.do(c)[0]
		}
		apply(levelRaise(MaxLevel))
		for range 100 {
			m.clock += rapid.Int64Range(0, 100).Draw(rt, "ms")
			c := drawCommand(rt, model)
			again := proto.CloneOf(c)
			first := apply(c)
			runsSchedule := c.GetScheduleFire() != nil && c.GetScheduleFire().TickMs == 0
			if first.Code != Code_OK || record.Kinds[record.NumberOf(c)].Sender != record.ByUser && !runsSchedule {
				continue
			}
			second := apply(again)
			switch {
			case second.Code == Code_OK && slices.Equal(second.Ids, first.Ids):
			case second.Code == Code_NOT_FOUND && record.Kinds[record.NumberOf(c)].Removes: // Queue treats it as a success
			case second.Code == Code_FORBIDDEN && record.Kinds[record.NumberOf(c)].Removes: // only what others have is left
			case second.Code == Code_FINISHED && second.Status == Status_REVOKED: // a cancelled task; the API does the same
			case second.Code == Code_ACTOR_REVOKED && c.GetSigningKeysPut() != nil: // no user can drop the key of their token
			default:
				rt.Fatalf("%v gave %v, and again %v", c, first, second)
			}
		}
	})
}
