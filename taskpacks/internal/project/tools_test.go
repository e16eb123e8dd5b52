package project

import (
	"errors"
	"fmt"
	"path/filepath"
	"strings"
	"testing"

	"pytasks/taskpacks"
	"pytasks/taskpacks/archive"
	"pytasks/taskpacks/textfile"
)

const (
	uvLock       = "uv.lock"
	needsA       = shop + "dependencies = ['a']\n"
	public       = "source = {registry = 'https://pypi.org/simple'}\n"
	private      = "source = {registry = 'https://example.com/simple'}\n"
	uvIndex      = "[[tool.uv.index]]\nname = 'own'\nurl = 'https://example.com/simple'\n"
	poetrySource = "[[tool.poetry.source]]\nname = 'own'\nurl = 'https://example.com/simple'\n"
	ownIndex     = "from an index of its own"
)

// entry returns a package of a lock file.
func entry(name, version, more string) string {
	return fmt.Sprintf("[[package]]\nname = %q\nversion = %q\n%s\n", name, version, more)
}

func TestFollowsTheProjectsTool(t *testing.T) {
	lockA := entry("a", "1", public)
	aNeedsB := entry("a", "1", public+"dependencies = [{name = 'b'}]")
	const workspace = "[tool.uv.workspace]\nmembers = ['apps/*']\nexclude = ['apps/alone']\n"
	const fromGit = needsA + "[tool.uv.sources]\na = {git = 'https://example.com/a', branch = 'main', subdirectory = 'py'}\n"
	const atCommit, disagrees = "a @ git+https://example.com/a@c0ffee", "another version or source of a than "
	const pipfile, pipenvA = "[packages]\nA = '*'\n[dev-packages]\nc = '*'\n", `{"default": {"a": {"version": "==1", "index": "pypi"}`
	uvGit := entry("a", "1", "source.git = 'https://example.com/a?subdirectory=py&branch=main#c0ffee'")
	poetryGit := func(name, ref string) string {
		return entry(name, "1", "source = {type = 'git', url = 'https://example.com/a', reference = '"+ref+"', resolved_reference = 'c0ffee'}")
	}
	poetryANeedsB := entry("a", "1", "dependencies.b = {git = 'https://example.com/a'}")
	twoVersions := entry("a", "1", "") + entry("a", "2", "")
	const member = "[tool.uv.sources]\na.workspace = true\n"
	const outside = "./" + outsideDir + "/"
	named := func(name, needs string) string {
		return fmt.Sprintf("[project]\nname = %q\ndependencies = [%s]\n", name, needs)
	}
	members := files{
		pyprojectFile: workspace + member + "b.workspace = true", "apps/x/pyproject.toml": named("x", "'a[e]'"),
		"apps/a/pyproject.toml": named("a", "") + `optional-dependencies = {e = ["b; os_name == 'nt'"], other = ["z"]}`,
		"apps/b/pyproject.toml": named("b", "'c'"), "apps/x/export.txt": "-e ./apps/b\nc==1 --hash=sha256:00",
		uvLock: entry("a", "1", "source.editable = 'apps/a'\noptional-dependencies.other = [{name = 'z'}]") +
			entry("b", "1", "source.editable = 'apps/b'") + entry("z", "1", "source.editable = 'apps/z'") + entry("c", "1", public),
	}
	for name, c := range map[string]struct {
		files            files
		folder           string
		groups, chosen   []string
		want             string // the requirements and the constraints
		warning, refusal string
	}{
		"a lock that git ignores": {files: files{pyprojectFile: needsA, uvLock: lockA, gitignoreFile: "*.lock"}, want: "a | a==1"},
		"the lock of a workspace": {
			files: files{pyprojectFile: workspace, uvLock: lockA, "apps/x/pyproject.toml": needsA}, folder: "apps/x", want: "a | a==1",
		},
		"no member": {
			files:  files{pyprojectFile: workspace, uvLock: lockA, "apps/alone/pyproject.toml": needsA},
			folder: "apps/alone", want: "a | ",
		},
		"members of members": {
			files: members, folder: "apps/x",
			want: "--library=a " + outside + "a/a,--library=b " + outside + "b/b ; os_name == 'nt',c ; (os_name == 'nt') | c==1",
		},
		"an export with members": {
			files: members, folder: "apps/x", chosen: []string{"export.txt"},
			want: "--library=b " + outside + "b/b,c==1 --hash=sha256:00 | ",
		},
		"a member that is no package": {files: files{
			pyprojectFile: needsA + workspace + member, "apps/a/pyproject.toml": named("a", "'c'") + "[tool.uv]\npackage = false",
		}, want: "c | "},
		"a member that needs the project": {files: files{
			pyprojectFile: named("top", "'a'") + workspace + member + "top.workspace = true", "apps/a/pyproject.toml": named("a", "'top'"),
		}, want: "--library=a ./apps/a | "},
		"a member that builds another": {files: files{
			pyprojectFile:           needsA + workspace + member + "b.workspace = true",
			"apps/a/pyproject.toml": named("a", "") + "[build-system]\nrequires = ['b']",
		}, refusal: "source of b to build a"},
		"an upload with a path outside": {files: files{pyprojectFile: needsA + "[tool.uv.sources]\na.path = '..'"}, refusal: "not among"},
		"a missing member": {
			files: files{pyprojectFile: workspace + member, "apps/x/pyproject.toml": needsA}, folder: "apps/x", refusal: "no member",
		},
		"a library's index": {files: files{
			pyprojectFile:        needsA + "[tool.uv.sources]\na.path = 'lib'",
			"lib/pyproject.toml": named("a", "'b'") + "[tool.uv.sources]\nb.index = 'own'",
		}, refusal: "take b " + ownIndex},
		"uv's index":                {files: files{pyprojectFile: needsA + uvIndex}, refusal: ownIndex},
		"uv.toml":                   {files: files{pyprojectFile: needsA, "uv.toml": "index-url = 'https://example.com'"}, refusal: ownIndex},
		"pdm.toml":                  {files: files{pyprojectFile: needsA, "pdm.toml": "[pypi]\nurl = 'https://example.com'"}, refusal: ownIndex},
		"a named index in pdm.toml": {files: files{pyprojectFile: needsA, "pdm.toml": "pypi.own.url = 'https://example.com'"}, refusal: ownIndex},
		"pdm.toml without an index": {files: files{pyprojectFile: needsA, "pdm.toml": "pypi.verify_ssl = true"}, want: "a | "},
		"an index beside PyPI":      {files: files{pyprojectFile: needsA + uvIndex, "requirements.txt": "--extra-index-url https://example.com\na"}, refusal: ownIndex},
		"an unused index":           {files: files{pyprojectFile: needsA + uvIndex + "explicit = true"}, want: "a | "},
		"the nodes' index":          {files: files{pyprojectFile: needsA + uvIndex + "[tool.pytasks]\nindexes = false"}, want: "a | "},
		"a stale lock":              {files: files{pyprojectFile: needsA + uvIndex, uvLock: entry("b", "1", public)}, refusal: ownIndex},
		"an exported file":          {files: files{pyprojectFile: shop + uvIndex, requirementsFile: "a==1"}, refusal: ownIndex},
		"a file with the index": {
			files: files{pyprojectFile: shop + uvIndex, requirementsFile: "-i https://example.com\na"}, want: "-i https://example.com,a | ",
		},
		"a private package in the lock": {
			files: files{pyprojectFile: needsA, uvLock: aNeedsB + entry("b", "2", private)}, refusal: "take b " + ownIndex,
		},
		"a private tool of developers": {
			files: files{pyprojectFile: needsA + uvIndex, uvLock: lockA + entry("b", "2", private)}, want: "a | a==1",
		},
		"a source that only the lock has": {
			files:   files{pyprojectFile: needsA, uvLock: aNeedsB + entry("b", "2", "source.git = 'https://example.com/b#abc'")},
			refusal: "a source for b",
		},
		"a file without pins": {
			files: files{pyprojectFile: shop, requirementsFile: "a", uvLock: aNeedsB + entry("b", "2", public)}, want: "a | a==1,b==2",
		},
		"constraints": {files: files{pyprojectFile: needsA + "[tool.uv]\nconstraint-dependencies = ['b<2']"}, want: "a | b<2"},
		"overrides":   {files: files{pyprojectFile: needsA + "[tool.uv]\noverride-dependencies = ['b<2']"}, refusal: "cannot override"},
		"exclusions":  {files: files{pyprojectFile: needsA + "[tool.uv]\nexclude-dependencies = ['b']"}, refusal: "or exclude"},
		"Poetry 2's index": {
			files:   files{pyprojectFile: needsA + "[tool.poetry.dependencies]\nA.source = 'own'\n" + poetrySource + "priority = 'explicit'"},
			refusal: "take a " + ownIndex,
		},
		"Poetry 2's versions": {files: files{pyprojectFile: needsA + "[tool.poetry.dependencies]\na = '^1.2'"}, want: "a | a>=1.2,<2"},
		"Poetry's lock": {files: files{
			pyprojectFile: needsA,
			"poetry.lock": entry("a", "1", "dependencies.B = '*'") + entry("b", "1", "source = {type = 'legacy', url = 'https://example.com'}"),
		}, refusal: "take b " + ownIndex},
		"the index of a group": {
			files: files{pyprojectFile: "[tool.poetry.group.w.dependencies]\na.source = 'own'"}, groups: []string{"w"}, refusal: ownIndex,
		},
		"Poetry's groups": {files: files{
			pyprojectFile: "[tool.poetry.dev-dependencies]\nc = '*'\n[tool.poetry.group.Worker]\ninclude-groups = ['dev']\ndependencies.b = '1'",
		}, groups: []string{"main", "worker"}, want: "b==1,c | "},
		"PDM's index": {files: files{
			pyprojectFile: needsA + "[[tool.pdm.source]]\nname = 'pypi'\nurl = 'https://example.com'", "pdm.lock": entry("a", "1", ""),
		}, refusal: ownIndex},
		"Pipenv's index": {files: files{requirementsFile: "a==1", "Pipfile": "[[source]]\nurl = 'https://example.com'"}, refusal: ownIndex},

		"uv's commit": {files: files{pyprojectFile: fromGit, uvLock: uvGit}, want: atCommit + "#subdirectory=py | "},
		"Poetry's commit": {
			files: files{pyprojectFile: "[tool.poetry.dependencies]\na.git = 'https://example.com/a'", "poetry.lock": poetryGit("a", "HEAD")},
			want:  atCommit + " | ",
		},
		"PDM's commit": {files: files{
			pyprojectFile: shop + "dependencies = ['a @ git+ssh://git@example.com/a@x/y']",
			"pdm.lock":    entry("a", "1", "git = 'ssh://git@example.com/a'\nref = 'x/y'\nrevision = 'c0ffee'"),
		}, want: "a @ git+ssh://git@example.com/a@c0ffee | "},
		"Pipenv's commit": {files: files{
			"Pipfile":  "[packages]\na = {git = 'https://example.com/a', ref = 'v1'}",
			pipenvLock: `{"default": {"a": {"git": "https://example.com/a", "ref": "c0ffee"}}}`,
		}, want: atCommit + " | "},
		"the commit of another branch": {
			files: files{pyprojectFile: strings.Replace(fromGit, "main", "next", 1), uvLock: uvGit}, refusal: disagrees,
		},
		"a branch that a package needs": {
			files: files{pyprojectFile: needsA, "poetry.lock": poetryANeedsB + poetryGit("b", "main")}, refusal: "a source for b",
		},
		"a commit that a package needs": {
			files: files{pyprojectFile: needsA, "poetry.lock": poetryANeedsB + poetryGit("b", "c0ffee")}, want: "a | a==1",
		},
		"an unknown kind of source": {files: files{pyprojectFile: "[tool.poetry.dependencies]\na.file = 'a.whl'"}, refusal: "unknown kind"},

		"versions without markers": {files: files{pyprojectFile: needsA, "poetry.lock": twoVersions}, refusal: "several versions of a"},
		"versions and a pin":       {files: files{requirementsFile: "a==2", "poetry.lock": twoVersions}, want: "a==2 | "},
		"Poetry's markers": {files: files{
			pyprojectFile: needsA, "poetry.lock": entry("a", "1", `markers = 'os_name == "nt"'`) + entry("a", "2", `markers.main = 'os_name != "nt"'`),
		}, want: `a | a==1 ; os_name == "nt",a==2 ; os_name != "nt"`},
		"PDM's markers": {files: files{
			pyprojectFile: needsA, "pdm.lock": entry("a", "1", `marker = 'os_name == "nt"'`) + entry("a", "2", `marker = 'os_name != "nt"'`),
		}, want: `a | a==1 ; os_name == "nt",a==2 ; os_name != "nt"`},
		"versions for extras": {files: files{
			pyprojectFile: needsA, "poetry.lock": entry("a", "1", `markers = 'extra == "x"'`) + entry("a", "2", `markers = 'extra != "x"'`),
		}, refusal: "several versions of a"},

		"a Pipfile":        {files: files{"Pipfile": "[packages]\na = {version = '>=1', extras = ['x']}\nb = '==2'"}, want: "a[x]>=1,b==2 | "},
		"a Pipfile's lock": {files: files{"Pipfile": pipfile, pipenvLock: pipenvA + `, "b": {"version": "==2"}}}`}, want: "a | a==1,b==2"},
		"a Pipfile's index": {
			files: files{"Pipfile": pipfile + "[[source]]\nurl = 'https://example.com'", pipenvLock: pipenvA + "}}"}, refusal: ownIndex,
		},
		"exported from Pipenv": {files: files{
			requirementsFile: "a==1\n-e git+https://example.com/b@c0ffee#egg=b\n-e ./lib",
			pipenvLock:       pipenvA + `, "b": {"git": "https://example.com/b", "ref": "c0ffee"}, "c": {"path": "lib"}, "d": {"path": "."}}}`,
		}, want: "a==1,-e git+https://example.com/b@c0ffee#egg=b,-e ./lib | a==1"},
		"pylock.toml": {files: files{
			pyprojectFile: needsA, "pylock.toml": "packages = [{name = 'a', version = '1', wheels = [{url = 'https://files.pythonhosted.org/a'}]}]",
		}, want: "a | a==1"},
		"a private wheel in pylock.toml": {files: files{
			pyprojectFile: needsA, "pylock.toml": "packages = [{name = 'b', version = '1', wheels = [{url = 'https://example.com/b'}]}]",
		}, refusal: "take b " + ownIndex},

		"pins against the lock":     {files: files{requirementsFile: "a==2", uvLock: lockA}, refusal: disagrees + uvLock},
		"pins against Pipfile.lock": {files: files{requirementsFile: "a==2", pipenvLock: pipenvA + "}}"}, refusal: disagrees + pipenvLock},
		"a pin against a commit":    {files: files{requirementsFile: "a==1", uvLock: uvGit}, refusal: disagrees},
		"pins that are chosen": {
			files: files{requirementsFile: "a==2", uvLock: lockA}, chosen: []string{requirementsFile}, want: "a==2 | ",
		},
		"pins without the lock": {
			files: files{pyprojectFile: "[tool.pytasks]\nlock = false", requirementsFile: "a==2", uvLock: lockA}, want: "a==2 | ",
		},
		"pins that agree": {files: files{
			pyprojectFile: shop + "[tool.uv]\noverride-dependencies = ['b==2']", requirementsFile: "a==1.0\nc==3",
			uvLock: aNeedsB + entry("b", "2", public),
		}, want: "a==1.0,c==3 | a==1,b==2"},

		"a misspelt table": {files: files{pyprojectFile: "[tool.pytask]\nenv.A = '1'"}, want: " | ", warning: "env under [tool.pytask]"},
		"without tool":     {files: files{pyprojectFile: "[pytasks]\ncelery = 'a'"}, want: " | ", warning: "mean [tool.pytasks]?"},
		"another tool":     {files: files{pyprojectFile: "[tool.pytask.ini_options]\npaths = 'src'"}, want: " | "},
	} {
		t.Run(name, func(t *testing.T) {
			r, err := pack(t, filepath.Join(c.files.write(t), c.folder), Options{Groups: c.groups, Requirements: c.chosen, Local: c.folder != ""})
			if err != nil || c.refusal != "" {
				if err == nil || c.refusal == "" || !strings.Contains(err.Error(), c.refusal) {
					t.Errorf("got the error %v, want %q", err, c.refusal)
				}
				return
			}
			got := strings.ReplaceAll(r.read(taskpacks.ApplicationRequirements)+" | "+r.read(taskpacks.ApplicationConstraints), "\n", ",")
			if got != c.want || (r.warnings == "") != (c.warning == "") || !strings.Contains(r.warnings, c.warning) {
				t.Errorf("got %q and %q, want %q and %q", got, r.warnings, c.want, c.warning)
			}
		})
	}
}

func TestNamesWhatTasksSeeDifferently(t *testing.T) {
	const sqlite = "SQLite format 3\x00rows"
	quiet := files{
		manageFile: manageShop, "shop/__init__.py": "", "tests/rows.db": sqlite, "notes.db": "text", "shop/places.db": sqlite,
		"shop/settings.py": "NAME = BASE / 'db.sqlite3'\nSTATIC_ROOT = BASE / 'staticfiles'\nopen('static/a.css')\n" +
			"open('prices.json')\nglob('in/*.tsv')\nframe.to_csv('reports/a.csv')\n",
		"static/a.css": "", archive.IgnoreFile: "!shop/places.db\n",
		gitignoreFile: "*.pkl\n*.mo\n*.csv\n*.tsv\n*.json\n*.log\n*.pem\n*.so\nlib/\nbuild/\ndata/\n*.egg-info\n.idea\nhtmlcov\n" +
			"db.sqlite3\nstaticfiles\nTODO.txt\nold/\n/media\n",
	}
	for _, name := range strings.Fields("build/lib/shop/a.py shop.egg-info/PKG-INFO .idea/a.xml htmlcov/a.html db.sqlite3 " +
		"staticfiles/a.css TODO.txt shop/debug.log shop/tls.pem shop/credentials.json shop/old/__pycache__/a.pyc " +
		"tests/data/a.csv export.csv") {
		quiet[name] = ""
	}
	if got := mustPack(t, quiet.write(t), Options{}).warnings; got != "" {
		t.Errorf("an ordinary project got %q", got)
	}
	for name, want := range map[string]string{
		"shop/model.pkl": "left out shop/model.pkl,", "shop/ml/v1/a.pkl": "left out shop/ml/v1/a.pkl,", "lib/a.py": "left out lib,",
		"conf/de/LC_MESSAGES/django.mo": "django.mo, which git", "data/2026/rows.bin": "left out data,", "in/a.tsv": "out in/a.tsv,",
		"prices.json": "left out prices.json,", "shop/fast.so": "left out shop/fast.so,", "orders": "the database orders,",
		"media/a.png": "the folder media ", "reports/.gitkeep": "the folder reports ",
	} {
		quiet[name] = sqlite
		if got := mustPack(t, quiet.write(t), Options{}).warnings; !strings.Contains(got, want) {
			t.Errorf("with %s, got %q, want %q", name, got, want)
		}
		delete(quiet, name)
	}
}

func TestNothingOverALimitIsIgnored(t *testing.T) {
	deep := strings.Repeat("a.", 200) + "a = 1"
	large := strings.Repeat("#", maxRead) + "\n"
	chain := files{requirementsFile: "-r 0"}
	for i := range 101 {
		chain[fmt.Sprint(i)] = fmt.Sprint("-r ", i+1)
	}
	for name, c := range map[string]files{
		"pyproject.toml": {pyprojectFile: deep}, "lock": {pyprojectFile: needsA, uvLock: deep},
		"entries":      {pyprojectFile: needsA, uvLock: strings.Repeat(entry("a", "1", ""), maxEntries+1)},
		pipenvLock:     {pyprojectFile: needsA, pipenvLock: large[:5<<20]},
		"dependencies": {pyprojectFile: shop + "dependencies = [" + strings.Repeat("'a',", maxWeight) + "]"},
		"requirements": {requirementsFile: strings.Repeat("a\n", 10_001)}, "includes": chain,
		"marker":     {pyprojectFile: shop + "dependencies = ['a; " + strings.Repeat("(", 101) + "']"},
		".gitignore": {"sub/.gitignore": large[:5<<20]}, "module": {"a.py": large + oneTask},
	} {
		if _, err := pack(t, c.write(t), Options{}); !errors.Is(err, textfile.ErrLimit) {
			t.Errorf("%s: got %v, want an error about a limit", name, err)
		}
	}
	for _, text := range []string{deep, large} {
		if _, _, err := IsApplication(files{pyprojectFile: text, "main.py": ""}.write(t)); !errors.Is(err, textfile.ErrLimit) {
			t.Errorf("in a plain pack, got %v, want an error about a limit", err)
		}
	}
}
