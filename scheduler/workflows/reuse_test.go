package workflows

import (
	"errors"
	"strings"
	"testing"
	"time"

	"pytasks/fsm"
)

// TestRerunAfterPurge: a purge can come between the API's check and the rerun. The step must fail then, instead of
// repeating a part that has succeeded.
func TestRerunAfterPurge(t *testing.T) {
	runs := map[string]int{}
	c := newCluster(t, func(t *fsm.Task) (string, error) {
		if runs[string(t.Args)]++; string(t.Args) == `{"n":3}` {
			return "", errors.New("no")
		}
		return "1", nil
	})
	key := c.start(step{name: "a", each: "[1,2,3]", args: `{"n":{"$item":""}}`})
	c.finish(key)
	c.apply(&fsm.Command{Kind: &fsm.Command_Purge{Purge: &fsm.Purge{Limit: 1}}})
	again := fsm.NewKeyRange(time.Now()).At(1)
	c.apply(&fsm.Command{Kind: &fsm.Command_WorkflowRerun{WorkflowRerun: &fsm.WorkflowRerun{
		Key: key[:], Steps: []*fsm.RerunStep{{Key: again[:], OnlyFailed: true}},
	}}})
	a := c.task(c.finish(key), "a")
	if a.Status != fsm.Status_FAILURE || !strings.Contains(a.Error.Message, "no longer kept") || runs[`{"n":1}`] != 1 {
		t.Errorf("the step ended as %v after the runs %v", a, runs)
	}
}
