package tasks_test

import (
	"bytes"
	"encoding/json"
	"strings"
	"testing"

	"pytasks/fsm"
	"pytasks/httpapi/internal/test/apitest"
	"pytasks/httpapi/wire"
)

const (
	tupleTag   = `{"$pytasks":"tuple","value":[1,2]}`
	escapedTag = `{"$pytasks":"escaped","value":` + tupleTag + `}`
)

var exact = []string{wire.ValuesHeader, wire.ValuesExact}

// TestValuesInAnswers: the header decides what callers see, however and wherever a value is stored.
func TestValuesInAnswers(t *testing.T) {
	for _, tt := range []struct {
		tagged  bool // false for a task from before level 3
		headers []string
		want    string
	}{
		{true, nil, `[1,2]`}, {true, exact, tupleTag}, {false, nil, tupleTag}, {false, exact, escapedTag},
	} {
		const stored = `{"v":` + tupleTag + `}`
		s := apitest.New()
		s.Blobs(map[byte]string{1: stored})
		blob := &fsm.Blob{Digest: bytes.Repeat([]byte{1}, 32), Size: int64(len(stored))}
		s.Tasks.Tasks["small"] = apitest.EndedAs("small", func(task *fsm.Task) {
			task.Status, task.Tagged, task.Args, task.Result = fsm.Status_SUCCESS, tt.tagged, []byte(stored), []byte(stored)
		})
		s.Tasks.Tasks["large"] = apitest.EndedAs("large", func(task *fsm.Task) {
			task.Status, task.Tagged, task.Args, task.ArgsBlob, task.ResultBlob = fsm.Status_SUCCESS, tt.tagged, nil, blob, blob
		})
		for id := range s.Tasks.Tasks {
			w := s.Do("GET", "/task/"+id, "", tt.headers...)
			var got struct{ Args, Result struct{ V json.RawMessage } }
			err := json.Unmarshal(w.Body.Bytes(), &got)
			if err != nil || string(got.Args.V) != tt.want || string(got.Result.V) != tt.want {
				t.Errorf("%s, %+v: got %s: %v", id, tt, w.Body, err)
			}
			if has := w.Header().Get(wire.ValuesHeader) != ""; has != (tt.headers != nil) {
				t.Errorf("%s, %+v: got the headers %v", id, tt, w.Header())
			}
		}
		s.Tasks.OnItems = func(id string, _ bool, out func(uint32, []byte) error) (*fsm.Task, error) {
			return s.Tasks.Tasks[id], out(1, []byte("1\n"+tupleTag+"\n"))
		}
		want := `{"item":1}` + "\n" + `{"item":` + tt.want + "}\n"
		if got := s.Do("GET", "/task/small/items", "", tt.headers...).Body.String(); !strings.HasPrefix(got, want) {
			t.Errorf("%+v: got the items %s, want %s", tt, got, want)
		}
	}
}

// TestValuesInRequests: only requests with the header have tags, and a retry keeps what the task had.
func TestValuesInRequests(t *testing.T) {
	s := apitest.New()
	check := func(path, body, want string, headers ...string) {
		t.Helper()
		apitest.WantStatus(t, s.Do("POST", path, body, headers...), 200)
		if n := s.Tasks.Last(t); string(n.Args) != `{"value":`+want+`}` || !n.Tagged {
			t.Errorf("%s %v: stored %s, want the value %s", path, headers, n.Args, want)
		}
	}
	const args = `{"value":` + tupleTag + `}`
	check("/run/test.main.echo", args, escapedTag)
	check("/run/test.main.echo", args, tupleTag, exact...)
	for tagged, want := range map[bool]string{true: tupleTag, false: escapedTag} {
		s.Tasks.Tasks["old"] = apitest.EndedAs("old", func(task *fsm.Task) {
			task.Type, task.Args, task.Tagged = "test.main.echo", []byte(args), tagged
		})
		check("/task/old/retry", "", want)
		check("/task/old/retry", "", want, exact...)
	}

	nested := func(depth int) string {
		return strings.Repeat(`{"$pytasks":"tuple","value":[`, depth) + strings.Repeat("]}", depth)
	}
	check("/run/test.main.echo", `{"value":`+nested(99)+`}`, nested(99), exact...)
	apitest.WantStatus(t, s.Do("POST", "/run/test.main.echo", `{"value":`+nested(100)+`}`, exact...), 400)

	w := s.Do("POST", "/run/test.main.echo", `{"value":[{"$pytasks":"float","value":null,"as":"float"}]}`, exact...)
	if w.Code != 422 || !strings.Contains(w.Body.String(), "is not written in Python") {
		t.Errorf("a stand-in for a Go pack: got %d %s", w.Code, w.Body)
	}
}
