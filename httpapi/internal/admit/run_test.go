package admit_test

import (
	"fmt"
	"strings"
	"testing"

	"pytasks/httpapi"
	"pytasks/httpapi/internal/admit"
	"pytasks/httpapi/internal/test/apitest"
	"pytasks/httpapi/wire"
)

const resumeKey = `"_-AAAAAAAAAAAAAAAAAAAQ"`

func inRun(options string) string { return `{"type":"test.main.none","args":{},` + options + `}` }

func keyList(n int) string { return "[" + strings.Repeat(resumeKey+",", n-1) + resumeKey + "]" }

func TestRequestHasAllOptions(t *testing.T) {
	if got, want := len(admit.Request{}.Options), len(wire.OptionTable); got != want {
		t.Errorf("Request.Options has %d elements, want %d: name the last option in its type", got, want)
	}
}

// level4 is the state of a cluster that has nodes of 0.4.0.
type level4 struct{ level2 }

func (level4) Level() uint32 { return 4 }

func TestStartHeader(t *testing.T) {
	for _, tt := range []struct {
		name, call, header string
		state              admit.State
		want               uint64
	}{
		{"the header", "shop.plain", "00000000000000ff", nil, 0xff},
		{"that of the parent", "shop.plain", "", nil, 7},
		{"an invalid header", "shop.plain", "-1", nil, 7},
		{"no task of a script", order, "ff", nil, 0},
		{"during an upgrade", "shop.plain", "ff", level4{}, 0},
	} {
		s, catalog := shop(func(o *httpapi.Options) { o.State = tt.state })
		spec, _, _ := catalog.Spec("shop.plain")
		spec.Settings = true
		s.Accounts.Add(t, "ann", nil, []string{"shop.*"})
		running(s, "p", "shop.plain").ProgramStart = 7
		w := s.Do("POST", "/run/"+tt.call, "{}", "Authorization", "Bearer task-p", wire.StartHeader, tt.header)
		apitest.WantStatus(t, w, 200)
		if got := s.Tasks.Last(t).ProgramStart; got != tt.want {
			t.Errorf("%s: got the start %d, want %d", tt.name, got, tt.want)
		}
	}
}

func TestRunOptions(t *testing.T) {
	s := apitest.New()
	for options, want := range map[string]string{ // the run, the calls, and the bytes of the keys
		`"run":"r"`:                                              "r 1 0",
		`"run":"\u00e4 \"b\""`:                                   `ä "b" 1 0`,
		`"run":"r","calls":0`:                                    "r 0 0",
		`"run":"r","calls":1000000`:                              "r 1000000 0",
		`"run":"r","resume_keys":[]`:                             "r 1 0",
		`"run":"r","calls":2,"resume_keys":` + keyList(2):        "r 2 32",
		`"run":"r","resume_keys":` + keyList(wire.MaxResumeKeys): "r 1 16000",
	} {
		apitest.WantStatus(t, s.Do("POST", "/task", inRun(options)), 200)
		n := s.Tasks.Last(t)
		if got := fmt.Sprint(n.Run, " ", n.Calls, " ", len(n.Resume.GetKeys())); got != want {
			t.Errorf("%.80s: got %q, want %q", options, got, want)
		}
	}
	w := s.Do("POST", "/task", inRun(`"calls":2,"resume_keys":`+keyList(2)))
	if n := s.Tasks.Last(t); n.Calls != 0 || n.Resume != nil || len(apitest.Decode(t, w).Warnings) != 1 {
		t.Errorf("without a run, got %v and %s; want a plain task and a warning", n, w.Body)
	}
}

func TestInvalidRunOptions(t *testing.T) {
	s := apitest.New()
	for option, values := range map[string][]string{
		"run": {
			`""`, `"."`, `".."`, `"a/b"`, `"a\nb"`, `"a\u0000"`, `"\u009b"`, `"\ud800"`, `7`, `["r"]`,
			`"` + strings.Repeat("r", wire.MaxRunName+1) + `"`,
		},
		"calls": {`-1`, `1.5`, `"2"`, `1000001`, `4294967297`, `true`},
		"resume_keys": {
			resumeKey, `{}`, `7`, `[7]`, `[null]`, `["short"]`, `["AAAAAAAAAAAAAAAAAAAAAA=="]`, `["AAAAAAAAAAAAAAAAAAAA+/"]`,
			`["AAAAAAAAAAAAAAAAAAAAAB"]`, `[` + resumeKey + `,""]`, keyList(wire.MaxResumeKeys + 1),
		},
	} {
		for _, value := range values {
			options := fmt.Sprintf(`"%s":%s`, option, value)
			if option != "run" {
				options += `,"run":"r"`
			}
			// The first task has a valid name, which must not let the second one pass.
			w := s.Do("POST", "/tasks/batch", `{"tasks":[`+inRun(`"run":"r"`)+`,`+inRun(options)+`]}`)
			if w.Code != 422 || !strings.Contains(w.Body.String(), `"param":"`+option+`"`) {
				t.Errorf("%.80s: got %d %.300s, want 422", options, w.Code, w.Body)
			}
		}
	}
	if len(s.Tasks.Submits) > 0 {
		t.Errorf("%d batches were queued, want none", len(s.Tasks.Submits))
	}
}
