package deploy

import (
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"pytasks/node/test/harness"
	"pytasks/node/test/ports"
)

// pages lists the documents whose commands TestPages runs. It skips a document if one of the commands
// listed with it fails, because the machine then lacks a program that the document needs.
var pages = map[string][]string{
	"README.md":                            {"python3 -c 'import ensurepip'"},
	"SECURITY.md":                          nil,
	"deploy/backups.md":                    nil,
	"docs/install.md":                      {"python3 -c 'import ensurepip'"},
	"httpapi/README.md":                    {"python3 --version"},
	"httpapi/EVENTS.md":                    {"python3 --version", "curl --version"},
	"httpapi/SCHEDULES.md":                 {"python3 --version", "curl --version"},
	"httpapi/WORKFLOWS.md":                 {"curl --version"},
	"taskpacks/README.md":                  {"python3 --version"},
	"taskpacks/RUNNING.md":                 nil,
	"taskpacks/REFERENCE.md":               nil,
	"taskpacks/MIGRATING.md":               {"python3 --version"},
	"taskpacks/python/CLIENT.md":           {"python3 --version"},
	"taskpacks/python/README.md":           {"python3 --version"},
	"taskpacks/python/SCRIPTS.md":          {"python3 --version", "curl --version"},
	"taskpacks/python/FROM-CELERY.md":      {"python3 --version", "curl --version"},
	"taskpacks/python/FROM-DASK-OR-RAY.md": {"python3 --version", "curl --version"},
	"taskpacks/python/WEB.md":              {"python3 --version", "curl --version"},
	"taskpacks/python/WORKFLOWS.md":        {"python3 --version", "curl --version"},
	"taskpacks/command/README.md":          {"gcc --version", "make --version"},
	"taskpacks/wasm/README.md":             {"go version"},
}

// TestPages does what our documents tell a reader to do. Each page becomes one shell script, which
// runs in an empty folder. All pages share one node.
func TestPages(t *testing.T) {
	if testing.Short() {
		t.Skip("runs in make test-all")
	}
	node := harness.StartDev(t, harness.Program(t))
	addrs := node.PageAddresses()
	for page, needs := range pages {
		t.Run(page, func(t *testing.T) {
			for _, command := range needs {
				if out, err := exec.Command("bash", "-c", command).CombinedOutput(); err != nil {
					t.Skipf("%s: %v %s", command, err, out)
				}
			}
			script, commands := harness.ScriptOf(readDocument(t, page))
			if commands == 0 {
				t.Error("found no commands: does ScriptOf still understand the page?")
			}
			// The client alone is quick to build, and finds the program on the PATH. node/test/install builds both.
			script = strings.ReplaceAll(script, "pip install .", "PYTASKS_CLIENT_ONLY=1 pip install --no-index '"+harness.Repository(t)+"'")
			harness.RunScript(t, harness.Program(t), addrs.Replace(script), "PYTASKS_ADDR="+node.URL)
		})
	}
}

// TestOperating starts three nodes as deploy/operating.md describes it, and then does the rest of
// that page with them.
func TestOperating(t *testing.T) {
	if testing.Short() {
		t.Skip("runs in make test-all")
	}
	script, _ := harness.ScriptOf(readDocument(t, "deploy/operating.md"))
	starts := regexp.MustCompile(`(?m)^(pytasks start .*) --help >/dev/null$`)
	if found := len(starts.FindAllString(script, -1)); found != 3 {
		t.Fatalf("the page starts %d nodes, want 3", found)
	}
	script = starts.ReplaceAllString(script, "$1 >>nodes.log 2>&1 &")
	last := strings.LastIndex(script, "nodes.log 2>&1 &\n") + len("nodes.log 2>&1 &\n")
	script = "trap 'kill $(jobs -p); wait' EXIT\n" + script[:last] + `
		for port in 8080 8081 8082; do
			for try in $(seq 200); do
				curl -fso /dev/null http://127.0.0.1:$port/readyz && break || sleep 0.1
			done
		done
		for try in $(seq 50); do pytasks cluster status && break || sleep 0.2; done
	` + script[last:]
	ports := otherPorts(t, "8080", "8081", "8082", "7946", "7947", "7956", "7957", "7966", "7967")
	harness.RunScript(t, harness.Program(t), ports.Replace(script), "PYTASKS_ADDR="+ports.Replace("http://127.0.0.1:8080"))
}

// TestGoPage builds the node of taskpacks/GO.md as a reader would, in a module of its own.
func TestGoPage(t *testing.T) {
	page := readDocument(t, "taskpacks/GO.md")
	_, rest, _ := strings.Cut(page, "```go\n")
	program, rest, _ := strings.Cut(rest, "```")
	_, rest, _ = strings.Cut(rest, "```\n")
	commands, _, found := strings.Cut(rest, "```")
	if !found || !strings.Contains(commands, "go build") {
		t.Fatalf("the page has no program followed by the commands that build it, got %q", commands)
	}
	commands = strings.NewReplacer("../pytasks", harness.Repository(t), "./mynode dev", "./mynode version").Replace(commands)
	harness.RunScript(t, harness.Program(t), "cat >main.go <<'END OF FILE'\n"+program+"END OF FILE\n"+commands)
}

func readDocument(t *testing.T, page string) string {
	t.Helper()
	text, err := os.ReadFile(filepath.Join(harness.Repository(t), page))
	if err != nil {
		t.Fatal(err)
	}
	return string(text)
}

// commandsOf returns the indented commands of a page, outside fenced blocks. Lines that end with a
// backslash are joined with the next one.
func commandsOf(text string) []string {
	var cmds []string
	more, fenced := false, false
	for _, line := range strings.Split(text, "\n") {
		body, indented := strings.CutPrefix(line, "    ")
		body = strings.TrimSpace(body)
		if strings.HasPrefix(line, "```") {
			fenced = !fenced
		}
		if fenced || !indented || body == "" || strings.HasPrefix(body, "{") {
			continue
		}
		next := strings.HasSuffix(body, "\\")
		body = strings.TrimSuffix(body, "\\")
		if more {
			cmds[len(cmds)-1] += " " + body
		} else {
			cmds = append(cmds, body)
		}
		more = next
	}
	return cmds
}

// otherPorts replaces each of the ports with a free one.
func otherPorts(t *testing.T, old ...string) *strings.Replacer {
	t.Helper()
	var pairs []string
	for i, addr := range ports.Free(t, len(old)) {
		_, port, err := net.SplitHostPort(addr)
		if err != nil {
			t.Fatal(err)
		}
		pairs = append(pairs, ":"+old[i], ":"+port)
	}
	return strings.NewReplacer(pairs...)
}
