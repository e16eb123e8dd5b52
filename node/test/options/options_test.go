package options

import (
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"net/url"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/getkin/kin-openapi/openapi3"

	"pytasks/httpapi/wire"
	"pytasks/node/client"
	"pytasks/node/config"
	"pytasks/node/test/browser"
	"pytasks/node/test/harness"
)

func TestMain(m *testing.M) { harness.Main(m) }

// plain is a task type without defaults.
const plain = "commands.main.plain"

// shell is a task type that runs its caller's code, as the option folder requires.
const shell = "shell.call.true"

// TestEveryOptionEverywhere sends the example of each option through each place that its row names, and looks
// for it in the task. It knows only the kinds of options, so a new row needs no change here.
func TestEveryOptionEverywhere(t *testing.T) {
	n := startNode(t)
	for _, surface := range []struct {
		name   string
		places wire.Place // an option must have all of them
		start  func(*testing.T) check
	}{
		{"example", wire.InBody, n.checkExample},
		{"body", wire.InBody, ready(n.sendBody)},
		{"batch", wire.InBody, ready(n.sendBatch)},
		{"query", wire.InQuery, ready(n.sendQuery)},
		{"step", wire.InBody, ready(n.sendStep)},
		{"rerun", wire.InStep | wire.InRetry, ready(n.rerunStep)},
		{"schedule", wire.InBody, ready(n.sendSchedule)},
		{"retry", wire.InBody, ready(n.retry)},
		{"go", wire.InGo, ready(n.useGo)},
		{"flag", wire.InFlag, ready(n.useFlag)},
		{"scheduleflag", wire.InFlag | wire.InSchedule, ready(n.useScheduleFlag)},
		{"manifest", wire.InManifest, ready(n.useManifest)},
		{"decorator", wire.InDecorator, n.useDecorator},
		{"python", wire.InPython, n.usePython},
		{"stubs", 0, n.readStubs},
		{"openapi", wire.InBody, n.readOpenAPI},
		{"form", wire.InForm, n.useForm},
		{"reference", 0, n.readReference},
	} {
		t.Run(surface.name, func(t *testing.T) {
			test := surface.start(t)
			for _, e := range n.examples(surface.places, surface.name) {
				test(t, e)
			}
		})
	}
}

// check tests one option in one place.
type check func(*testing.T, example)

// ready is for a check that needs no preparation.
func ready(c check) func(*testing.T) check { return func(*testing.T) check { return c } }

// node is a node with the pack commands, which has the task plain and a task for each option of manifests.
type node struct {
	*harness.Process
	oldRelease   string // of commands
	shellRelease string
}

func startNode(t *testing.T) *node {
	n := &node{Process: harness.StartCluster(t, 1)[0]}
	n.Token = n.Login(config.FirstUser, harness.Cluster{n.Process}.AdminPassword())
	tasks := map[string]any{"plain": map[string]any{"argv": []string{"true"}, "output": "text"}}
	for _, e := range n.examples(wire.InManifest, "") {
		tasks["with_"+e.Name] = map[string]any{"argv": []string{"true"}, "output": "text", e.Name: e.value}
	}
	for _, version := range []string{"1", "2"} {
		manifest := map[string]any{"name": "commands", "version": version, "kind": "command", "tasks": tasks}
		n.install(t, "commands", "package.json", encode(manifest))
		if n.oldRelease == "" {
			n.oldRelease = n.get(t, "/packs/commands")["release"].(string)
		}
	}
	archive := harness.ArchiveOf(t, "package.json", `{"name":"shell","kind":"command","calls":true}`)
	answer := n.Request(http.StatusOK, "POST", "/packs", archive, "Content-Type", "application/gzip")
	n.shellRelease = harness.StringField(answer.Body, "release")
	input := taskOf(plain)
	input["id"] = "order-39" // the example of inputs
	n.submit(input)
	return n
}

// install installs a pack that has one file.
func (n *node) install(t *testing.T, pack, file, text string) {
	dir := t.TempDir()
	if err := os.WriteFile(filepath.Join(dir, file), []byte(text), 0o644); err != nil {
		t.Fatal(err)
	}
	n.CLI("pack", "install", dir, "--name", pack)
	harness.Cluster{n.Process}.WaitPackReady(pack, 1)
}

func (n *node) get(t *testing.T, path string) (object map[string]any) {
	t.Helper()
	if err := n.GetJSON(path, &object); err != nil {
		t.Fatal(err)
	}
	return object
}

// post returns the answer to a request that must have this status.
func (n *node) post(status int, path string, body any) map[string]any {
	return decode(string(n.Request(status, "POST", path, encode(body)).Body)).(map[string]any)
}

// submit queues a task, and returns its id.
func (n *node) submit(task map[string]any) string { return n.Submit(encode(task)) }

// task returns a task with its resume keys, which only the route of its run shows.
func (n *node) task(t *testing.T, id any) map[string]any {
	t.Helper()
	task := n.get(t, fmt.Sprint("/task/", id))
	if task["run"] != "with-resume_keys" {
		return task
	}
	for _, item := range n.get(t, "/runs/with-resume_keys/resume")["items"].([]any) {
		if fields := item.(map[string]any); fields["id"] == id {
			task["resume_keys"] = fields["keys"]
		}
	}
	return task
}

// want checks that the task with this id has the example.
func (n *node) want(t *testing.T, e example, id any) {
	t.Helper()
	if task := n.task(t, id); !e.isIn(task) {
		t.Errorf("%s: sent %s, but the task is %s", e.Name, encode(e.value), encode(task))
	}
}

// end cancels a task or a workflow, unless it is finished, and waits for its end.
func (n *node) end(t *testing.T, path string) {
	if _, err := n.Send("POST", path+"/cancel", ""); err != nil {
		t.Fatal(err)
	}
	n.Request(http.StatusOK, "GET", path+"?wait=30s", "")
}

// checkExample checks that a task without options does not pass for one with the example.
func (n *node) checkExample(t *testing.T) check {
	task := n.get(t, "/task/"+n.submit(taskOf(plain)))
	return func(t *testing.T, e example) {
		if e.isIn(task) {
			t.Errorf("%s: the example %s is the default, so it proves nothing", e.Name, e.Example)
		}
	}
}

func (n *node) sendBody(t *testing.T, e example) { n.want(t, e, n.submit(e.task())) }

func (n *node) sendBatch(t *testing.T, e example) {
	answer := n.post(http.StatusOK, "/tasks/batch", map[string]any{"tasks": []any{taskOf(plain), e.task()}})
	n.want(t, e, answer["ids"].([]any)[1])
}

func (n *node) sendQuery(t *testing.T, e example) {
	query := url.Values{e.Param(): e.texts()}.Encode()
	n.want(t, e, n.post(http.StatusOK, "/run/"+plain+"?"+query, struct{}{})["id"])
}

// statusIn returns the status of a request that has the option in a place.
func statusIn(place wire.Place, e example) int {
	if e.In&place == 0 {
		return http.StatusUnprocessableEntity
	}
	return http.StatusOK
}

// startWorkflow starts a workflow with one step, and returns its id, or nil if steps must not have the option.
func (n *node) startWorkflow(e example) any {
	step := e.task()
	step["name"] = "only"
	return n.post(statusIn(wire.InStep, e), "/workflows", map[string]any{"steps": []any{step}})["id"]
}

// stepOf returns the id of the task of a workflow's first step. It waits for the step's turn, which sets its cache.
func (n *node) stepOf(t *testing.T, workflow any) any {
	id := n.get(t, fmt.Sprint("/workflows/", workflow))["steps"].([]any)[0].(map[string]any)["task"]
	harness.Eventually(t, 30*time.Second, "the turn of the step", func() error {
		if n.get(t, fmt.Sprint("/task/", id))["status"] == "SCHEDULED" {
			return errors.New("it is still scheduled")
		}
		return nil
	})
	return id
}

func (n *node) sendStep(t *testing.T, e example) {
	if id := n.startWorkflow(e); id != nil {
		n.want(t, e, n.stepOf(t, id))
	}
}

func (n *node) rerunStep(t *testing.T, e example) {
	id := n.startWorkflow(e)
	n.end(t, fmt.Sprint("/workflows/", id))
	n.post(http.StatusOK, fmt.Sprint("/workflows/", id, "/rerun"), map[string]any{"from": "only"})
	n.want(t, e, n.stepOf(t, id))
}

// runSchedule runs a schedule now, and returns the id of its task.
func (n *node) runSchedule(name string) any {
	return n.post(http.StatusOK, "/schedules/"+name+"/run", struct{}{})["id"]
}

func (n *node) sendSchedule(t *testing.T, e example) {
	n.post(statusIn(wire.InSchedule, e), "/schedules", map[string]any{"name": e.Name, "cron": "@yearly", "task": e.task()})
	if e.In&wire.InSchedule != 0 {
		n.want(t, e, n.runSchedule(e.Name))
	}
}

func (n *node) retry(t *testing.T, e example) {
	if e.Name == "open" { // only one whose request has failed can be retried; see TestOpenTasks
		return
	}
	path := "/task/" + n.submit(e.task())
	n.end(t, path)
	task := n.task(t, n.post(http.StatusOK, path+"/retry", struct{}{})["id"])
	if got, want := e.isIn(task), e.In&wire.InRetry != 0; got != want {
		t.Errorf("%s: got kept = %v, want %v; the retry is %s", e.Name, got, want, encode(task))
	}
}

func (n *node) useGo(t *testing.T, e example) {
	var s client.Submission
	if err := json.Unmarshal([]byte(encode(e.task())), &s); err != nil {
		t.Fatalf("%s: %v", e.Name, err)
	}
	api, err := client.New(client.Options{Addrs: []string{n.URL}, Token: n.Token})
	if err != nil {
		t.Fatal(err)
	}
	task, err := api.Submit(t.Context(), &s, "")
	if err != nil {
		t.Fatalf("%s: %v", e.Name, err)
	}
	n.want(t, e, task.ID)
}

func (n *node) useFlag(t *testing.T, e example) {
	out := n.CLI(append([]string{"run", plain, "--json"}, e.flags()...)...)
	n.want(t, e, harness.StringField([]byte(out[strings.Index(out, "{"):]), "id")) // warnings come first
}

func (n *node) useScheduleFlag(t *testing.T, e example) {
	n.CLI(append([]string{"schedule", "set", "flag-" + e.Name, "@yearly", plain}, e.flags()...)...)
	n.want(t, e, n.runSchedule("flag-"+e.Name))
}

// wantDefault checks the task type with_NAME of a pack. The default of an option of calls must be in its tasks,
// and any other option in its description.
func (n *node) wantDefault(t *testing.T, e example, pack string) {
	taskType := pack + ".main.with_" + e.Name
	if e.In&wire.InBody != 0 {
		n.want(t, e, n.submit(taskOf(taskType)))
		return
	}
	described := n.get(t, "/packs/"+pack)["tasks"].([]any)
	if !slices.ContainsFunc(described, func(task any) bool {
		fields := task.(map[string]any)
		if e.Name == "name" {
			return fields["type"] == fmt.Sprint(pack, ".main.", e.value)
		}
		fields["protected"] = fields["require_authorization"]
		return fields["type"] == taskType && e.isIn(fields)
	}) {
		t.Errorf("%s: set %s, but the pack has %s", e.Name, e.Example, encode(described))
	}
}

func (n *node) useManifest(t *testing.T, e example) { n.wantDefault(t, e, "commands") }

func (n *node) useDecorator(t *testing.T) check {
	harness.NeedPython(t)
	code := "import json\nfrom pytasks import task\n"
	for _, e := range n.examples(wire.InDecorator, "") {
		code += fmt.Sprintf("@task(%s=json.loads(%q))\ndef with_%[1]s(): pass\n", e.Name, encode(e.value))
	}
	n.install(t, "functions", "main.py", code)
	return func(t *testing.T, e example) { n.wantDefault(t, e, "functions") }
}

// python runs a program that can import the client, and returns the JSON object that it prints.
func (n *node) python(t *testing.T, program, argument string) map[string]any {
	harness.NeedPython(t)
	cmd := exec.Command("python3", "-B", "-c", program, argument)
	cmd.Dir = filepath.Join(harness.Repository(t), "taskpacks/python/client")
	cmd.Env = append(os.Environ(), "PYTASKS_ADDR="+n.URL)
	var errs strings.Builder
	cmd.Stderr = &errs
	out, err := cmd.Output()
	if err != nil {
		t.Fatalf("%v: %s", err, &errs)
	}
	return decode(string(out)).(map[string]any)
}

func (n *node) usePython(t *testing.T) check {
	values := map[string]any{}
	for _, e := range n.examples(wire.InPython, "python") {
		values[e.Name] = e.value
	}
	ids := n.python(t, `
import json, sys
from pytasks import cluster
print(json.dumps({
    name: cluster.`+plain+`.options(**{name: value}).submit().id for name, value in json.loads(sys.argv[1]).items()
}))`, encode(values))
	return func(t *testing.T, e example) { n.want(t, e, ids[e.Name]) }
}

func (n *node) readStubs(t *testing.T) check {
	parameters := n.python(t, `
import ast, json, sys
functions = [f for f in ast.walk(ast.parse(open(sys.argv[1]).read())) if isinstance(f, ast.FunctionDef)]
print(json.dumps({f.name + " " + arg.arg: True for f in functions for arg in f.args.kwonlyargs}))`, "pytasks/_typed.pyi")
	return func(t *testing.T, e example) {
		for function, place := range map[string]wire.Place{"options": wire.InPython, "task": wire.InDecorator} {
			if e.In&place != 0 && parameters[function+" "+e.Name] == nil {
				t.Errorf("%s: the stub of %s lacks it", e.Name, function)
			}
		}
	}
}

func (n *node) readOpenAPI(t *testing.T) check {
	doc, err := openapi3.NewLoader().LoadFromData(n.Request(http.StatusOK, "GET", "/openapi.json", "").Body)
	if err != nil {
		t.Fatal(err)
	}
	query := doc.Paths.Find("/run/{type}").Post.Parameters
	return func(t *testing.T, e example) {
		field, _, _ := strings.Cut(e.path(), ".")
		for name, place := range map[string]wire.Place{"NewTask": wire.InBody, "NewStep": wire.InStep} {
			if name == "NewStep" && e.Name == "after" { // steps have a field of their own with this name
				continue
			}
			schema := doc.Components.Schemas[name].Value.Properties[field]
			if got, want := schema != nil, e.In&place != 0; got != want {
				t.Errorf("%s: got in %s = %v, want %v", e.Name, name, got, want)
			} else if got {
				if err := schema.Value.VisitJSON(e.task()[field]); err != nil {
					t.Errorf("%s: %s refuses the example: %v", e.Name, name, err)
				}
			}
		}
		if got, want := query.GetByInAndName("query", e.Param()) != nil, e.In&wire.InQuery != 0; got != want {
			t.Errorf("%s: got in the query = %v, want %v", e.Name, got, want)
		}
		if !e.isStart() && e.Name != "resume_keys" && doc.Components.Schemas["Task"].Value.Properties[field] == nil {
			t.Errorf("%s: the schema of the answer lacks it; add a field to wire.Task", e.Name)
		}
	}
}

func (n *node) useForm(t *testing.T) check {
	p := browser.Open(t)
	p.Goto(n.URL + "/#run/" + plain)
	p.Click("main summary")
	last := ""
	return func(t *testing.T, e example) {
		p.FillNamed("textbox", e.Label, strings.Join(e.texts(), ", "))
		p.ClickNamed("button", "Run")
		p.Until(`![undefined, "#task/` + last + `"].includes(` + linkToTask + `)`)
		last = strings.TrimPrefix(p.Eval(linkToTask), "#task/")
		n.want(t, e, last)
		p.FillNamed("textbox", e.Label, " ")
	}
}

const linkToTask = `document.querySelector('.result a[href^="#task/"]')?.hash`

func (n *node) readReference(t *testing.T) check {
	page, err := os.ReadFile(filepath.Join(harness.Repository(t), "docs/reference/task-options.md"))
	if err != nil {
		t.Fatal(err)
	}
	return func(t *testing.T, e example) {
		row := fmt.Sprintf("| `%s` | %s | %s | `%s` |", e.Name, e.Description(), e.Without, e.Example)
		if e.Doc == "" || e.Without == "" || e.In&wire.InFlag != 0 && e.Usage == "" {
			t.Errorf("%s: its row needs Doc, Without, and Usage if it has a flag", e.Name)
		} else if want := e.Name != "calls" && e.Name != "resume_keys"; strings.Contains(string(page), row) != want {
			t.Errorf("%s: the page has the row %s: got %t, want %t", e.Name, row, !want, want)
		}
	}
}
