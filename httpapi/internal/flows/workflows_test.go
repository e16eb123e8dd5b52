package flows_test

import (
	"encoding/json"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"pytasks/fsm"
	"pytasks/httpapi"
	"pytasks/httpapi/auth"
	"pytasks/httpapi/internal/access"
	"pytasks/httpapi/internal/admit"
	"pytasks/httpapi/internal/flows"
	"pytasks/httpapi/internal/test/apitest"
	"pytasks/httpapi/wire"
)

// shopSteps uses the task types of NewCatalog. The steps are not in the order in which they run.
const shopSteps = `{"name":"nightly","steps":[
	{"name":"report","type":"test.main.echo","args":{"value":{"$from":"charge"}},"if":{"$from":"orders"}},
	{"name":"charge","type":"test.main.add","each":{"$from":"orders"},"args":{"x":{"$item":"/id"},"y":1},"retry":{"max_attempts":3}},
	{"name":"orders","type":"test.main.hypot","args":{"x":3,"y":4},"tags":["night"]},
	{"name":"alarm","type":"test.main.none","after":["report"],"if":"failure","on_failure":"continue"}]}`

func TestWorkflow(t *testing.T) {
	s := apitest.New()
	m := apitest.WithState(t, s)
	id := s.Start(t, shopSteps)
	w := s.Workflow(t, id)
	if got, want := w.Statuses(), "STARTED: orders SCHEDULED, charge SCHEDULED, report SCHEDULED, alarm SCHEDULED"; got != want {
		t.Errorf("got %s, want %s", got, want)
	}
	if w.Name != "nightly" || !slices.Equal(w.Steps[2].After, []string{"orders", "charge"}) || !w.Steps[1].Each {
		t.Errorf("got %+v", w)
	}
	task, err := m.Task(w.Steps[0].Task)
	if err != nil || task.TimeoutMs != 90_000 || task.Retry.GetMaxAttempts() != 5 || task.Tags[0] != "night" {
		t.Errorf("the task of the step orders is %v, %v: want the defaults of its type", task, err)
	}

	m.Run(id, 0, `5`)
	m.RunParts(id, 1, `1`, `{"paid": 12345678901234567890}`, ``)
	w = s.Workflow(t, id)
	charge := w.Steps[1]
	if charge.Status != "FAILURE" || *charge.Parts != (wire.Parts{Total: 3, Created: 3, Finished: 3, Failed: 1}) || !strings.HasPrefix(charge.Error.Message, "1 of 3 parts failed") {
		t.Errorf("the step with a failed part is %+v", charge)
	}
	m.Skip(id, 2)
	m.Run(id, 3, `null`)
	w = s.Workflow(t, id)
	if got, want := w.Statuses(), "FAILURE: orders SUCCESS, charge FAILURE, report SKIPPED, alarm SUCCESS"; got != want {
		t.Errorf("got %s, want %s", got, want)
	}
	if string(w.Steps[0].Result) != "5" || string(w.Steps[3].Result) != "null" || w.Steps[1].Result != nil {
		t.Errorf("the results are %s, %s and %s", w.Steps[0].Result, w.Steps[3].Result, w.Steps[1].Result)
	}
	if w := s.Workflow(t, id+"?results=0"); w.Steps[0].Result != nil {
		t.Errorf("without results, there is %s", w.Steps[0].Result)
	}
}

// TestStepResults: a workflow shows small results of its steps, and says where to get the others.
func TestStepResults(t *testing.T) {
	s := apitest.New()
	m := apitest.WithState(t, s)
	large := `"` + strings.Repeat("x", flows.MaxStepResult) + `"`
	for _, test := range []struct {
		results []string
		want    string // "" if the answer only says where it is
	}{
		{nil, `[]`},
		{[]string{`1`, `{"paid": 12345678901234567890}`}, `[1,{"paid": 12345678901234567890}]`},
		{[]string{`1`, large}, ``},
		{slices.Repeat([]string{`1`}, flows.MaxShownParts+1), ``},
	} {
		id := s.Start(t, `{"steps":[{"name":"a","type":"test.main.none","each":[]}]}`)
		m.RunParts(id, 0, test.results...)
		step := s.Workflow(t, id).Steps[0]
		if string(step.Result) != test.want || (step.ResultAt != "") != (test.want == "") {
			t.Errorf("for %d parts: got %.99s, at %s, want %s", len(test.results), step.Result, step.ResultAt, test.want)
		}
	}
}

// TestWorkflowFaults: the answer lists the mistakes in all steps.
func TestWorkflowFaults(t *testing.T) {
	s := apitest.New()
	m := apitest.WithState(t, s)
	long := strings.Repeat("x", admit.MaxEachArgs)
	for body, want := range map[string][]string{
		`{"steps":[{"name":"a","type":"test.main.add","args":{"x":"1","y":{"$from":"c"},"z":1},"delay":3},
			{"name":"b","type":"test.main.add","args":{"x":[{"$from":"a"}]},"after":["c"]},{"name":"c","type":"test.main.ad"},{"name":"d"}]}`: {
			"404 unknown_type",
			"c  unknown_type", "a x type", "a z unknown", "a delay option", "b x type", "b y missing", "d type bad_request",
		},
		`{"steps":[{"name":"a","type":"test.main.none","release":"9"},{"name":"b","type":"test.main.no"}]}`: {
			"404 unknown_release", "a  unknown_release", "b  unknown_type",
		},
		`{"steps":[{"name":"a","type":"test.main.secret","args":{"x":1}}]}`: {"401 token_missing", "a  token_missing"},
		`{"steps":[{"name":"a","type":"test.main.echo","each":[1],"args":{"value":"` + long + `"}}]}`: {
			"422 invalid_task", "a args option",
		},
		`{"steps":[{"name":"a","type":"test.main.none","each":["` + strings.Repeat("x", admit.MaxItems) + `"]}]}`: {
			"422 invalid_task", "a each option",
		},
		`{"steps":[{"name":"a","type":"test.main.none","timeout":"x","tags":5}]}`: {"422 invalid_task", "a timeout option", "a tags option"},
		`{"steps":5}`: {"422 invalid_task", " steps field"},
		`{"steps":[{"name":"a","type":"test.main.none"},{"name":"b","type":"test.main.none","needs":["a"],"colour":1}]}`: {
			"422 invalid_task", "b needs unknown", "b colour unknown",
		},
	} {
		w := s.Do("POST", "/workflows", body)
		a := apitest.Decode(t, w)
		got := []string{strconv.Itoa(w.Code) + " " + a.Code}
		var faults []struct{ Step, Param, Code, Message string }
		if err := json.Unmarshal(a.Errors, &faults); err != nil {
			t.Fatalf("%s: %v", w.Body, err)
		}
		for _, f := range faults {
			got = append(got, f.Step+" "+f.Param+" "+f.Code)
		}
		if !slices.Equal(got, want) {
			t.Errorf("%.200s: got %q, want %q", body, got, want)
		}
		if first := faults[0]; first.Step != "" && a.Message != "step "+first.Step+": "+first.Message {
			t.Errorf("the message is %q, the first fault is %+v", a.Message, first)
		}
	}
	if len(m.Commands) > 0 {
		t.Errorf("%d workflows were started", len(m.Commands))
	}
}

// TestUnknownFieldOfStep: a step with an unknown field is refused. If a typo in "after" were ignored,
// the step would run too early.
func TestUnknownFieldOfStep(t *testing.T) {
	s := apitest.New()
	apitest.WithState(t, s)
	for field, want := range map[string]string{
		`"depends_on":["a"]`: "unknown field depends_on: did you mean after?",
		`"afterr":["a"]`:     "unknown field afterr: did you mean after?",
		`"when":"failure"`:   "unknown field when: did you mean if?",
		`"arg":{}`:           "unknown field arg: did you mean args?",
		`"timout":3`:         "unknown field timout: did you mean timeout?",
		`"colour":3`: "unknown field colour: a step has name, type, args, after, each, if, on_failure, and the options of a task, " +
			"such as timeout",
		`"type":"test.main.nonee"`: "task type test.main.nonee doesnt exist; did you mean test.main.none?",
	} {
		w := s.Do("POST", "/workflows", `{"steps":[{"name":"b","type":"test.main.none",`+field+`}]}`)
		if got := apitest.Decode(t, w).Message; got != "step b: "+want {
			t.Errorf("%s: got %q, want %q", field, got, want)
		}
	}
}

func TestWorkflowIdempotencyKey(t *testing.T) {
	s := apitest.New()
	apitest.WithState(t, s)
	const body = `{"steps":[{"name":"a","type":"test.main.none"}]}`
	first := s.Start(t, body, "Idempotency-Key", "k")
	if again := s.Start(t, body, "Idempotency-Key", "k"); again != first {
		t.Errorf("the same request started %s and %s", first, again)
	}
	w := s.Do("POST", "/workflows", strings.Replace(body, `"a"`, `"b"`, 1), "Idempotency-Key", "k")
	if apitest.WantStatus(t, w, 422); apitest.Decode(t, w).Code != "key_reused" {
		t.Errorf("for another request: got %s", w.Body)
	}
}

func TestListWorkflows(t *testing.T) {
	s := apitest.New()
	m := apitest.WithState(t, s)
	const body = `{"name":"N","steps":[{"name":"a","type":"test.main.none"}]}`
	one := s.Start(t, strings.Replace(body, "N", "one", 1))
	two := s.Start(t, strings.Replace(body, "N", "two", 1), "Authorization", s.Accounts.Add(t, "ann", []string{auth.TasksWrite}, nil))
	m.Run(two, 0, "1")
	three := s.Start(t, strings.Replace(body, "N", "one", 1))
	for query, want := range map[string][]string{
		"": {three, two, one}, "?name=one": {three, one}, "?id=" + two[:18]: {two}, "?status=success": {two}, "?owner=ann": {two}, "?limit=2": {three, two, "+"},
	} {
		w := s.Do("GET", "/workflows"+query, "")
		apitest.WantStatus(t, w, 200)
		var page wire.WorkflowList
		if err := json.Unmarshal(w.Body.Bytes(), &page); err != nil {
			t.Fatal(err)
		}
		var got []string
		for _, w := range page.Workflows {
			got = append(got, w.ID)
		}
		if page.NextCursor != "" {
			got = append(got, "+")
			next := s.Do("GET", "/workflows?cursor="+page.NextCursor, "")
			if !strings.Contains(next.Body.String(), one) || strings.Contains(next.Body.String(), two) {
				t.Errorf("the second page is %s", next.Body)
			}
		}
		if !slices.Equal(got, want) {
			t.Errorf("%s: got %s, want %s", query, got, want)
		}
	}
}

// TestWorkflowRights checks who may see, cancel and rerun ann's workflow.
func TestWorkflowRights(t *testing.T) {
	s := apitest.New(func(o *httpapi.Options) { o.Anonymous = access.AnonymousNone })
	m := apitest.WithState(t, s)
	tokens := map[string]string{
		"ann": s.Accounts.Add(t, "ann", []string{}, []string{"test.main.none"}), "bob": s.Accounts.Add(t, "bob", []string{auth.TasksWrite}, nil),
		"eve": s.Accounts.Add(t, "eve", []string{auth.TasksRead}, nil), "nobody": "",
	}
	id := s.Start(t, `{"steps":[{"name":"a","type":"test.main.none"}]}`, "Authorization", tokens["ann"])
	_ = m
	for _, test := range []struct {
		method, path          string
		nobody, eve, bob, ann int
	}{
		{"GET", "", 401, 200, 404, 200},
		{"POST", "/cancel", 401, 403, 404, 200},
		{"POST", "/rerun", 401, 403, 404, 200},
	} {
		for _, who := range []string{"nobody", "eve", "bob", "ann"} {
			want := map[string]int{"nobody": test.nobody, "eve": test.eve, "bob": test.bob, "ann": test.ann}[who]
			if w := s.Do(test.method, "/workflows/"+id+test.path, "", "Authorization", tokens[who]); w.Code != want {
				t.Errorf("%s %s for %s: got %d, want %d: %s", test.method, test.path, who, w.Code, want, w.Body)
			}
		}
	}
}

func TestTooManyReruns(t *testing.T) {
	s := apitest.New()
	m := apitest.WithState(t, s)
	id := s.Start(t, `{"steps":[{"name":"a","type":"test.main.none"}]}`)
	workflow, _ := fsm.ParseKey(id)
	cancel := &fsm.Command{Kind: &fsm.Command_WorkflowCancel{WorkflowCancel: &fsm.WorkflowCancel{Key: workflow[:]}}}
	for i := range uint32(flows.MaxReruns) {
		m.Apply(cancel)
		key := fsm.NewKey(time.Now())
		m.Apply(&fsm.Command{Kind: &fsm.Command_WorkflowRerun{WorkflowRerun: &fsm.WorkflowRerun{
			Key: workflow[:], Reruns: i, Steps: []*fsm.RerunStep{{Key: key[:]}},
		}}})
	}
	m.Apply(cancel)
	if w := s.Do("POST", "/workflows/"+id+"/rerun", ""); w.Code != 422 || !strings.Contains(w.Body.String(), "Start a new one") {
		t.Errorf("got %d %s, want 422", w.Code, w.Body)
	}
}

func TestCancelWorkflow(t *testing.T) {
	s := apitest.New()
	m := apitest.WithState(t, s)
	id := s.Start(t, shopSteps)
	for range 2 {
		w := s.Do("POST", "/workflows/"+id+"/cancel", "")
		if apitest.WantStatus(t, w, 200); apitest.Decode(t, w).Status != "REVOKED" {
			t.Errorf("got %s", w.Body)
		}
	}
	id = s.Start(t, `{"steps":[{"name":"a","type":"test.main.none"}]}`)
	m.Run(id, 0, "1")
	w := s.Do("POST", "/workflows/"+id+"/cancel", "")
	if apitest.WantStatus(t, w, 409); apitest.Decode(t, w).Status != "SUCCESS" {
		t.Errorf("got %s", w.Body)
	}
	apitest.WantStatus(t, s.Do("POST", "/workflows/"+fsm.Key{}.String()+"/cancel", ""), 404)
}

// TestExplainStep: GET /task/:id/explain says which steps a step waits for, or how many of its parts
// have finished.
func TestExplainStep(t *testing.T) {
	s := apitest.New()
	m := apitest.WithState(t, s)
	id := s.Start(t, `{"steps":[{"name":"a","type":"test.main.none"},{"name":"b","type":"test.main.none"},
		{"name":"c","type":"test.main.none","after":["a","b"]},{"name":"d","type":"test.main.none","each":[1]}]}`)
	w := s.Workflow(t, id)
	m.Run(id, 0, "1")
	first := fsm.NewKeyRange(time.Now())
	parts := []*fsm.NewPart{{Args: []byte("{}")}, {Part: 1, Args: []byte("{}")}}
	key, _ := fsm.ParseKey(w.Steps[3].Task)
	m.Apply(&fsm.Command{Kind: &fsm.Command_StepRun{StepRun: &fsm.StepRun{Key: key[:], FirstKey: first[:], Total: 2, Until: 2, NewParts: parts}}})
	m.Finish(first[:], "1")
	for step, want := range map[int]string{
		0: "has ended", 1: "starts in a moment", 2: "waits for the steps of its workflow before it: b", 3: "1 of 2 parts have ended",
	} {
		answer := s.Do("GET", "/task/"+w.Steps[step].Task+"/explain", "")
		apitest.WantStatus(t, answer, 200)
		if !strings.Contains(answer.Body.String(), `"reason":"`+want+`"`) {
			t.Errorf("step %s: got %s, want %s", w.Steps[step].Name, answer.Body, want)
		}
	}
}
