package deploy

import (
	"fmt"
	"net/http"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	dto "github.com/prometheus/client_model/go"
	"go.yaml.in/yaml/v3"

	"pytasks/cluster/secret"
	"pytasks/node/test/harness"
)

// rule is an alert of deploy/alerts.yml, or a recording rule, whose Alert is empty.
type rule struct {
	Alert, Expr string
	Labels      struct{ Severity string }
}

func alertRules(t *testing.T) (all []rule) {
	t.Helper()
	var file struct{ Groups []struct{ Rules []rule } }
	if err := yaml.Unmarshal([]byte(deployFile(t, "alerts.yml")), &file); err != nil {
		t.Fatal(err)
	}
	for _, g := range file.Groups {
		all = append(all, g.Rules...)
	}
	return all
}

// TestAlerts checks that docs/operate/monitoring.md lists every alert with its severity, and that each
// fires in a case of alerts_test.yml. TestMetrics lets promtool run these cases.
func TestAlerts(t *testing.T) {
	var alerts, page []string
	firing := firingInCases(t)
	for _, r := range alertRules(t) {
		if r.Alert == "" {
			continue
		}
		alerts = append(alerts, r.Alert+" "+r.Labels.Severity)
		if !firing[r.Alert] {
			t.Errorf("alerts_test.yml has no case in which %s fires", r.Alert)
		}
	}
	rows := regexp.MustCompile(`(?m)^\| (Pytasks\w+) \| (\w+) \|`)
	for _, m := range rows.FindAllStringSubmatch(readPage(t, "docs/operate/monitoring.md"), -1) {
		page = append(page, m[1]+" "+m[2])
	}
	slices.Sort(alerts)
	slices.Sort(page)
	if len(alerts) < 10 || !slices.Equal(alerts, page) {
		t.Errorf("alerts.yml has\n%s\nand monitoring.md\n%s", strings.Join(alerts, "\n"), strings.Join(page, "\n"))
	}
}

// firingInCases returns the alerts that alerts_test.yml expects to fire.
func firingInCases(t *testing.T) map[string]bool {
	t.Helper()
	var file struct {
		Tests []struct {
			Alerts []struct {
				Alertname string
				Want      []any `yaml:"exp_alerts"`
			} `yaml:"alert_rule_test"`
			Queries []struct {
				Expr string
				Want []any `yaml:"exp_samples"`
			} `yaml:"promql_expr_test"`
		}
	}
	if err := yaml.Unmarshal([]byte(deployFile(t, "alerts_test.yml")), &file); err != nil {
		t.Fatal(err)
	}
	firing := map[string]bool{}
	query := regexp.MustCompile(`^(?:sum by \(\w+\) \()?ALERTS\{alertname="(\w+)", alertstate="firing"[^}]*\}\)?$`)
	for _, test := range file.Tests {
		for _, c := range test.Alerts {
			firing[c.Alertname] = firing[c.Alertname] || len(c.Want) > 0
		}
		for _, c := range test.Queries {
			if m := query.FindStringSubmatch(c.Expr); m != nil && len(c.Want) > 0 {
				firing[m[1]] = true
			}
		}
	}
	return firing
}

// selector is a set of series that an alert reads: a metric, and one value for some of its labels.
type selector struct {
	name   string
	labels map[string]string
}

// alertSelectors returns what the rules read from nodes. A matcher such as =~"a|b" gives a selector for each value.
func alertSelectors(t *testing.T) (all []selector) {
	t.Helper()
	metric := regexp.MustCompile(`\b(pytasks_\w+)(?:\{([^}]*)\})?`)
	matcher := regexp.MustCompile(`^(\w+)=~?"([\w|]+)"$`)
	for _, r := range alertRules(t) {
		for _, m := range metric.FindAllStringSubmatch(r.Expr, -1) {
			name := strings.TrimSuffix(m[1], "_bucket")
			if m[2] == "" {
				all = append(all, selector{name, map[string]string{}})
				continue
			}
			label := matcher.FindStringSubmatch(m[2])
			if label == nil {
				t.Fatalf("teach this test to read %s", m[0])
			}
			for value := range strings.SplitSeq(label[2], "|") {
				all = append(all, selector{name, map[string]string{label[1]: value}})
			}
		}
	}
	// The recording rule passes this label on.
	return append(all, selector{"pytasks_tasks_finished_total", map[string]string{"status": "FAILURE"}})
}

// find returns the series of a selector. If they have a task type, it returns only those of taskType.
func (s selector) find(shown map[string]*dto.MetricFamily, taskType string) []*dto.Metric {
	return slices.DeleteFunc(slices.Clone(shown[s.name].GetMetric()), func(m *dto.Metric) bool {
		matches := 0
		for _, l := range m.Label {
			if l.GetName() == "type" && l.GetValue() != taskType {
				return true
			}
			if s.labels[l.GetName()] == l.GetValue() {
				matches++
			}
		}
		return matches < len(s.labels)
	})
}

// TestAlertSeries checks that the series which the alerts read exist before anything has happened.
// Every node needs the counters and histograms, because Prometheus sees only their increases. A gauge
// is right from its first sample, so it may exist on the leader alone.
func TestAlertSeries(t *testing.T) {
	harness.SkipIfShort(t)
	harness.NeedPython(t)
	ps := harness.StartCluster(t, 3, "--backup-every", "1h")
	scrape := func(p *harness.Process) map[string]*dto.MetricFamily {
		return families(t, string(p.Request(http.StatusOK, http.MethodGet, "/metrics", "").Body))
	}
	check := func(when, taskType string) {
		t.Helper()
		harness.Eventually(t, 20*time.Second, "the series exist "+when, func() error {
			leader := ps.Leader()
			ofLeader := scrape(leader)
			for _, p := range ps.Running() {
				shown := scrape(p)
				for _, s := range alertSelectors(t) {
					isGauge := ofLeader[s.name] != nil && ofLeader[s.name].GetType() == dto.MetricType_GAUGE
					if s.name == sickMetric || isGauge && p != leader {
						continue
					}
					found := s.find(shown, taskType)
					if len(found) == 0 {
						return fmt.Errorf("%s lacks %v", p.Name, s)
					}
					for _, m := range found {
						if counted := m.Counter.GetValue() > 0 || m.Histogram.GetSampleCount() > 0; counted &&
							s.name != "pytasks_raft_elections_won_total" {
							return fmt.Errorf("%s has %s %v, want 0", p.Name, s.name, m)
						}
					}
				}
			}
			return nil
		})
	}
	check("in a new cluster", "test.main.add")
	ps[0].CLI("pack", "install", harness.WriteFolder(t, "shop", "main.py", shopTasks))
	check("after an installation", "shop.main.charge")
	old := ps.Leader()
	old.Stop()
	check("after an election", "shop.main.charge")
	old.Start()
	old.WaitReady()
	check("after a restart", "shop.main.charge")

	ps[0].CLI("pack", "rm", "shop")
	harness.Eventually(t, 20*time.Second, "the series of a removed pack are gone", func() error {
		for _, p := range ps {
			if left := (selector{name: "pytasks_tasks_finished_total"}).find(scrape(p), "shop.main.charge"); len(left) > 0 {
				return fmt.Errorf("%s has %v", p.Name, left)
			}
		}
		return nil
	})
}

// The functions below cause faults for testPrometheus, and wait for their alerts. Two alerts fire only in
// alerts_test.yml: PytasksVersionsDiffer needs a second program, and PytasksBlobsFail a broken network.

const shopTasks = `import os, time
from pytasks import task

@task
def charge() -> None:
    raise ValueError("declined")

@task
def refund() -> None:
    raise ValueError("declined")

@task
def ship() -> None:
    if os.environ["PYTASKS_NODE"] == "n2":
        raise ConnectionError("no route to the warehouse")
    time.sleep(0.2)
`

// submitMany queues n tasks of a type at once.
func submitMany(p *harness.Process, taskType string, n int) {
	p.T.Helper()
	tasks := harness.Repeat(fmt.Sprintf(`{"type":%q,"args":{}}`, taskType), n)
	p.Request(http.StatusOK, http.MethodPost, "/tasks/batch", `{"tasks":[`+strings.Join(tasks, ",")+`]}`)
}

// fillQueue takes all six slots, so that further tasks wait.
func fillQueue(_ *testing.T, ps harness.Cluster, p *prom) {
	ids := ps.SubmitAll(harness.Repeat(harness.SleepTask(time.Minute), 6), 1)
	p.waitValue("sum(pytasks_node_slots_busy)", "6")
	ps.SubmitAll(harness.Repeat(harness.SleepTask(0), 6), 1)
	ids = append(ids, ps[0].Submit(harness.SleepTask(0, `"where":{"zone":"moon"}`)))
	p.waitFiring("PytasksTasksWait", "PytasksTasksNeedNode")
	for _, id := range ids {
		ps[1].Request(http.StatusOK, http.MethodPost, "/task/"+id+"/cancel", "")
	}
	p.waitValue("max(pytasks_tasks_oldest_waiting_seconds)", "0")
	p.waitFiring("PytasksQueueSlow")
}

// failFirstTasks lets all tasks of a type fail at once: without time for a scrape after the installation,
// on a new leader, and in a script.
func failFirstTasks(t *testing.T, ps harness.Cluster, p *prom) {
	harness.NeedPython(t)
	ps[0].CLI("pack", "install", harness.WriteFolder(t, "shop", "main.py", shopTasks))
	submitMany(ps[0], "shop.main.charge", 6)
	p.waitFiring(`PytasksTasksFail, type="shop.main.charge"`)

	for range 5 {
		harness.Eventually(t, time.Minute, "the leader steps down", func() error {
			_, err := ps.Leader().TryCLI("cluster", "stepdown")
			return err
		})
	}
	submitMany(ps.Leader(), "shop.main.refund", 6)
	script := filepath.Join(harness.WriteFolder(t, "scripts", "once.py", shopTasks+`
if __name__ == "__main__":
    for call in [charge.submit() for _ in range(6)]:
        call.exception()
`), "once.py")
	harness.RunScript(t, ps[0].Program, "python3 "+script, "PYTHONPATH="+ps[0].InstallClient(), "PYTASKS_ADDR="+ps[0].URL,
		"PYTASKS_TOKEN="+ps[0].Token)
	p.waitFiring(`PytasksTasksFail, type="shop.main.refund"`, `PytasksTasksFail, type="once.main.charge"`,
		"PytasksLeaderChangesOften")
}

// makeNodeSick runs tasks that fail only on n2.
func makeNodeSick(t *testing.T, ps harness.Cluster, p *prom) {
	harness.NeedPython(t)
	ps[0].CLI("pack", "install", harness.WriteFolder(t, "depot", "main.py", shopTasks))
	ps.WaitPackReady("depot", len(ps))
	submitMany(ps[0], "depot.main.ship", 40)
	p.waitFiring(`PytasksNodeSick, node="n2", type="depot.main.ship", error="ConnectionError"`)
	p.waitValue(`count(ALERTS{alertname="PytasksNodeSick", node!="n2"}) or vector(0)`, "0")
}

// removeScheduledPack removes a pack that a schedule still calls.
func removeScheduledPack(t *testing.T, ps harness.Cluster, p *prom) {
	harness.NeedPython(t)
	ps[0].CLI("pack", "install", harness.WriteFolder(t, "closed", "main.py", shopTasks))
	ps[0].CLI("schedule", "set", "tick", "@every 1s", "closed.main.charge")
	ps[0].CLI("pack", "rm", "--force", "closed")
	p.waitFiring("PytasksSchedulesFail")
}

// letStrangersTry starts a node with the wrong secret, and logs in with a wrong password.
func letStrangersTry(t *testing.T, ps harness.Cluster, p *prom) {
	join := strings.Repeat(","+ps[0].GossipAddr+","+ps[1].GossipAddr+","+ps[2].GossipAddr, 4)[1:]
	harness.NewProcess(t, "stranger", "--join", join, "--secret-file", harness.WriteSecretFile(t, secret.New())).Start()
	for range 110 {
		harness.Eventually(t, time.Minute, "the login is refused", func() error { // not for lack of a leader
			a, err := ps[0].Send(http.MethodPost, "/token", `{"user":"mallory","password":"guess"}`)
			if err == nil && a.Status != http.StatusUnauthorized && a.Status != http.StatusTooManyRequests {
				err = fmt.Errorf("got %v", a)
			}
			return err
		})
	}
	p.waitFiring("PytasksLogInsGuessed", "PytasksStrangers")
}

// breakMachine starts a node again without Python, a folder for backups, or enough disk space.
func breakMachine(t *testing.T, ps harness.Cluster, p *prom) {
	harness.NeedPython(t)
	broken, backups := ps[2], filepath.Join(t.TempDir(), "backups")
	var disk syscall.Statfs_t
	if err := syscall.Statfs(broken.Dir, &disk); err != nil {
		t.Fatal(err)
	}
	floor := 4 * disk.Bavail * uint64(disk.Bsize) // with much more, the node would not start
	broken.Stop()
	broken.Flags = append(broken.Flags, "--min-free-disk", fmt.Sprint(floor), "--backup-every", "2s", "--backup-dir", backups,
		"--python", filepath.Join(backups, "python3"))
	broken.Start()
	harness.Eventually(t, time.Minute, "the node has made its folder for backups", func() error { return os.Remove(backups) })
	harness.Eventually(t, time.Minute, "the cluster refuses a task", func() error {
		a, err := ps[0].Send(http.MethodPost, "/task", harness.SleepTask(0))
		if err == nil && a.Status == http.StatusOK {
			err = fmt.Errorf("got %v", a)
		}
		return err
	})
	at := fmt.Sprintf(", instance=%q", strings.TrimPrefix(broken.URL, "http://"))
	p.waitFiring("PytasksDiskShort"+at, "PytasksDiskFillsUp"+at, "PytasksBackupsFail"+at, "PytasksPackNotReady"+at,
		"PytasksTasksRefused")
}

// loseNodes kills one node after the other.
func loseNodes(_ *testing.T, ps harness.Cluster, p *prom) {
	ps[2].Kill()
	p.waitFiring(fmt.Sprintf("PytasksNodeDown, instance=%q", strings.TrimPrefix(ps[2].URL, "http://")),
		"PytasksQuorumAtRisk", "PytasksNodeLost")
	p.waitValue(`count(ALERTS{alertname="PytasksNoLeader", alertstate="firing"}) or vector(0)`, "0")
	leader := ps.Leader()
	leader.Kill()
	p.waitFiring("PytasksNoLeader", "PytasksNodeLags")
	ps.Running()[0].Kill()
	p.waitFiring("PytasksNotSeen")
}
