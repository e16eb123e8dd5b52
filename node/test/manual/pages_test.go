package manual

import (
	"os/exec"
	"regexp"
	"slices"
	"strings"
	"testing"

	"pytasks/node/test/harness"
)

// quickPages are the pages that also run with -short.
var quickPages = []string{"docs/guide/rest.md", "docs/guide/scripts.md"}

// tools has a command for each tool that pages use, by a text that shows the use. A page is skipped if
// the command fails.
var tools = map[string]string{
	"python":       "python3 --version",
	"-m venv":      "python3 -c 'import ensurepip'",
	"curl ":        "curl --version",
	"gcc ":         "gcc --version",
	"kind command": "gcc --version && make --version",
	"kubectl ":     "kubectl version --client",
}

// TestPages does what the manual tells a reader to do.
func TestPages(t *testing.T) {
	for _, path := range pages(t) {
		t.Run(strings.TrimPrefix(path, "docs/"), func(t *testing.T) {
			blocks, err := Parse(read(t, path))
			if err != nil {
				t.Fatalf("%s: %v", path, err)
			}
			commands := ""
			for _, b := range blocks {
				if b.Runs() && b.File == "" {
					commands += b.Text
				}
			}
			if commands == "" {
				return
			}
			if harness.Quick() && !slices.Contains(quickPages, path) {
				t.Skip("runs in make test-all")
			}
			for use, command := range tools {
				if !strings.Contains(commands, use) {
					continue
				}
				if out, err := exec.Command("bash", "-c", command).CombinedOutput(); err != nil {
					t.Skipf("%s: %v %s", command, err, out)
				}
			}
			t.Parallel()
			if err := follow(t, blocks); err != nil {
				t.Errorf("%s: %v", path, err)
			}
		})
	}
}

// TestNamedTests checks that the tests exist which Markdown files name, in marks or in their text.
func TestNamedTests(t *testing.T) {
	exists := map[string]bool{}
	declaration := regexp.MustCompile(`(?m)^func (\w+)\(`)
	for _, path := range files(t, "_test.go") {
		for _, m := range declaration.FindAllStringSubmatch(read(t, path), -1) {
			exists[m[1]] = true
		}
	}
	named := regexp.MustCompile("(?:<!-- run by |`)((?:Test|Fuzz|Benchmark)[A-Z]\\w+)[ `]")
	for _, path := range files(t, ".md") {
		for _, m := range named.FindAllStringSubmatch(read(t, path), -1) {
			if !exists[m[1]] {
				t.Errorf("%s names %s, which does not exist", path, m[1])
			}
		}
	}
}

// TestWrongPages checks that the mistakes of a page are found. ~ stands for a backquote.
func TestWrongPages(t *testing.T) {
	const missing = "    curl -s http://127.0.0.1:8080/task/missing\n"
	for _, c := range []struct{ name, page, want string }{
		{"correct", "~a.txt~:\n\n~~~text\nid 17\nb\nc\n~~~\n\n    ! false\n    cat a.txt\n" +
			"\n~~~output\nid …\n…\nc\n~~~\n" +
			"\n" + missing + "\n~~~output\n{…\"code\":\"not_found\"…}\n~~~\n" +
			"## Elsewhere\n<!-- not run: it fails -->\n\n    false\n\nAnd:\n\n    false\n", ""},
		{"free port", "    echo '\"127.0.0.1\", 9000' | grep -vw 9000\n", ""},
		{"indented command", "    true\n\nThen:\n\n    false\n    true\n", "line 5: exit status 1"},
		{"fenced command", "~~~sh\nfalse\n~~~\n", "line 1: exit status 1"},
		{"no failure", "    ! true\n", "should fail"},
		{"other output", "    echo 12\n\n~~~output\n1\n~~~\n", "the page shows"},
		{"error status", missing, "status 404"},
		{"end of a section", "# A\n<!-- not run: it fails -->\n\n    false\n\n# B\n\n    false\n", "line 8"},
		{"other port", "    echo http://127.0.0.1:1/\n", "not an address of this test"},
		{"bare fence", "~~~\ntrue\n~~~\n", "needs a language"},
		{"command as text", "~~~text\npytasks version\n~~~\n", "no test runs"},
		{"no reason", "<!-- not run -->\n\n    true\n", "unknown mark"},
		{"unused mark", "<!-- starts nodes -->\n", "has no block"},
		{"lonely output", "~~~output\n1\n~~~\n", "no commands before it"},
	} {
		t.Run(c.name, func(t *testing.T) {
			t.Parallel()
			blocks, err := Parse(strings.ReplaceAll(c.page, "~", "`"))
			if err == nil && harness.Quick() {
				t.Skip("runs in make test-all")
			} else if err == nil {
				err = follow(t, blocks)
			}
			if (err == nil) != (c.want == "") || err != nil && !strings.Contains(err.Error(), c.want) {
				t.Errorf("got %v, want %q", err, c.want)
			}
		})
	}
}
