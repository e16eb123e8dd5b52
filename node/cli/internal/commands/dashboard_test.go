package commands

import (
	"io"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"pytasks/node/cli/internal/console"
	"pytasks/node/client/clienttest"
)

// TestDashboard: `pytasks dashboard` signs the browser in. Other users of the machine can see the
// browser's arguments, so the login code is in a private file, which is deleted afterwards.
func TestDashboard(t *testing.T) {
	home := t.TempDir()
	t.Setenv("HOME", home)
	seen := filepath.Join(t.TempDir(), "seen")
	browser := filepath.Join(t.TempDir(), "browser")
	script := "#!/bin/sh\n(echo \"$@\"; ls -l \"$1\" | cut -c1-10; cat \"$1\") >" + seen + ".new\nmv " + seen + ".new " + seen + "\n"
	if err := os.WriteFile(browser, []byte(script), 0o700); err != nil {
		t.Fatal(err)
	}
	api, url := clienttest.New(t)
	api.Override = func(w http.ResponseWriter, r *http.Request) bool {
		_, err := os.Stat(seen)
		switch {
		case r.URL.Path != "/token/code":
			return false
		case r.Method == http.MethodGet && r.Header.Get("Authorization") != "Bearer login-x":
			t.Errorf("asked for the code with the token %q", r.Header.Get("Authorization"))
		case r.Method == http.MethodGet && err == nil: // the browser has read the file
			clienttest.AnswerError(w, http.StatusNotFound, "not_found", "This code was used.")
			return true
		}
		io.WriteString(w, `{"code": "login-x"}`)
		return true
	}
	var out, errs strings.Builder
	c := &CLI{Console: console.Console{Out: &out, Err: &errs, Getenv: func(name string) string { return map[string]string{"DISPLAY": ":0"}[name] }}, browser: browser}
	if code := c.Execute(t.Context(), []string{"dashboard", "--addr", url}); code != console.ExitOK || out.String() != "" {
		t.Errorf("got exit code %d, %q, %q", code, out.String(), errs.String())
	}
	text, err := os.ReadFile(seen)
	if err != nil {
		t.Fatal(err)
	}
	lines := strings.SplitN(string(text), "\n", 3)
	if strings.Contains(lines[0], "login-x") || lines[1] != "-rw-------" || !strings.Contains(lines[2], `url=`+url+`/#login=login-x"`) {
		t.Errorf("the browser got %s\nwant a private file that leads to the link", text)
	}
	if left, err := os.ReadDir(home); err != nil || len(left) > 0 {
		t.Errorf("left behind: %v, %v", left, err)
	}
}

// TestDashboardLink: with --print, or without a display, the command prints the link.
func TestDashboardLink(t *testing.T) {
	api, url := clienttest.New(t)
	status := http.StatusOK
	runCLI(t, nil, "run", "test.main.add", "x=1", "y=2", "--addr", url)
	api.Override = func(w http.ResponseWriter, r *http.Request) bool {
		if r.URL.Path != "/token/code" {
			return false
		}
		switch status {
		case http.StatusOK:
			io.WriteString(w, `{"code": "login-x"}`)
		case http.StatusUnauthorized:
			clienttest.AnswerError(w, status, "token_missing", "This endpoint requires a token.")
		default:
			clienttest.AnswerError(w, status, "forbidden", "This token cannot be renewed.")
		}
		return true
	}
	for _, tt := range []struct {
		status, code int
		args         []string
		out          string
	}{
		{200, console.ExitOK, []string{"--print"}, url + "/#login=login-x\n"},
		{200, console.ExitOK, nil, url + "/#login=login-x\n"},
		{200, console.ExitOK, []string{"0192f0c1"}, url + "/#login=login-x&to=task/0192f0c1-0000-7000-8000-000000000000\n"},
		{200, console.ExitOK, []string{"tasks?status=FAILURE"}, url + "/#login=login-x&to=tasks?status=FAILURE\n"},
		{200, console.ExitFailed, []string{"nope"}, ""},
		{401, console.ExitOK, nil, url + "/\n"}, // the page asks for the password
		{401, console.ExitOK, []string{"nodes"}, url + "/#nodes\n"},
		{403, console.ExitFailed, nil, ""},
	} {
		status = tt.status
		code, out, errs := runCLI(t, nil, append([]string{"dashboard", "--addr", url}, tt.args...)...)
		if code != tt.code || out != tt.out {
			t.Errorf("status %d, %q: got %d, %q, %q, want %d, %q", tt.status, tt.args, code, out, errs, tt.code, tt.out)
		}
	}
}
