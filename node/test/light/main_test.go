// Package light tests nodes that do not hold the log: their clients must get the answers that a voter gives.
package light

import (
	"bufio"
	"bytes"
	"context"
	"fmt"
	"io"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"pytasks/node/test/harness"
)

func TestMain(m *testing.M) { harness.Main(m) }

// site is three voters and two light nodes. All requests have the token of admin, unless they name another.
type site struct {
	place
	voters harness.Cluster  // anonymous callers may submit
	a      *harness.Process // one CPU; anonymous callers may also read
	b      *harness.Process // anonymous callers may do nothing
	gates  string           // a folder that tasks can read
}

// place decides where the nodes of a test run.
type place interface {
	startVoters(t *testing.T, flags ...string) harness.Cluster
	startLight(voters harness.Cluster, name string, flags ...string) *harness.Process
	// unsettle changes what the light nodes must not depend on, once they run.
	unsettle(s *site)
	// isInvited reports whether light nodes have an invitation instead of the secret.
	isInvited() bool
}

// notForInvited says why some tests do not apply to invited nodes.
var notForInvited = map[string]string{
	"local token": "an invited node has no token for its user's commands",
	"anonymous":   "an invited node cannot allow more than the voters do",
	"audit":       "the voters do not believe an invited node about the address of its client",
}

// thisMachine runs all nodes on loopback addresses. See nat_test.go for the other place.
type thisMachine struct{}

func (thisMachine) startVoters(t *testing.T, flags ...string) harness.Cluster {
	return harness.StartCluster(t, 3, flags...)
}

func (thisMachine) startLight(voters harness.Cluster, name string, flags ...string) *harness.Process {
	return voters.StartTemporary(name, flags...)
}

func (thisMachine) unsettle(*site)  {}
func (thisMachine) isInvited() bool { return false }

const packSource = `
import os, time
from pytasks import File, task

@task(where={"at": "b"})
def gated(path: str):
    print("one", flush=True)
    yield 1
    while not os.path.exists(path):
        time.sleep(0.02)
    print("two")
    yield 2

@task(where={"at": "a"}, secrets=["COLOUR"])
def colour() -> str:
    return os.environ["COLOUR"]

@task(where={"at": "b"})
def make_file() -> File:
    with open("out.txt", "w") as out:
        out.write("from b")
    return File("out.txt")

@task(where={"at": "a"})
def pass_file() -> File:
    return make_file.remote()

@task(where={"at": "a"})
def nested(depth: int) -> int:
    return nested.remote(depth - 1) + 1 if depth else 0

@task(where={"at": "a"})
def post(path: str, body: str) -> dict:
    import json, urllib.request
    token = os.environ["PYTASKS_TOKEN"]
    headers = {"Authorization": "Bearer " + token, "Content-Type": "application/json"}
    request = urllib.request.Request(os.environ["PYTASKS_ADDR"] + path, body.encode(), headers)
    with urllib.request.build_opener(urllib.request.ProxyHandler({})).open(request) as answer:
        return {**json.load(answer), "reversed_token": token[::-1]}
`

func startSite(t *testing.T, at place) *site {
	harness.NeedPython(t)
	s := &site{place: at, gates: t.TempDir()}
	anonymous := "submit"
	if s.isInvited() { // it cannot allow more than the voters
		anonymous = "read"
	}
	s.voters = s.startVoters(t, "--anonymous", anonymous, "--max-file", "16MiB")
	s.a = s.startLight(s.voters, "a", "--label", "at=a", "--cpus", "1", "--trusted-proxies", "127.0.0.1")
	s.b = s.startLight(s.voters, "b", "--label", "at=b", "--cpus", "4", "--anonymous", "none", "--task-read", s.gates,
		"--max-file", "14MiB")
	s.all().WaitReady()
	token := s.a.Login("admin", s.voters.AdminPassword())
	for _, p := range s.all() {
		p.Token = token
	}
	if s.isInvited() {
		t.Setenv("PYTASKS_TOKEN", token) // for commands
	}
	s.all().WaitVoters(3)
	for _, name := range []string{"a", "b"} {
		check(t, "the role of "+name, s.voters.Leader().Member(name).Role, "light")
	}
	cli(s.a, "pack", "install",
		harness.WriteFolder(t, "demo", "package.json", `{"name":"demo","version":"1"}`, "main.py", packSource))
	s.unsettle(s)
	return s
}

func (s *site) all() harness.Cluster { return append(slices.Clone(s.voters), s.a, s.b) }

func (s *site) run(t *testing.T, name string, test func(*testing.T)) {
	if why := notForInvited[name]; why != "" && s.isInvited() {
		t.Logf("%s does not apply: %s", name, why)
		return
	}
	t.Run(name, func(t *testing.T) {
		s.all().ReportTo(t)
		test(t)
	})
}

// gate returns the args of demo.main.gated, and a function that lets such a task end.
func (s *site) gate(t *testing.T) (args string, open func()) {
	path := filepath.Join(s.gates, filepath.Base(t.Name()))
	open = func() { must(t, os.WriteFile(path, nil, 0o644)) }
	t.Cleanup(open)
	return fmt.Sprintf(`{"path":%q}`, path), open
}

// cli runs a command with the token that the node has for its own machine.
func cli(p *harness.Process, args ...string) string {
	p.T.Helper()
	return p.CLI(append(args, "--addr", p.URL)...)
}

// stream is an answer, or the output of a program, that has begun.
type stream struct {
	t *testing.T
	*bufio.Reader
}

func openStream(p *harness.Process, token, method, path, body string) stream {
	t := p.T
	t.Helper()
	r, err := http.NewRequestWithContext(t.Context(), method, p.URL+path, strings.NewReader(body))
	must(t, err)
	r.Header = http.Header{
		"Authorization": {"Bearer " + token}, "Content-Type": {"application/json"}, "Accept": {"application/x-ndjson"},
	}
	answer, err := harness.HTTPClient.Do(r)
	must(t, err)
	t.Cleanup(func() { answer.Body.Close() })
	check(t, "the status of "+path, answer.StatusCode, http.StatusOK)
	return stream{t, bufio.NewReader(answer.Body)}
}

// skipTo reads up to the end of a line that contains part.
func (s stream) skipTo(part string) {
	s.t.Helper()
	for text := ""; !strings.Contains(text, part); {
		line, err := s.ReadString('\n')
		if text += line; err != nil {
			s.t.Fatalf("got %q and then %v, want %q", text, err, part)
		}
	}
}

// rest reads to the end, which must not be a broken connection.
func (s stream) rest() string {
	s.t.Helper()
	text, err := io.ReadAll(s)
	must(s.t, err)
	return string(text)
}

// startPython runs a program that knows only the node p. wait checks that it ends without an error.
func startPython(p *harness.Process, program string, args ...string) (out stream, wait func()) {
	t := p.T
	ctx, cancel := context.WithTimeout(t.Context(), 5*time.Minute)
	cmd := exec.CommandContext(ctx, "python3", append([]string{"-uBc", program}, args...)...)
	cmd.Env = append(os.Environ(), "PYTASKS_ADDR="+p.URL, "PYTASKS_TOKEN="+p.Token,
		"PYTHONPATH="+filepath.Join(harness.Repository(t), "taskpacks/python/client"))
	var stderr bytes.Buffer
	cmd.Stderr = &stderr
	stdout, err := cmd.StdoutPipe()
	must(t, err)
	must(t, cmd.Start())
	t.Cleanup(func() {
		cancel()
		if _ = cmd.Wait(); stderr.Len() > 0 { // wait may have called it already
			t.Logf("Python: %s", &stderr)
		}
	})
	return stream{t, bufio.NewReader(stdout)}, func() { t.Helper(); must(t, cmd.Wait()) }
}

func check[T comparable](t *testing.T, what string, got, want T) {
	t.Helper()
	if got != want {
		t.Errorf("%s: got %.500s, want %.500s", what, fmt.Sprint(got), fmt.Sprint(want))
	}
}

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}
