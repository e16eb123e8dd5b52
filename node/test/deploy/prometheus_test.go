package deploy

import (
	"encoding/json"
	"errors"
	"fmt"
	"net/url"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"sync"
	"testing"
	"time"

	"pytasks/node/test/harness"
	"pytasks/node/test/ports"
)

// prom is a Prometheus server that monitors a cluster.
type prom struct {
	t   *testing.T
	url string
}

// deployFile returns a file of deploy/. replace is pairs of a regular expression, which must match,
// and its replacement.
func deployFile(t *testing.T, name string, replace ...string) string {
	t.Helper()
	text, err := os.ReadFile(filepath.Join("../../..", "deploy", name))
	if err != nil {
		t.Fatal(err)
	}
	out := string(text)
	for i := 0; i < len(replace); i += 2 {
		part := regexp.MustCompile(replace[i])
		if !part.MatchString(out) {
			t.Fatalf("%s has no %s", name, part)
		}
		out = part.ReplaceAllString(out, replace[i+1])
	}
	return out
}

// startPrometheus starts Prometheus with the files of deploy/, but with shorter intervals and
// delays, and the addresses of these nodes.
func startPrometheus(t *testing.T, ps harness.Cluster, password string) *prom {
	t.Helper()
	dir := t.TempDir()
	var targets []string
	for _, p := range ps {
		targets = append(targets, strings.TrimPrefix(p.URL, "http://"))
	}
	secret := filepath.Join(dir, "password")
	for path, text := range map[string]string{
		"password": password + "\n",
		"prometheus.yml": deployFile(t, "prometheus.yml", "/run/secrets/prometheus_password", secret,
			"(?s)    dns_sd_configs:.*?refresh_interval: 15s\n", "    static_configs:\n      - targets: ["+strings.Join(targets, ", ")+"]\n",
			"_interval: 15s", "_interval: 500ms"),
		"alerts.yml": deployFile(t, "alerts.yml", `for: \w+`, "for: 1s", `sick_types\[1m\]`, "sick_types[2s]",
			`(oldest_waiting_seconds\)|wait_seconds_bucket.*|last_contact_seconds) > \d+`, "$1 > 2"),
	} {
		if err := os.WriteFile(filepath.Join(dir, path), []byte(text), 0o600); err != nil {
			t.Fatal(err)
		}
	}
	addr := ports.Free(t, 1)[0]
	serve(t, addr, filepath.Join(dir, "log"), exec.Command(harness.NeedProgram(t, "prometheus", "usr/bin/prometheus"),
		"--config.file", filepath.Join(dir, "prometheus.yml"), "--storage.tsdb.path", filepath.Join(dir, "data"),
		"--web.listen-address", addr))
	return &prom{t, "http://" + addr}
}

// get decodes a response of Prometheus' API.
func (p *prom) get(path string, into any) error {
	resp, err := harness.HTTPClient.Get(p.url + path)
	if err != nil {
		return err
	}
	defer resp.Body.Close()
	var a struct {
		Status, Error string
		Data          json.RawMessage
	}
	if err := json.NewDecoder(resp.Body).Decode(&a); err != nil {
		return fmt.Errorf("%s: %w", path, err)
	}
	if a.Status != "success" {
		return fmt.Errorf("%s: %s", path, a.Error)
	}
	return json.Unmarshal(a.Data, into)
}

// series is one result of a query.
type series struct {
	Metric map[string]string
	Value  [2]any // time, value as a string
}

func (s series) value() string { return fmt.Sprint(s.Value[1]) }

func (p *prom) query(expr string) (out []series, err error) {
	var data struct{ Result []series }
	err = p.get("/api/v1/query?query="+url.QueryEscape(expr), &data)
	return data.Result, err
}

// waitValue waits until a query returns the single value want.
func (p *prom) waitValue(expr, want string) {
	p.t.Helper()
	harness.Eventually(p.t, 30*time.Second, expr+" is "+want, func() error {
		got, err := p.query(expr)
		if err == nil && (len(got) != 1 || got[0].value() != want) {
			err = fmt.Errorf("got %v", got)
		}
		return err
	})
}

// waitFiring waits until alerts fire. Each is a name, and optionally a comma and matchers for its labels.
func (p *prom) waitFiring(alerts ...string) {
	p.t.Helper()
	for _, alert := range alerts {
		name, labels, _ := strings.Cut(alert, ",")
		p.waitValue(fmt.Sprintf(`count(ALERTS{alertstate="firing", alertname=%q, %s}) > bool 0`, name, labels), "1")
	}
}

// testPrometheus monitors a cluster with a real Prometheus and the files of deploy/, and then breaks
// the cluster.
func testPrometheus(t *testing.T, ps harness.Cluster, password string) {
	bin := filepath.Dir(harness.NeedProgram(t, "prometheus", "usr/bin/promtool"))
	ps.ReportTo(t)
	var page sync.WaitGroup
	defer page.Wait()
	page.Go(func() { testMonitoringPage(t, bin, ps[0]) })
	p := startPrometheus(t, ps, password)
	p.waitValue(`count(up{job="pytasks"} == 1)`, "3")
	p.waitValue("max(pytasks_cluster_voters_alive)", "3")
	p.waitValue("sum(pytasks_raft_leader)", "1")

	before, err := p.query("sum(pytasks_tasks)")
	if err != nil || len(before) != 1 {
		t.Fatalf("the tasks: %v, %v", before, err)
	}
	const more = 12
	for i := range more {
		ps[i%3].CheckResult("test.main.add", `{"x":1,"y":2}`, "3")
	}
	p.waitValue(fmt.Sprintf("sum(pytasks_tasks) - %s", before[0].value()), fmt.Sprint(more))
	for _, name := range []string{"pytasks_tasks", "pytasks_tasks_oldest_waiting_seconds",
		"pytasks_tasks_unfinished_bytes"} {
		p.waitValue(fmt.Sprintf("count(count by (instance) (%s))", name), "1") // only one node reports these, so that a sum over all nodes is right
	}
	p.waitValue(`sum(rate(pytasks_tasks_enqueued_total[1m])) > bool 0`, "1")

	p.checkRules()
	// Alerts fire after 1 s here, so a busy machine may cause some for a moment. Other tests fill the disk.
	p.waitValue(`count(ALERTS{alertstate="firing", alertname!="PytasksDiskFillsUp"}) or vector(0)`, "0")
	p.checkDashboard()

	token := ps[0].Login("admin", ps.AdminPassword())
	for _, node := range ps {
		node.Token = token
	}
	for _, fault := range []struct {
		name  string
		cause func(*testing.T, harness.Cluster, *prom)
	}{
		{"full queue", fillQueue}, {"first failures", failFirstTasks}, {"sick node", makeNodeSick},
		{"removed pack", removeScheduledPack}, {"strangers", letStrangersTry}, {"broken machine", breakMachine},
		{"lost nodes", loseNodes},
	} {
		t.Run(fault.name, func(t *testing.T) {
			ps.ReportTo(t)
			fault.cause(t, ps, &prom{t, p.url})
		})
	}
}

// testMonitoringPage runs the commands of docs/operate/monitoring.md. It creates a different user,
// because the one of the page exists already.
func testMonitoringPage(t *testing.T, bin string, p *harness.Process) {
	script := strings.Join(commandsOf(t, "docs/operate/monitoring.md", "Set up Prometheus"), "\n")
	script = strings.ReplaceAll(script, "user add "+scraper, "user add another") + "\ntest -s prometheus.password\n"
	harness.CheckContains(t, script, "pytasks user add", "promtool check config", "promtool test rules")
	dir := t.TempDir()
	if err := os.CopyFS(dir, os.DirFS("../../../deploy")); err != nil {
		t.Error(err)
		return
	}
	cmd := exec.CommandContext(t.Context(), "bash", "-eux")
	cmd.Dir, cmd.Stdin = dir, strings.NewReader(script)
	cmd.Env = append(os.Environ(), "PATH="+bin+":"+filepath.Dir(p.Program)+":"+os.Getenv("PATH"), "PYTASKS_ADDR="+p.URL)
	if out, err := cmd.CombinedOutput(); err != nil {
		t.Errorf("%v\n%s", err, out)
	}
}

// checkRules waits until every alert has been evaluated without an error.
func (p *prom) checkRules() {
	p.t.Helper()
	want := len(alertRules(p.t))
	harness.Eventually(p.t, 10*time.Second, "the rules are evaluated", func() error {
		var data struct {
			Groups []struct {
				Rules []struct{ Name, Health, LastError string }
			}
		}
		if err := p.get("/api/v1/rules", &data); err != nil {
			return err
		}
		n := 0
		for _, g := range data.Groups {
			for _, r := range g.Rules {
				if n++; r.Health != "ok" {
					return fmt.Errorf("%s is %s: %s", r.Name, r.Health, r.LastError)
				}
			}
		}
		if n != want {
			return fmt.Errorf("there are %d, want %d", n, want)
		}
		return nil
	})
}

// checkDashboard runs the queries of the dashboard. Each panel must show something, although single
// queries may return nothing as long as nothing has gone wrong.
func (p *prom) checkDashboard() {
	p.t.Helper()
	variables := strings.NewReplacer("$__rate_interval", "1m", "$job", "pytasks", "$instance", ".*")
	for _, panel := range dashboard(p.t) {
		// A scrape that takes too long leaves a gap until the next one.
		harness.Eventually(p.t, 30*time.Second, "the panel "+panel.Title+" has data", func() error {
			some := false
			for _, target := range panel.Targets {
				got, err := p.query(variables.Replace(target.Expr))
				if err != nil {
					return err
				}
				some = some || len(got) > 0
			}
			if !some && panel.Type != "row" && (panel.Title != "Workers" || hasPython()) {
				return errors.New("it shows nothing")
			}
			return nil
		})
	}
}
