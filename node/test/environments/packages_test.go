package environments

import (
	"encoding/json"
	"fmt"
	"os"
	"strings"
	"testing"
	"time"

	"pytasks/node/test/harness"
)

const python = "/usr/bin/python3"

func TestPackages(t *testing.T) {
	t.Parallel()
	nodes := harness.StartCluster(t, 3, "--python", python)
	for name, test := range map[string]func(*testing.T, *laptop, harness.Cluster){
		"what goes along": testContents, "only what is new travels": testChanges, "where to set it": testSettings,
		"editable": testEditable, "cache": testCache, "without the option": testWithout, "packs": testPacks,
		"users": testUsers, "invited node": testInvited, "remembered cluster": testRemembered,
		"system's Python": testSystem, "excluded": testExcluded, "pth files": testPth, "activation": testActivation,
		"shell commands": testExec,
	} {
		t.Run(name, func(t *testing.T) {
			nodes.ReportTo(t)
			test(t, newLaptop(t, python, nodes...), nodes)
		})
	}
}

func testContents(t *testing.T, l *laptop, nodes harness.Cluster) {
	long := "shop/" + strings.Repeat("ü", 60) + ", and more.txt"
	l.install("shop", "1.5", files{
		"shop/__init__.py": `import importlib.metadata, pathlib, needed
def facts():
    import optional
    data = [path.read_text() for path in sorted(pathlib.Path(__file__).parent.glob("*.txt")) if path.exists()]
    plugins = [point.load() for point in importlib.metadata.entry_points(group="anything.else")]
    return importlib.metadata.version("shop"), data, plugins, needed.x, optional.x, len(importlib.metadata.files("shop"))
`,
		"shop/data.txt": "data", "@METADATA": "Requires-Dist: Needed>=1\n",
		"@direct_url.json":      `{"url": "https://ann:password-in-url@example.com/shop.zip"}`,
		"../../../bin/shopping": "#!" + l.home + "/venv/bin/python\nimport needed; print(needed.x)\n",
	})
	l.write(l.site, files{long: "long", "shop/added.txt": "added", "_helper.py": "x = 5",
		"../../../nltk_data/words": "words", "../../../pip.conf": "password-of-index"})
	l.sh(true, fmt.Sprintf(`echo '"%s",,' >> %s/shop-1.5.dist-info/RECORD`, long, l.site))
	l.install("needed", "1", files{"needed.py": "x = 1"})
	l.install("optional", "1", files{"optional.py": "x = 2"})
	l.install("addon", "1", files{"addon.py": "x = 3", "@entry_points.txt": "[anything.else]\nx = addon:x\n"})
	l.install("unrelated", "1", files{"unrelated.py": "x = 'unrelated-content'", "py.py": ""})

	body := `import shop, shutil, subprocess; return shop.facts(), subprocess.check_output(shutil.which("shopping"), env={})`
	l.prints(l.call(body, local), `(('1.5', ['added', 'data', 'long'], [3], 1, 2, 7), b'1\n')`, "packages to the cluster",
		"pytasks: sent ")
	nodes.WaitPackReady("call", 3)
	checkNotStored(t, nodes[0], "password-in-url", "password-of-index")
	body = `return eval("__imp" + "ort__")("unre" + "lated").x, open(sys.prefix + "/nltk_data/words").read()`
	checkSilent(t, l.prints(l.call(body, local), "('unrelated-content', 'words')"))
	l.install("nested_sdk", "1", files{"nested.pth": "nested_sdk\n", "nested_sdk/inner/__init__.py": "x = 4"})
	l.prints(l.call("import inner, _helper; return inner.x, _helper.x", local), "(4, 5)")
}

func testChanges(t *testing.T, l *laptop, _ harness.Cluster) {
	l.install("first", "1", files{"first.py": "x = 'a'\ntry: from second import x\nexcept ImportError: pass"})
	run := l.call("import first; return first.x", local)
	l.prints(run, "a")
	checkSilent(t, l.prints(run, "a"))
	l.install("second", "1", files{"second.py": "x = 'b'"})
	l.prints(run, "b", "sending 1 of 3 packages", ": second (")

	if t.Failed() {
		return
	}

	// The client remembers digests only of files that are some seconds old.
	harness.Eventually(t, time.Minute, "the client remembers both packages", func() error {
		l.prints(run, "b")
		if found, _ := l.sh(true, "grep -l requires cache/pytasks/parts/* | wc -l"); found != "2" {
			return fmt.Errorf("got %s", found)
		}
		return nil
	})
	l.sh(true, fmt.Sprintf(`f=%s/second.py; cp -p $f old; printf "x = 'c'" > $f; touch -r old $f`, l.site))
	l.prints(run, "c", "sending 1 of 3 packages")

	l.write(l.home, files{"session.py": `import first, shutil, sys, time, pytasks
@pytasks.task
def read() -> str:
    return vars(first)["x"]  # first.x would be the caller's
if __name__ == "__main__":
    pytasks.connect(environment="local")
    print(read.remote())
    shutil.rmtree(sys.argv[1] + "/second-1.dist-info"), shutil.move(sys.argv[1] + "/second.py", "gone")
    time.sleep(0.1)
    print(read.remote())
`})
	l.prints("python session.py "+l.site, "c\na")
	l.install("second", "1", files{"second.py": "x = 'b'"})
	l.sh(true, `sed -i 's|shutil.rmtree.*|open(second.__file__, "w").write("x = \\"2\\""), open(sys.argv[1] + "/new", "x")|; `+
		`s/import first,/import first, second,/' session.py`)
	l.prints("python session.py "+l.site, "b\n2", "second has changed since this program imported it")
}

const script = `import pytasks
@pytasks.task
def find() -> bool:
    import importlib.util
    return bool(importlib.util.find_spec("mine"))
def plain(_):
    return find()
if __name__ == "__main__":
    `

func testSettings(t *testing.T, l *laptop, _ harness.Cluster) {
	l.install("mine", "1", files{"mine.py": ""})
	const header, project = "# /// script\n%s\n# ///\n", "[tool.pytasks]\nenvironment = %q\n"
	const remote, connect = "print(find.remote())", `pytasks.connect(environment="local"); `
	for _, c := range []struct{ header, project, main, want, says string }{
		{"", "", remote, "False", ""},
		{"", "", connect + remote, "True", ""},
		{"", "", `print(pytasks.Pool(environment="local").map(plain, [1])[0])`, "True", ""},
		{"", "", connect + `print(pytasks.Executor(environment="nodes").submit(plain, 1).result())`, "False", ""},
		{"", "local", remote, "True", ""},
		{"", "local", `pytasks.connect(environment="nodes"); ` + remote, "False", ""},
		{"# [tool.pytasks]\n# environment = 'local'", "nodes", remote, "True", ""},
		{"# dependencies = []", "local", connect + remote, "False", "has no effect, because the header of app.py"},
		{"# dependencies = ['Mine==1', 'pytasks']", "", connect + remote, "True", ""},
	} {
		all := files{"app.py": script + c.main, "pyproject.toml": ""}
		if c.header != "" {
			all["app.py"] = fmt.Sprintf(header, c.header) + all["app.py"]
		}
		if c.project != "" {
			all["pyproject.toml"] = fmt.Sprintf(project, c.project)
		}
		l.write(l.home, all)
		l.prints("python app.py", c.want, c.says)
		if c.main == remote {
			l.prints("$PYTASKS run app.py --wait", strings.ToLower(c.want))
		}
	}
	l.write(l.home, files{"app.py": script + remote, "pyproject.toml": ""})
	l.prints("$PYTASKS run app.py --wait --environment local", "true")
	l.fails("$PYTASKS run app.py --environment Local", "use local or nodes")
	l.fails(l.call("pass", `environment="laptop"`), `environment='laptop': use "local"`)
	l.write(l.home, files{"pyproject.toml": fmt.Sprintf(project, "lokal")})
	l.fails("python app.py", "pyproject.toml: environment='lokal'")
	l.fails("$PYTASKS run app.py", "pyproject.toml: environment='lokal'")
}

func testRemembered(t *testing.T, l *laptop, nodes harness.Cluster) {
	l.install("mine", "1", files{"mine.py": ""})
	authority, _ := l.sh(true, "$PYTASKS authority show")
	key, _ := l.sh(true, "$PYTASKS apikey add laptop --for admin")
	cluster, _ := json.Marshal(map[string]any{"authority": authority, "user": "admin", "key": key,
		"nodes": []map[string]string{{"url": strings.Replace(nodes[0].URL, "http:", "https:", 1)}}})
	l.write(l.home, files{"pytasks/clusters/lab.json": string(cluster), "app.py": script + "print(find.remote())",
		"bare/main.py": script + "pass", "listing/main.py": script + "pass", "listing/requirements.txt": "pytasks\n"})
	l.env = append(l.env, "PYTASKS_ADDR=", "PYTASKS_CONTEXT=lab", "XDG_CONFIG_HOME="+l.home)
	l.prints("python app.py; $PYTASKS run app.py --wait; $PYTASKS run app.py --wait --environment nodes", "True\ntrue\nfalse")
	l.prints("for p in bare listing; do $PYTASKS pack install $p >&2; $PYTASKS run $p.main.find --wait; done", "true\nfalse")
}

func testEditable(t *testing.T, l *laptop, nodes harness.Cluster) {
	l.write(l.home, files{
		"lab/src/lab/__init__.py": "x = 1", "lab/src/lab/plugin.py": "import needed; x = 'old'", "lab/table.csv": "a,b",
		"lab/pyproject.toml": "", "lab/src/lab/secrets/db.yaml": "password-in-folder",
		"lab/src/lab/.env": "password-hidden", "lab/src/lab/server.pem": "password-key", "lab/notes.txt": "password-beside",
		"private": "password-linked",
	})
	must(t, os.Symlink(l.home+"/private", l.home+"/lab/src/lab/link.txt"))
	must(t, os.Symlink(l.home+"/lab/table.csv", l.home+"/lab/src/lab/table.csv"))
	l.install("lab", "0.1", files{
		"_lab.pth": l.home + "/lab/src\n", "@METADATA": "Requires-Dist: needed\n", "@entry_points.txt": "[lab]\nx = lab.plugin:x\n",
		"@direct_url.json": `{"url": "file://` + l.home + `/lab", "dir_info": {"editable": true}}`,
	})
	l.install("needed", "1", files{"needed.py": ""})
	run := l.call(`import lab, importlib.metadata as m, pkgutil; `+
		`return m.version("lab"), [p.load() for p in m.entry_points(group="lab")], pkgutil.get_data("lab", "table.csv")`, local)
	l.prints(run, "('0.1', ['old'], b'a,b')", "lab/server.pem", "look secret")
	l.write(l.home, files{"lab/src/lab/plugin.py": "x = 'new'"})
	l.prints(run, "('0.1', ['new'], b'a,b')", "sending 1 of 3 packages")
	checkNotStored(t, nodes[0], "password-hidden", "password-key", "password-beside", "password-linked", "password-in-folder")
}

func testCache(t *testing.T, l *laptop, _ harness.Cluster) {
	l.install("rates", "1", files{"rates.py": "x = 1"})
	l.write(l.home, files{"cached.py": `import os, pytasks
@pytasks.task(cache=True)
def rate() -> str:
    import rates
    return "%d %s" % (rates.x, os.urandom(8).hex())
if __name__ == "__main__":
    pytasks.connect(environment="local")
    print(rate.remote())
`})
	first, _ := l.sh(true, "python cached.py")
	l.prints("python cached.py", first)
	l.install("rates", "1", files{"rates.py": "x = 2"}) // the same version
	l.prints("python cached.py | cut -c1", "2")
}

func testWithout(t *testing.T, l *laptop, _ harness.Cluster) {
	l.install("mine", "1", files{"mine.py": ""})
	l.fails(l.call("import mine", ""), "No module named 'mine'", local)
	l.write(l.home, files{"top.py": "import mine\n" + script + "find.remote()",
		"inner.py": strings.Replace(script, "importlib.util\n", "mine\n", 1) + "find.remote()"})
	l.fails("python top.py", "No module named 'mine'", local)
	l.fails("python inner.py", "No module named 'mine'", local)

	l.install("numpy", "0.5", files{"numpy.py": ""})
	l.prints(l.call("import numpy; return 1", ""), "1", "the cluster has numpy ", "instead of your 0.5", local)
	l.fails(l.call("import scipy", local), "No module named 'scipy'", "Install its package on your machine")
}

func testPacks(t *testing.T, l *laptop, nodes harness.Cluster) {
	l.install("mine", "1.2", files{"mine.py": "x = 'from the laptop'"})
	const tasks = "from pytasks import task\n@task\ndef read() -> str:\n    import mine\n    return mine.x\n"
	l.write(l.home, files{
		"plain/main.py": tasks, "plain/requirements.txt": "mine\n", "app/shop/__init__.py": "", "app/shop/tasks.py": tasks,
		"app/pyproject.toml": "[project]\nname = 'shop'\ndependencies = ['mine @ file:///elsewhere']\n" +
			"[tool.pytasks]\nenvironment = 'local'\n",
	})
	l.prints("$PYTASKS pack install plain --environment local >&2; $PYTASKS pack install app >&2; rm -r venv; "+
		"$PYTASKS run plain.main.read --wait; $PYTASKS run shop.tasks.read --wait", `"from the laptop"`+"\n"+`"from the laptop"`,
		"sending ", "mine (")
	harness.CheckContains(t, nodes[0].CLI("pack", "show", "plain"), "mine==1.2", "Python 3.", "linux/")
	l.fails("tar czf plain.tgz plain; $PYTASKS pack install plain.tgz --environment local", "needs a folder or a script")

	// A cluster that is restored from a snapshot has the packages, too.
	restored := harness.NewProcess(t, "restored", "--python", python)
	l.sh(true, "$PYTASKS snapshot save backup; PYTASKS_SECRET="+harness.DefaultSecret().Text()+
		" $PYTASKS snapshot restore backup --data-dir "+restored.DataDir())
	restored.Start()
	restored.WaitReady()
	l.prints("$PYTASKS run plain.main.read --wait --addr "+restored.URL, `"from the laptop"`)
}

func testUsers(t *testing.T, ann *laptop, nodes harness.Cluster) {
	bob := newLaptop(t, python, nodes...)
	for name, l := range map[string]*laptop{"ann": ann, "bob": bob} {
		l.sh(true, "echo long-enough-password > password; $PYTASKS user add "+name+
			" --password-file password --scopes packs:write --allow '*'")
		l.env = append(l.env, "PYTASKS_TOKEN="+nodes[0].Login(name, "long-enough-password"))
		l.install("common", "1", files{"common/__init__.py": "x = 'shared'", "@direct_url.json": `{"url": "` + name + `"}`,
			"../../../bin/common": "#!" + l.home + "/venv/bin/python\n"})
	}
	ann.prints(ann.call(`import common
    def refused(change):
        try:
            change()
        except OSError:
            return True
    file, folder = common.__file__, os.path.dirname(common.__file__)
    return all(map(refused, [
        lambda: open(file, "a"), lambda: os.remove(file), lambda: os.truncate(file, 0), lambda: open(folder + "/new.py", "x"),
        lambda: os.link(file, "mine") or open("mine", "a"), lambda: open(folder + ".pth", "x"), lambda: os.listdir(sys.prefix + "/.."),
    ]))`, local), "True", "common (")
	checkSilent(t, bob.prints(bob.call("import common; return common.x", local), "shared"))
	ann.install("common", "1", files{"common/__init__.py": "x = 'of ann'"})
	ann.prints(ann.call("import common; return common.x", local), "of ann")
	bob.prints("python call.py", "shared")

	// Knowing the digest of somebody's file does not make it a package.
	ann.write(ann.home, files{"upload": strings.Repeat("x", 100)})
	bob.write(bob.home, files{"steal/main.py": "", "steal/pytasks-environment.json": `{"python": {"version": "3.11.0"}, "parts": [
		{"name": "stolen", "size": 100, "sha256": "09ecb6ebc8bcefc733f6f2ec44f791abeed6a99edf0cc31519637898aebd52d8"}]}`})
	ann.prints(`curl -s -H "Authorization: Bearer $PYTASKS_TOKEN" --data-binary @upload `+nodes[0].URL+"/files | grep -c 09ecb6ebc8", "1")
	bob.fails("$PYTASKS pack install steal", "the cluster lacks the package stolen")
}

func testInvited(t *testing.T, l *laptop, nodes harness.Cluster) {
	l.install("unseen", "1", files{"unseen.py": "x = 'not-for-the-guest'"})
	l.prints(l.call("import unseen; return unseen.x", local), "not-for-the-guest")
	l.sh(true, "rm -r "+l.site+"/unseen*")
	guest := nodes.StartInvited("guest", "--python", python, "--label", "guest=yes")
	defer guest.Stop()
	l.install("mine", "1", files{"mine.py": "x = 'for the guest'"})
	l.prints(l.call("import mine; return mine.x, pytasks.current().node", local+`, where={"guest": "yes"}`), "('for the guest', 'guest')")
	checkNotStored(t, guest, "not-for-the-guest")
}
