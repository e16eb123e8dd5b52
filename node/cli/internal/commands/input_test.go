package commands

import (
	"cmp"
	"encoding/json"
	"fmt"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"pytasks/node/cli/internal/console"
)

func savedFile(t *testing.T, name, content string) string {
	t.Helper()
	path := filepath.Join(t.TempDir(), name)
	if err := os.WriteFile(path, []byte(content), 0o600); err != nil {
		t.Fatal(err)
	}
	return path
}

func TestArgumentsAsPeopleWriteThem(t *testing.T) {
	const optionalText = `{"anyOf":[{"type":"string"},{"type":"null"}]}`
	file := func(name, content string) string { return "@" + savedFile(t, name, content) }
	for _, tt := range []struct{ schema, text, want, message string }{ // an empty want means an error
		{`{"type":"boolean"}`, "False", "false", ""},
		{`{"type":"boolean"}`, "yes", "true", ""},
		{`{"default":false}`, "False", "false", ""},
		{`{"default":true}`, "off", "false", ""},
		{`{"default":false}`, "Flase", `"Flase"`, "its default is false"},
		{`{"default":false}`, `"False"`, `"False"`, ""},
		{`{"default":null}`, "None", "null", ""},
		{`{"default":"auto"}`, "None", `"None"`, "write null"},
		{`{"default":1}`, "1_000", "1000", ""},
		{`{}`, "False", "false", "Python's False"},
		{`{}`, "no", `"no"`, ""},
		{`{}`, "['a']", `"['a']"`, "passed as text"},
		{`{"type":"string"}`, "None", `"None"`, ""},
		{optionalText, "None", "null", "Python's None"},
		{`{"anyOf":[{"type":"integer"},{"type":"null"}]}`, "None", "null", ""},
		{`{"anyOf":[{"type":"boolean"},{"type":"integer"}]}`, "1", "1", ""},
		{`{"anyOf":[{"enum":["None"]},{"type":"null"}]}`, "None", `"None"`, ""},
		{`{"type":"string","format":"date-time"}`, "2026-01-02 03:04", `"2026-01-02T03:04:00"`, ""},
		{`{"type":"string"}`, "K\xf6ln", "", "not valid UTF-8"},
		{`{}`, file("a.json", "\xff\xfe[\x001\x00]\x00\r\x00\n\x00"), "[1]", ""},
		{`{}`, file("a.txt", "\ufeffa\r\nb\r\n"), `"a\r\nb"`, ""},
		{`{}`, file("a.txt", "None"), `"None"`, ""},
		{`{}`, file("a.txt", "a\nK\xf6ln"), "", "a.txt: line 2: the text is not valid UTF-8"},
		{`{}`, file("a.JSON", "[1,\n]"), "", "a.JSON: line 2, column 1"},
		{`{"type":"array"}`, file("a.txt", "[1,\n]"), "", "a.txt: line 2, column 1"},
		{optionalText, file("a.json", "[1,]"), `"[1,]"`, ""},
	} {
		param, message := new(paramSchema), ""
		if err := json.Unmarshal([]byte(tt.schema), param); err != nil {
			t.Fatal(err)
		}
		schema := &paramSchema{Properties: map[string]*paramSchema{"x": param}}
		args, err := ParseArgs("f", schema, []string{"x=" + tt.text}, nil, func(text string) { message = text })
		if err != nil {
			message = err.Error()
		}
		if string(args["x"]) != tt.want || (message == "") != (tt.message == "") || !strings.Contains(message, tt.message) {
			t.Errorf("%s %q: got %s, %q, want %s, %q", tt.schema, tt.text, args["x"], message, tt.want, tt.message)
		}
	}
}

func TestPasswordFiles(t *testing.T) {
	for content, want := range map[string][]string{ // nil means an error
		" pass word \r\n":                {" pass word ", "pass word"},
		"\ufeffpw\r\n":                   {"pw", "\ufeffpw"},
		"\xff\xfep\x00w\x00\r\x00\n\x00": {"pw"},
		"":                               nil,
		"\ufeff\r\n":                     nil,
		"K\xf6ln":                        nil,
	} {
		for _, file := range []string{"-", savedFile(t, "password", content)} {
			got, err := (&CLI{Console: console.Console{In: strings.NewReader(content)}}).passwords(file)
			if !slices.Equal(got, want) || (err == nil) != (want != nil) {
				t.Errorf("%q in %s: got %q, %v, want %q", content, file, got, err, want)
			}
		}
	}
}

func TestVariablesFromWindows(t *testing.T) {
	existing := savedFile(t, "data\r", "")
	for value, want := range map[string]string{"debug\r": "debug", existing: existing} {
		t.Setenv("PYTASKS_NAME", value)
		if got := console.New().Getenv("PYTASKS_NAME"); got != want {
			t.Errorf("%q: got %q, want %q", value, got, want)
		}
	}
}

func TestLoginWithMarkInStoredPassword(t *testing.T) {
	node := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if _, password, _ := r.BasicAuth(); password != "\ufeffpw" {
			w.WriteHeader(http.StatusUnauthorized)
			fmt.Fprint(w, `{"message":"Wrong password."}`)
			return
		}
		fmt.Fprint(w, `{"token":"granted"}`)
	}))
	defer node.Close()
	file := savedFile(t, "password", "\ufeffpw\r\n")
	if code, out, errs := runCLI(t, nil, "token", "--addr", node.URL, "--password-file", file); out != "granted\n" {
		t.Errorf("got exit code %d, %q, %q, want the token", code, out, errs)
	}
}

// TestFlagsAreSentForOlderNodes: flags take every spelling, and keep one that every release reads.
func TestFlagsAreSentForOlderNodes(t *testing.T) {
	for _, tt := range []struct{ flag, text, want, problem string }{
		{flag: "timeout", text: "1-12:00:00", want: "36h"},
		{flag: "expires", text: "1w", want: "168h"},
		{flag: "expires", text: "7d"},
		{flag: "eta", text: "2030-01-02 03:04+01", want: "2030-01-02T03:04:00+01:00"},
		{flag: "memory", text: "512Mi", want: "536870912"},
		{flag: "cpu", text: "500m", want: "0.5"},
		{flag: "cache", text: "False", want: "false"},
		{flag: "wait", text: "yes", want: "true"},
		{flag: "max-attempts", text: "010", want: "10"},
		{flag: "deadline", text: "17:00:00", problem: "add the date"},
	} {
		run, _, err := (&CLI{Console: console.Console{Getenv: os.Getenv}}).root().Find([]string{"run"})
		if err != nil {
			t.Fatal(err)
		}
		err = run.Flags().Set(tt.flag, tt.text)
		got := run.Flags().Lookup(tt.flag).Value.String()
		if tt.problem == "" && got != cmp.Or(tt.want, tt.text) || tt.problem != "" && !strings.Contains(fmt.Sprint(err), tt.problem) {
			t.Errorf("--%s %s: got %q, %v, want %q, %q", tt.flag, tt.text, got, err, tt.want, tt.problem)
		}
	}
}
