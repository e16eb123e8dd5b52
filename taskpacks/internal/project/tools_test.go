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
	const member = "[tool.uv.sources]\na.workspace = true\n"
	for name, c := range map[string]struct {
		files            files
		folder           string
		groups           []string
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
		"a member as a source": {
			files: files{pyprojectFile: workspace + member, "apps/x/pyproject.toml": needsA}, folder: "apps/x", refusal: "member of a workspace",
		},
		"a library's index": {files: files{
			pyprojectFile:        needsA + "[tool.uv.sources]\na.path = 'lib'",
			"lib/pyproject.toml": "[project]\ndependencies = ['b']\n[tool.uv.sources]\nb.index = 'own'",
		}, refusal: "sources of its own"},
		"uv's index":       {files: files{pyprojectFile: needsA + uvIndex}, refusal: ownIndex},
		"uv.toml":          {files: files{pyprojectFile: needsA, "uv.toml": "index-url = 'https://example.com'"}, refusal: ownIndex},
		"an unused index":  {files: files{pyprojectFile: needsA + uvIndex + "explicit = true"}, want: "a | "},
		"the nodes' index": {files: files{pyprojectFile: needsA + uvIndex + "[tool.pytasks]\nindexes = false"}, want: "a | "},
		"a stale lock":     {files: files{pyprojectFile: needsA + uvIndex, uvLock: entry("b", "1", public)}, refusal: ownIndex},
		"an exported file": {files: files{pyprojectFile: shop + uvIndex, requirementsFile: "a==1"}, refusal: ownIndex},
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
		"Pipenv's index":   {files: files{requirementsFile: "a==1", "Pipfile": "[[source]]\nurl = 'https://example.com'"}, refusal: ownIndex},
		"Pipfile.lock":     {files: files{pyprojectFile: needsA, "Pipfile.lock": "{}"}, refusal: "cannot follow Pipfile.lock"},
		"pylock.toml":      {files: files{pyprojectFile: needsA, "pylock.toml": ""}, refusal: "cannot follow pylock.toml"},
		"a misspelt table": {files: files{pyprojectFile: "[tool.pytask]\nenv.A = '1'"}, want: " | ", warning: "env under [tool.pytask]"},
		"without tool":     {files: files{pyprojectFile: "[pytasks]\ncelery = 'a'"}, want: " | ", warning: "mean [tool.pytasks]?"},
		"another tool":     {files: files{pyprojectFile: "[tool.pytask.ini_options]\npaths = 'src'"}, want: " | "},
	} {
		t.Run(name, func(t *testing.T) {
			r, err := pack(t, filepath.Join(c.files.write(t), c.folder), Options{Groups: c.groups, Local: c.folder != ""})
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
