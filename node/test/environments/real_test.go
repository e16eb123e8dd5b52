package environments

import (
	"fmt"
	"os"
	"strings"
	"testing"

	"pytasks/node/test/harness"
	"pytasks/node/test/libraries"
)

// TestRealEnvironments lets the real tools make environments, and compares each with that of a task. The node has no
// index, and its sandbox hides the laptop.
func TestRealEnvironments(t *testing.T) {
	harness.LeaveToTestAll(t)
	compare, err := os.ReadFile("testdata/compare.py")
	must(t, err)
	const suite = `import subprocess; return subprocess.run(["pytest", "-q", "-p", "no:cacheprovider", "--pyargs", %q], ` +
		`stdout=subprocess.PIPE, text=True, check=True).stdout.splitlines()[-1].rpartition(" in ")[0]`
	const shell = `import subprocess; return subprocess.check_output(%q, shell=True)`
	for _, c := range []struct {
		name, make, run string
		calls           []string // each must return the same here and in a task
	}{
		{
			"pip", "$UV_PYTHON -m venv env; env/bin/pip -q install pywavelets pytest setuptools", ". env/bin/activate;",
			[]string{fmt.Sprintf(suite, "pywt"), "import distutils.util; return distutils.util.strtobool('yes')"},
		},
		{
			"uv", `uv init -q --package top; cd top; uv init -q --lib packages/member; uv add -q member pandas pyarrow ruff
			uv add -q meson-python ninja; PATH=$PWD/.venv/bin:$PATH uv pip install -q -p .venv --no-build-isolation -e ../quick`,
			"uv run -q --no-sync --project top",
			[]string{
				`import pandas, member, quick; return pandas.Series(["ß"]).str.upper()[0], member.hello(), quick._core.__name__`,
				fmt.Sprintf(shell, "top; ruff --version"),
			},
		},
		{
			"uv run --with", "uv init -q --package top; uv add -q --project top six", "uv run -q --project top --with tabulate",
			[]string{"import six, tabulate, top; return tabulate.tabulate([[six.PY3]])"},
		},
		{
			"Poetry", "poetry new -q --flat poem; poetry -C poem add -q black; poetry -C poem install -q", "poetry -P poem run",
			[]string{fmt.Sprintf(shell, "python -c 'import poem'; black -c 'x=1'")},
		},
		{
			"conda", `micromamba create -qy -p $PWD/env --override-channels -c conda-forge python=3.14 shapely pyproj jq libxml2 pytest pip
			env/bin/pip -q install tabulate; echo '{"env_vars": {"STUDY": "b"}}' > env/conda-meta/state`, "micromamba run -p $PWD/env",
			[]string{
				fmt.Sprintf(suite, "shapely"),
				fmt.Sprintf(shell, "jq -n 12345678901234567891; projinfo -o PROJ EPSG:3035; ls $(geos-config --includes); echo a | tabulate"),
				`import ssl, zoneinfo; return len(zoneinfo.available_timezones()), ` +
					`ssl.create_default_context(cafile=ssl.get_default_verify_paths().openssl_cafile).cert_store_stats()`,
			},
		},
		{
			"on top of conda", "micromamba create -qy -p $PWD/env --override-channels -c conda-forge python=3.14 jq; env/bin/python -m venv top",
			`micromamba run -p $PWD/env sh -c '. top/bin/activate; exec "$@"' sh`,
			[]string{fmt.Sprintf(shell, "jq -n 12345678901234567891; $CONDA_PREFIX/bin/jq --version")},
		},
		{
			"PyTorch", "", ". " + libraries.Program("pytorch", "activate") + ";",
			[]string{"import torch; torch.manual_seed(1); return torch.nn.Linear(3, 2)(torch.ones(3)).tolist(), torch.version.cuda"},
		},
	} {
		t.Run(c.name, func(t *testing.T) {
			node := startAlone(t, append(withoutPython(t), "PATH=/usr/bin:/bin", "PIP_NO_INDEX=1"))
			l := newLaptop(t, python, node).withTools()
			l.env = append(l.env, "UV_PYTHON="+libraries.Python())
			l.write(l.home, files{"program/compare.py": string(compare)})
			l.write(l.home+"/quick", mesonProject)
			l.sh(true, c.make)
			t.Log(l.prints("env -0 > before; "+c.run+" python program/compare.py before", ""))
			for _, body := range c.calls {
				run := l.call(body, local)
				want, _ := l.sh(true, c.run+" python -c 'import call; print(call.work())'")
				checkSilent(t, l.prints(c.run+" "+run, want))
				t.Logf("%.100s", want)
			}
		})
	}
}

// TestRealCondaFromElsewhere solves an environment again with each tool, as for a node of another platform.
func TestRealCondaFromElsewhere(t *testing.T) {
	harness.LeaveToTestAll(t)
	node := startAlone(t, append(withoutPython(t), "PATH=/usr/bin:/bin", "PIP_NO_INDEX=1"))
	l := newLaptop(t, python, node)
	l.sh(true, `micromamba create -qy -p $PWD/env --override-channels -c conda-forge python=3.12 pyproj jq tabulate=0.9.0 pip
		env/bin/pip -q install markupsafe; echo '{"env_vars": {"STUDY": "b"}}' > env/conda-meta/state
		micromamba create -qy -p $PWD/base --override-channels -c conda-forge conda mamba`)
	run := l.call(`import markupsafe._speedups, pyproj, subprocess; return sys.version_info[:3], pyproj.__version__, os.environ["STUDY"], `+
		`subprocess.check_output("jq -n 1+1; projinfo -o PROJ EPSG:3035; echo a | tabulate; ls $PROJ_DATA/proj.db | wc -l", shell=True)`, local)
	const activated = "micromamba run -p $PWD/env env "
	want, _ := l.sh(true, activated+"python -c 'import call; print(call.work())'")
	for i, tool := range []string{"$(which micromamba)", "$PWD/base/bin/conda", "$PWD/base/bin/mamba"} {
		variables := fmt.Sprintf("XDG_CACHE_HOME=$PWD/cache%d MAMBA_EXE=%s %s", i, tool, elsewhere)
		if file := os.Getenv("SSL_CERT_FILE"); file != "" { // mamba ignores that variable
			variables += "MAMBA_SSL_VERIFY=" + file + " "
		}
		stderr := l.prints(activated+variables+run, want, "fetching packages for linux/")
		if t.Log(stderr); strings.Contains(stderr, "cannot fetch") || strings.Contains(stderr, "include (") {
			t.Errorf("%s has not solved it, or the laptop's own files went along", tool)
		}
	}
}

// mesonProject has a compiled module, which an editable install keeps in a build folder.
var mesonProject = files{
	"pyproject.toml": "[project]\nname = 'quick'\nversion = '1'\n[build-system]\nrequires = []\nbuild-backend = 'mesonpy'\n",
	"meson.build": "project('quick', 'c')\npython = import('python').find_installation(pure: false)\n" +
		"python.extension_module('_core', 'core.c', subdir: 'quick', install: true)\n" +
		"python.install_sources('quick/__init__.py', subdir: 'quick')\n",
	"core.c": "#include <Python.h>\nPyModuleDef def = {.m_base = PyModuleDef_HEAD_INIT, .m_name = \"_core\"};\n" +
		"PyMODINIT_FUNC PyInit__core(void) { return PyModuleDef_Init(&def); }\n",
	"quick/__init__.py": "from . import _core\n",
}
