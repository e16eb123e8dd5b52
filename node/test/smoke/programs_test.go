package smoke

import (
	"context"
	"os"
	"os/exec"
	"path/filepath"
	"testing"
	"time"

	"pytasks/node/test/harness"
)

func poolWithFolder(t *testing.T, nodes harness.Cluster) {
	l := newLaptop(t, nodes[1])
	l.write("factor.txt", "2")
	harness.CheckContains(t, l.run(l.python, "study.py"),
		"results: [100, 102, 104, 106, 108, 110]", "raised: TypeError", "on the laptop: True")
	l.checkFiles(map[string]string{"factor.txt": "2", "out-5.txt": "110", "sum.txt": "630"})

	l.write("factor.txt", "3")
	harness.CheckContains(t, l.run(l.python, "study.py"), "results: [100, 103, 106, 109, 112, 115]")
	l.checkFiles(map[string]string{"factor.txt": "3", "out-5.txt": "115", "sum.txt": "645"})
}

func submit(t *testing.T, nodes harness.Cluster) {
	l := newLaptop(t, nodes[2])
	l.write("factor.txt", "4")
	l.run(harness.Program(t), "submit", "--detach", "--run", "study", "python", "study.py", "3")
	l.write("out-0.txt", "the user's own") // the program has not seen it, and writes the same path
	harness.CheckContains(t, l.run("sh", "-c", `"$0" runs attach study; echo "exit: $?"`, harness.Program(t)),
		"results: [100, 104, 108, 112, 116, 120]", "raised: TypeError", "on the laptop: False", "exit: 3\n")
	l.checkFiles(map[string]string{"study/out-5.txt": "120", "study/sum.txt": "660", "out-0.txt": "the user's own"})
}

// laptop is a user with a home, an active virtual environment, and a copy of testdata/study.
type laptop struct {
	t      *testing.T
	folder string
	python string
	env    []string
}

func newLaptop(t *testing.T, node *harness.Process) *laptop {
	t.Helper()
	home := t.TempDir()
	venv := filepath.Join(home, "env")
	l := &laptop{t: t, folder: filepath.Join(home, "study"), python: venv + "/bin/python"}
	if err := os.CopyFS(l.folder, os.DirFS("testdata/study")); err != nil {
		t.Fatal(err)
	}
	l.run("python3", "-m", "venv", "--without-pip", venv)
	l.env = []string{
		"HOME=" + home, "VIRTUAL_ENV=" + venv, "PATH=" + venv + "/bin:" + os.Getenv("PATH"), "ON_LAPTOP=1",
		"PYTHONPATH=" + node.InstallClient(), "PYTASKS_ADDR=" + node.URL, "PYTASKS_TOKEN=" + node.Token,
	}
	return l
}

// run runs a command in the folder, and returns what it printed. It must succeed.
func (l *laptop) run(program string, args ...string) string {
	l.t.Helper()
	ctx, cancel := context.WithTimeout(l.t.Context(), 2*time.Minute)
	defer cancel()
	cmd := exec.CommandContext(ctx, program, args...)
	cmd.Dir, cmd.Env, cmd.WaitDelay = l.folder, l.env, time.Second
	out, err := cmd.CombinedOutput()
	if err != nil {
		l.t.Fatalf("%s: %v\n%s", cmd, err, out)
	}
	return string(out)
}

func (l *laptop) write(name, text string) {
	l.t.Helper()
	if err := os.WriteFile(filepath.Join(l.folder, name), []byte(text), 0o644); err != nil {
		l.t.Fatal(err)
	}
}

// checkFiles compares some files of the folder with their contents, by name.
func (l *laptop) checkFiles(files map[string]string) {
	l.t.Helper()
	for name, want := range files {
		if got, err := os.ReadFile(filepath.Join(l.folder, name)); string(got) != want {
			l.t.Errorf("%s: got %q, %v; want %q", name, got, err, want)
		}
	}
}
