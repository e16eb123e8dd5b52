package laptops

import (
	"os/exec"
	"strings"
	"testing"

	"pytasks/node/test/harness"
	"pytasks/node/test/rig"
)

// startBareNode starts a node without Python and without an index.
func startBareNode(t *testing.T) *harness.Process {
	t.Helper()
	node := harness.NewProcess(t, "bare")
	node.Env = append(node.Env, "PATH="+t.TempDir(), "HOME="+t.TempDir(), "PYENV_ROOT=", "PIP_NO_INDEX=1")
	node.Start()
	node.WaitReady()
	node.Token = node.Login("admin", harness.Cluster{node}.AdminPassword())
	return node
}

// The environment has compiled and pure packages of conda, one for Windows alone, and two of pip.
func TestCondaFromWindows(t *testing.T) {
	harness.LeaveToTestAll(t)
	l := rig.New(t, rig.Windows)
	l.Use(startBareNode(t))
	l.Add("uv", "micromamba")
	const env = `C:\users\ann\env`
	// Under Wine, micromamba only solves. That of Linux puts pure packages where Linux has them.
	create := exec.Command("sh", "-ec", `micromamba create -qy -p "$PWD/env" --platform win-64 --override-channels -c conda-forge \
			--no-pyc python=3.12 pyzmq pywin32 tabulate=0.9.0
		cp -r env/lib/python3.12/site-packages/* venv/Lib/site-packages/pytasks env/Lib/site-packages
		rm -r env/lib env/bin env/DLLs/_wmi.pyd`) // Wine 8 crashes in the last one
	create.Dir = l.Home
	if out, err := create.CombinedOutput(); err != nil {
		t.Fatalf("%v: %s", err, out)
	}
	l.Env = append(l.Env, "VIRTUAL_ENV=")
	l.Run("uv", "pip", "install", "--python", env+`\python.exe`, "markupsafe", "pyflakes")
	l.Write("main.py", `import importlib.metadata, os, subprocess, pytasks
def versions():
    return [importlib.metadata.version(name) for name in ("pyzmq", "tabulate", "markupsafe")]
def work():
    import markupsafe._speedups, zmq
    programs = subprocess.check_output("echo a | tabulate -f plain; pyflakes --version", shell=True, text=True)
    return zmq.has("curve"), os.path.exists(os.environ["CONDA_PREFIX"] + "/lib/libzmq.so"), programs[:2], "Linux" in programs
if __name__ == "__main__":
    with pytasks.Executor(environment="local") as pool:
        print(pool.submit(work).result(), pool.submit(versions).result() == versions())
`)
	const want = `(True, True, 'a\n', True) True`
	out := l.Run(env+`\python.exe`, "main.py")
	t.Log(out)
	if harness.CheckContains(t, out, want, "your channels lack your pywin32 for linux/"); strings.Contains(out, "cannot fetch") || strings.Contains(out, "not sending") {
		t.Errorf("got a warning in %s", out)
	}
	if out := l.Run(env+`\python.exe`, "main.py"); strings.Contains(out, "fetching") || strings.Contains(out, "sending") {
		t.Errorf("the second start says %s", out)
	}
}
