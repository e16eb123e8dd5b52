package upgrade

import (
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"testing"
	"time"

	"pytasks/node/test/harness"
)

// TestUpgradeKeepsLongTasks follows docs/operate/upgrades.md. When a node's turn comes, it has a task without
// checkpoints that outlasts --drain-timeout. So has the next node. All end in their first attempt.
func TestUpgradeKeepsLongTasks(t *testing.T) {
	harness.SkipIfShort(t)
	t.Parallel()
	page, err := os.ReadFile(filepath.Join(harness.Repository(t), "docs/operate/upgrades.md"))
	must(t, err)
	steps := regexp.MustCompile(`(?s)run by TestUpgradeKeepsLongTasks -->\n\n(.*?)\n +# [^\n]*\n(.*?)\n\n`).FindSubmatch(page)
	if steps == nil {
		t.Fatal("the page has no commands around a comment that replaces the node")
	}
	forEach(t, withAllChecks(stableReleases()), func(t *testing.T, r release) {
		ps := startProgram(t, r.program(t), "--drain-timeout", "100ms", "--cpus", "2")
		token := ps[0].Login("admin", adminPassword(ps))
		run := func(p *harness.Process, script string) {
			harness.RunScript(t, p.Program, script, "PYTASKS_ADDR="+p.URL, "PYTASKS_TOKEN="+token, "node="+p.Name)
		}
		for _, p := range ps {
			run(p, `pytasks node label "$node" "is=$node"`)
		}
		var ids []string
		for i, p := range ps {
			for n, length := range []time.Duration{2 * time.Second, 6 * time.Second} {
				id := p.Submit(harness.SleepTask(length, fmt.Sprintf(`"where":{"is":%q}`, ps[(i+n)%3].Name)))
				ids = append(ids, p.WaitStarted(id).ID)
			}
			run(p, string(steps[1]))
			p.Stop()
			p.Program = harness.Program(t)
			p.Start()
			p.WaitReady()
			run(p, string(steps[2]))
		}
		for _, id := range ids {
			if task := ps[0].WaitSucceeded(id, time.Minute); task.Attempt != 1 {
				t.Errorf("task %s ended in attempt %d, want 1: %+v", id, task.Attempt, task.Attempts)
			}
		}
	})
}
