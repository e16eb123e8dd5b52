package execrun

import (
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"

	"pytasks/node/cli/internal/cmdline"
	"pytasks/node/client"
	"pytasks/taskpacks/shelljob"
)

// config returns a run of one command in dir. What it says goes to said.
func config(t *testing.T, dir, text string, said *strings.Builder) Config {
	t.Helper()
	template, err := cmdline.Parse([]string{text}, cmdline.Options{})
	check(t, err)
	rows, err := cmdline.Combine(nil, false, nil)
	check(t, err)
	return Config{
		Template: template, Rows: rows, Single: true, Dir: dir, Target: dir, Shared: []string{filepath.Dir(dir) + "/shared"},
		Getenv: func(name string) string { return map[string]string{"SET": "1"}[name] },
		Stdout: io.Discard, Stderr: io.Discard, Say: func(line string) { fmt.Fprintln(said, line) },
		PageHint: func(link string) string { return link },
	}
}

func TestInputs(t *testing.T) {
	around, err := filepath.EvalSymlinks(t.TempDir())
	check(t, err)
	dir := around + "/work"
	for _, name := range []string{"work/a.txt", "work/b.txt", "work/data/x", "work/out/old", "up.txt", "shared/x"} {
		check(t, os.MkdirAll(filepath.Dir(around+"/"+name), 0o755))
		check(t, os.WriteFile(around+"/"+name, []byte(name), 0o644))
	}
	check(t, syscall.Mkfifo(dir+"/pipe", 0o600))
	for _, test := range []struct{ command, sent, says string }{
		{"cat ./a.txt a.txt missing >out/new", "a.txt out", ""},
		{"cat *.txt", "a.txt b.txt", ""},
		{"du data", "data data/x", ""},
		{`python3 -c "open('a.txt'); data = 1" --in=../up.txt`, "../up.txt a.txt", ""},
		{"/usr/bin/env tr / _ </dev/null " + around + "/shared/x /no/such/path", "", ""},
		{"cat " + dir + "/a.txt", "", "Write a.txt to use yours"},
		{"echo >" + around + "/new", "", "--shared " + around},
		{"perl -e 'open F, " + around + "/up.txt'", "", "mean the node's files"},
		{"cat /dev/fd/63", "", "pipe of your shell"},
		{"cat pipe", "", "cannot go along"},
		{"grep -r x .", "", "add --input ."},
		{"make", "", ""},
		{"echo $SET $UNSET", "", "add --env SET"},
	} {
		var said strings.Builder
		cfg := config(t, dir, test.command, &said)
		r := &run{Config: &cfg, warned: map[string]bool{}}
		var sent []string
		if _, err := r.plan(t.Context()); err != nil {
			said.WriteString(err.Error())
		}
		for _, in := range r.jobs[0].inputs {
			for _, e := range in.entries {
				sent = append(sent, string(e.Path))
			}
		}
		slices.Sort(sent)
		if got := said.String(); strings.Join(sent, " ") != test.sent || !strings.Contains(got, test.says) || test.says == "" && got != "" {
			t.Errorf("%s: sends %q and says %q, want %q and %q", test.command, sent, got, test.sent, test.says)
		}
	}
}

func TestOldCluster(t *testing.T) {
	node := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if r.Method != http.MethodGet {
			t.Errorf("got %s %s, want no change", r.Method, r.URL)
		}
		fmt.Fprint(w, `{"level": 2}`)
	}))
	defer node.Close()
	cfg := config(t, t.TempDir(), "true", &strings.Builder{})
	var err error
	cfg.API, err = client.New(client.Options{Addrs: []string{node.URL}})
	check(t, err)
	if _, err := Run(t.Context(), cfg); err == nil || !strings.Contains(err.Error(), "has level 2; upgrade") {
		t.Errorf("got %v, want a request to upgrade", err)
	}
}

func TestRunsNeedLevel4(t *testing.T) {
	for _, test := range []struct {
		level, runs int // the level, or 0 if the caller may not read it; the status of GET /runs
		want        bool
	}{{3, 200, false}, {4, 500, true}, {0, 200, true}, {0, 404, false}, {0, 409, false}} {
		node := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			if r.URL.Path == "/runs" {
				w.WriteHeader(test.runs)
			} else if r.URL.Path == "/cluster" && test.level == 0 {
				w.WriteHeader(http.StatusForbidden)
			}
			fmt.Fprintf(w, `{"level": %d, "code": "forbidden"}`, test.level)
		}))
		defer node.Close()
		api, err := client.New(client.Options{Addrs: []string{node.URL}})
		check(t, err)
		r := &run{Config: &Config{API: api}}
		if got, err := r.connect(t.Context()); got != test.want || err != nil {
			t.Errorf("%+v: got %t and %v", test, got, err)
		}
		r.Task.Run = "named"
		if _, err := r.connect(t.Context()); (err == nil) != test.want {
			t.Errorf("%+v: got %v for a run with a name", test, err)
		}
	}
}

func TestWithout(t *testing.T) {
	var entries []shelljob.Entry
	for name := range strings.FieldsSeq("new new/empty new/empty/new new/kept new/kept/mine new/kept/new new/new") {
		entries = append(entries, shelljob.Entry{Path: shelljob.Text(name)})
	}
	var got []string
	for _, e := range without(entries, func(name string) bool { return filepath.Base(name) != "mine" }) {
		got = append(got, string(e.Path))
	}
	if want := []string{"new", "new/kept", "new/kept/mine"}; !slices.Equal(got, want) {
		t.Errorf("got %q, want %q", got, want)
	}
}

func TestScriptsFromOtherSystems(t *testing.T) {
	for content, says := range map[string]string{
		"#!/bin/sh\r\nls\r\n": "Windows line ends", "\xef\xbb\xbf#!/bin/sh\n": "byte order mark", "\xff\xfel\x00s\x00": "byte order mark",
		"MZ\x90\x00": "build it for Linux", "\xcf\xfa\xed\xfe\x00": "build it for Linux", "#!/bin/sh\n": "", "\x7fELF\x00\r": "",
	} {
		dir, said := t.TempDir(), &strings.Builder{}
		check(t, os.WriteFile(dir+"/tool", []byte(content), 0o755))
		cfg := config(t, dir, "./tool", said)
		cfg.DryRun = true
		if _, err := Run(t.Context(), cfg); err != nil || !strings.Contains(said.String(), says) || (said.Len() == 0) != (says == "") {
			t.Errorf("%q: got %q, %v, want %q", content, said, err, says)
		}
	}
}
