package packs

import (
	"archive/zip"
	"bytes"
	"os"
	"path/filepath"
	"testing"

	"pytasks/node/test/harness"
)

const reportPack = `
import tempfile
from pytasks import File, task

@task
def write(text: str) -> File:
    with open("report.txt", "w") as out:
        out.write(text)
    return File("report.txt")

@task
def write_temporary(text: str) -> File:
    with tempfile.NamedTemporaryFile("w", delete=False) as out:
        out.write(text)
    return File(out.name, name="report.txt")
`

const greetingPack = `
import subprocess
import greeting
from pytasks import task

@task
def both() -> list:
    return [greeting.TEXT, subprocess.check_output(["greet"], text=True).strip()]
`

const shellPack = `{"kind": "command", "tasks": {"read": {"argv": ["bin/read"], "output": "text"}}}`

// writeFolder writes files to a new folder with this name.
func writeFolder(t *testing.T, name string, files map[string]string) string {
	t.Helper()
	dir := filepath.Join(t.TempDir(), name)
	for file, text := range files {
		path := filepath.Join(dir, file)
		if err := os.MkdirAll(filepath.Dir(path), 0o755); err != nil {
			t.Fatal(err)
		}
		if err := os.WriteFile(path, []byte(text), 0o644); err != nil {
			t.Fatal(err)
		}
	}
	return dir
}

// greetingWheel returns a wheel with the module greeting and the program greet.
func greetingWheel(t *testing.T) string {
	t.Helper()
	const info = "greeting-1.0.dist-info/"
	var buf bytes.Buffer
	archive := zip.NewWriter(&buf)
	for path, text := range map[string]string{
		"greeting.py":             "TEXT = 'hello'\ndef main(): print(TEXT)\n",
		info + "METADATA":         "Metadata-Version: 2.1\nName: greeting\nVersion: 1.0\n",
		info + "WHEEL":            "Wheel-Version: 1.0\nGenerator: test\nRoot-Is-Purelib: true\nTag: py3-none-any\n",
		info + "entry_points.txt": "[console_scripts]\ngreet = greeting:main\n",
		info + "RECORD":           "",
	} {
		w, err := archive.Create(path)
		if err == nil {
			_, err = w.Write([]byte(text))
		}
		if err != nil {
			t.Fatal(err)
		}
	}
	if err := archive.Close(); err != nil {
		t.Fatal(err)
	}
	return buf.String()
}

// TestUnusualDataDirs runs packs of several kinds on nodes whose data directories are behind a link or
// have characters that mean something to shells, patterns and URLs, before and after a restart.
func TestUnusualDataDirs(t *testing.T) {
	harness.LeaveToTestAll(t)
	harness.NeedPython(t)
	reports := writeFolder(t, "reports", map[string]string{"main.py": reportPack})
	greetings := writeFolder(t, "greetings", map[string]string{
		"main.py": greetingPack, "requirements.txt": "greeting\n", "wheels/greeting-1.0-py3-none-any.whl": greetingWheel(t),
	})
	shell := writeFolder(t, "shell", map[string]string{
		"package.json": shellPack, "text": "from the pack",
		"bin/read": "#!/bin/sh\ncp \"$PYTASKS_PACK_DIR/text\" \"$TMPDIR/copy\" && cat \"$HOME/copy\"\n",
	})
	for _, c := range []struct {
		name, folder string
		link         bool
	}{
		{name: "link", folder: "private/data", link: true},
		{name: "odd characters", folder: `my data [1] * ? 100%20 #2 it's (ü) 数据 & ; 12:30 "$HOME" \`},
	} {
		t.Run(c.name, func(t *testing.T) {
			p := harness.NewProcess(t, "n1", "--bootstrap-expect", "1")
			dir := filepath.Join(p.Dir, c.folder)
			if err := os.MkdirAll(dir, 0o700); err != nil {
				t.Fatal(err)
			}
			if c.link {
				if err := os.Symlink(c.folder, p.DataDir()); err != nil {
					t.Fatal(err)
				}
			} else {
				p.Flags = append(p.Flags, "--data-dir", dir)
			}
			p.Start()
			p.WaitReady()
			installed := []string{reports, shell, greetings}
			for _, pack := range installed {
				p.CLI("pack", "install", pack)
			}
			check := func() {
				for _, pack := range installed {
					harness.Cluster{p}.WaitPackReady(filepath.Base(pack), 1)
				}
				for _, kind := range []string{"reports.main.write", "reports.main.write_temporary"} {
					task := p.RunTask(kind, `{"text":"all is well"}`)
					if task.Status != "SUCCESS" {
						t.Fatalf("%s ended as %s", kind, task.Raw)
					}
					if got := p.Request(200, "GET", "/task/"+task.ID+"/files/report.txt", "").Body; string(got) != "all is well" {
						t.Errorf("%s returned a file with %q, want its argument", kind, got)
					}
				}
				p.CheckResult("shell.main.read", "{}", `"from the pack"`)
				p.CheckResult("greetings.main.both", "{}", `["hello","hello"]`)
			}
			check()
			p.Kill()
			p.Start()
			p.WaitReady()
			check()
		})
	}
}
