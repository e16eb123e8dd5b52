package laptops

import (
	"errors"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"pytasks/node/test/harness"
	"pytasks/node/test/rig"
)

// atPrompt returns a laptop that uses a new node.
func atPrompt(t *testing.T, system rig.System) *rig.Laptop {
	laptop := rig.New(t, system)
	nodes := harness.StartCluster(t, 1)
	nodes[0].Token = nodes[0].Login("admin", nodes.AdminPassword())
	laptop.Use(nodes[0])
	return laptop
}

func wantFiles(laptop *rig.Laptop, want map[string]string) {
	laptop.T.Helper()
	for name, text := range want {
		if got := laptop.Read(name); got != text {
			laptop.T.Errorf("%s: got %q, want %q", name, got, text)
		}
	}
}

func TestExecFromWindows(t *testing.T) {
	t.Parallel()
	laptop := atPrompt(t, rig.Windows)
	for name, text := range map[string]string{
		"data/a.csv": "2\n1\n", "data/B.CSV": "4\n3\n", "out/old": "", "tool": "#!/bin/sh\nsort \"$1\"\n", "crlf.sh": "x=1\r\n",
	} {
		laptop.Write(name, text)
	}
	want := func(output string, args ...string) {
		t.Helper()
		if got := laptop.Run("pytasks", append([]string{"exec"}, args...)...); got != output {
			t.Errorf("%q: got %q, want %q", args, got, output)
		}
	}
	const firstTime = "pytasks: commands get only the files that they name; to send this whole folder, add --folder .\n"
	want(firstTime, `.\tool {} >out\{/.}.txt 2>NUL`, ":::", `data\*.csv`)
	wantFiles(laptop, map[string]string{"out/a.txt": "1\n2\n", "out/B.txt": "3\n4\n"})
	want("aux 644 755\n", `echo aux $(stat -c %a data\a*.csv tool)`)
	if out := laptop.Run("pytasks", "exec", "--overwrite", `echo new >>DATA\A.csv`); !strings.Contains(out, "runs undo") {
		t.Errorf("got %q, want the command for an undo", out)
	}
	wantFiles(laptop, map[string]string{"data/a.csv": "2\n1\nnew\n"})

	out := laptop.Run("pytasks", "exec", "--output-dir", `odd\names`,
		`mkdir x X; for n in a:b con.txt dot. ..$(printf '\134')up 'why?' x/A.txt x/a.txt X/a.txt; do echo "$n" >"$n"; done`)
	harness.CheckContains(t, out, `"a:b" is a%3Ab`, `"x" is x~2`)
	wantFiles(laptop, map[string]string{
		"odd/names/a%3Ab": "a:b\n", "odd/names/co%6E.txt": "con.txt\n", "odd/names/dot%2E": "dot.\n",
		"odd/names/..%5Cup": "..\\up\n", "odd/names/why%3F": "why?\n",
		"odd/names/X/a.txt": "X/a.txt\n", "odd/names/x~2/A.txt": "x/A.txt\n", "odd/names/x~2/a~2.txt": "x/a.txt\n",
	})

	for command, says := range map[string]string{
		`cat new\a`:                 "would drop the backslash",
		`--folder=. cat DATA\a.csv`: "the disk has DATA in another case",
		`bash crlf.sh`:              "Windows line ends",
		"cat " + laptop.Path(laptop.Dir) + `\tool`: `the nodes do not have C:\users\ann\project\tool`,
	} {
		out, _ := laptop.Try("pytasks", append([]string{"exec", "--dry-run"}, strings.Fields(command)...)...)
		harness.CheckContains(t, out, says)
	}
}

// The program must print and write on a node what it does under Wine.
func TestSubmitFromWindows(t *testing.T) {
	t.Parallel()
	laptop := atPrompt(t, rig.Windows)
	laptop.Write("data/a.csv", "caf\xe9\r\n")
	laptop.Write("src/train.py", strings.ReplaceAll(`import glob, os, sys
texts = [open(path).read() for path in (*sys.argv[1:], "DATA\\A.csv")]
print(ascii(texts), [os.path.basename(path) for path in glob.glob("data\\*.CSV")])
with open("data\\out.txt", "w") as file:
    file.write(texts[0])
`, "\n", "\r\n"))
	args := []string{`src\train.py`, `.\data\a.csv`, laptop.Path(laptop.Dir) + `\data\a.csv`}
	local := laptop.Run("python", args...)
	written := map[string]string{"data/out.txt": laptop.Read("data/out.txt")}
	if err := os.Remove(filepath.Join(laptop.Dir, "data/out.txt")); err != nil {
		t.Fatal(err)
	}
	laptop.Run("pytasks", append([]string{"submit", "--detach", "--run", "study", `..\venv\Scripts\python.exe`}, args...)...)
	harness.CheckContains(t, laptop.Run("pytasks", "runs", "attach", "study"), local)
	wantFiles(laptop, written)

	out := laptop.Run("pytasks", "submit", "--environment", "nodes", "echo 1 >é:.txt; echo 2 >R.txt; echo 3 >r.txt")
	harness.CheckContains(t, out, "é:.txt is é%3A.txt")
	wantFiles(laptop, map[string]string{"é%3A.txt": "1\n", "R.txt": "2\n", "r~2.txt": "3\n"})
}

func TestSubmitFromMac(t *testing.T) {
	harness.LeaveToTestAll(t)
	laptop := atPrompt(t, rig.Mac)
	laptop.Env = append(laptop.Env, "LC_ALL=", "LC_CTYPE=UTF-8")
	laptop.Write("cafe\u0301.txt", "decomposed")
	laptop.Write("sim.py", `print(open("caf\u00e9.txt").read())`)
	if out := laptop.Run("pytasks", "submit", "python", "sim.py"); !strings.Contains(out, "decomposed\n") || strings.Contains(out, "locale") {
		t.Errorf("got %q, want the text of the file, and no warning about the locale", out)
	}
}

// The laptop has no pytasks package. On Windows, a local pool would spawn its workers.
func TestSpread(t *testing.T) {
	const program = `import multiprocessing, os, sys
def work(n, seen):
    seen.put(n)
    with open(os.path.join("out", "%d.txt" % n), "w") as file:
        file.write(open("in.txt").read() * n)
    return "PYTASKS_NODE" in os.environ
if __name__ == "__main__":
    with multiprocessing.Manager() as manager, multiprocessing.Pool() as pool:
        seen = manager.Queue()
        print(pool.starmap(work, [(1, seen), (2, seen)]), seen.get() + seen.get())
    sys.exit(3)
`
	harness.LeaveToTestAll(t)
	nodes := harness.StartCluster(t, 1)
	nodes[0].Token = nodes[0].Login("admin", nodes.AdminPassword())
	for _, system := range []rig.System{rig.Windows, rig.Mac} {
		t.Run(string(system), func(t *testing.T) {
			laptop := rig.Bare(t, system)
			laptop.Use(nodes[0])
			for name, text := range map[string]string{"sim.py": program, "in.txt": "a", "out/old": ""} {
				laptop.Write(name, text)
			}
			for _, command := range [][]string{{"spread"}, {"submit", "--spread"}} {
				out, err := laptop.Try("pytasks", append(command, "python", "sim.py")...)
				if exit, ok := errors.AsType[*exec.ExitError](err); !ok || exit.ExitCode() != 3 {
					t.Errorf("%s: got %v, want the status 3", command, err)
				}
				harness.CheckContains(t, out, "[True, True] 3\n", "pytasks: 2 calls ran on 1 machine\n")
				wantFiles(laptop, map[string]string{"out/1.txt": "a", "out/2.txt": "aa"})
			}
		})
	}
}
