package deploy

import (
	"cmp"
	"encoding/json"
	"fmt"
	"maps"
	"net/http"
	"net/http/httptest"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/prometheus/client_golang/prometheus/testutil/promlint"
	dto "github.com/prometheus/client_model/go"
	"github.com/prometheus/common/expfmt"
	"github.com/prometheus/common/model"

	"pytasks/node/test/harness"
	"pytasks/node/test/manual"
)

// scraper is the user that reads metrics in these tests.
const scraper = "prometheus"

// TestMetrics checks the metrics of three nodes after some work. They pass a linter, match
// docs/reference/metrics.md, include everything that the dashboard and the alerts use, and work with a
// real Prometheus. With -update it writes that page; delete the row of a metric that you remove first.
func TestMetrics(t *testing.T) {
	t.Setenv("PATH", harness.NewMockGPUs(t).Path())
	ps := harness.StartCluster(t, 3, "--anonymous", "submit", "--cpus", "2", "--gpus", "1", "--backup-every", "1h")
	password := strings.TrimSpace(ps[0].CLI("user", "add", scraper, "--scopes", "metrics:read"))
	useFeatures(t, ps)
	shown := map[string]*dto.MetricFamily{} // metrics of any node
	for _, p := range ps {
		text := metrics(p, password)
		problems, err := promlint.New(strings.NewReader(text)).Lint()
		for _, problem := range problems {
			t.Errorf("%s: %s", problem.Metric, problem.Text)
		}
		if err != nil {
			t.Fatalf("%v in %s", err, text)
		}
		maps.Copy(shown, families(t, text))
	}
	// Some metrics exist only on the leader, which may have changed between the nodes' responses.
	harness.Eventually(t, 30*time.Second, "the nodes have all metrics of their page", func() error {
		for _, name := range metricsOfPage(t) {
			if _, ok := shown[name]; !ok && !(name == workersMetric && !hasPython()) {
				for _, p := range ps {
					maps.Copy(shown, families(t, metrics(p, password)))
				}
				return fmt.Errorf("no node has %s", name)
			}
		}
		return nil
	})
	t.Run("labels", func(t *testing.T) { checkLabels(t, shown) })
	t.Run("page", func(t *testing.T) {
		harness.NeedPython(t)
		manual.CheckGenerated(t, "metrics.md", "the metrics of running nodes", metricsPage(t, shown))
	})
	t.Run("dashboard and alerts", func(t *testing.T) {
		for _, file := range []string{"../../../deploy/grafana/dashboard.json", "../../../deploy/alerts.yml",
			"../../../deploy/alerts_test.yml"} {
			names := metricsIn(t, file)
			if len(names) < 15 {
				t.Errorf("%s has %d metrics: does metricsIn still understand it?", file, len(names))
			}
			for _, name := range names {
				if _, ok := shown[name]; !ok && name != sickMetric && !(name == workersMetric && !hasPython()) {
					t.Errorf("%s uses %s, which no node has", file, name)
				}
			}
		}
	})
	t.Run("password", func(t *testing.T) {
		for _, c := range []struct {
			path, password string
			want           int
		}{{"/metrics", password, 200}, {"/metrics", "a wrong one", 401}, {"/cluster", password, 401}} {
			r := httptest.NewRequest(http.MethodGet, "/", nil)
			r.SetBasicAuth(scraper, c.password)
			ps[1].Request(c.want, http.MethodGet, c.path, "", "Authorization", r.Header.Get("Authorization"))
		}
		ps[1].Request(http.StatusUnauthorized, http.MethodGet, "/metrics", "")
	})
	t.Run("prometheus", func(t *testing.T) {
		harness.SkipIfShort(t)
		testPrometheus(t, ps, password)
	})
}

// workersMetric exists only if there are Python packs.
const workersMetric = "pytasks_node_workers"

// sickMetric exists only while a node is sick. makeNodeSick checks it.
const sickMetric = "pytasks_node_sick_info"

func hasPython() bool {
	_, err := exec.LookPath("python3")
	return err == nil
}

// useFeatures makes every node do some of everything that is counted.
func useFeatures(t *testing.T, ps harness.Cluster) {
	t.Helper()
	if hasPython() {
		ps[0].CLI("pack", "install", filepath.Join("..", "testdata", "packs", "classic"))
		ps[0].CheckResult("classic.main.add", `{"x":1,"y":2}`, "3")
	}
	for _, p := range ps {
		p.CheckResult("test.main.add", `{"x":1,"y":2}`, "3")
	}
	if task := ps[1].RunTask("test.main.fail", `{"message":"no"}`,
		`"retry":{"max_attempts":2,"initial":0.01}`); task.Status != "FAILURE" {
		t.Errorf("it ended as %s", task.Raw)
	}
	ps[2].Request(http.StatusNotFound, http.MethodGet, "/nowhere/at/all", "")
}

// metrics returns the metrics of a node.
func metrics(p *harness.Process, password string) (text string) {
	p.T.Helper()
	r := httptest.NewRequest(http.MethodGet, "/", nil)
	r.SetBasicAuth(scraper, password)
	harness.Eventually(p.T, 10*time.Second, p.Name+" shows its metrics", func() error { // the node may not know the new user yet
		a, err := p.Send(http.MethodGet, "/metrics", "", "Authorization", r.Header.Get("Authorization"))
		if err == nil && a.Status != http.StatusOK {
			err = fmt.Errorf("got %v", a)
		}
		text = string(a.Body)
		return err
	})
	return text
}

func families(t *testing.T, text string) map[string]*dto.MetricFamily {
	t.Helper()
	parser := expfmt.NewTextParser(model.LegacyValidation)
	all, err := parser.TextToMetricFamilies(strings.NewReader(text))
	if err != nil {
		t.Fatal(err)
	}
	return all
}

// checkLabels finds labels with values that are unbounded in number, such as tasks, members,
// addresses or paths.
func checkLabels(t *testing.T, shown map[string]*dto.MetricFamily) {
	unbounded := regexp.MustCompile(`[0-9a-f]{8}-?[0-9a-f]{4}|[0-9]+\.[0-9]+\.[0-9]+\.[0-9]+|nowhere`)
	for name, f := range shown {
		if len(f.Metric) > 250 { // requests have a few for each route
			t.Errorf("%s has %d series", name, len(f.Metric))
		}
		for _, m := range f.Metric {
			for _, l := range m.Label {
				if l.GetName() != "version" && unbounded.MatchString(l.GetValue()) { // versions may contain the hash of a commit
					t.Errorf("%s has the label %s=%q", name, l.GetName(), l.GetValue())
				}
			}
		}
	}
}

// metricsOfPage returns the names of the metrics in docs/reference/metrics.md.
func metricsOfPage(t *testing.T) (names []string) {
	t.Helper()
	page := readPage(t, "docs/reference/metrics.md")
	for _, row := range regexp.MustCompile("(?m)^\\| `([a-z_]+)` \\|").FindAllStringSubmatch(page, -1) {
		names = append(names, row[1])
	}
	return names
}

// metricGroups are the sections of the page. A metric belongs to the first one whose pattern matches.
var metricGroups = []struct{ title, pattern, note string }{
	{"The queue", `^pytasks_(task|resource|idempotency|file|schedule|workflow|stale|entry)`,
		"Only the leader exports these."},
	{"Disks and backups", `^pytasks_(state_bytes|raft_(log|snapshot)_bytes|blob|folder|intermediate|backup|disk)`,
		"The metrics of backups exist only with `--backup-every`."},
	{"Sick nodes", `^pytasks_node_sick_`, "Only the leader exports these. While a node is sick for a task type, " +
		"there is also `" + sickMetric + "`, which is 1 and has the labels `node`, `type` and `error`."},
	{"Nodes", `^pytasks_(build|node)_`, "`" + workersMetric + "` exists only if there are Python packs."},
	{"GPUs", `^pytasks_gpu_`, "These exist only on nodes with GPUs, and need `nvidia-smi`."},
	{"The cluster", `^pytasks_(cluster|raft|state)_`, "Each node reports what it sees."},
	{"HTTP and webhooks", `^pytasks_(http|webhook)`, "Each node counts its own requests."},
	{"Libraries", `^(raft|memberlist)_`, "These come from the libraries for Raft and gossip."},
}

// metricsPage returns the text of docs/reference/metrics.md.
func metricsPage(t *testing.T, shown map[string]*dto.MetricFamily) string {
	page := "# Metrics\n\nEvery node serves these at `/metrics`, and the usual `go_*` and `process_*` metrics. " +
		"[Monitoring](../operate/monitoring.md) sets up Prometheus.\n\n" +
		"Counters start at 0 when a node starts. To add them up over all nodes and changes of the leader, use for " +
		"example `sum by (type) (rate(pytasks_tasks_finished_total[5m]))`. The first 500 types of installed packs " +
		"have their series on every node, also without tasks. Up to 500 more, such as those of scripts, get them with " +
		"their first task. Further types are counted together as `other`. Removing a pack deletes its series.\n"
	left := maps.Clone(shown)
	for _, group := range metricGroups {
		page += "\n## " + group.title + "\n\n" + group.note + "\n" + manual.Head("metric", "type", "labels", "meaning")
		for _, name := range slices.Sorted(maps.Keys(left)) {
			if !regexp.MustCompile(group.pattern).MatchString(name) {
				continue
			}
			f, labels := left[name], map[string]bool{}
			for _, m := range f.Metric {
				for _, l := range m.Label {
					labels["`"+l.GetName()+"`"] = true
				}
			}
			page += manual.Row("`"+name+"`", strings.ToLower(f.GetType().String()),
				strings.Join(slices.Sorted(maps.Keys(labels)), ", "), manual.Prose(f.GetHelp()))
			delete(left, name)
		}
	}
	for name := range left {
		if !strings.HasPrefix(name, "go_") && !strings.HasPrefix(name, "process_") {
			t.Errorf("%s is in none of metricGroups", name)
		}
	}
	return page
}

// metricsIn returns the names of metrics in a file, without the suffixes of histograms.
func metricsIn(t *testing.T, file string) []string {
	t.Helper()
	text, err := os.ReadFile(file)
	if err != nil {
		t.Fatal(err)
	}
	names := regexp.MustCompile(`\b(pytasks|raft|memberlist|process|go)_[a-z_]+`).FindAllString(string(text), -1)
	for i, name := range names {
		names[i] = regexp.MustCompile(`_(bucket|sum|count)$`).ReplaceAllString(name, "")
	}
	slices.Sort(names)
	return slices.Compact(names)
}

// panel is the part of a dashboard panel that the tests use.
type panel struct {
	ID                       int
	Type, Title, Description string
	GridPos                  struct{ X, Y, W, H int }
	FieldConfig              struct{ Defaults struct{ Unit string } }
	Targets                  []struct{ Expr string }
}

func dashboard(t *testing.T) []panel {
	t.Helper()
	text, err := os.ReadFile("../../../deploy/grafana/dashboard.json")
	if err != nil {
		t.Fatal(err)
	}
	var board struct{ Panels []panel }
	if err := json.Unmarshal(text, &board); err != nil {
		t.Fatal(err)
	}
	return board.Panels
}

// TestDashboard checks that every panel has a description and a unit, and that no panels overlap.
func TestDashboard(t *testing.T) {
	panels := dashboard(t)
	if len(panels) < 30 {
		t.Errorf("found %d panels, want at least 30", len(panels))
	}
	ids, taken := map[int]bool{}, map[[2]int]string{}
	for _, p := range panels {
		if p.Title == "" || ids[p.ID] {
			t.Errorf("panel %d, %q has no title, or the same id as another one", p.ID, p.Title)
		}
		ids[p.ID] = true
		if p.Type != "row" && (p.Description == "" || p.FieldConfig.Defaults.Unit == "" || len(p.Targets) == 0) {
			t.Errorf("panel %q has the description %q, the unit %q and %d queries", p.Title, p.Description,
				p.FieldConfig.Defaults.Unit, len(p.Targets))
		}
		at := p.GridPos
		if at.W < 1 || at.X+at.W > 24 {
			t.Errorf("panel %q is from column %d to %d, of 24", p.Title, at.X, at.X+at.W)
		}
		for x := range at.W {
			for y := range at.H {
				cell := [2]int{at.X + x, at.Y + y}
				if taken[cell] != "" {
					t.Fatalf("panels %q and %q overlap", taken[cell], p.Title)
				}
				taken[cell] = cmp.Or(p.Title, "panel")
			}
		}
	}
}
