package deploy

import (
	"encoding/json"
	"fmt"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"go.yaml.in/yaml/v3"
	"sigs.k8s.io/structured-merge-diff/v6/typed"

	"pytasks/cluster/secret"
	"pytasks/node/test/harness"
	"pytasks/node/test/manual"
)

// kubernetes is the module that contains the schema of the Kubernetes API. Only that one file of it
// is read.
const kubernetes = "k8s.io/client-go@v0.34.1"

// TestKubernetes validates deploy/kubernetes.yaml the way a server does that rejects unknown
// fields, with the schema of the API and the code that applies it. It cannot check what only a
// running cluster knows, such as whether a pod fits on a machine.
func TestKubernetes(t *testing.T) {
	parser := kubernetesSchema(t)
	text, err := os.ReadFile("../../../deploy/kubernetes.yaml")
	if err != nil {
		t.Fatal(err)
	}
	checkPodEnvironment(t, string(text))
	kinds := map[string]int{}
	for _, doc := range strings.Split(string(text), "\n---\n") {
		var object struct {
			APIVersion string `yaml:"apiVersion"`
			Kind       string
		}
		if err := yaml.Unmarshal([]byte(doc), &object); err != nil {
			t.Fatal(err)
		}
		kinds[object.Kind]++
		if err := validateObject(parser, object.APIVersion, object.Kind, doc); err != nil {
			t.Errorf("%s: %v", object.Kind, err)
		}
		// Make sure that the check works: it must find an unknown field and a value of the wrong type.
		if validateObject(parser, object.APIVersion, object.Kind, doc+"\nspecs: {}\n") == nil {
			t.Errorf("%s with an unknown field is accepted", object.Kind)
		}
		if wrong := strings.Replace(doc, "name: ", "name: [1]\n  namespace: ", 1); validateObject(parser,
			object.APIVersion, object.Kind, wrong) == nil {
			t.Errorf("%s with a list as its name is accepted", object.Kind)
		}
	}
	if kinds["StatefulSet"] != 1 || kinds["Service"] != 2 || kinds["PodDisruptionBudget"] != 1 {
		t.Errorf("kinds %v, want a StatefulSet, two Services and a PodDisruptionBudget", kinds)
	}
}

// checkPodEnvironment checks that a node accepts the environment which its pod gives it.
func checkPodEnvironment(t *testing.T, text string) {
	t.Helper()
	_, last, _ := strings.Cut(text, "kind: StatefulSet")
	var set struct {
		Spec struct {
			Template struct {
				Spec struct {
					Containers []struct {
						Env []struct{ Name, Value string }
					}
				}
			}
		}
	}
	if err := yaml.Unmarshal([]byte("kind: StatefulSet"+last), &set); err != nil {
		t.Fatal(err)
	}
	env := map[string]string{}
	for _, v := range set.Spec.Template.Spec.Containers[0].Env {
		env[v.Name] = v.Value
	}
	for name, value := range map[string]string{"PYTASKS_NAME": "pytasks-0", "PYTASKS_ADVERTISE": "10.1.2.3",
		"PYTASKS_SECRET": secret.New().Text()} {
		if given, ok := env[name]; !ok || given != "" {
			t.Errorf("%s is %q, %v, want it to come from the pod or the Secret", name, given, ok)
		}
		env[name] = value
	}
	cmd := exec.CommandContext(t.Context(), harness.Program(t), "start", "--print-config")
	for name, value := range env {
		cmd.Env = append(cmd.Env, name+"="+value)
	}
	printed, err := cmd.CombinedOutput()
	out := string(printed)
	for _, want := range []string{"name: pytasks-0", "data-dir: /data/node", `data-pool: ""`, "http: 0.0.0.0:8080",
		"bootstrap-expect: 3", "(used)"} {
		if err != nil || !strings.Contains(out, want) {
			t.Errorf("%v, want %q in\n%s", err, want, out)
		}
	}
}

// validateObject returns an error if an object does not match the schema.
func validateObject(parser *typed.Parser, version, kind, doc string) error {
	group := map[string]string{"v1": "core.v1"}[version]
	if group == "" {
		group = strings.ReplaceAll(version, "/", ".")
	}
	_, err := parser.Type("io.k8s.api." + group + "." + kind).FromYAML(typed.YAMLObject(doc))
	return err
}

func kubernetesSchema(t *testing.T) *typed.Parser {
	t.Helper()
	cmd := exec.Command("go", "mod", "download", "-json", kubernetes)
	out, err := cmd.Output()
	var module struct{ Dir, Error string }
	if json.Unmarshal(out, &module) != nil || err != nil {
		t.Skipf("cannot download the schema of Kubernetes: %v %s", err, module.Error)
	}
	text, err := os.ReadFile(filepath.Join(module.Dir, "applyconfigurations/internal/internal.go"))
	if err != nil {
		t.Fatal(err)
	}
	_, rest, ok := strings.Cut(string(text), "schemaYAML = typed.YAMLObject(`")
	schema, _, closed := strings.Cut(rest, "`)")
	if !ok || !closed {
		t.Fatal("the schema is no longer where it was in " + kubernetes)
	}
	parser, err := typed.NewParser(typed.YAMLObject(schema))
	if err != nil {
		t.Fatal(err)
	}
	return parser
}

// monitoringFile has the objects for Prometheus's operator.
const monitoringFile = "deploy/kubernetes-monitoring.yaml"

// TestGeneratedRule checks that the PrometheusRule has the text of alerts.yml. With -update, it copies that.
func TestGeneratedRule(t *testing.T) {
	const marker = "spec: # copied from alerts.yml by make generate; DO NOT EDIT\n"
	got := readPage(t, monitoringFile)
	head, _, ok := strings.Cut(got, marker)
	if !ok {
		t.Fatalf("%s lacks the line %q", monitoringFile, marker)
	}
	groups := find(t, "deploy/alerts.yml", `(?s)^(groups:.*)`)
	want := head + marker + regexp.MustCompile(`(?m)^.`).ReplaceAllString(groups, "  $0")
	if *manual.Update {
		if err := os.WriteFile(filepath.Join(harness.Repository(t), monitoringFile), []byte(want), 0o644); err != nil {
			t.Fatal(err)
		}
	} else if got != want {
		t.Errorf("%s is out of date; run make generate", monitoringFile)
	}
}

// TestPodMonitor checks that the PodMonitor finds the pods' API, and gives them the job that the alerts expect.
func TestPodMonitor(t *testing.T) {
	const pods = "deploy/kubernetes.yaml"
	labels := find(t, pods, `template:\s+metadata:\s+labels: (.*)`)
	if got := find(t, monitoringFile, `matchLabels: (.*)`); got != labels {
		t.Errorf("it selects %s, want %s", got, labels)
	}
	job := find(t, monitoringFile, `jobLabel: (\S+)`) + ": " + find(t, "deploy/alerts.yml", `job="(\w+)"`)
	if !regexp.MustCompile(`[{ ]` + regexp.QuoteMeta(job) + `[,}]`).MatchString(labels) {
		t.Errorf("the pods have the labels %s, want %s", labels, job)
	}
	if got, want := find(t, monitoringFile, `- port: (\S+)`), find(t, pods, `name: (\w+), containerPort: 8080`); got != want {
		t.Errorf("it scrapes the port %s, want %s", got, want)
	}
}

// kubectlMock stands in for kubectl, because no pod can run here. A command in a pod runs without the
// reader's variables. The real kubectl writes each Secret to a file.
const kubectlMock = `kubectl() {
	[ "$1" != -n ] || shift 2
	case $1 in
	exec) env -u PYTASKS_TOKEN PYTASKS_ADDR="$POD" "${@:4}" ;;
	apply) test -f "$REPOSITORY/$3" ;;
	create) KUBECONFIG=/dev/null command kubectl "$@" --dry-run=client -o json > "$OBJECTS/${4:-namespace}" ;;
	rollout) ;;
	*) false ;;
	esac
}
`

// TestKubernetesSteps follows the manual from new nodes to the first task and scrape. The commands in the
// pod reach one node, and the reader's commands another one, as they may through the Service.
func TestKubernetesSteps(t *testing.T) {
	harness.SkipIfShort(t)
	harness.NeedPython(t)
	if _, err := exec.LookPath("kubectl"); err != nil {
		t.Skip("no kubectl on the PATH")
	}
	ps, objects := harness.StartCluster(t, 3, "--anonymous", "none"), t.TempDir()
	script := strings.Join(append(commandsOf(t, deployPage, "Kubernetes"),
		commandsOf(t, "docs/operate/monitoring.md", "On Kubernetes")...), "\n")
	harness.CheckContains(t, script, "export PYTASKS_TOKEN", "http://127.0.0.1:8080", "pack install", monitoringFile)
	cache, err := os.UserCacheDir() // where the nodes have left the tokens for their own user
	if err != nil {
		t.Fatal(err)
	}
	harness.RunScript(t, ps[0].Program, kubectlMock+strings.ReplaceAll(script, "http://127.0.0.1:8080", ps[1].URL),
		"POD="+ps[0].URL, "OBJECTS="+objects, "REPOSITORY="+harness.Repository(t), "XDG_CACHE_HOME="+cache)

	var login []string
	for _, field := range []string{"username", "password"} {
		name, key, _ := strings.Cut(find(t, monitoringFile, fmt.Sprintf(`%s: \{name: (.*)\}`, field)), ", key: ")
		var object struct{ Data map[string][]byte }
		text, err := os.ReadFile(filepath.Join(objects, name))
		if err != nil || json.Unmarshal(text, &object) != nil {
			t.Fatalf("the manual creates no Secret %s: %v", name, err)
		}
		login = append(login, string(object.Data[key]))
	}
	r := http.Request{Header: http.Header{}}
	r.SetBasicAuth(login[0], login[1])
	ps[2].Request(http.StatusOK, http.MethodGet, "/metrics", "", "Authorization", r.Header.Get("Authorization"))
}
