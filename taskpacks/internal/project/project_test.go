package project

import (
	"bytes"
	"encoding/json"
	"io/fs"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"pytasks/taskpacks"
	"pytasks/taskpacks/archive"
)

// files are the contents of files by path. One that begins with "->" is a link.
type files map[string]string

const (
	oneTask    = "from pytasks import task\n@task\ndef f(): pass\n"
	shop       = "[project]\nname = 'my-shop'\nversion = '1.2'\n"
	manageShop = "import os, django\nos.environ.setdefault(\n    'DJANGO_SETTINGS_MODULE', 'shop.dev'\n)\n"
)

func (all files) write(t *testing.T) string {
	t.Helper()
	dir := filepath.Join(t.TempDir(), "work-main")
	for name, text := range all {
		file := filepath.Join(dir, name)
		err := os.MkdirAll(filepath.Dir(file), 0o755)
		if target, isLink := strings.CutPrefix(text, "->"); err == nil && isLink {
			err = os.Symlink(target, file)
		} else if err == nil {
			err = os.WriteFile(file, []byte(text), 0o644)
		}
		if err != nil {
			t.Fatal(err)
		}
	}
	return dir
}

// result is what Pack has written.
type result struct {
	paths    []string // of the project's own files
	app      taskpacks.Application
	warnings string
	read     func(name string) string
}

func pack(t *testing.T, dir string, o Options) (r result, err error) {
	t.Helper()
	var body bytes.Buffer
	packed, err := Pack(&body, dir, o)
	if err != nil {
		return r, err
	}
	out := t.TempDir()
	if _, err := archive.Unpack(bytes.NewReader(body.Bytes()), int64(body.Len()), out, archive.Limits{}); err != nil {
		t.Fatal(err)
	}
	r.warnings = strings.Join(packed.Warnings, "\n")
	r.read = func(name string) string {
		text, _ := os.ReadFile(filepath.Join(out, name))
		return strings.TrimSpace(string(text))
	}
	if err := fs.WalkDir(os.DirFS(out), ".", func(name string, d fs.DirEntry, err error) error {
		if err == nil && !d.IsDir() && !strings.HasPrefix(name, taskpacks.ApplicationDir) {
			r.paths = append(r.paths, name)
		}
		return err
	}); err != nil {
		t.Fatal(err)
	}
	slices.Sort(r.paths)
	return r, json.Unmarshal([]byte(r.read(taskpacks.ApplicationFile)), &r.app)
}

func mustPack(t *testing.T, dir string, o Options) result {
	t.Helper()
	r, err := pack(t, dir, o)
	if err != nil {
		t.Fatal(err)
	}
	return r
}

func checkContains(t *testing.T, text string, parts ...string) {
	t.Helper()
	for _, part := range parts {
		if !strings.Contains(text, part) {
			t.Errorf("got %q, want %q in it", text, part)
		}
	}
}

// TestWhatIsAnApplication also checks that the Python client finds the same packs, with the same names.
func TestWhatIsAnApplication(t *testing.T) {
	var probes, names []string
	for _, c := range []struct {
		files files
		name  string // "" if it is no application
	}{
		{files{pyprojectFile: shop, "conftest.py": oneTask, "package.json": `{"name": "@shop/web"}`}, "my_shop"},
		{files{pyprojectFile: "[tool.poetry]\nname = '3d.shop'"}, "_3d_shop"},
		{files{manageFile: manageShop}, "work"},
		{files{pyprojectFile: "[tool.ruff]", "web/manage.py": manageShop}, "work"},
		{files{pyprojectFile: "[tool.pytasks]\nname = 'other'"}, "other"},
		{files{pyprojectFile: shop + "[tool.pytasks]\ncelery = 'a:b'", "main.py": ""}, "my_shop"},
		{files{pyprojectFile: shop + "[tool.pytasks]\napplication = false"}, ""},
		{files{pyprojectFile: shop + "[tool.pytasks]\nexact = true\nother = 1", "main.py": ""}, ""},
		{files{pyprojectFile: shop, "__init__.py": ""}, ""},
		{files{pyprojectFile: shop, "jobs.py": oneTask}, ""},
		{files{pyprojectFile: shop, "load_test.py": oneTask}, ""},
		{files{pyprojectFile: "[tool.pytasks]\nexact = true"}, ""},
		{files{pyprojectFile: "[tool.pytasks]\ncelery = 'a:b'", "package.json": `{"kind": "command"}`}, ""},
		{files{pyprojectFile: "not TOML", "main.py": ""}, ""},
		{files{requirementsFile: "celery"}, ""},
	} {
		c.files["shop/tasks.py"] = oneTask
		dir := c.files.write(t)
		if is, _, err := IsApplication(dir); err != nil || is != (c.name != "") {
			t.Errorf("%v: got %v, %v", c.files, is, err)
		} else if is && c.name != "work" {
			if got := mustPack(t, dir, Options{}).app.Name; got != c.name {
				t.Errorf("%v: the name is %q, want %q", c.files, got, c.name)
			}
		}
		probes, names = append(probes, filepath.Join(dir, "shop", "tasks.py")), append(names, c.name)
	}
	if _, err := exec.LookPath("python3"); err != nil {
		t.Skip("needs python3")
	}
	python := exec.Command("python3", append([]string{"-B", "-c", "import sys; from pytasks._source.application import find\n" +
		"print(','.join(getattr(find(file), 'name', '') for file in sys.argv[1:]))"}, probes...)...)
	python.Dir = "../../python/client"
	if got, err := python.CombinedOutput(); err != nil || strings.TrimSpace(string(got)) != strings.Join(names, ",") {
		t.Errorf("the client finds %s, %v, want %s", got, err, strings.Join(names, ","))
	}
}

func TestFilesOfAProject(t *testing.T) {
	r := mustPack(t, files{
		gitignoreFile: "local_settings.py\n/data\n*.log\n", archive.IgnoreFile: "/docs\n!wanted.log\n",
		"shop/local_settings.py": "", "data/big": "", "a.log": "", "wanted.log": "", "docs/a.md": "",
		".env": "", "shop/prod.env": "", ".env.example": "", "node_modules/a/b.js": "", "package.json": "{",
		"tools/py3/pyvenv.cfg": "", "tools/py3/bin/python": "->/bin/sh",
		"shop/a.py": "x = 1", "shop/b.py": "->a.py", "alias": "->shop", "shop/loop": "->.", "shop/up": "->..",
		"outside": "->..", "dangling": "->nothing", "secrets.txt": "->.env",
		"README": "", "readme": "", `back\slash`: "", "Icon\r": "",
	}.write(t), Options{})
	want := []string{
		gitignoreFile, archive.IgnoreFile, "README", "alias/a.py", "alias/b.py", "package.json", "shop/a.py", "shop/b.py",
		"wanted.log",
	}
	if !slices.Equal(r.paths, want) || r.read("alias/b.py") != "x = 1" {
		t.Errorf("got %q, want %q", r.paths, want)
	}
	checkContains(t, r.warnings, "left out .env, ", "shop/local_settings.py, which git ignores", "dangling, outside", `"readme"`)
}

func TestIgnoresWhatGitIgnores(t *testing.T) {
	if _, err := exec.LookPath("git"); err != nil {
		t.Skip("needs git")
	}
	all := files{
		gitignoreFile: "*.tmp\n/app/top\n/deep\n", ".git/info/exclude": "private\n",
		"app/.gitignore": "\ufeff# comment\r\n*.log\r\n!keep.log\nbuild/\n!build/in\n/rooted\na/**/z\nall/**\n!all/one\n" +
			"\\#hash\nspace\\ \ntrailing  \n lead\n[\n[!a-c]x\n[]]y\n[[:digit:]]n\nq?\n**/any/where\n./dot\nforced*\n",
		"app/sub/.gitignore": "!*.log\n!*.tmp\n/only\n",
	}
	for _, name := range strings.Split("a.tmp,top,deep,private,a.log,keep.log,build/in,sub/build,rooted,sub/rooted,a/z,"+
		"a/b/c/z,all/one,all/two,#hash,space ,space,trailing,lead, lead,[,ax,dx,]y,1n,nn,q1,q12,x/any/where,dot,"+
		"sub/a.log,sub/a.tmp,sub/only,sub/x/only,forced/in,forced/out", ",") {
		all["app/"+name] = ""
	}
	dir := all.write(t)
	git := func(args ...string) string {
		cmd := exec.Command("git", append([]string{"-c", "core.excludesFile=", "-C", dir}, args...)...)
		out, err := cmd.Output()
		if err != nil {
			t.Fatalf("git %v: %v", args, err)
		}
		return string(out)
	}
	git("init")
	dir = filepath.Join(dir, "app")
	git("add", "--force", "forced/in")
	want := strings.Split(strings.TrimSuffix(git("ls-files", "-zco", "--exclude-standard"), "\x00"), "\x00")
	slices.Sort(want)
	if got := mustPack(t, dir, Options{Local: true}).paths; !slices.Equal(got, want) {
		t.Errorf("got\n%q, want\n%q", got, want)
	}
}

func TestLayout(t *testing.T) {
	for name, c := range map[string]struct {
		files   files
		options Options
		want    string // the path, the modules and Django's settings
	}{
		"src": {files: files{
			"src/shop/__init__.py": "import pytasks\n@pytasks.on_worker_start\ndef f(): pass", "src/shop/tasks.py": oneTask,
			"src/shop/more.py": "from shop.tasks import task\n@task\ndef g(): pass", "src/shop/views.py": "from pytasks import cluster",
			"src/shop/other.py": "from invoke import task\n@task\ndef g(): pass", "src/shop/migrations/a.py": oneTask,
			"src/shop/tests.py": oneTask, "tests/helpers.py": oneTask, "setup.py": oneTask, "examples/a.py": oneTask,
		}, want: "src . | shop shop.more shop.tasks | "},
		"manage.py in a subfolder": {
			files: files{"web/manage.py": manageShop, "web/tasks.py": oneTask}, want: "web . | tasks | shop.dev",
		},
		"Celery's settings win": {
			files:   files{manageFile: manageShop, "shop/celery.py": strings.ReplaceAll(manageShop, "dev", "prod")},
			options: Options{Celery: "shop"}, want: ". |  | shop.prod",
		},
		"options": {files: files{
			pyprojectFile: "[tool.pytasks]\npath = 'lib'\nmodules = ['b']\ndjango = 'a'", "lib/a.py": oneTask,
		}, options: Options{Django: "false"}, want: "lib | b | "},
	} {
		app := mustPack(t, c.files.write(t), c.options).app
		if got := strings.Join(app.Path, " ") + " | " + strings.Join(app.Modules, " ") + " | " + app.Django; got != c.want {
			t.Errorf("%s: got %q, want %q", name, got, c.want)
		}
	}
}

func TestFindsACeleryAppThatUsesTheAdapter(t *testing.T) {
	const source = "from celery import Celery\napp = Celery('shop')\n"
	r := mustPack(t, files{"shop/celery.py": "import pytasks.celery\n" + source}.write(t), Options{})
	if r.app.Celery != "shop.celery:app" || r.warnings != "" {
		t.Errorf("with the adapter, got %q and %q", r.app.Celery, r.warnings)
	}
	if r = mustPack(t, files{"shop/celery.py": source}.write(t), Options{}); r.app.Celery != "" {
		t.Errorf("without the adapter, got %q", r.app.Celery)
	}
	checkContains(t, r.warnings, "pass --celery with the app: shop.celery:app")
}

func TestDependencies(t *testing.T) {
	const project = shop + "dependencies = ['a>=1']\n[project.optional-dependencies]\nPG_3 = ['b']\nall = ['my_shop[pg-3]', 'c']\n"
	for name, c := range map[string]struct {
		files                      files
		options                    Options
		want, constraints, warning string
	}{
		"extras":     {files: files{pyprojectFile: project}, options: Options{Extras: []string{"all"}}, want: "a>=1\nb\nc"},
		"both files": {files: files{pyprojectFile: project, requirementsFile: "a==2"}, want: "a==2\na>=1"},
		"hashes":     {files: files{pyprojectFile: project, requirementsFile: "a==2 \\\n --hash=x"}, want: "a==2  --hash=x"},
		"none":       {files: files{pyprojectFile: project + "[tool.pytasks]\nrequirements = []", requirementsFile: "x"}},
		"includes": {files: files{
			pyprojectFile: project, "requirements/prod.txt": "-r base.txt\n-c ../pins.txt\n-e .[pg_3]",
			"requirements/base.txt": "x # why\r\n-r prod.txt", "pins.txt": "x==1",
		}, options: Options{Requirements: []string{"requirements/prod.txt"}}, want: "x\na>=1\nb", constraints: "x==1"},
		"not chosen": {files: files{"requirements/prod.txt": "x", "setup.py": ""}, warning: "not read requirements/prod.txt, setup.py"},
		"groups": {
			files:   files{pyprojectFile: "[dependency-groups]\nmain = ['x', {include-group = 'Base'}]\nbase = ['y']\ndev = ['z']"},
			options: Options{Groups: []string{"main"}}, want: "x\ny",
		},
		"no group": {files: files{pyprojectFile: "[dependency-groups]\nmain = ['x']"}, warning: "with --groups"},
		"dynamic": {files: files{
			pyprojectFile: shop + "dynamic = ['dependencies']\n[tool.setuptools.dynamic]\ndependencies.file = 'in'", "in": "x",
		}, want: "x"},
		"uv": {files: files{
			pyprojectFile: project + "[tool.uv.sources]\nb = {git = 'https://example.com/b', tag = 'v1'}",
			"uv.lock": "package = [{name='a', version='1.5', source={registry='https://pypi.org/simple'}}," +
				"{name='b', version='1', source={git='https://example.com/b?tag=v1#c0ffee'}}," +
				"{name='my-shop', version='1.2', source={editable='.'}}]",
		}, options: Options{Extras: []string{"pg_3"}}, want: "a>=1\nb @ git+https://example.com/b@c0ffee", constraints: "a==1.5"},
		"Poetry": {files: files{
			pyprojectFile: "[tool.poetry.dependencies]\npython = '^3.9'\na = '^0.2.3'\nb = '~1.2'\nc = '*'\nd = '>= 1, < 2'\n" +
				"e = {version = '1.0', extras = ['x'], python = '<3.10'}\nf = {version = '^4', optional = true}\n" +
				"g = {version = '1', optional = true}\nh = {path = 'lib'}\n[tool.poetry.extras]\nmore = ['F']",
			"poetry.lock": "[[package]]\nname = 'a'\nversion = '0.2.9'", "lib/setup.py": "",
		}, options: Options{Extras: []string{"more"}}, constraints: "a==0.2.9",
			want: "a>=0.2.3,<0.3\nb>=1.2,<1.3\nc\nd>=1,<2\ne[x]==1.0 ; python_version < \"3.10\"\n./lib\nf>=4,<5"},
	} {
		r := mustPack(t, c.files.write(t), c.options)
		got, constraints := r.read(taskpacks.ApplicationRequirements), r.read(taskpacks.ApplicationConstraints)
		if got != c.want || constraints != c.constraints || (r.warnings == "") != (c.warning == "") {
			t.Errorf("%s: got %q, %q and %q, want %q and %q", name, got, constraints, r.warnings, c.want, c.constraints)
		}
		checkContains(t, r.warnings, c.warning)
	}
}

func TestMistakes(t *testing.T) {
	option := func(line string) files { return files{pyprojectFile: "[tool.pytasks]\n" + line} }
	for want, c := range map[string]files{
		`"celery"?`:                             option("celrey = 'a:b'"),
		"a whole number from 1 to 10000":        option("concurrency = '200'"),
		`such as "shop.celery:app"`:             option("celery = 'shop/celery.py'"),
		"PATH is reserved":                      option("env.PATH = 'x'"),
		"files in the project":                  option("requirements = ['../x.txt']"),
		"has no folder lib":                     option("path = ['lib']"),
		`no extra "pg"`:                         option("extras = ['pg']"),
		"pyproject.toml: line 2":                option("celery = a"),
		"line 2 of requirements.txt names ../x": {requirementsFile: "a\n-r ../x"},
		`"django 4" is not valid`:               {pyprojectFile: shop + "dependencies = ['django 4']"},
		"an index of its own":                   {pyprojectFile: shop + "dependencies = ['a']\n[tool.uv.sources]\na.index = 'i'"},
		"cannot follow the versions":            {pyprojectFile: "[tool.poetry.dependencies]\na = '^1 || ^2'"},
		`the name "商店" is not valid`:            {pyprojectFile: "[project]\nname = '商店'"},
		"several Django projects":               {"a/manage.py": manageShop, "b/manage.py": manageShop},
		"pass --django":                         {manageFile: strings.Replace(manageShop, "'shop.dev'", "'shop.' + stage", 1)},
	} {
		if _, err := pack(t, c.write(t), Options{}); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("%v: got %v, want %q", c, err, want)
		}
	}
}
