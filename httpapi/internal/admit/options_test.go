package admit_test

import (
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"google.golang.org/protobuf/proto"

	"pytasks/fsm"
	"pytasks/httpapi"
	"pytasks/httpapi/internal/test/apitest"
	"pytasks/httpapi/wire"
	"pytasks/taskpacks"
)

func TestOptions(t *testing.T) {
	retry := func(attempts uint32, initial int64, factor float64, most int64, jitter float64) *fsm.Retry {
		return &fsm.Retry{MaxAttempts: attempts, InitialMs: initial, Factor: factor, MaxMs: most, Jitter: jitter}
	}
	retryOn := func(failures ...string) *fsm.NewTask {
		r := retry(3, 1000, 2, 300_000, 0.2)
		r.On = &fsm.RetryOn{Failures: failures}
		return &fsm.NewTask{Retry: r}
	}
	for _, tt := range []struct {
		options string
		want    *fsm.NewTask
	}{
		{`"priority":null,"delay":null,"eta":null,"timeout":null,"retry":null,"id":null,"tags":null,"where":null`, &fsm.NewTask{}},
		{`"priority":9`, &fsm.NewTask{Priority: 9}},
		{`"delay":1.5`, &fsm.NewTask{DelayMs: 1500}},
		{`"delay":"1m30s"`, &fsm.NewTask{DelayMs: 90_000}},
		{`"delay":"2"`, &fsm.NewTask{DelayMs: 2000}},
		{`"delay":0`, &fsm.NewTask{}},
		{`"delay":1e3`, &fsm.NewTask{DelayMs: 1_000_000}},
		{`"delay":"87600h"`, &fsm.NewTask{DelayMs: 87_600 * 3_600_000}},
		{`"eta":"2030-01-02T03:04:05.678+01:00"`, &fsm.NewTask{EtaMs: 1_893_549_845_678}},
		{`"eta":1893549845.678`, &fsm.NewTask{EtaMs: 1_893_549_845_678}},
		{`"eta":0`, &fsm.NewTask{EtaMs: 1}},
		{`"timeout":0.001`, &fsm.NewTask{TimeoutMs: 1}},
		{`"timeout":"10ms"`, &fsm.NewTask{TimeoutMs: 10}},
		{`"expires":90`, &fsm.NewTask{Expires: &fsm.Moment{AfterMs: 90_000}}},
		{`"expires":"1h"`, &fsm.NewTask{Expires: &fsm.Moment{AfterMs: 3_600_000}}},
		{`"deadline":"2030-01-02T03:04:05+01:00","delay":5`, &fsm.NewTask{DelayMs: 5000, Deadline: &fsm.Moment{AtMs: 1_893_549_845_000}}},
		{`"retry":{}`, &fsm.NewTask{Retry: retry(3, 1000, 2, 300_000, 0.2)}},
		{`"retry":{"max_attempts":100,"initial":0.5,"factor":1,"max":"1s","jitter":0}`, &fsm.NewTask{Retry: retry(100, 500, 1, 1000, 0)}},
		{`"retry":{"initial":"10m"}`, &fsm.NewTask{Retry: retry(3, 600_000, 2, 600_000, 0.2)}},
		{`"retry":{"on":["timeout","ConnectionError"]}`, retryOn("timeout", "ConnectionError")},
		{`"retry":{"on":["zlib.error","not_ready"]}`, retryOn("zlib.error", "not_ready", "crash", "worker_lost")},
		{`"retry":{"on":[]}`, &fsm.NewTask{Retry: &fsm.Retry{MaxAttempts: 1, InitialMs: 1000, Factor: 2, MaxMs: 300_000, Jitter: 0.2, On: &fsm.RetryOn{}}}},
		{`"id":"a.B_9:-"`, &fsm.NewTask{CustomId: "a.B_9:-"}},
		{`"id":"` + strings.Repeat("x", 128) + `"`, &fsm.NewTask{CustomId: strings.Repeat("x", 128)}},
		{`"tags":[]`, &fsm.NewTask{}},
		{`"where":{}`, &fsm.NewTask{}},
		{`"where":{"zone":"eu","gpu":"a100/80.G_x-"}`, &fsm.NewTask{Where: "gpu=a100/80.G_x-,zone=eu"}},
		{`"cpu":null,"memory":null,"gpu":null,"expires":null,"deadline":null,"priority":null`, &fsm.NewTask{}},
		{`"cpu":1,"memory":0,"gpu":0`, &fsm.NewTask{}},
		{`"gpu":0.16666666`, &fsm.NewTask{Resources: &fsm.Resources{CpuMilli: 1000, GpuShare: 166}}},
		{`"gpu":0.29`, &fsm.NewTask{Resources: &fsm.Resources{CpuMilli: 1000, GpuShare: 290}}},
		{`"gpu":2.0`, &fsm.NewTask{Resources: &fsm.Resources{CpuMilli: 1000, Gpus: 2}}},
		{`"cpu":0.5`, &fsm.NewTask{Resources: &fsm.Resources{CpuMilli: 500}}},
		{`"cpu":2,"memory":"4GB","gpu":1`, &fsm.NewTask{Resources: &fsm.Resources{CpuMilli: 2000, Memory: 4e9, Gpus: 1}}},
		{`"memory":1048576`, &fsm.NewTask{Resources: &fsm.Resources{CpuMilli: 1000, Memory: 1 << 20}}},
		{`"memory":"512MiB"`, &fsm.NewTask{Resources: &fsm.Resources{CpuMilli: 1000, Memory: 512 << 20}}},
		{`"limit":{"key":"customer-42","running":3,"rate":"10/m"}`,
			&fsm.NewTask{Limit: &fsm.Limit{Key: "customer-42", Running: 3, Rate: &fsm.Rate{Tasks: 10, PerMs: 60_000}}}},
		{`"limit":{"key":"\u00fc=ü","running":null},"priority":null`, &fsm.NewTask{Limit: &fsm.Limit{Key: "ü=ü"}}},
		{`"limit":null,"priority":null`, &fsm.NewTask{}},
		{`"tags":["a","\u00e9 ",  "a"]`, &fsm.NewTask{Tags: []string{"a", "é "}}},
		{`"tags":["` + strings.Repeat("ü", 64) + `"]`, &fsm.NewTask{Tags: []string{strings.Repeat("ü", 64)}}},
	} {
		s := apitest.New()
		w := s.Do("POST", "/task", `{"type":"test.main.none","args":{},`+tt.options+`}`)
		if w.Code != 200 {
			t.Errorf("%s: got %d: %s", tt.options, w.Code, w.Body)
			continue
		}
		got := s.Tasks.Last(t)
		if tt.want.Priority == 0 && !strings.Contains(tt.options, `"priority":0`) {
			tt.want.Priority = fsm.DefaultPriority
		}
		tt.want.Key, tt.want.Type, tt.want.Args, tt.want.Tagged = got.Key, "test.main.none", []byte("{}"), true
		if !proto.Equal(got, tt.want) {
			t.Errorf("%s:\n got %v\nwant %v", tt.options, got, tt.want)
		}
	}
}

func TestOptionsOfSpec(t *testing.T) {
	for _, tt := range []struct {
		options   string
		timeoutMs int64
		attempts  uint32
	}{
		{``, 90_000, 5},
		{`,"timeout":1`, 1000, 5},
		{`,"retry":{"initial":2}`, 90_000, 5},
		{`,"retry":{"max_attempts":1}`, 90_000, 1},
	} {
		s := apitest.New()
		apitest.WantStatus(t, s.Do("POST", "/task", `{"type":"test.main.hypot","args":{"x":1,"y":2}`+tt.options+`}`), 200)
		if n := s.Tasks.Last(t); n.TimeoutMs != tt.timeoutMs || n.Retry.GetMaxAttempts() != tt.attempts {
			t.Errorf("%q: got %v", tt.options, n)
		}
	}
}

// TestEndOfSpec: a call can override the expiry and the deadline of its task type.
func TestEndOfSpec(t *testing.T) {
	for options, want := range map[string]*fsm.NewTask{
		``:              {Expires: &fsm.Moment{AfterMs: 60_000}, Deadline: &fsm.Moment{AfterMs: 3_600_000}},
		`,"expires":30`: {Expires: &fsm.Moment{AfterMs: 30_000}, Deadline: &fsm.Moment{AfterMs: 3_600_000}},
		`,"delay":60`:   nil, // it would expire before it starts
	} {
		s := apitest.New(func(o *httpapi.Options) {
			spec := o.Catalog.(*apitest.FakeCatalog).ByKey["test.main.none"]
			spec.Expires, spec.Deadline = time.Minute, time.Hour
		})
		w := s.Do("POST", "/task", `{"type":"test.main.none","args":{}`+options+`}`)
		if want == nil {
			apitest.WantStatus(t, w, 422)
		} else if n := s.Tasks.Last(t); !proto.Equal(n.Expires, want.Expires) || !proto.Equal(n.Deadline, want.Deadline) {
			t.Errorf("%q: got %v, want %v", options, n, want)
		}
	}
}

// TestMemoryWithoutUnit: a call or a task type that asks for 16 means gigabytes or megabytes.
func TestMemoryWithoutUnit(t *testing.T) {
	for _, tt := range []struct {
		ofType  taskpacks.Size
		options string
		status  int
	}{
		{0, `,"memory":16`, 422},
		{0, `,"memory":"16"`, 422},
		{16, ``, 422},
		{16, `,"memory":"16GB"`, 200},
		{0, `,"memory":"16MB"`, 200},
		{0, `,"memory":17179869184`, 200},
		{65536, ``, 200}, // enough for a WASM module
	} {
		s := apitest.New(func(o *httpapi.Options) {
			o.Catalog.(*apitest.FakeCatalog).ByKey["test.main.none"].Resources.Memory = tt.ofType
		})
		w := s.Do("POST", "/task", `{"type":"test.main.none","args":{}`+tt.options+`}`)
		if w.Code != tt.status || w.Code == 422 && !strings.Contains(w.Body.String(), "16GB or 16MB") {
			t.Errorf("%+v: got %d: %s", tt, w.Code, w.Body)
		}
	}
}

// TestResourcesOfSpec: a call can override the resources and node labels of its task type one at a
// time.
func TestResourcesOfSpec(t *testing.T) {
	for options, want := range map[string]*fsm.NewTask{
		``:                       {Where: "zone=eu", Resources: &fsm.Resources{CpuMilli: 2500, Memory: 4e9}},
		`,"cpu":1`:               {Where: "zone=eu", Resources: &fsm.Resources{CpuMilli: 1000, Memory: 4e9}},
		`,"memory":0,"gpu":1`:    {Where: "zone=eu", Resources: &fsm.Resources{CpuMilli: 2500, Gpus: 1}},
		`,"cpu":1,"memory":0`:    {Where: "zone=eu"},
		`,"where":{}`:            {Resources: &fsm.Resources{CpuMilli: 2500, Memory: 4e9}},
		`,"where":{"zone":"us"}`: {Where: "zone=us", Resources: &fsm.Resources{CpuMilli: 2500, Memory: 4e9}},
	} {
		s := apitest.New(func(o *httpapi.Options) {
			o.Catalog.(*apitest.FakeCatalog).ByKey["test.main.none"].Resources = taskpacks.Resources{
				CPU: 2.5, Memory: 4e9, Where: map[string]string{"zone": "eu"},
			}
		})
		apitest.WantStatus(t, s.Do("POST", "/task", `{"type":"test.main.none","args":{}`+options+`}`), 200)
		if n := s.Tasks.Last(t); n.Where != want.Where || !proto.Equal(n.Resources, want.Resources) {
			t.Errorf("%q: got %v, want %v", options, n, want)
		}
	}
}

func TestOptionsRefused(t *testing.T) {
	s := apitest.New()
	for _, tt := range []struct {
		options string
		params  []string
	}{
		{`"priority":10`, []string{"priority"}},
		{`"priority":-1`, []string{"priority"}},
		{`"priority":5.0`, []string{"priority"}},
		{`"priority":"5"`, []string{"priority"}},
		{`"delay":-1`, []string{"delay"}},
		{`"delay":"soon"`, []string{"delay"}},
		{`"delay":true`, []string{"delay"}},
		{`"delay":"NaN"`, []string{"delay"}},
		{`"delay":1e400`, []string{"delay"}},
		{`"delay":315360001`, []string{"delay"}},
		{`"delay":"-1s"`, []string{"delay"}},
		{`"delay":[1]`, []string{"delay"}},
		{`"eta":"tomorrow"`, []string{"eta"}},
		{`"eta":"1969-12-31T00:00:00Z"`, []string{"eta"}},
		{`"eta":-5`, []string{"eta"}},
		{`"eta":1e18`, []string{"eta"}},
		{`"eta":1893549845,"delay":1`, []string{"eta"}},
		{`"timeout":0`, []string{"timeout"}},
		{`"expires":0,"deadline":"soon"`, []string{"expires", "deadline"}},
		{`"expires":1893549845,"deadline":"1969-12-31T00:00:00Z"`, []string{"expires", "deadline"}},
		{`"expires":60,"deadline":"1m","delay":60`, []string{"expires", "deadline"}},
		{`"expires":"2030-01-02T03:04:05Z","eta":"2030-01-02T03:04:05Z"`, []string{"expires"}},
		{`"timeout":0.0001`, []string{"timeout"}},
		{`"retry":3`, []string{"retry"}},
		{`"retry":{"max_attempts":0}`, []string{"retry.max_attempts"}},
		{`"retry":{"max_attempts":101,"factor":0.5,"jitter":2,"initial":-1,"max":"x"}`,
			[]string{"retry.max_attempts", "retry.factor", "retry.jitter", "retry.initial", "retry.max"}},
		{`"retry":{"attempts":3}`, []string{"retry.attempts"}},
		{`"retry":{"on":"timeout"}`, []string{"retry.on"}},
		{`"retry":{"on":["timeouts"]}`, []string{"retry.on"}},
		{`"retry":{"on":["a b"]}`, []string{"retry.on"}},
		{`"retry":{"on":[1]}`, []string{"retry.on"}},
		{`"id":""`, []string{"id"}},
		{`"id":"a/b"`, []string{"id"}},
		{`"id":".."`, []string{"id"}},
		{`"id":"ü"`, []string{"id"}},
		{`"id":7`, []string{"id"}},
		{`"id":"` + strings.Repeat("x", 129) + `"`, []string{"id"}},
		{`"tags":"a"`, []string{"tags"}},
		{`"tags":[""]`, []string{"tags"}},
		{`"tags":[1]`, []string{"tags"}},
		{`"tags":["` + strings.Repeat("x", 65) + `"]`, []string{"tags"}},
		{`"tags":["a"` + strings.Repeat(`,"a"`, 16) + `]`, []string{"tags"}},
		{`"where":"zone=eu"`, []string{"where"}},
		{`"where":[]`, []string{"where"}},
		{`"where":{"zone":1}`, []string{"where"}},
		{`"where":{"zone":""}`, []string{"where"}},
		{`"where":{"zone":null}`, []string{"where"}},
		{`"where":{"zo ne":"eu"}`, []string{"where"}},
		{`"where":{"zone":"e,u"}`, []string{"where"}},
		{`"where":{"zone":"` + strings.Repeat("x", 64) + `"}`, []string{"where"}},
		{`"where":{"a":"1","b":"1","c":"1","d":"1","e":"1","f":"1","g":"1","h":"1","i":"1"}`, []string{"where"}},
		{`"cpu":0`, []string{"cpu"}},
		{`"cpu":"two"`, []string{"cpu"}},
		{`"cpu":-1,"memory":-1,"gpu":-1`, []string{"cpu", "memory", "gpu"}},
		{`"cpu":1e9,"memory":"2000TiB","gpu":1001`, []string{"cpu", "memory", "gpu"}},
		{`"memory":"much","gpu":1.5`, []string{"memory", "gpu"}},
		{`"gpu":0.0001`, []string{"gpu"}},
		{`"gpu":"1"`, []string{"gpu"}},
		{`"limit":"customer-42"`, []string{"limit"}},
		{`"limit":{"running":3}`, []string{"limit"}},
		{`"limit":{"key":"","running":0,"rate":10}`, []string{"limit.key", "limit.running", "limit.rate"}},
		{`"limit":{"key":7,"running":"3","rate":"0/m"}`, []string{"limit.key", "limit.running", "limit.rate"}},
		{`"limit":{"key":"a","rate":"1/8000h"}`, []string{"limit.rate"}},
		{`"limit":{"key":"a\n","rate":"10/year"}`, []string{"limit.key", "limit.rate"}},
		{`"limit":{"key":"` + strings.Repeat("x", 129) + `","max":3}`, []string{"limit.key", "limit.max"}},
		{`"priority":99,"timeout":0,"id":"` + strings.Repeat("ü", 500) + `"`, []string{"priority", "timeout", "id"}},
	} {
		w := s.Do("POST", "/task", `{"type":"test.main.none","args":{},`+tt.options+`}`)
		if w.Code != 422 {
			t.Errorf("%s: got %d, want 422: %s", tt.options, w.Code, w.Body)
			continue
		}
		a := apitest.Decode(t, w)
		var params []string
		for _, f := range a.Faults(t) {
			params = append(params, f.Param)
			if f.Message == "" || f.Want == "" || f.Got == "" || len(f.Got) > 100 {
				t.Errorf("%s: fault %+v", tt.options, f)
			}
		}
		if !slices.Equal(params, tt.params) {
			t.Errorf("%s: faults of %q, want %q", tt.options, params, tt.params)
		}
		if a.Message != a.Faults(t)[0].Message {
			t.Errorf("%s: message %q is not the first fault's", tt.options, a.Message)
		}
	}
	if len(s.Tasks.Submits) > 0 {
		t.Errorf("%d refused tasks were submitted", len(s.Tasks.Submits))
	}
}

// TestTableAgreesWithFSM checks the numbers that package wire repeats, because it must not import fsm.
func TestTableAgreesWithFSM(t *testing.T) {
	for option, wants := range map[int][]string{
		wire.OptionPriority: {fmt.Sprintf(`"maximum":%d,`, fsm.MaxPriority), fmt.Sprintf("Otherwise, it is %d.", fsm.DefaultPriority)},
		wire.OptionWhere:    {fmt.Sprintf(`"maxProperties":%d,`, fsm.MaxWhere)},
		wire.OptionGPU:      {fmt.Sprintf(`"maximum":%d,`, fsm.MaxGPUs)},
		wire.OptionRetry: {
			fmt.Sprintf(`"default":"%v",`, fsm.RetryInitial), fmt.Sprintf("The default is %v,", fsm.RetryMax),
			fmt.Sprintf(`"default":%v}`, fsm.RetryFactor), fmt.Sprintf(`"default":%v}`, fsm.RetryJitter),
		},
	} {
		for _, want := range wants {
			if o := &wire.OptionTable[option]; !strings.Contains(o.Schema(), want) {
				t.Errorf("%s: got the schema %s, want %s in it", o.Name, o.Schema(), want)
			}
		}
	}
}
