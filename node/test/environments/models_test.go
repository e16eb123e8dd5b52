package environments

import (
	"fmt"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"pytasks/node/config"
	"pytasks/node/test/harness"
	"pytasks/node/test/libraries"
	"pytasks/node/test/ports"
)

// lab is a node and a laptop that have huggingface_hub. The laptop has a token, and a hub of its own.
type lab struct {
	*laptop
	node *harness.Process
	hub  *hub // of the node
}

// newLab puts some models into the laptop's cache. The weights of each are its name.
func newLab(t *testing.T, cached string, flags ...string) lab {
	models := map[string]string{}
	for _, name := range []string{"closed/a", "closed/b", "closed/c", "open/d", "sentence-transformers/e", "timm/f9.a1"} {
		models[name] = harness.WriteFolder(t, "model", "weights", name, "config.json", "{}")
	}
	l := lab{hub: startHub(t, models)}
	flags = append(flags, "--python", libraries.Python(), "--cpus", "2")
	if !strings.Contains(strings.Join(flags, " "), "HF_ENDPOINT") {
		flags = append(flags, "--task-env", "HF_ENDPOINT="+l.hub.URL)
	}
	bin := filepath.Dir(libraries.Python())
	l.node = startAlone(t, []string{"PATH=" + bin + ":/usr/bin:/bin"}, append(flags, "--task-read", filepath.Dir(bin), "--task-read", home(t))...)
	l.laptop = newLaptop(t, python, l.node)
	l.env = append(l.env, "PATH="+bin+":"+filepath.Dir(harness.Program(t))+":/usr/bin:/bin",
		"HF_ENDPOINT="+startHub(t, models).URL, "HF_HUB_DISABLE_PROGRESS_BARS=1", "PYTHONPYCACHEPREFIX=", "PYTHONDONTWRITEBYTECODE=1")
	l.write(l.home, files{"cache/huggingface/token": hubToken, "weights.py": `from huggingface_hub import hf_hub_download
def read(name, file="weights"):
    return open(hf_hub_download(name, file)).read()
`})
	l.sh(true, "python3 -c 'import sys, weights; list(map(weights.read, sys.argv[1:]))' "+cached)
	return l
}

// home returns the folder of the interpreter that has the libraries.
func home(t *testing.T) string {
	real, err := filepath.EvalSymlinks(libraries.Python())
	must(t, err)
	return filepath.Dir(filepath.Dir(real))
}

// program writes job.py with a function work and a main block, and returns the command for it.
func (l lab) program(work, main string) string {
	l.write(l.home, files{"job.py": fmt.Sprintf(
		"import os, sys, pytasks\nfrom weights import read\ndef work(x=None):\n    %s\nif __name__ == '__main__':\n    %s\n", work, main)})
	return "python3 job.py"
}

const inPool = "print(pytasks.Executor().submit(work).result())"

func TestModels(t *testing.T) {
	t.Parallel()
	harness.SkipIfShort(t)
	l := newLab(t, "closed/a closed/b")
	run := l.program(`return read("closed/a") + read("open/d")  # not "closed/b"`,
		"print(*set(pytasks.Executor().map(work, range(4), chunksize=1)))")
	if stderr := l.prints(run, "closed/aopen/d", "sending your models", "closed/a"); strings.Contains(stderr, "closed/b") {
		t.Errorf("got %q, want no model that only a comment names", stderr)
	}
	checkSilent(t, l.prints(run, "closed/aopen/d"))
	l.hub.wantDownloads(t, "open/d/weights", 1)
	if _, _, tokens := l.hub.counts(""); tokens > 0 {
		t.Errorf("%d requests of the node had a token", tokens)
	}
	checkNotStored(t, l.node, hubToken)
}

func TestEachStartGetsTheNewestModel(t *testing.T) {
	t.Parallel()
	harness.SkipIfShort(t)
	l := newLab(t, "")
	l.write(l.home, files{"job.py": `import functools, os, sys, huggingface_hub as hub, pytasks
@functools.cache
def model(way):
    revision = hub.resolve_revision("open/d") if way == "resolved" else None
    return open(hub.hf_hub_download("open/d", "model.bin", revision=revision)).read()
def work(way):
    return model(way)
if __name__ == "__main__":
    print(pytasks.Executor(1).submit(work, os.environ.pop("W" + "AY")).result())
`})
	for i, way := range []string{"plain", "resolved"} {
		for j, version := range []string{"old", "new"} {
			l.hub.publish("open/d", fmt.Sprintf("%040d", 2*i+j), harness.WriteFolder(t, "model", "model.bin", version))
			if got, _ := l.sh(true, "WAY="+way+" python3 job.py"); got != version {
				t.Fatalf("%s, start %d: got the model %q, want %q", way, j, got, version)
			}
		}
	}
}

// TestModelsInEveryWay has a node without a hub. Before each call, its cache is emptied.
func TestModelsInEveryWay(t *testing.T) {
	t.Parallel()
	harness.LeaveToTestAll(t)
	l := newLab(t, "closed/a closed/b sentence-transformers/e timm/f9.a1", "--task-env", "HF_ENDPOINT=http://"+ports.Free(t, 1)[0])
	l.write(l.home, files{
		"settings.yaml": "model: closed/b\n", "cache/torch/hub/checkpoints/net9-0a1b2c3d.pth": "net9",
		"top.py":   "import pytasks, weights\nW = weights.read('closed/b')\n@pytasks.task\ndef f(): return W\n",
		"plain.py": "import sys, weights\nprint(weights.read(sys.argv[1]))\n",
	})
	const unnamed, setting = `return read(x)`, `open("settings" + ".yaml").read().split()[1]`
	for _, c := range []struct{ name, work, main, shell, want string }{
		{name: "Pool, argument", work: unnamed, main: "print(pytasks.Pool().map(work, [" + setting + "])[0])", want: "closed/b"},
		{name: "submit, argument", work: unnamed, main: "print(pytasks.Executor().submit(work, " + setting + ").result())", want: "closed/b"},
		{name: "initargs", work: "os.environ['W'] = x and read(x) or os.environ['W']; return os.environ['W']",
			main: "print(pytasks.Executor(None, None, work, [" + setting + "]).submit(work).result())", want: "closed/b"},
		{name: "@task, argument", work: unnamed, main: "print(f.options(cpu=1).remote(" + setting + "))", want: "closed/b"},
		{name: "joblib", work: unnamed, want: "closed/b", main: "import joblib\n    with pytasks.joblib_backend(): " +
			"print(joblib.Parallel()(joblib.delayed(work)(x) for x in [" + setting + "])[0])"},
		{name: "Dask", work: `return read("closed/a")`, want: "closed/a",
			main: "import dask; print(dask.delayed(work)().compute(scheduler=pytasks.dask_get))"},
		{name: "command line", work: "return read(sys.argv[1][8:])", main: inPool, shell: "python3 job.py --model=closed/a", want: "closed/a"},
		{name: "file of settings", work: `return read(open("settings.yaml").read().split()[1])`, want: "closed/b",
			main: "print(pytasks.Executor(folder='.').submit(work).result())"},
		{name: "opened here", work: "return read('b/desolc'[::-1])", main: "work(); " + inPool, want: "closed/b"},
		{name: "formatted", work: "x = 'a'; return read(f'closed/{x}')", main: inPool, want: "closed/a"},
		{name: "short", work: "return read('sentence' + '-transformers' + chr(47) + 'e')", main: inPool, want: "sentence-transformers/e"},
		{name: "timm", work: "return read('%s%c%s%c%s' % ('timm', 47, 'f9', 46, 'a1'))", main: inPool, want: "timm/f9.a1"},
		{name: "torchvision", main: inPool, want: "net9", work: "import glob; 'torchvision'; Net9_Weights = 1\n    " +
			"return open(glob.glob(os.path.expanduser('~/.cache/torch/hub/checkpoints/*'))[0]).read()"},
		{name: "snapshot", work: "import huggingface_hub as h; return os.listdir(h.snapshot_download('closed/a'))[0]", main: inPool, want: "weights"},
		{name: "top level", shell: "python3 -c 'import top; print(top.f.remote())'", want: "closed/b"},
		{name: "run", shell: "echo >>top.py; pytasks run top.py --wait", want: `"closed/b"`},
		{name: "exec", shell: "pytasks exec --folder . 'python3 plain.py {}' ::: closed/a", want: "closed/a"},
		{name: "exec, settings", want: "closed/b",
			shell: "cp settings.yaml B.YAML; pytasks exec --folder . 'python3 plain.py $(cut -c8- {})' ::: B.YAML"},
		{name: "submit", work: `return read("closed/a")`, main: "print(work(), end=''); " + inPool, want: "closed/aclosed/a",
			shell: "cp -r $PYTHONPATH/pytasks .; pytasks submit --environment nodes python3 job.py"},
	} {
		kept, _ := filepath.Glob(l.node.DataDir() + "/caches/all/*/*")
		for _, dir := range kept {
			must(t, os.RemoveAll(dir))
		}
		if c.work += "  # " + c.name; strings.HasPrefix(c.name, "@task") {
			c.work += "\n@pytasks.task\ndef f(x): return work(x)"
		}
		run := l.program("pass; "+c.work, "pass\n    "+c.main)
		if c.shell != "" {
			run = c.shell
		}
		t.Run(c.name, func(t *testing.T) { (&laptop{t: t, home: l.home, env: l.env}).prints(run, c.want) })
	}
}

// TestModelsWithPackages sends a checkpoint together with the environment, to a node that joins later.
func TestModelsWithPackages(t *testing.T) {
	t.Parallel()
	harness.LeaveToTestAll(t)
	nodes := harness.StartCluster(t, 1, "--python", python)
	l := newLaptop(t, python, nodes...)
	l.install("mine", "1", files{"mine.py": "import os\ndef load(url):\n    " +
		"return open(os.path.expanduser('~/.cache/torch/hub/checkpoints/') + url.split('/')[-1]).read()"})
	const body = `import mine; return mine.load("https://example.invalid/net.pth")`
	l.write(l.home, files{"cache/torch/hub/checkpoints/net.pth": "one"})
	l.prints(l.call(body, local), "one", "sending your models", "packages")
	l.write(l.home, files{"cache/torch/hub/checkpoints/net.pth": "two"})
	l.prints(l.call(body, local), "two", "sending your models")
	checkSilent(t, l.prints(`pytasks exec --environment local "python -c 'import mine, sys; print(mine.load(sys.argv[1]))' {}" `+
		"::: net.pth 2>&1 | tail -1", "two"))
	l.prints("mkdir own; cp call.py own; cd own; pytasks submit python call.py", "two")

	nodes[0].CLI("user", "add", "ann", "--scopes", "tasks:write,packs:write")
	l.sh(true, "echo a-new-password | pytasks user passwd ann --password-file -")
	nodes.StartInvited("guest", "--python", python, "--label", "at=guest")
	l.prints("PYTASKS_TOKEN="+nodes[0].Login("ann", "a-new-password")+" "+l.call(body, local+`, where={"at": "guest"}`), "two")
}

// TestModelAdvice follows what errors say about a model that has not gone along.
func TestModelAdvice(t *testing.T) {
	t.Parallel()
	harness.LeaveToTestAll(t)
	l := newLab(t, "closed/a")
	l.write(l.home, files{"own.py": "# /// script\n# [tool.pytasks]\n# exclude-packages = ['closed/*']\n# ///\n" +
		"import pytasks, weights\n@pytasks.task\ndef f(): return weights.read('closed/a')\n"})
	l.fails("pytasks call own.py --wait >&2", "cannot get closed/a")

	const hidden = "return read('a/desolc'[::-1])"
	l.fails(l.program(hidden, inPool), `write "closed/a" in the code`)
	const replaced = "try: " + hidden + "\n    except Exception as err: raise OSError('no connection') from err"
	l.fails(l.program(replaced, "pytasks.Executor(initializer=work).submit(abs, 1).result()"), "in the code", ", in work")
	l.prints(l.program(replaced+"\n@pytasks.task\ndef f(): work()", "print('in the code' in str(f.submit().exception()))"), "True")
	l.prints(l.program(`"closed/a"; `+hidden, inPool), "closed/a")

	const other = `return read("closed/a", "config.json")`
	l.fails(l.program(other, inPool), "lacks this file: load the model there once")
	l.sh(true, "python3 -c 'import job; job.work()'")
	l.prints(l.program(other, inPool), "{}")

	const secret = `return read("closed/c"), os.environ["HF_TOKEN"] == AT_TOP` + "\nAT_TOP = os.environ.get('HF_TOKEN')"
	l.fails("HF_TOKEN="+hubToken+" "+l.program(secret, inPool), `add secrets=["HF_TOKEN"]`, "pytasks var set HF_TOKEN --pack job")
	checkNotStored(t, l.node, hubToken)
	l.fails(l.program(secret, "pytasks.Executor(secrets=['HF_TOKEN']).submit(work).result()"), "pytasks var set HF_TOKEN --pack job")
	l.fails(l.program(secret, "pytasks.Executor(secrets=['PYTASKS_X']).submit(work).result()"), "PYTASKS_")
	l.sh(true, "echo "+hubToken+" | pytasks env set HF_TOKEN --pack job")
	for _, main := range []string{
		"print(pytasks.Executor(initializer=work, secrets=S).submit(work).result())",
		"print(pytasks.Pool(secrets=S).apply(work))",
		"import joblib\n    with pytasks.joblib_backend(secrets=S): print(joblib.Parallel()([joblib.delayed(work)()])[0])",
		"import dask; print(dask.delayed(work)().compute(scheduler=pytasks.dask_get, secrets=S))",
	} {
		checkSilent(t, l.prints("HF_TOKEN=hf_another1234567890 "+l.program(secret, "S = ['HF_TOKEN']\n    "+main), "('closed/c', True)"))
	}
	checkNotStored(t, l.node, hubToken)
}

// TestModelSettings checks offline mode, token files, and models that stay.
func TestModelSettings(t *testing.T) {
	t.Parallel()
	harness.LeaveToTestAll(t)
	l := newLab(t, "closed/a open/d", "--max-environment", "1MiB")
	const offline = `import huggingface_hub; return read("closed/a"), huggingface_hub.is_offline_mode()`
	l.prints("HF_HUB_OFFLINE=1 "+l.program(offline, inPool), "('closed/a', True)")
	l.prints("TRANSFORMERS_OFFLINE=yes pytasks exec 'echo {}$TRANSFORMERS_OFFLINE' ::: a", "a1")
	if _, requests, _ := l.hub.counts(""); requests > 0 {
		t.Errorf("in offline mode, the node has sent %d requests to the hub", requests)
	}
	l.prints(l.program(offline, inPool), "('closed/a', False)")

	l.sh(true, "mkdir -p project/hf; cp job.py weights.py project; cp cache/huggingface/token project/hf; "+
		"echo 'hf_token = "+hubToken+"' >project/hf/stored_tokens")
	l.prints("cd project; pytasks exec --folder . 'ls {} | wc -l' ::: hf", "0")
	l.prints(l.program("return 'TOKEN' in globals() and len(TOKEN)",
		"import huggingface_hub; TOKEN = huggingface_hub.get_token(); "+inPool), "False", "TOKEN is not sent")
	checkNotStored(t, l.node, hubToken)

	l.sh(true, "head -c 2000000 /dev/zero >cache/huggingface/hub/models--open--d/snapshots/"+strings.Repeat("a", 40)+"/large")
	run := l.program(`return read("open/d") + read("closed/a")`, inPool)
	l.prints(run, "open/dclosed/a", "the model open/d stays here", "exclude-packages")
	l.write(l.home, files{"pyproject.toml": "[tool.pytasks]\nexclude-packages = ['open/*']\n"})
	checkSilent(t, l.prints(run, "open/dclosed/a"))
}

// TestModelsArePrivate lets a second user try all that the API offers with the first one's release and digests.
func TestModelsArePrivate(t *testing.T) {
	t.Parallel()
	harness.LeaveToTestAll(t)
	l := newLab(t, "closed/a")
	tokens := map[string]string{}
	for _, user := range []string{"ann", "bob"} {
		password := l.node.CLI("user", "add", user, "--scopes", "tasks:read,tasks:write,packs:write")
		tokens[user] = l.node.Login(user, strings.TrimSpace(password))
	}
	as := func(user string) string { return "export PYTASKS_TOKEN=" + tokens[user] + "; " }
	l.write(l.home, files{"own.py": "import pytasks, weights\n@pytasks.task\ndef f(): return weights.read('closed/a')\n"})
	const call = "python3 -c 'import own; print(own.f.remote())'"
	l.prints(as("ann")+call, "closed/a", "sending your models")
	var pack struct{ Release string }
	must(t, l.node.GetJSON("/packs/own", &pack, harness.Bearer(tokens["bob"])...))
	l.fails(as("bob")+"pytasks run own.main.f --release "+pack.Release+" --wait >&2", "cannot get closed/a")

	archive := l.node.Request(http.StatusOK, "GET", "/packs/own/releases/"+pack.Release+"/archive", "", harness.Bearer(tokens["bob"])...)
	l.write(l.home, files{"own.zip": string(archive.Body)})
	l.fails(as("bob")+"pytasks pack install own.zip", "is that of another user")
	digest, _ := l.sh(true, "printf closed/a | sha256sum | cut -c-64")
	check := `{"platform": "any", "parts": [{"name": "x", "sha256": "` + digest + `", "size": 8}]}`
	for user, isMissing := range map[string]bool{"ann": false, "bob": true} {
		answer := l.node.Request(http.StatusOK, "POST", "/environments/check", check, harness.Bearer(tokens[user])...)
		if strings.Contains(string(answer.Body), digest) != isMissing {
			t.Errorf("%s has got %s, want missing: %v", user, answer.Body, isMissing)
		}
	}
	l.prints(as("bob")+call, "closed/a", "sending your models") // with a copy of his own

	admin := l.node.Login(config.FirstUser, harness.Cluster{l.node}.AdminPassword())
	l.sh(true, "echo a-new-password | pytasks user passwd ann --password-file - --token "+admin)
	tokens["ann"] = l.node.Login("ann", "a-new-password")
	checkSilent(t, l.prints(as("ann")+call, "closed/a"))
}
