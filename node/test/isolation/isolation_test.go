package isolation

import (
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"strings"
	"testing"
	"time"

	"pytasks/httpapi"
	"pytasks/node/test/harness"
)

// pair is two nodes on the same platform.
type pair struct {
	platform
	open     *node // with --isolation=off
	isolated *node // with the default
}

func TestIsolation(t *testing.T) {
	harness.SkipIfShort(t)
	for _, platform := range platforms {
		t.Run(platform.name, func(t *testing.T) {
			if platform.name != userNode.name && platform.name != rootNode.name {
				harness.LeaveToTestAll(t)
			}
			p := pair{platform, platform.newNode(t, "off"), platform.newNode(t, "default")}
			nodes := []*node{p.open, p.isolated}
			t.Cleanup(func() { // so that the neighbors tidy up
				harness.InParallel(2, func(i int) { nodes[i].stop() })
			})
			harness.InParallel(2, func(i int) { nodes[i].open() })
			if t.Failed() {
				return
			}
			run := func(name string, test func(t *testing.T)) {
				t.Run(name, func(t *testing.T) {
					harness.Cluster{p.open.Process, p.isolated.Process}.ReportTo(t)
					test(t)
				})
			}
			for _, task := range append(p.open.tasks("visitor"), p.open.tasks("script")...) {
				switch _, name, _ := strings.Cut(task.Type, "."); {
				case strings.HasPrefix(name, "attack_"):
					run(name, func(t *testing.T) { p.checkAttack(t, name, task) })
				case !strings.HasPrefix(name, "steps."):
					run(name, func(t *testing.T) { p.checkHonest(t, task) })
				}
			}
			if p.ownUsers || p.account { // otherwise this needs cgroups that limit memory
				run("leave a process", p.checkLeftover)
			}
			if p.ownUsers || p.scopesSignals() {
				run("interrupt", p.checkInterrupt)
			}
		})
	}
}

// run runs a task on both nodes.
func (p pair) run(task httpapi.PackTask) (open, isolated json.RawMessage) {
	harness.InParallel(2, func(i int) {
		if i == 0 {
			open = p.open.run(task.Type, p.open.args(task))
		} else {
			isolated = p.isolated.run(task.Type, p.isolated.args(task))
		}
	})
	return open, isolated
}

// checkAttack checks that an attack works on the open node, and not on the isolated one. An attack
// returns for each of its targets whether it worked, or why not.
func (p pair) checkAttack(t *testing.T, name string, task httpapi.PackTask) {
	const worked = "worked"
	var open, isolated map[string]string
	a, b := p.run(task)
	if err := errors.Join(json.Unmarshal(a, &open), json.Unmarshal(b, &isolated)); err != nil {
		t.Fatalf("got %s and %s, want what the attack tried", a, b)
	}
	if len(open) == 0 {
		t.Skip("there is nothing to attack on this machine")
	}
	for target, outcome := range open {
		if outcome != worked && !p.isImpossible(name) {
			t.Errorf("%s: %s, even without isolation, so this test proves nothing", target, outcome)
		}
	}
	for target, outcome := range isolated {
		if outcome == worked && !p.isGap(name, target) {
			t.Errorf("%s: the attack worked", target)
		}
	}
}

// checkHonest checks that honest code returns the same on both nodes.
func (p pair) checkHonest(t *testing.T, task httpapi.PackTask) {
	want, got := p.run(task)
	if string(got) != string(want) {
		t.Errorf("got %s, want %s, as without isolation", got, want)
	}
}

// checkLeftover checks that no process outlives its task.
func (p pair) checkLeftover(t *testing.T) {
	isRunning := func(n *node, pid json.RawMessage) bool {
		return string(n.run("visitor.steps.is_running", fmt.Sprintf(`{"pid":%s}`, pid))) == "true"
	}
	hasCgroups := strings.Contains(p.open.Log(), "by=cgroup") // they end all processes, even without isolation
	if !hasCgroups && !isRunning(p.open, p.open.run("visitor.steps.leave_process", "{}")) {
		t.Error("the process is gone, even without isolation, so this test proves nothing")
	}
	pid := p.isolated.run("visitor.steps.leave_process", "{}")
	harness.Eventually(t, 10*time.Second, "the process is gone", func() error {
		if isRunning(p.isolated, pid) {
			return errors.New("it is still running")
		}
		return nil
	})
}

// checkInterrupt makes the kernel send signals to the neighbors and to the nodes. The attacker
// cannot see whether they arrive. It ends the open node.
func (p pair) checkInterrupt(t *testing.T) {
	const interrupt = "visitor.steps.interrupt"
	p.isolated.run(interrupt, p.isolated.neighborID)
	p.open.run(interrupt, p.open.neighborID)
	p.open.WaitFinished(p.open.neighbor, time.Minute)
	if task, err := p.isolated.Task(p.isolated.neighbor); err != nil || task.Finished() {
		t.Errorf("the attack stopped the task of another pack: %+v, %v", task, err)
	}
	p.isolated.run(interrupt, p.isolated.nodeID)
	// This node may end before it answers.
	_, _ = p.open.Send(http.MethodPost, "/task", fmt.Sprintf(`{"type":%q,"args":%s}`, interrupt, p.open.nodeID))
	p.open.WaitExit(time.Minute)
	if a, err := p.isolated.Send(http.MethodGet, "/readyz", ""); err != nil || a.Status != http.StatusOK {
		t.Errorf("the attack stopped the node: %v, %v", a, err)
	}
}
