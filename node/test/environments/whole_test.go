package environments

import (
	"fmt"
	"os"
	"strings"
	"testing"

	"pytasks/node/test/harness"
)

// testSystem uses Debian's Python, with more packages in the user's folder.
func testSystem(t *testing.T, l *laptop, nodes harness.Cluster) {
	l.env = append(l.env, "PYTHONUSERBASE="+l.home+"/user")
	l.site, _ = l.sh(true, "rm -r venv; mkdir -p venv/bin; ln -s "+python+" venv/bin/python; python -m site --user-site")
	l.install("tensors", "1", files{
		"tensors.py": "import importlib.util\ndef has(names): return [n for n in names.split(',') if importlib.util.find_spec(n)]",
		"@METADATA":  "Requires-Dist: toolkit[dev_blas]; os_name == 'posix'\nRequires-Dist: quick; extra == 'fast'\n",
	})
	l.install("toolkit", "1", files{"@METADATA": "Requires-Dist: blas; extra == 'dev-blas'\nRequires-Dist: spare; extra == 'test'\n"})
	l.install("plugin", "1", files{"plugin.py": "", "@entry_points.txt": "[tensors.backends]\nx = plugin\n"})
	l.install("shim", "1", files{"shim.py": "", "shim.pth": "import shim\n"})
	for _, name := range []string{"blas", "quick", "spare"} {
		l.install(name, "1", files{name + ".py": "'content-of-" + name + "'"})
	}
	l.prints(l.call("import tensors; return tensors.has(name)", local)+" blas,quick,plugin,shim,spare",
		"['blas', 'quick', 'plugin', 'shim']", "looks for the module spare", "import it in your program")
	checkNotStored(t, nodes[0], "content-of-spare")
	l.prints(l.call("import tensors, spare; return tensors.has(name)", local)+" spare", "['spare']")
}

func testExcluded(t *testing.T, l *laptop, nodes harness.Cluster) {
	l.install("Big_Tool", "1", files{"big/__init__.py": "'excluded-module'", "../../../bin/big": "excluded-program"})
	l.write(l.site, files{"big/download": "excluded-download", "../../../var/database": "excluded-folder"})
	l.write(l.home, files{"pyproject.toml": "[tool.pytasks]\nexclude-packages = ['big-*', 'var']\n"})
	l.fails(l.call("import big", local), "No module named 'big'", "Remove its package from exclude-packages")
	l.prints(l.call("try: import big\n    except ImportError: return 1", local), "1", "looks for the module big", "it is excluded")
	checkNotStored(t, nodes[0], "excluded-module", "excluded-program", "excluded-download", "excluded-folder")
	l.write(l.home, files{"pyproject.toml": "[tool.pytasks]\nexclude-packages = 'big'\n"})
	l.fails("python call.py", "pyproject.toml: exclude-packages: use a list of names")
	l.prints("rm pyproject.toml; python call.py", "None")
	for names, want := range map[string]string{
		"'big-tol'":          `"big-tol" in exclude-packages matches no package here; did you mean "big-tool"?`,
		"'bgi-tool*'":        `"bgi-tool*" in exclude-packages matches no package here; did you mean "big-tool"?`,
		"'BIG.tool', 'var'":  "",
		"'jupyter*', 'ruff'": "", // another machine may have these
		"'big-*', 'big-tol'": "", // the similar package stays here anyway
		"'big/tool'":         "", // a model
	} {
		l.write(l.home, files{"pyproject.toml": "[tool.pytasks]\nexclude-packages = [" + names + "]\n"})
		if got := l.prints(l.call("return 1", local), "1", want); want == "" && strings.Contains(got, "matches no") {
			t.Errorf("%s: got %q, want no warning", names, got)
		}
	}
}

func testPth(t *testing.T, l *laptop, nodes harness.Cluster) {
	_, zipped := wheel(t, "zipped", "1", files{"zipped.py": "x = 3"})
	l.write(l.home, files{
		"library/single.py": "x = open(__file__[:-2] + 'txt').read()", "library/single.txt": "data", "all.zip": zipped,
		"flat/pyproject.toml": "", "flat/helper.py": "x = 2", "flat/results.csv": "output-of-the-project",
		"split/outer/__init__.py": "", "split/apart/__init__.py": "x = open(__path__[0] + '/x').read()", "split/apart/x": "4",
	})
	l.write(l.site, files{"mine.pth": "# comment\r\n" + l.home + "/library\r\n../../../../all.zip\n" + l.home + "/flat\n/absent\n"})
	l.install("split", "1", files{
		"@direct_url.json": `{"url": "file://` + l.home + `/split", "dir_info": {"editable": true}}`, "split.pth": "import finds\n",
		"finds.py": `import importlib.util, sys
def find_spec(name, *_, folders={"outer": "outer", "outer.inner": "apart"}):
    if name in folders:
        return importlib.util.spec_from_file_location(name, "` + l.home + `/split/%s/__init__.py" % folders[name])
sys.meta_path.append(sys.modules[__name__])`,
	})
	const code = "import single, helper, zipped, outer.inner; print(single.x, helper.x, zipped.x, outer.inner.x)"
	l.prints(`$PYTASKS exec --environment local -q python -c "`+code+`"`, "data 2 3 4")
	checkNotStored(t, nodes[0], "output-of-the-project")
	l.prints(`$PYTASKS exec --environment local --folder . -q python -c "import helper, pathlib; `+
		`print(pathlib.Path(helper.__file__).with_name('results.csv').read_text())"`, "output-of-the-project")
}

func testActivation(t *testing.T, l *laptop, _ harness.Cluster) {
	venv := l.home + "/venv"
	l.write(venv, files{
		"share/x": "shared", "opt/bin/tool": "#!/bin/sh\ncat " + venv + "/share/x $DATA/link",
		"lib/libanswer.so": l.compile("int answer() { return 42; }", ""),
	})
	must(t, os.Symlink(venv+"/share/x", venv+"/share/link"))
	l.install("linked", "1", files{"linked/__init__.py": "", "linked/inner/x": "in", "linked/outer/x": "out"})
	for name, target := range map[string]string{"inner": venv + "/share/inner", "outer": l.home + "/outer"} { // as conda's PyTorch
		must(t, os.Rename(l.site+"/linked/"+name, target))
		must(t, os.Symlink(target, l.site+"/linked/"+name))
	}
	l.prints(l.call(`import linked; return [open(linked.__path__[0] + p).read() for p in ("/inner/x", "/outer/x")]`, local), "['in', 'out']")
	l.install("fast", "1", files{"fast/__init__.py": loadsLibrary, "@WHEEL": native,
		"fast/fast.so": l.compile(callsAnswer, "-Lvenv/lib -lanswer -Wl,-rpath,"+venv+"/lib")})
	run := l.call(`import fast; return fast.x, os.popen("tool").read(), os.environ["VIRTUAL_ENV"] == sys.prefix`, local)
	l.prints("DATA=$PWD/venv/share PATH=$PATH:$PWD/venv/opt/bin "+run, "(42, 'sharedshared', True)")
}

func testExec(t *testing.T, l *laptop, _ harness.Cluster) {
	l.install("mine", "1", files{"mine.py": "x = 'mine'", "../../../bin/cowsay": "#!/bin/sh\necho moo"})
	l.write(l.home, files{"train.py": "import mine, sys; open(sys.argv[1], 'w').write(mine.x)"})
	l.fails("$PYTASKS exec cowsay", "to send it, add --environment local", "not found")
	const train = " 'cowsay; python train.py {}' ::: a b; cat a b; rm a b"
	said := l.prints("$PYTASKS exec --environment local"+train, "moo\nmoo\nminemine", "using "+l.home+"/venv/bin")
	if strings.Contains(said, "their own PATH") {
		t.Errorf("got %q, want no warning", said)
	}
	l.write(l.home, files{"project/pyproject.toml": "[tool.pytasks]\nenvironment = 'local'\nfolder = '.'\n"})
	l.prints("mv train.py project; mv venv project/.venv; cd project; $PYTASKS exec"+train, "moo\nmoo\nminemine",
		".venv/bin/python3 (the project's environment)")
	l.fails("cd project; $PYTASKS exec --environment nodes cowsay", "cowsay is in your environment")
	l.fails("cd project; $PYTASKS exec -q python -c 'import absent'", "lacks the module absent")
	l.fails(`cd project; echo "exclude-packages = ['mine']" >> pyproject.toml; $PYTASKS exec python train.py`, "remove it there")
}

func TestOneCopyOutlastsRestart(t *testing.T) {
	t.Parallel()
	harness.SkipIfShort(t)
	node := startAlone(t, nil, "--python", python)
	l := newLaptop(t, python, node)
	large := harness.LargeText(1, 5<<20)
	l.install("big", "1", files{"big/__init__.py": "", "big/small": "right", "big/large": large})
	run := l.call(`import big; return open(big.__path__[0] + "/small").read(), os.path.getsize(big.__path__[0] + "/large")`, local)
	want := fmt.Sprintf("('right', %d)", len(large))
	l.prints(run, want)
	l.env = append(l.env, "D="+node.DataDir())
	l.prints(fmt.Sprintf(`find $D -size %dc -printf '%%i\n' 2>/dev/null | sort -u | wc -l`, len(large)), "1")
	const small = "$D/unpacked/part-*/site/big/small"
	written, _ := l.sh(true, "stat -c %y "+small)
	restart := func(meanwhile string) {
		node.Kill()
		l.sh(true, meanwhile)
		node.Start()
		node.WaitReady()
		checkSilent(t, l.prints(run, want))
	}
	restart("")
	l.prints("stat -c %y "+small, written)
	restart("chmod u+w " + small + "; head -c 5 /dev/zero | tee " + small + "; chmod u-w " + small) // as after a loss of power
}

func TestPyTorchWithoutCUDA(t *testing.T) {
	t.Parallel()
	harness.SkipIfShort(t)
	l := newLaptop(t, python, startAlone(t, nil, "--python", python, "--gpus", "1"))
	install := func(cuda string) {
		l.install("torch", "2", files{"torch/__init__.py": "from . import version", "torch/version.py": "cuda: str = " + cuda})
	}
	install("None")
	l.write(l.home, files{"app.py": "import pytasks, torch\n@pytasks.task(gpu=1)\ndef f() -> None: pass\n" +
		"if __name__ == '__main__':\n    pytasks.connect(" + local + ")\n    f.remote()"})
	commands := []string{l.call("import torch", local+", gpu=1"), "python app.py", "$PYTASKS exec --environment local --gpu 1 true"}
	for _, isBuiltWithout := range []bool{true, false} {
		for _, command := range commands {
			if _, said := l.sh(true, command); strings.Contains(said, "built without CUDA") != isBuiltWithout {
				t.Errorf("%s: got %q, want a warning: %v", command, said, isBuiltWithout)
			}
		}
		install("'13.0'")
	}
}
