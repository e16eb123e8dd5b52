package environments

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"pytasks/node/test/harness"
	"pytasks/node/test/libraries"
)

// probe is a module whose task imports some others, and says which six it has and who has installed that.
const probe = `from pytasks import task

@task
def probe(names: str) -> str:
    from importlib import import_module, metadata
    assert all(import_module(name).__file__ for name in names.split(","))
    six = metadata.distribution("six")
    return six.version + " " + six.read_text("INSTALLER").strip()

if __name__ == "__main__":
    print('"%s"' % probe.submit("six").result())
`

// workspace writes a project that needs own-core[more], which needs own-base, which needs six.
const workspace = `uv init -q --package --name "$PACK"; cp ../probe.py "src/$PACK/jobs.py"
	uv init -q --lib packages/own-core; uv init -q --lib packages/own-base
	uv add -q --frozen --package own-base six; uv add -q --frozen --package own-core --optional more own-base
	uv add -q --frozen 'own-core[more]'; uv lock -q -P six==1.15.0
`

// TestNodesInstallProjects lets the real uv and Poetry write projects, and lock an old version of six.
func TestNodesInstallProjects(t *testing.T) {
	harness.LeaveToTestAll(t)
	const addSix = "\nuv add -q --frozen six; uv lock -q -P six==1.15.0\n"
	const members, plain = "own_core,own_base", "cp ../probe.py main.py\n"
	const packaged = `; cp ../probe.py "src/$PACK/jobs.py"`
	projects := []struct{ pack, write, flags, module, imports string }{
		{"flat", "uv init -q --no-package" + addSix + plain, "", "main", "six"},
		{"packaged", "uv init -q --package" + packaged + addSix, "", "jobs", "six"},
		{"library", "uv init -q --lib" + packaged + addSix, "", "jobs", "six"},
		{"top", workspace, "", "jobs", members},
		{"flattop", workspace + plain + `rm "src/$PACK/jobs.py"`, "", "main", members},
		{"exported", workspace + "uv export -q -o all.txt", "--requirements all.txt", "jobs", members},
		{"flatexported", workspace + plain + `rm "src/$PACK/jobs.py"; uv export -q -o requirements.txt`, "", "main", members},
		{"member", strings.ReplaceAll(workspace, "$PACK", "whole") + `uv init -q --package packages/member; cd packages/member
			cp ../../../probe.py src/member/jobs.py; uv add -q --no-sync 'own-core[more]'`, "", "jobs", members},
		{"poetic", `poetry new -q poetic; poetry new -q own-base; cd poetic; poetry new -q libs/own-core
			cp ../../probe.py src/poetic/jobs.py; poetry -C libs/own-core add -q --lock -e ../../../own-base
			poetry add -q --lock -e libs/own-core; poetry add -q --lock six==1.15.0 ../../pytasks_cluster-*.whl`, "", "jobs", members},
	}
	for _, installer := range []string{"pip", "uv"} {
		t.Run(installer, func(t *testing.T) {
			t.Parallel()
			env := []string{"PATH=/usr/bin:/bin"}
			if installer == "uv" { // settings of pip would make the node prefer that
				env = []string{
					"PATH=/usr/bin:/bin:" + filepath.Dir(libraries.UV()), "PIP_CONFIG_FILE=" + os.DevNull, "PIP_CERT=", "PIP_FIND_LINKS=",
				}
			}
			l := newLaptop(t, "/usr/bin/python3", startAlone(t, env)).withTools()
			l.env = append(l.env, "UV_PYTHON=/usr/bin/python3")
			file, content := wheel(t, "pytasks_cluster", "1", nil)
			l.write(l.home, files{"probe.py": probe, file: content})
			want := `"1.15.0 ` + installer + `"`
			for _, p := range projects {
				t.Run(p.pack, func(t *testing.T) {
					l := *l
					l.t = t
					_, said := l.sh(true, "PACK="+p.pack+"; mkdir $PACK; cd $PACK\n"+p.write+"\n$PYTASKS pack install . "+p.flags)
					if strings.Contains(said, "warning") {
						t.Errorf("got %q, want no warning", said)
					}
					l.prints("rm -r "+p.pack+"; $PYTASKS run --wait "+p.pack+"."+p.module+".probe names="+p.imports, want)
				})
			}
			l.prints("uv add -q --frozen --script probe.py six; uv lock -q --script probe.py -P six==1.15.0; venv/bin/python probe.py", want)
		})
	}
}

func TestPlainPackWorksWithoutItsDependencies(t *testing.T) {
	harness.LeaveToTestAll(t)
	l := newLaptop(t, "python3", startAlone(t, []string{"PIP_NO_INDEX=1"}))
	l.write(l.home+"/plain", files{
		"pyproject.toml": "[project]\nname = 'other'\ndependencies = ['own-tool']", "uv.lock": "",
		"main.py": "from pytasks import task\n@task\ndef f() -> int: return 7",
	})
	l.prints("$PYTASKS pack install plain >&2; $PYTASKS run --wait plain.main.f", "7", "nodes' Python", "own-tool")
}

// TestProjectsGetTheirPython has a node whose Python is older than what uv writes into requires-python, behind one that
// has the right one.
func TestProjectsGetTheirPython(t *testing.T) {
	t.Parallel()
	harness.LeaveToTestAll(t)
	nodes := harness.StartClusterWith(t, []string{"--python", libraries.Python()}, []string{"--python", python, "--label", "old=yes"})
	l := newLaptop(t, python, nodes...).withTools()
	l.env = append(l.env, "UV_PYTHON="+libraries.Python())
	want, _ := l.sh(true, `$UV_PYTHON -c 'import sys; print(sys.version_info[1])'`)
	l.write(l.home, files{"minor.py": "import six, sys\nfrom pytasks import task\n@task\ndef get() -> int: return sys.version_info[1]\n"})
	for i, node := range nodes {
		l.env = append(l.env, "PYTASKS_ADDR="+node.URL, fmt.Sprint("N=", i))
		for _, write := range []string{
			"P=flat$N; uv init -q --no-package $P; cp minor.py $P/main.py", "P=app$N; uv init -q --package $P; cp minor.py $P/src/$P/main.py",
		} {
			l.prints(write+"; uv add -q --project $P six; $PYTASKS pack install $P >&2; "+
				"timeout 100 $PYTASKS run $P.main.get --where old=yes --wait", want, ".venv/bin/python3 (the project's environment)")
		}
	}
	l.prints("uv add -q --script minor.py six; uv lock -q --script minor.py; "+
		"uv run -q $PYTASKS run minor.py --where old=yes --wait", want)
}

func TestPlainPackKeepsThePackagesOfTheNodes(t *testing.T) {
	t.Parallel()
	harness.LeaveToTestAll(t)
	l := newLaptop(t, python, startAlone(t, nil, "--python", python))
	l.write(l.home+"/plain", files{
		"pyproject.toml": "[project]\nname = 'other'\ndependencies = ['six==1.15.0']",
		"main.py":        "from pytasks import task\n@task\ndef f() -> str: return __import__('numpy').__name__",
	})
	for _, change := range []string{"", "touch plain/uv.lock; "} {
		l.prints(change+"$PYTASKS pack install plain >&2; $PYTASKS run --wait plain.main.f", `"numpy"`, "are not installed")
	}
}
