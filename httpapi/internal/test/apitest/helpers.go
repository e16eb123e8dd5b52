package apitest

import (
	"encoding/json"
	"io"
	"strings"

	"pytasks/fsm"
	"pytasks/httpapi"
	"pytasks/httpapi/internal/admit"
	"pytasks/httpapi/wire"
	"pytasks/taskpacks"
)

func BatchOf(n int, task string) string {
	return `{"tasks":[` + strings.TrimSuffix(strings.Repeat(task+",", n), ",") + `]}`
}

func EndedAs(id string, change func(*fsm.Task)) *fsm.Task {
	t := Ended(fsm.Status_FAILURE)
	t.CustomId = id
	change(t)
	return t
}

// CallOnRead is an empty reader that calls a function.
type CallOnRead func()

func (f CallOnRead) Read([]byte) (int, error) {
	f()
	return 0, io.EOF
}

// ReleaseSetup returns an API whose pack test also has two versions of a script: "script+old", and
// "script+new", which is bob's newest.
func ReleaseSetup(change ...func(*httpapi.Options)) *Setup {
	return New(append(change, func(o *httpapi.Options) {
		old := taskpacks.Spec{Name: "test.main.none", Params: []taskpacks.Param{{Name: "x", Type: taskpacks.Type{Kind: taskpacks.KindInt}}}}
		secret := taskpacks.Spec{Name: "test.main.secret"}
		catalog := o.Catalog.(*FakeCatalog)
		catalog.Release, catalog.newer = "1.0+new", map[string]string{"bob": "script+new"}
		catalog.Others = map[string]map[string]*taskpacks.Spec{
			"script+old": {old.Name: &old, secret.Name: &secret}, "script+new": catalog.ByKey,
		}
	})...)
}

// Ended is a finished task with every option.
func Ended(status fsm.Status) *fsm.Task {
	key := fsm.Key{15: 9}
	return &fsm.Task{
		Key: key[:], CustomId: "mine", Type: "test.main.hypot", Args: []byte(`{"x":3,"y":4.0}`), Status: status, Priority: 8, TimeoutMs: 1500,
		Tags: []string{"a", "b"}, Where: "zone=eu", Resources: &fsm.Resources{CpuMilli: 2000}, Retry: admit.NewRetry(4), Limit: &fsm.Limit{Key: "a", Running: 3}, Release: "0.1+old", Attempt: 4, DueMs: 17, Owner: "bob",
		Expires: &fsm.Moment{AfterMs: 1000, AtMs: 6000, TimerMs: 6000}, Deadline: &fsm.Moment{AtMs: 4000},
	}
}

const Created = 1_893_549_845_678 // 2030-01-02T02:04:05.678Z

type closing struct {
	io.Reader
	open *int
}

func (c *closing) Close() error { *c.open--; return nil }

type workflowAnswer struct {
	ID, Name, Status, Owner, Message string
	Reruns                           int
	Steps                            []stepAnswer
}

type stepAnswer struct {
	Name, Type, Task, Status, Reason string
	After                            []string
	Each                             bool
	Parts                            *wire.Parts
	Result                           json.RawMessage
	ResultAt                         string `json:"result_at"`
	Error                            *struct{ Type, Message string }
}

// Statuses returns the status of the workflow and of each step.
func (a *workflowAnswer) Statuses() string {
	var texts []string
	for _, s := range a.Steps {
		texts = append(texts, s.Name+" "+s.Status)
	}
	return a.Status + ": " + strings.Join(texts, ", ")
}
