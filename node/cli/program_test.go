package cli

import (
	"context"
	"io"
	"net/http"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"
	"unicode/utf8"

	"pytasks/node/cli/internal/commands"
	"pytasks/node/cli/internal/console"
	"pytasks/node/client/clienttest"
	"pytasks/node/config"
)

// runCLI executes one command line and returns its exit code and what it printed.
func runCLI(t *testing.T, env map[string]string, args ...string) (code int, out, errs string) {
	t.Helper()
	t.Setenv("XDG_CACHE_HOME", t.TempDir())
	var stdout, stderr strings.Builder
	c := &commands.CLI{Console: console.Console{In: strings.NewReader(""), Out: &stdout, Err: &stderr, Getenv: func(name string) string { return env[name] }}}
	code = withNode(c, Program{}).Execute(t.Context(), args)
	return code, stdout.String(), stderr.String()
}

// execute runs a command line, and returns its output.
func execute(t *testing.T, want int, args ...string) string {
	t.Helper()
	code, out, errs := runCLI(t, nil, args...)
	if code != want {
		t.Errorf("pytasks %s: got exit code %d, want %d\n%s%s", strings.Join(args, " "), code, want, out, errs)
	}
	return out + errs
}

func wantIn(t *testing.T, text string, parts ...string) {
	t.Helper()
	for _, part := range parts {
		if !strings.Contains(text, part) {
			t.Errorf("got %q, want %q in it", text, part)
		}
	}
}

func TestSecretShowWithoutSecret(t *testing.T) {
	wantIn(t, execute(t, ExitFailed, "secret", "show", "--data-dir", t.TempDir()), "has never been part of a cluster with a secret")
}

func TestStartRefuses(t *testing.T) {
	for _, tt := range []struct {
		line string
		code int
		want string
	}{
		{"start extra", 2, `takes no arguments, got "extra"`},
		{"start --cpus many", 2, "not a whole number"},
		{"start --no-such-flag", 2, "unknown flag"},
		{"start --name a --http 0.0.0.0:8080", 1, "pytasks: --http 0.0.0.0:8080 is not a loopback address"},
		{"start --config /no/such/file", 1, "pytasks: read the configuration"},
	} {
		wantIn(t, execute(t, tt.code, strings.Fields(tt.line)...), tt.want)
	}
}

// readyNode is a Node that is always ready.
type readyNode struct {
	Node
	url string
}

func (n readyNode) URL() string               { return n.url }
func (n readyNode) Run(context.Context) error { return nil }

// TestDevAddress: `pytasks dev` first prints a link that signs a browser in. If the node is not at the
// usual address, it also prints how to reach it. If another program uses the usual address, it says so.
func TestDevAddress(t *testing.T) {
	t.Setenv("TMPDIR", t.TempDir()) // dev announces its node there
	api, url := clienttest.New(t)
	api.Override = func(w http.ResponseWriter, r *http.Request) bool {
		if r.URL.Path == "/token/code" {
			io.WriteString(w, `{"code": "login-x"}`)
		}
		return r.URL.Path == "/token/code"
	}
	taken := strings.TrimPrefix(url, "http://")
	for _, tt := range []struct {
		args []string
		why  bool
	}{{nil, true}, {[]string{"--http", taken}, false}} {
		var out strings.Builder
		c := withNode(&commands.CLI{Console: console.Console{Out: &out, Err: io.Discard, Getenv: func(name string) string { return map[string]string{"PYTASKS_HTTP": taken}[name] }}}, Program{})
		c.Open = func(_ context.Context, cfg config.Config) (Node, error) {
			if cfg.Gossip != "127.0.0.1:0" || cfg.Cluster != "127.0.0.1:0" {
				t.Errorf("dev listens on %s and %s, where other nodes may find and join it", cfg.Gossip, cfg.Cluster)
			}
			return readyNode{url: url}, nil
		}
		if code := c.Execute(t.Context(), append([]string{"dev"}, tt.args...)); code != 0 {
			t.Errorf("dev %q ended with code %d", tt.args, code)
		}
		if got := strings.Contains(out.String(), "in use by another program"); got != tt.why {
			t.Errorf("dev %q says that the address is in use: %v, want %v:\n%s", tt.args, got, tt.why, out.String())
		}
		if !strings.Contains(out.String(), "  export PYTASKS_ADDR="+url+"\n  pytasks call") {
			t.Errorf("dev %q does not print how to reach the node:\n%s", tt.args, out.String())
		}
		if !strings.HasPrefix(out.String(), url+"/#login=login-x\n\n") {
			t.Errorf("dev %q does not print the link first:\n%s", tt.args, out.String())
		}
	}
}

// TestDevSandbox: when a sandboxed task fails, the error recommends options such as --task-read.
// `pytasks dev` must accept them too.
func TestDevSandbox(t *testing.T) {
	t.Setenv("TMPDIR", t.TempDir()) // dev announces its node there
	_, url := clienttest.New(t)
	var got config.Config
	c := withNode(&commands.CLI{Console: console.Console{Out: io.Discard, Err: io.Discard, Getenv: func(name string) string { return map[string]string{"PYTASKS_TASK_READ": "/a"}[name] }}}, Program{})
	c.Open = func(_ context.Context, cfg config.Config) (Node, error) {
		got = cfg
		return readyNode{url: url}, nil
	}
	code := c.Execute(t.Context(), []string{"dev", "--task-write", "/b", "--isolation", "require"})
	if code != ExitOK || !slices.Equal(got.TaskRead, []string{"/a"}) || !slices.Equal(got.TaskWrite, []string{"/b"}) || got.Isolation != config.IsolationRequire {
		t.Errorf("got exit code %d, --task-read %q, --task-write %q, --isolation %s", code, got.TaskRead, got.TaskWrite, got.Isolation)
	}
}

// TestStartReadsItsFile checks that start reads the file that --config or PYTASKS_CONFIG names. An
// error in the file is reported with its line.
func TestStartReadsItsFile(t *testing.T) {
	file := filepath.Join(t.TempDir(), "bad.yaml")
	if err := os.WriteFile(file, []byte("name: a\nslost: 3\n"), 0o600); err != nil {
		t.Fatal(err)
	}
	for _, args := range [][]string{{"start", "--config", file}, {"start"}} {
		code, _, errs := runCLI(t, map[string]string{"PYTASKS_CONFIG": file}, args...)
		if code != 1 || !strings.Contains(errs, "bad.yaml:2") {
			t.Errorf("%q: got exit code %d, %q, want 1 and the line of the error", args, code, errs)
		}
	}
}

// TestStartPrintsItsConfiguration: --print-config prints the configuration, or the error that would
// prevent the start.
func TestStartPrintsItsConfiguration(t *testing.T) {
	if code, out, errs := runCLI(t, nil, "start", "--print-config", "--name", "a"); code != ExitOK || !strings.Contains(out, "name: a\n") {
		t.Errorf("exit code %d: %s%s", code, out, errs)
	}
	if code, _, errs := runCLI(t, nil, "start", "--print-config", "--name", "a", "--cpus", "0"); code == ExitOK || !strings.Contains(errs, "--cpus 0") {
		t.Errorf("an invalid configuration: exit code %d, %s", code, errs)
	}
}

// TestHelpFits: without a terminal, help is at most 80 columns wide.
func TestHelpFits(t *testing.T) {
	for _, line := range []string{
		"--help-all", "start --help-all", "call --help-all", "task retry --help-all", "bench --help-all",
		"--help",
		"runs --help", "runs show --help", "runs cancel --help", "runs retry --help",
	} {
		_, out, _ := runCLI(t, nil, strings.Fields(line)...)
		for text := range strings.Lines(out) {
			if text = strings.TrimRight(text, "\n"); utf8.RuneCountInString(text) > 80 && strings.Contains(strings.TrimSpace(text), " ") {
				t.Errorf("%s has a line of %d columns, want 80 at most: %s", line, utf8.RuneCountInString(text), text)
			}
		}
	}
}

// TestShortHelp: --help is short for every command, and says so exactly if --help-all has more.
func TestShortHelp(t *testing.T) {
	entry := regexp.MustCompile(`(?m)^  (?:(?:-\w, |    )--[\w-]+|[a-z]+  )`)
	count := func(help string) int {
		return len(entry.FindAllString(regexp.MustCompile(`(?s)\nExamples:.*?\n\n`).ReplaceAllString(help, ""), -1))
	}
	var check func(path ...string)
	check = func(path ...string) {
		_, short, _ := runCLI(t, nil, slices.Concat(path, []string{"--help"})...)
		code, all, errs := runCLI(t, nil, slices.Concat(path, []string{"--help-all"})...)
		if code != ExitOK || errs != "" || !strings.Contains(all, "Usage:") {
			t.Fatalf("%s --help-all: got %d, %q, %q", path, code, all, errs)
		}
		shown, hasMore := count(short), strings.HasSuffix(short, "--help-all\" has more.\n")
		if hasMore != (shown < count(all)) || shown > 20 || !hasMore && shown > 13 {
			t.Errorf("%s --help has %d entries; change its row in shortHelp:\n%s", path, shown, short)
		}
		if !strings.Contains(all, " [command] --help") {
			return
		}
		_, completions, _ := runCLI(t, nil, slices.Concat([]string{"__complete"}, path, []string{""})...)
		for line := range strings.Lines(completions) {
			if sub, _, ok := strings.Cut(line, "\t"); ok {
				if isListed := strings.Contains(all, "\n  "+sub+" "); isListed == (sub == "manager") {
					t.Errorf("%s --help-all lists %s: got %t", path, sub, isListed)
				}
				check(slices.Concat(path, []string{sub})...)
			}
		}
	}
	check()
	if _, out, _ := runCLI(t, nil, "__complete", "start", "--max-vot"); !strings.Contains(out, "--max-voters") {
		t.Errorf("got the completions %q, want also the flags that --help leaves out", out)
	}
}
