package openapi

import (
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"pytasks/node/test/harness"
	"pytasks/node/test/manual"
)

// TestTypeScript follows the guide, and compiles and runs testdata/calls.mts with the same client.
func TestTypeScript(t *testing.T) {
	harness.SkipIfShort(t)
	t.Parallel()
	dir, bin := t.TempDir(), t.TempDir()
	must(t, os.CopyFS(dir, os.DirFS("testdata")))
	must(t, os.Symlink(install(t, "typescript"), filepath.Join(dir, "node_modules")))
	must(t, os.Symlink(harness.Program(t), filepath.Join(bin, "pytasks")))
	node := harness.StartCluster(t, 1, "--anonymous", "none", "--cpus", "2")[0]
	node.CLI("pack", "install", "testdata/kinds")
	addresses := node.PageAddresses()
	run := func(script string) string {
		cmd := exec.CommandContext(t.Context(), "bash", "-eu", "-c", addresses.Replace(script))
		cmd.Dir = dir
		cmd.Env = append(os.Environ(), "PATH="+bin+":"+os.Getenv("PATH"), "PYTASKS_ADDR="+node.URL, "npm_config_offline=true")
		out, err := cmd.CombinedOutput()
		must(t, err, script, string(out))
		return string(out)
	}

	page, err := os.ReadFile(filepath.Join(harness.Repository(t), "docs/guide/typescript.md"))
	must(t, err)
	blocks, err := manual.Parse(string(page))
	must(t, err)
	installs := regexp.MustCompile(`(?m)^npm install .*$`) // the lock file has the same packages
	for _, b := range blocks {
		if b.File != "" {
			path := filepath.Join(dir, b.File)
			must(t, os.MkdirAll(filepath.Dir(path), 0o755))
			must(t, os.WriteFile(path, []byte(addresses.Replace(b.Text)), 0o644))
		} else if got := run(installs.ReplaceAllString(b.Text, "")); b.Output != "" && got != b.Output {
			t.Errorf("%s printed %q, want %q", b.Text, got, b.Output)
		}
	}

	source, err := os.ReadFile("testdata/calls.mts")
	must(t, err)
	code := regexp.MustCompile(`//.*`).ReplaceAll(source, nil)
	if escape := regexp.MustCompile(`\b(as|any)\b|[\w\])]![^=]`).Find(code); escape != nil {
		t.Errorf("calls.mts gets around the types with %q", escape)
	}
	got := run(`npx tsc --strict --target es2022 --module nodenext calls.mts
		TOKEN=$(pytasks token) node calls.mjs`)
	if want := "all calls are right"; strings.TrimSpace(got) != want {
		t.Errorf("got %q, want %q", got, want)
	}
}
