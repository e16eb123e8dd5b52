package executor

import (
	"fmt"
	"strconv"
	"strings"
	"testing"
	"time"

	"pytasks/node/test/harness"
)

// TestSickNode lets one of three nodes fail a pool's function and a command of exec.
func TestSickNode(t *testing.T) {
	t.Parallel()
	harness.SkipIfShort(t)
	harness.NeedPython(t)
	nodes := harness.StartCluster(t, 3, "--slots", "2")
	nodes.WaitAllRunTasks()
	followers := nodes.Without(nodes.Leader())
	sick, other := followers[0].Name, followers[1]

	run(t, program(t, "python3", nodes, "sick.py", sick))

	command := fmt.Sprintf(`test "$PYTASKS_NODE" != %s || { echo no disk >&2; exit 3; }; sleep 0.1; echo {}`, sick)
	args := []string{"exec", "--retries", "2", command, ":::"}
	for n := range 80 {
		args = append(args, strconv.Itoa(n))
	}
	other.CLI(args...)

	harness.Eventually(t, 30*time.Second, "status names the node", func() error {
		var view struct {
			Nodes []struct{ Sick []struct{ Type string } }
		}
		if err := other.GetJSON("/nodes", &view); err != nil {
			return err
		}
		if got := fmt.Sprint(view); !strings.Contains(got, "exec.call.") || !strings.Contains(got, "sick.call.") {
			return fmt.Errorf("got %s, want the command and the function", got)
		}
		return nil
	})
	if log := nodes.Leader().Log(); !strings.Contains(log, "node is sick") {
		t.Errorf("the leader's log does not name the sick node: %s", log)
	}
	if out := other.CLI("cluster", "status"); !strings.Contains(out, "! Node "+sick+" has failed ") {
		t.Errorf("got the status %s, want a warning about %s", out, sick)
	}
	if out := other.CLI("task", "failures", "--node", sick, "--json"); !strings.Contains(out, "no route to the database") ||
		!strings.Contains(strings.ReplaceAll(out, " ", ""), `"node":"`+sick+`"`) {
		t.Errorf("got the failures %s, want the pool's error, all on %s", out, sick)
	}
}
