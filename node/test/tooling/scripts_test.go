// Package tooling has the scripts that select tests. It tests them and those in .ci, and checks the source for
// other platforms.
package tooling

import (
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"
)

const repository = "../../.."

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// newCheckout returns a folder with a copy of .ci, and with these executable files, by path.
func newCheckout(t *testing.T, files map[string]string) string {
	t.Helper()
	dir := t.TempDir()
	must(t, os.CopyFS(dir+"/.ci", os.DirFS(repository+"/.ci")))
	for path, text := range files {
		path = filepath.Join(dir, path)
		must(t, os.MkdirAll(filepath.Dir(path), 0o755))
		must(t, os.WriteFile(path, []byte(text), 0o755))
	}
	return dir
}

// shell runs a script in a folder, whose programs in bin come first on the PATH.
func shell(dir, script string) (string, error) {
	cmd := exec.Command("bash", "-ec", `PATH=$PWD/bin:$PATH; `+script)
	cmd.Dir = dir
	out, err := cmd.CombinedOutput()
	return string(out), err
}

func TestReleaseNeedsToolchain(t *testing.T) {
	dir := newCheckout(t, map[string]string{"go.mod": "toolchain go1.26.12\n", "bin/go": "#!/bin/sh\necho $VERSION"})
	for version, want := range map[string]bool{
		"go1.26.0": false, "go1.26.9": false, "go1.26rc1": false, "go1.25.14": false, "": false,
		"go1.26.12": true, "go1.26.12 X:nodwarf5": true, "go1.26.100": true, "go1.27.3": true,
	} {
		if out, err := shell(dir, "VERSION='"+version+"' .ci/toolchain check"); (err == nil) != want {
			t.Errorf("%q: got %v, %s; want accepted: %t", version, err, out, want)
		}
	}
}

// TestVulnNeedsScan replaces Go and the scanner, because the real ones cannot be made to fail in each way.
func TestVulnNeedsScan(t *testing.T) {
	dir := newCheckout(t, map[string]string{
		"go.mod":                  "toolchain go1.26.12\n",
		"full/data/osv/GO-1.json": "{}",
		"bin/go":                  "#!/bin/sh\ncase $1 in env) echo go1.26.0;; list) echo ${MODULE:?};; esac",
		"build/bin/govulncheck": `#!/bin/sh
			case $* in *file://*) exit $LOCAL;; esac
			[ "$SERVER" ] || echo 'fetching vulnerabilities: no such host'
			exit ${SERVER:-1}`,
	})
	for variables, want := range map[string]bool{ // LOCAL and SERVER are the scanner's exit status with that database
		"SERVER=0":                     true,
		"SERVER=3 MODULE=full LOCAL=0": false,
		"SERVER=1 MODULE=full LOCAL=0": false,
		"MODULE=full LOCAL=0":          true,
		"MODULE=full LOCAL=3":          false,
		"MODULE=empty LOCAL=0":         false,
		"MODULE= LOCAL=0":              false,
	} {
		if out, err := shell(dir, variables+" .ci/vuln"); (err == nil) != want {
			t.Errorf("%s: got %v, %s; want passed: %t", variables, err, out, want)
		}
	}
}

func TestQuickSelects(t *testing.T) {
	dir := newCheckout(t, map[string]string{
		".ci/test":                   "#!/bin/sh\necho $PACKAGES\nexit ${STATUS:-0}",
		"go.mod":                     "module pytasks\ngo 1.26.0\n",
		"main.go":                    `package main; import _ "pytasks/high"`,
		"high/high.go":               `package high; import _ "pytasks/low"`,
		"low/low.go":                 "package low\nimport _ \"embed\"\n//go:embed code.py\nvar code string",
		"low/code.py":                "",
		"low/testdata/table.json":    "",
		"user/user_test.go":          `package user_test; import _ "pytasks/high"`,
		"reader/reader_test.go":      `package reader; const table = "../low/testdata/table.json"`,
		"node/node.go":               "package node",
		"node/test/smoke/a_test.go":  "package smoke // starts python3",
		"node/test/manual/a_test.go": "package manual",
		"node/test/runs/a_test.go":   `package runs; import _ "pytasks/low"`,
	})
	const (
		commit = "git add . && git -c user.name=test -c user.email=test@pytasks.invalid commit -q --no-gpg-sign -m all"
		all    = ". high low node node/test/smoke reader user"
	)
	script, err := filepath.Abs("quick.py")
	must(t, err)
	quick := "python3 -B '" + script + "' start"
	if out, err := shell(dir, "git init -q; "+commit+"; git branch start"); err != nil {
		t.Fatalf("%v: %s", err, out)
	}
	for edit, want := range map[string]string{
		"true":                                 "",
		"echo >> high/high.go":                 ". high node node/test/smoke user",
		"echo >> low/code.py":                  "low node/test/smoke",
		"echo >> user/user_test.go; " + commit: "user",
		"echo >> low/testdata/table.json":      "low reader",
		"echo > 'low/testdata/new größe.txt'":  "low",
		"echo >> node/test/runs/a_test.go":     "node/test/runs",
		"echo > NOTES.md":                      "node/test/manual",
		"echo >> go.mod":                       all,
		"rm low/code.py":                       all,
	} {
		out, err := shell(dir, "git reset -q --hard start; git clean -qfd; "+edit+"; "+quick)
		_, selected, _ := strings.Cut(strings.ReplaceAll(out, "./", ""), "\n")
		if got := strings.Fields(selected); err != nil || !slices.Equal(got, strings.Fields(want)) {
			t.Errorf("%s: got %v, %s; want %s", edit, err, out, want)
		}
	}
	for _, script := range []string{"echo >> main.go; STATUS=1 " + quick, quick + "-missing"} {
		if out, err := shell(dir, script); err == nil {
			t.Errorf("%s: got %s, want a failure", script, out)
		}
	}
}
