package upgrade

import (
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"

	"pytasks/fsm"
	"pytasks/node/test/harness"
	"pytasks/node/test/manual"
)

// readsSnapshot matches the commands that read the state in a snapshot. That takes the node's own
// program, because a release refuses a cluster level that it does not know.
var readsSnapshot = regexp.MustCompile(`(?m)^pytasks (snapshot (inspect|restore))`)

// TestReleasedPages does what the documents of each release tell a reader to do.
func TestReleasedPages(t *testing.T) {
	harness.SkipIfShort(t)
	harness.NeedPython(t)
	t.Parallel()
	forEach(t, withAllChecks(stableReleases()), func(t *testing.T, r release) {
		pages := r.pageScripts(t)
		forEachPairing(t, []release{r}, startDev, func(t *testing.T, p pairing) {
			if p.caller == p.server {
				harness.LeaveToTestAll(t)      // the other two pairings run the pages with today's node, and with today's client
				p.node = startDev(t, p.server) // the pages can run only once on a node
			}
			index, env := p.node, []string(nil)
			if r.level >= fsm.Level3 {
				env = []string{"PYTHONPATH=" + p.caller.client(t)}
			} else if p.caller != p.server { // earlier pages install the client themselves
				index = startDev(t, p.caller)
			}
			addresses := p.node.PageAddresses()
			for _, page := range slices.Sorted(maps.Keys(pages)) {
				t.Run(page, func(t *testing.T) {
					script := strings.ReplaceAll(pages[page], "http://127.0.0.1:8080/simple", index.URL+"/simple")
					script = readsSnapshot.ReplaceAllString(script, "'"+p.node.Program+"' $1")
					p.run(t, addresses.Replace(script), env...)
				})
			}
		})
	})
}

// mainPages are the pages that run from release 0.3.0 on, with the level of the first release that has them. A whole
// manual would take minutes.
var mainPages = map[string]uint32{
	"docs/guide/exec.md": 3, "docs/guide/executor.md": 3, "docs/guide/long-tasks.md": 3, "docs/guide/scripts.md": 3,
	"docs/guide/graphs.md": 4, "docs/guide/runs.md": 4, "docs/guide/files.md": 5,
}

// pageScripts returns a shell script for some pages of the release, by their paths.
func (r release) pageScripts(t *testing.T) map[string]string {
	t.Helper()
	scripts := map[string]string{}
	if r.level < fsm.Level3 {
		for page, text := range r.testedPages(t) {
			scripts[page] = scriptOf(text)
		}
		return scripts
	}
	all := r.documents(t)
	for page, level := range mainPages {
		if r.level < level {
			continue
		}
		blocks, err := manual.Parse(strings.ReplaceAll(all[page], "localhost:8080", "127.0.0.1:8080"))
		if err != nil || len(blocks) == 0 {
			t.Fatalf("%s has %d blocks: %v", page, len(blocks), err)
		}
		for _, b := range blocks {
			scripts[page] += blockScript(b)
		}
		scripts[page] = "{\n" + scripts[page] + "} </dev/null\n" // or a command could read the rest of the script
	}
	return scripts
}

// blockScript returns the shell commands for a block of a page.
func blockScript(b manual.Block) (script string) {
	if !b.Runs() {
		return ""
	}
	if b.File != "" {
		return fmt.Sprintf("mkdir -p %s; cat >%s <<'END OF FILE'\n%sEND OF FILE\n", filepath.Dir(b.File), b.File, b.Text)
	}
	for _, command := range b.Commands() {
		if !startsNode.MatchString("    " + command) {
			script += command + "\n"
		}
	}
	return script
}

// testedPages returns the documents that the release's own TestPages runs, by their paths.
func (r release) testedPages(t *testing.T) map[string]string {
	t.Helper()
	test, err := os.ReadFile(filepath.Join(r.source(t), "node", "test", "deploy", "docs_test.go"))
	must(t, err)
	all, pages := r.documents(t), map[string]string{}
	for _, m := range regexp.MustCompile(`(?m)^\t"(.+\.md)":`).FindAllStringSubmatch(string(test), -1) {
		pages[m[1]] = all[m[1]]
	}
	if len(pages) < 10 {
		t.Fatalf("found only %d pages in the release's docs_test.go", len(pages))
	}
	return pages
}

// fileName matches a line that names a file. The fenced block after it has the file's content.
var fileName = regexp.MustCompile("^`([a-zA-Z0-9_./-]+)`.*:$")

// runsProgram matches commands that start a node for one program, and end with it.
var runsProgram = regexp.MustCompile(`^    pytasks dev .*\.py\b`)

// startsNode matches commands that would start a node or contact other servers. For them, the script
// only checks that their flags exist.
var startsNode = regexp.MustCompile(`^    pytasks (dev|start|manager)\b`)

// scriptOf turns a released page into a shell script. Indented lines are commands;
// fenced blocks are files if the line before names one, and otherwise ignored.
func scriptOf(text string) (script string) {
	file, fenced := "", false
	for _, line := range strings.Split(text, "\n") {
		body, indented := strings.CutPrefix(line, "    ")
		name := fileName.FindStringSubmatch(line)
		switch {
		case strings.HasPrefix(line, "```"):
			fenced = !fenced
			if file != "" && fenced {
				script += "mkdir -p " + filepath.Dir(file) + "; cat >" + file + " <<'END OF FILE'\n"
			} else if file != "" {
				script += "END OF FILE\n"
				file = ""
			}
		case fenced && file != "":
			script += line + "\n"
		case fenced:
		case name != nil:
			file = name[1]
		case startsNode.MatchString(line) && !runsProgram.MatchString(line):
			script += body + " --help >/dev/null\n"
		case indented && strings.TrimSpace(body) != "" && body[0] != '{':
			script += body + "\n"
		case strings.TrimSpace(line) != "":
			file = "" // the name belonged to something else
		}
	}
	return script
}
