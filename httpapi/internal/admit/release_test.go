package admit_test

import (
	"context"
	"strings"
	"testing"

	"pytasks/fsm"
	"pytasks/httpapi"
	"pytasks/httpapi/internal/admit"
	"pytasks/httpapi/internal/test/apitest"
	"pytasks/taskpacks"
)

// TestRelease checks that a task runs on the release that the caller asks for, and that its args must
// fit that release.
func TestRelease(t *testing.T) {
	s := apitest.ReleaseSetup()
	for _, tt := range []struct {
		path, body string
		status     int
		want       string // in the answer, or the release
	}{
		{"/task", `{"type":"test.main.none","args":{}}`, 200, "1.0+new"},
		{"/task", `{"type":"test.main.none","args":{"x":1},"release":"script+old"}`, 200, "script+old"},
		{"/run/test.main.none?release=script%2Bold", `{}`, 200, "script+old"},
		{"/tasks/batch", `{"tasks":[{"type":"test.main.none","args":{"x":1},"release":"script+old"}]}`, 200, "script+old"},
		{"/task", `{"type":"test.main.none","args":{"x":"a"},"release":"script+old"}`, 422, "invalid_task"},
		{"/task", `{"type":"test.main.none","args":{},"release":"script+gone"}`, 404, `"code":"unknown_release"`},
		{"/tasks/batch", `{"tasks":[{"type":"test.main.none","args":{},"release":"script+gone"}]}`, 404, `"code":"unknown_release"`},
		{"/task", `{"type":"test.main.add","args":{},"release":"script+old"}`, 404, "has no task type test.main.add"},
		{"/task", `{"type":"test.main.none","args":{},"release":7}`, 400, "a release of a pack is a string"},
		// The current release protects this task. Callers cannot avoid that by asking for an older
		// release.
		{"/task", `{"type":"test.main.secret","args":{},"release":"script+old"}`, 401, "token"},
	} {
		w := s.Do("POST", tt.path, tt.body)
		apitest.WantStatus(t, w, tt.status)
		if tt.status != 200 {
			if !strings.Contains(w.Body.String(), tt.want) {
				t.Errorf("%s %s: got %s, want %s", tt.path, tt.body, w.Body, tt.want)
			}
		} else if got := s.Tasks.Last(t).Release; got != tt.want {
			t.Errorf("%s %s: runs on %s, want %s", tt.path, tt.body, got, tt.want)
		}
	}
}

// TestReleaseOfAnotherNode checks that a node catches up before it says that a release is unknown:
// the client may have installed it through another node.
func TestReleaseOfAnotherNode(t *testing.T) {
	s := apitest.New(func(o *httpapi.Options) {
		catalog := o.Catalog.(*apitest.FakeCatalog)
		o.Cluster.(*apitest.FakeCluster).OnCatchUp = func(context.Context) error {
			catalog.Others = map[string]map[string]*taskpacks.Spec{"script+a": catalog.ByKey}
			return nil
		}
	})
	apitest.WantStatus(t, s.Do("POST", "/task", `{"type":"test.main.none","args":{},"release":"script+a"}`), 200)
}

// onePack is a state with one pack.
type onePack struct {
	admit.State
	pack *fsm.Pack
}

func (onePack) Level() uint32           { return fsm.MaxLevel }
func (s onePack) Pack(string) *fsm.Pack { return s.pack }

// TestOwnScript checks which version a call of bob gets if it names none. He has run script+new last.
func TestOwnScript(t *testing.T) {
	for _, tt := range []struct {
		name, current    string
		ofCurrent, ofNew string // who has sent them
		want             string
	}{
		{"a colleague has sent another", "script+old", "ann", "bob", "script+new"},
		{"he has only called it", "script+old", "ann", "ann", "script+old"},
		{"he has rolled back", "script+old", "bob", "bob", "script+old"},
		{"a pack is installed", "1.0+new", "ann", "bob", "1.0+new"},
	} {
		var catalog *apitest.FakeCatalog
		s := apitest.ReleaseSetup(func(o *httpapi.Options) {
			o.State = onePack{pack: &fsm.Pack{Current: tt.current, Releases: []*fsm.PackRelease{
				{Release: "script+new", Users: []string{tt.ofNew, "bob"}}, {Release: tt.current, Users: []string{tt.ofCurrent}},
			}}}
			catalog = o.Catalog.(*apitest.FakeCatalog)
		})
		catalog.Release = tt.current
		bob := s.Accounts.Add(t, "bob", nil, []string{"*"})
		apitest.WantStatus(t, s.Do("POST", "/task", `{"type":"test.main.none","args":{}}`, "Authorization", bob), 200)
		if got := s.Tasks.Last(t).Release; got != tt.want {
			t.Errorf("%s: got the release %s, want %s", tt.name, got, tt.want)
		}
	}
}

// TestRetryOfScript checks which version of a script a retry runs: the same one, or with
// ?release=latest the newest one of the task's owner.
func TestRetryOfScript(t *testing.T) {
	for _, tt := range []struct {
		name, owner, query, args string
		status                   int
		release, want            string // want is in the answer
	}{
		{"same", "bob", "", `{"x":1}`, 200, "script+old", "the script has changed"},
		{"newest", "bob", "release=latest", `{}`, 200, "script+new", `"PENDING"}`},
		{"named", "bob", "release=script%2Bold", `{"x":1}`, 200, "script+old", `"PENDING"}`},
		{"other user's script", "ann", "release=latest", `{"x":1}`, 200, "script+old", `"PENDING"}`},
		{"args do not fit", "bob", "release=latest", `{"x":1}`, 422, "", "do not fit this version"},
		{"unknown", "bob", "release=script%2Bgone", `{"x":1}`, 404, "", "unknown_release"},
	} {
		for _, bulk := range []bool{false, true} {
			s := apitest.ReleaseSetup()
			old := apitest.Ended(fsm.Status_FAILURE)
			old.Type, old.Args, old.Release, old.Owner = "test.main.none", []byte(tt.args), "script+old", tt.owner
			s.Tasks.Tasks["mine"] = old
			s.Tasks.OnList = func(fsm.Filter) (fsm.Page, error) { return fsm.Page{Tasks: []*fsm.Task{old}}, nil }
			path, status, want := "/task/mine/retry?", tt.status, tt.want
			if bulk {
				path, status, want = "/tasks/retry?status=FAILURE&", 200, strings.Replace(want, `"PENDING"}`, `"retried":1`, 1)
				want = strings.Replace(want, "unknown_release", "does not have this version", 1)
			}
			w := s.Do("POST", path+tt.query, "")
			if w.Code != status || !strings.Contains(w.Body.String(), want) {
				t.Errorf("%s: got %d %s, want %d with %s", tt.name, w.Code, w.Body, status, want)
			}
			if tt.release == "" && len(s.Tasks.Submits) > 0 {
				t.Errorf("%s: it was queued", tt.name)
			} else if tt.release != "" && s.Tasks.Last(t).Release != tt.release {
				t.Errorf("%s: runs on %s, want %s", tt.name, s.Tasks.Last(t).Release, tt.release)
			}
		}
	}
}

// TestRetryAgainWithOtherCode checks that a task is retried only once, even if the second request asks
// for another release.
func TestRetryAgainWithOtherCode(t *testing.T) {
	s := apitest.ReleaseSetup()
	old, retry := apitest.Ended(fsm.Status_FAILURE), apitest.Ended(fsm.Status_STARTED)
	old.Type, old.Args, old.Release = "test.main.none", []byte(`{}`), "script+old"
	retry.Type, retry.Args, retry.Release, retry.CustomId = old.Type, old.Args, old.Release, fsm.RetryID("mine")
	s.Tasks.Tasks["mine"], s.Tasks.Tasks[retry.CustomId] = old, retry
	w := s.Do("POST", "/task/mine/retry?release=latest", "")
	if a := apitest.Decode(t, w); a.ID != retry.CustomId || !strings.Contains(w.Body.String(), "runs other code") {
		t.Errorf("got %s, want the first retry and a warning", w.Body)
	}
}

// TestNewerRelease checks that finished tasks show whether their script has a newer version.
func TestNewerRelease(t *testing.T) {
	s := apitest.ReleaseSetup()
	for release, want := range map[string]bool{"script+old": true, "script+new": false, "1.0+old": false} {
		old := apitest.Ended(fsm.Status_FAILURE)
		old.Release = release
		s.Tasks.Tasks["mine"] = old
		w := s.Do("GET", "/task/mine", "")
		if got := strings.Contains(w.Body.String(), `"newer_release":"script+new"`); got != want {
			t.Errorf("%s: got %s, want newer_release: %v", release, w.Body, want)
		}
	}
}
