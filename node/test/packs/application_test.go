package packs

import (
	"archive/zip"
	"errors"
	"io/fs"
	"net/http"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
	"testing/fstest"
	"time"

	"pytasks/node/test/harness"
)

// shopProject has a src layout, settings that need a variable, and files of other tools.
func shopProject() fstest.MapFS {
	file := func(text string) *fstest.MapFile { return &fstest.MapFile{Data: []byte(text), Mode: 0o644} }
	link := func(to string) *fstest.MapFile { return &fstest.MapFile{Data: []byte(to), Mode: fs.ModeSymlink} }
	return fstest.MapFS{
		"pyproject.toml": file("[project]\nname = 'shop'\nversion = '1.2'\ndependencies = ['pytasks-cluster']\n" +
			"[tool.pytasks]\nenv = {SITE = 'default', REGION = 'eu'}\n"),
		"package.json":         file(`{"name": "@shop/web", "version": "not ours"}`),
		"setup.py":             file("import pytasks\nraise SystemExit('imported')"),
		".env":                 file("SITE=first-site\nPYTHONUNBUFFERED=1\n"),
		".gitignore":           file("*.log\n"),
		"debug.log":            file(""),
		"tools/pyvenv.cfg":     file(""),
		"tools/bin/python":     link("/usr/bin/python3"),
		"src/shop/__init__.py": file(""),
		"src/shop/settings.py": link("base.py"),
		"src/shop/base.py": file("import os\nSITE = os.environ['SITE'] + ' ' + os.environ['REGION']\n" +
			"open('started.log', 'w').write(open('pyproject.toml').read())\n" +
			"if 'broken' in SITE: raise ValueError('no such site: ' + SITE)\n"),
		"src/shop/tasks.py": file("from importlib.metadata import version\nfrom pytasks import task\n" +
			"from shop import settings\n@task\ndef about() -> str: return ' '.join([__name__, version('shop'), settings.SITE])\n"),
	}
}

func TestApplication(t *testing.T) {
	harness.SkipIfShort(t)
	harness.NeedPython(t)
	ps := harness.StartCluster(t, 1)
	p, dir := ps[0], filepath.Join(t.TempDir(), "checkout")
	if err := os.CopyFS(dir, shopProject()); err != nil {
		t.Fatal(err)
	}
	setSite := func(value string) {
		p.CLI("env", "import", filepath.Join(harness.WriteFolder(t, "env", "file", "SITE="+value), "file"), "--pack", "shop")
	}
	checkAbout := func(want string) {
		t.Helper()
		if task := p.RunTask("shop.tasks.about", "{}"); string(task.Result) != `"shop.tasks `+want+`"` {
			t.Errorf("got %s, want %s", task.Raw, want)
		}
	}
	harness.CheckContains(t, harness.Pytasks(t, 0, "pack", "test", "--env-file", dir+"/.env", dir, "shop.tasks.about"),
		"shop.tasks 1.2 first-site eu")

	setSite("broken-site")
	out, err := p.TryCLI("pack", "install", dir)
	if err == nil || strings.Contains(out+err.Error(), "broken-site") {
		t.Errorf("an import that shows a variable gave %v: %s", err, out)
	}
	harness.CheckContains(t, out, "no such site: *** eu", `File "src/shop/settings.py"`, "left out .env")

	harness.CheckContains(t, p.CLI("env", "import", dir+"/.env", "--pack", "shop"), "left out PYTHONUNBUFFERED", "set 1 variable",
		"show *** wherever the value of SITE occurs")
	release := regexp.MustCompile(`release 1\.2\+\w+`).FindString(p.CLI("pack", "install", dir))
	awaitWarmWorker := func() {
		t.Helper()
		harness.Eventually(t, time.Minute, "there is a worker before the first task", func() error {
			const want = `pytasks_node_workers{pack="shop",state="idle"} 1`
			if a, err := p.Send(http.MethodGet, "/metrics", ""); err != nil || !strings.Contains(string(a.Body), want) {
				return errors.Join(err, errors.New("the metrics lack "+want))
			}
			return nil
		})
	}
	awaitWarmWorker()
	p.Stop()
	p.Start()
	awaitWarmWorker()
	checkAbout("1.2 first-site eu")
	awaitWarmWorker() // and no second one
	setSite("second-site")
	checkAbout("1.2 second-site eu")

	// An archive with everything in the folder gives the same release.
	harness.CheckContains(t, p.CLI("pack", "install", zipProject(t, shopProject())), release+"\n  task shop.tasks.about", "left out .env")

	next := shopProject()
	next["pyproject.toml"].Data = []byte(strings.Replace(string(next["pyproject.toml"].Data), "1.2", "1.3", 1))
	p.CLI("pack", "install", zipProject(t, next))
	checkAbout("1.3 second-site eu")
	p.CLI("pack", "rollback", "shop")
	p.CLI("env", "rm", "SITE")
	checkAbout("1.2 default eu")

	// A pack that is installed keeps its names if it starts to look like an application.
	plain := filepath.Join(t.TempDir(), "plain")
	if err := os.CopyFS(plain, fstest.MapFS{
		"jobs/sums.py": {Data: []byte("from pytasks import task\n@task\ndef one(): return 1\n")},
		"README.md":    {},
	}); err != nil {
		t.Fatal(err)
	}
	p.CLI("pack", "install", plain)
	if err := os.WriteFile(filepath.Join(plain, "pyproject.toml"), []byte("[project]\nname = 'jobs'"), 0o600); err != nil {
		t.Fatal(err)
	}
	harness.CheckContains(t, p.CLI("pack", "install", plain), "task plain.jobs.sums.one", "stays a plain pack")
	harness.CheckContains(t, p.CLI("pack", "install", plain, "--application"), "task jobs.sums.one")
}

// zipProject writes the files into a zip file, below a top folder, and returns its path.
func zipProject(t *testing.T, files fstest.MapFS) string {
	t.Helper()
	f, err := os.Create(filepath.Join(t.TempDir(), "project.zip"))
	if err != nil {
		t.Fatal(err)
	}
	defer f.Close()
	z := zip.NewWriter(f)
	for name, file := range files {
		header := &zip.FileHeader{Name: "project-main/" + name}
		header.SetMode(file.Mode)
		w, err := z.CreateHeader(header)
		if err == nil {
			_, err = w.Write(file.Data)
		}
		if err != nil {
			t.Fatal(err)
		}
	}
	if err := z.Close(); err != nil {
		t.Fatal(err)
	}
	return f.Name()
}
