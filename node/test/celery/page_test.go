package celery

import (
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"pytasks/node/test/harness"
	"pytasks/node/test/manual"
)

// TestCeleryPage runs the part of the manual that needs a Python with Celery.
func TestCeleryPage(t *testing.T) {
	harness.SkipIfShort(t)
	node := harness.StartCluster(t, 1, pythonFlags(t, "celery")...)[0]
	page, err := os.ReadFile(filepath.Join(harness.Repository(t), "docs/migrate/celery.md"))
	if err != nil {
		t.Fatal(err)
	}
	blocks, err := manual.Parse(string(page))
	if err != nil {
		t.Fatal(err)
	}
	script := `set -e; pytasks() { "$PROGRAM" "$@"; }; python3() { "$PYTHON" -B "$@"; }` + "\n"
	var outputs []string
	for _, b := range blocks {
		switch {
		case b.RunBy != t.Name():
		case b.File != "":
			script += "mkdir -p " + filepath.Dir(b.File) + "; cat > " + b.File + " <<'END'\n" + b.Text + "END\n"
		default:
			script += b.Text
			outputs = append(outputs, strings.Trim(b.Output, "…\n"))
		}
	}
	if len(outputs) == 0 {
		t.Fatal("the page has no commands for this test")
	}
	cmd := exec.CommandContext(t.Context(), "bash", "-c", script)
	cmd.Dir = t.TempDir()
	cmd.Env = append(environment(t), "PYTASKS_ADDR="+node.URL, "PROGRAM="+node.Program, "PYTHON="+python())
	harness.CheckContains(t, run(t, cmd), outputs...)
}
