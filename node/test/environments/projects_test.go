package environments

import (
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"pytasks/node/test/harness"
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
	uv, err := exec.LookPath("uv")
	must(t, err)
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
					"PATH=/usr/bin:/bin:" + filepath.Dir(uv), "PIP_CONFIG_FILE=" + os.DevNull, "PIP_CERT=", "PIP_FIND_LINKS=",
				}
			}
			l := newLaptop(t, "/usr/bin/python3", startAlone(t, env))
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
			l.prints("uv add -q --frozen --script probe.py six; uv lock -q --script probe.py -P six==1.15.0; python probe.py", want)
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
