package upgrade

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"pytasks/fsm"
	"pytasks/node/test/harness"
	"pytasks/node/test/libraries"
)

// environments is what useEnvironments has left in a cluster. It is saved with the data directories of each release,
// so its fields can only be added to.
type environments struct {
	Waiting map[string]string `json:"waiting"` // results of the tasks that wait for environments=open, by id
}

// useEnvironments sends a script and installs a pack, both with the packages of a laptop. It needs level 4.
func useEnvironments(s session, r release) *environments {
	t := s.T
	t.Helper()
	python := virtualEnvironment(t)
	call := strings.TrimSpace(outputOf(t, s.command(r, "shipped", python, "convert.py", "--leave")))
	install := s.command(r, "shipped", r.program(t), "pack", "install", "measures", "--environment", "local")
	install.Env = append(install.Env, "PATH="+filepath.Dir(python)+":"+os.Getenv("PATH"))
	outputOf(t, install)
	task := s.create("/task", `{"type":"measures.main.inches","args":{"feet":3},"where":{"environments":"open"}}`)
	return &environments{Waiting: map[string]string{call: "24", task: "36"}}
}

// finish lets the waiting tasks run with the packages that the cluster has kept. Then the release's client sends
// packages again.
func (e *environments) finish(s session, r release) {
	t := s.T
	t.Helper()
	s.open("environments")
	for id, result := range e.Waiting {
		s.awaitResult(id, result)
	}
	outputOf(t, s.command(r, "shipped", virtualEnvironment(t), "convert.py"))
}

// virtualEnvironment returns the Python of a new environment that has only the package units.
func virtualEnvironment(t *testing.T) string {
	t.Helper()
	dir := t.TempDir()
	output(t, dir, libraries.Debian, "-m", "venv", "--without-pip", ".")
	site := filepath.Join(dir, "lib", "python"+pythonVersion(t), "site-packages")
	const info = "units-1.0.dist-info/"
	for name, text := range map[string]string{
		"units.py":        "INCHES = 12\n",
		info + "METADATA": "Metadata-Version: 2.1\nName: units\nVersion: 1.0\n",
		info + "WHEEL":    "Wheel-Version: 1.0\nRoot-Is-Purelib: true\nTag: py3-none-any\n",
		info + "RECORD":   "units.py,,\n" + info + "METADATA,,\n" + info + "WHEEL,,\n" + info + "RECORD,,\n",
		// The client does not send the interpreter of a framework of macOS. It would add megabytes to the saved data.
		"framework.pth": "import sys; sys._framework = 'Python'\n",
	} {
		path := filepath.Join(site, name)
		must(t, os.MkdirAll(filepath.Dir(path), 0o755))
		must(t, os.WriteFile(path, []byte(text), 0o644))
	}
	return filepath.Join(dir, "bin", "python3")
}

// TestEnvironmentsDuringUpgrade: today's client sends a large file to a node of 0.4.0, to an upgraded one whose level
// has yet to rise, and to one of today's level.
func TestEnvironmentsDuringUpgrade(t *testing.T) {
	harness.SkipIfShort(t)
	t.Parallel()
	python, p := virtualEnvironment(t), harness.NewProcess(t, "n1", "--bootstrap-expect", "1")
	module := filepath.Join(python, "../../lib", "python"+pythonVersion(t), "site-packages/units.py")
	p.Program = releaseOf(t, "be65e8e4").program(t)
	for i, level := range []uint32{4, 4, fsm.MaxLevel} {
		p.Env = append(p.Env, "PYTASKS_UPGRADE_DELAY="+[]string{"1h", "1h", "0s"}[i])
		p.Start()
		p.WaitReady()
		s := newSession(p, adminPassword(harness.Cluster{p}))
		s.await("/cluster", fmt.Sprintf(`{"level":%d}`, level))
		must(t, os.WriteFile(module, []byte("INCHES = 12\n"+strings.Repeat("#", 5<<20+i)), 0o644))
		outputOf(t, s.command(current, "shipped", python, "convert.py"))
		p.Stop()
		p.Program = harness.Program(t)
	}
}
