package laptops

import (
	"bufio"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"pytasks/node/test/harness"
	"pytasks/node/test/rig"
)

// windowsClient is a laptop with Windows whose commands use a new node as its administrator.
type windowsClient struct {
	*rig.Laptop
	node *harness.Process
}

func newWindowsClient(t *testing.T) windowsClient {
	t.Parallel()
	laptop := rig.New(t, rig.Windows)
	nodes := harness.StartCluster(t, 1)
	nodes[0].Token = nodes[0].Login("admin", nodes.AdminPassword())
	laptop.Use(nodes[0])
	return windowsClient{laptop, nodes[0]}
}

// want runs a line of pytasks that must succeed, and print these texts.
func (w windowsClient) want(line string, texts ...string) string {
	w.T.Helper()
	out := w.Run("pytasks", strings.Fields(line)...)
	harness.CheckContains(w.T, out, texts...)
	return out
}

// interrupt starts pytasks, presses Ctrl-C when it has printed a text, and returns what follows.
func (w windowsClient) interrupt(after string, args ...string) (rest string) {
	w.T.Helper()
	cmd := w.Command("pytasks", args...)
	out, err := cmd.StdoutPipe()
	if cmd.Stderr = cmd.Stdout; err != nil || cmd.Start() != nil {
		w.T.Fatalf("could not start %q: %v", args, err)
	}
	lines := bufio.NewScanner(out)
	for lines.Scan() && !strings.Contains(lines.Text(), after) {
		w.T.Log(lines.Text())
	}
	_ = cmd.Process.Signal(os.Interrupt) // Wine makes it the event of a console
	for lines.Scan() {
		rest += lines.Text() + "\n"
	}
	if err := cmd.Wait(); cmd.ProcessState.ExitCode() != 1 {
		w.T.Errorf("%q: got %v after Ctrl-C, want the exit code 1", args, err)
	}
	return rest
}

func TestTasksFromWindows(t *testing.T) {
	w := newWindowsClient(t)
	for _, line := range []string{"start --cpus 2 --no-such-flag", "dev sim.py", "pack test --help", "bench --local 3 --addr="} {
		out, err := w.Try("pytasks", strings.Fields(line)...)
		if err == nil || strings.Count(out, "\n") != 1 {
			t.Errorf("%s: got %v and %q, want one line and a failure", line, err, out)
		}
		harness.CheckContains(t, out, "`pytasks "+strings.Fields(line)[0], "WSL", "`pytasks up`")
	}

	w.Write("größe/in.txt", "from Windows")
	w.Write("größe/names.py", "NAMES = ['a.txt', 'A.txt', 'why?.txt', 'aux.txt']\r\n")
	w.Write("größe/sim.py", `
import time
from names import NAMES
from pytasks import File, task

@task
def copy(source: File) -> list[File]:
    for name in NAMES:
        with open(name, "w") as file:
            file.write(f"{name} {source.name} {open(source).read()}")
    return [File(name) for name in NAMES]

@task
def wait() -> None:
    print("waiting", flush=True)
    time.sleep(600)
`)
	w.want(`run größe\sim.py::copy source=@größe\in.txt --id copy --wait`)
	w.want(`task files copy --save out\new`, "saving A.txt as A~2.txt")
	for local, remote := range map[string]string{
		"a.txt": "a.txt", "A~2.txt": "A.txt", "why%3F.txt": "why?.txt", "au%78.txt": "aux.txt",
	} {
		if got, want := w.Read("out/new/"+local), remote+" in.txt from Windows"; got != want {
			t.Errorf("%s: got %q, want %q", local, got, want)
		}
	}
	w.Write("größe/böse.py", "def (")
	out, _ := w.Try("pytasks", "run", `größe\böse.py`)
	harness.CheckContains(t, out, "böse.py, line 1")

	rest := w.interrupt("waiting", "run", `größe\sim.py::wait`, "--wait", "--logs")
	harness.CheckContains(t, rest, "stopped waiting for task", "which continues")
}

func TestPacksFromWindows(t *testing.T) {
	w := newWindowsClient(t)
	if out := w.want(`pack init packs\hello --kind command`); strings.Contains(out, "pack test") {
		t.Errorf("pack init recommends a command that needs WSL:\n%s", out)
	}
	advice := strings.Split(w.want("pack init sums --kind wasm"), "\n")[2]
	w.Write("advice.bat", advice)
	w.Write("sums/go.bat", "@echo built for %GOOS%/%GOARCH%.")
	harness.CheckContains(t, w.Run("cmd", "/c", "advice.bat"), "built for wasip1/wasm.")

	w.Write("packs/hello/venv/pyvenv.cfg", "")
	w.Write("packs/hello/venv/Scripts/python.exe", "MZ")
	w.want(`pack install packs\hello`, "task hello.main.greet", " ready")
	w.want("run hello.main.greet name=Ada --wait", "Ada") // Windows has no bit that makes its script a program

	for name, text := range map[string]string{
		".git/HEAD": "", ".gitignore": "/apps/shop/private/\r\n", "pyproject.toml": "[tool.uv.workspace]\nmembers = ['apps/*']",
		"apps/lib/pyproject.toml":    "[project]\nname = 'lib'\n[tool.uv]\npackage = false",
		"apps/shop/pyproject.toml":   "[project]\nname = 'shop'\ndependencies = ['lib']\n[tool.uv.sources]\nlib.workspace = true",
		"apps/shop/shop/__init__.py": "from pytasks import task\n@task\ndef total() -> int:\n    return 42\n",
		"apps/shop/private/key":      "stays here",
	} {
		w.Write(name, text)
	}
	fromWindows := map[string]string{
		"packs/hello": w.want("pack show hello"), "apps/shop": w.want(`pack install apps\shop`, "installed shop"),
	}
	// The same files are the same release on both systems. Linux leaves out a virtual environment for its links.
	for _, script := range []string{"test.sh", "bin/greet.sh", "bin/total.sh"} {
		_ = os.Chmod(filepath.Join(w.Dir, "packs/hello", script), 0o755) // otherwise, the release differs
	}
	_ = os.Symlink("Scripts", filepath.Join(w.Dir, "packs/hello/venv/bin"))
	for folder, out := range fromWindows {
		onLinux := w.node.CLI("pack", "install", filepath.Join(w.Dir, folder))
		harness.CheckContains(t, out, regexp.MustCompile(`release (\S+)`).FindStringSubmatch(onLinux)[1])
	}
	w.want("pack rm hello", "removed hello")
	w.want("pack ls", "shop")
}

func TestOperatingFromWindows(t *testing.T) {
	w := newWindowsClient(t)
	w.Write("a.env", "GREETING=hello\r\n")
	w.Write("flow.yaml", "steps:\r\n- name: sum\r\n  type: test.main.add\r\n  args: {x: 40, y: 2}\r\n")
	w.Write("password", "a long enough password\r\n")
	for _, step := range [][2]string{
		{"cluster status", "is the leader"},
		{"node ls", "alive"},
		{"top", "alive"},
		{"env import a.env --pack *", "set 1 variable"},
		{"workflow run flow.yaml --wait", "42"},
		{"schedule set night @daily test.main.add x=1 y=2 --timezone Europe/Berlin", "night"},
		{"user add bob --password-file password", ""},
		{"token --user bob --password-file password", "eyJ"},
		{"invite --temporary", "pytasks start --join pti1_"},
		{"snapshot save cluster.snapshot", "saved the cluster"},
		{"snapshot save cluster.snapshot --force", "saved the cluster"},
		{"debug bundle report.tar.gz", "about.txt"},
		{"completion powershell", "Register-ArgumentCompleter"},
		{"__complete run test.main.ad", "test.main.add"},
	} {
		w.want(step[0], step[1])
	}
	harness.Pytasks(t, 0, "snapshot", "inspect", filepath.Join(w.Dir, "cluster.snapshot"))

	// This browser notes its arguments, and uses the code as the page does.
	w.Write("browser.py", `
import json, pathlib, re, sys, urllib.request
pathlib.Path(__file__).with_name("opened").write_text(repr(sys.argv[1:]))
base, code = re.match("(.*)/#login=([^&]*)", sys.argv[1]).groups()
urllib.request.urlopen(urllib.request.Request(base + "/token", b"", {"Authorization": "Bearer " + code}))
`)
	browser := `C:\Python312\pythonw.exe ` + w.Path(filepath.Join(w.Dir, "browser.py")) + ` "%1"`
	w.Run("reg", "delete", `HKCR\http\shell`, "/f")
	w.Run("reg", "add", `HKCR\http\shell\open\command`, "/ve", "/d", browser, "/f")
	w.Run("pytasks", "dashboard", `tasks?status=FAILURE&tag=a,b" c`)
	harness.CheckContains(t, w.Read("opened"), "['"+w.node.URL+"/#login=", "&to=tasks?status=FAILURE&tag=a,b%22%20c']")
}
