package commands

import (
	"fmt"
	"io"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"pytasks/node/client/clienttest"
)

// TestInstallScript checks that `pack install` sends a script with a version, so that the cluster
// installs it like any other pack.
func TestInstallScript(t *testing.T) {
	if _, err := exec.LookPath("python3"); err != nil {
		t.Skip("no python3 on the PATH")
	}
	file := filepath.Join(t.TempDir(), "night-run.py")
	if err := os.WriteFile(file, []byte("from pytasks import task\n"), 0o600); err != nil {
		t.Fatal(err)
	}
	var body []byte
	query := ""
	api, url := clienttest.New(t)
	api.Override = func(w http.ResponseWriter, r *http.Request) bool {
		if r.Method == http.MethodPost {
			body, _ = io.ReadAll(r.Body)
			query = r.URL.RawQuery
		}
		fmt.Fprint(w, `{"name":"night_run","release":"0+1","tasks":[{"type":"night_run.main.f","schedule":{"cron":"@daily"}}]}`)
		return true
	}
	code, out, errs := runCLI(t, nil, "pack", "install", file, "--addr", url)
	manifest := `{"name": "night_run", "script": "night-run.py", "version": "0"}`
	if code != 0 || query != "name=night_run" || !strings.Contains(string(body), manifest) || errs != "" {
		t.Errorf("exit code %d, printed %s%s, sent ?%s and %s; want a manifest %s", code, out, errs, query, body, manifest)
	}
}

// TestRunScript checks that a script is sent only if the cluster does not have it, and that its tasks
// run on that release.
func TestRunScript(t *testing.T) {
	if _, err := exec.LookPath("python3"); err != nil {
		t.Skip("no python3 on the PATH")
	}
	file := filepath.Join(t.TempDir(), "sim.py")
	if err := os.WriteFile(file, []byte("from pytasks import task\n"), 0o600); err != nil {
		t.Fatal(err)
	}
	const schema = `{"properties":{"x":{"type":"integer"}}}`
	tasks, installed := "", "" // the script's tasks as JSON, and its release
	var requests []string
	api, url := clienttest.New(t)
	api.Override = func(w http.ResponseWriter, r *http.Request) bool {
		body, _ := io.ReadAll(r.Body)
		release := r.URL.Query().Get("release")
		switch {
		case r.Method == http.MethodPost && r.URL.Path == "/packs":
			requests = append(requests, "install "+string(body[:2]))
			fmt.Fprintf(w, `{"name":"sim","tasks":[%s]}`, tasks)
		case r.Method == http.MethodPost:
			requests = append(requests, "submit "+string(body))
			fmt.Fprint(w, `{"id": "i", "status": "PENDING"}`)
		case release == "" || installed == "":
			installed = release
			w.WriteHeader(http.StatusNotFound)
			fmt.Fprint(w, `{"message":"no such release","code":"not_found"}`)
		default:
			fmt.Fprintf(w, `{"name":"sim","tasks":[%s]}`, tasks)
		}
		return true
	}
	run := func(want, out string, args ...string) {
		t.Helper()
		requests = nil
		code, got, errs := runCLI(t, nil, append([]string{"run", "--addr", url}, args...)...)
		want = strings.ReplaceAll(want, "RELEASE", installed)
		if strings.Join(requests, ", ") != want || !strings.Contains(got+errs, out) {
			t.Errorf("%q: exit code %d, requests %q, printed %s%s; want %q and %s", args, code, requests, got, errs, want, out)
		}
	}
	tasks = `{"type":"sim.main.f","schema":` + schema + `}`
	run(`install PK, submit {"type":"sim.main.f","args":{"x":3},"release":"RELEASE"}`, "i\n", file+"::f", "x=3")
	run(`submit {"type":"sim.main.f","args":{"x":3},"release":"RELEASE"}`, "i\n", file, "x=3")
	run("", "has no task g; its tasks are f", file+"::g")
	imported := `{"type":"sim.other.h","schema":{}}`
	tasks += "," + imported
	run(`submit {"type":"sim.main.f","args":{"x":3},"release":"RELEASE"}`, "i\n", file, "x=3")
	run("", "has no task other.h; its tasks are f", file+"::other.h")
	tasks += `,{"type":"sim.main.g","schema":{},"doc":"Does g."}`
	run("", "::g  Does g.", file)
	tasks = imported
	run("", "only imports tasks", file)
	tasks, installed = `{"type":"sim.main.f","schedule":{"cron":"@daily"},"schema":{}}`, ""
	run(`install PK, submit {"type":"sim.main.f","args":{},"release":"RELEASE"}`,
		"sim.main.f has a schedule, which works only if you install the script: pytasks pack install "+file, file)
	if !strings.HasPrefix(installed, "script+") {
		t.Errorf("the release is %q, want a script", installed)
	}
	run("", "no such file", filepath.Join(t.TempDir(), "missing.py"))
}
