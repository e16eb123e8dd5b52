package install

import (
	"bytes"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"strings"
	"testing"

	"pytasks/node/test/harness"
	"pytasks/node/test/libraries"
	"pytasks/taskpacks/python/client"
)

// backend runs the build backend in a source tree as a program.
func (u *user) backend(source string, args ...string) {
	u.t.Helper()
	u.run(append([]string{"python3", "-B", filepath.Join(source, "deploy/python/pytasks_build.py")}, args...)...)
}

// only returns the one file that matches a pattern in the user's folder.
func (u *user) only(pattern string) string {
	u.t.Helper()
	files, _ := filepath.Glob(u.path(pattern))
	if len(files) != 1 {
		u.t.Fatalf("got the files %q, want one like %s", files, pattern)
	}
	return files[0]
}

// unpackSdist builds the sdist and unpacks it. The result is a source tree without git.
func (u *user) unpackSdist() string {
	u.t.Helper()
	u.backend(harness.Repository(u.t), "sdist", ".")
	u.run("tar", "xf", u.only("*.tar.gz"))
	return u.path("pytasks_cluster-" + client.PackageVersion())
}

// newEnv creates an empty virtual environment, and returns the command that installs into it.
func (u *user) newEnv() (install func(args ...string) []string) {
	u.t.Helper()
	u.run("python3", "-m", "venv", "env")
	return func(args ...string) []string {
		return append([]string{"env/bin/pip", "install", "--no-index"}, args...)
	}
}

// withQuickGo returns the user with a go that builds an empty program for other platforms, which saves minutes.
func (u *user) withQuickGo() *user {
	u.t.Helper()
	program, err := exec.LookPath("go")
	must(u.t, err)
	u.write("quick/go.mod", "module pytasks\n")
	u.write("quick/main.go", "package main\n\nfunc main() {}\n")
	u.write("quick/go", fmt.Sprintf("#!/bin/sh\n[ $1 != build ] || [ $GOOS/$GOARCH = %s/%s ] || cd \"${0%%/*}\"\nexec '%s' \"$@\"\n",
		runtime.GOOS, runtime.GOARCH, program))
	return u.with("PATH=" + u.path("quick") + ":" + os.Getenv("PATH"))
}

// tagsOf returns the build tags of a program in the user's folder.
func (u *user) tagsOf(pattern string) string {
	u.t.Helper()
	_, tags, _ := strings.Cut(u.run("go", "version", "-m", u.only(pattern)), "-tags=")
	tags, _, _ = strings.Cut(tags, "\n")
	return tags
}

// checkReadme checks that the README's program prints the same on a development node as with local calls,
// and that the versions agree.
func (u *user) checkReadme() {
	u.t.Helper()
	page, err := os.ReadFile(filepath.Join(harness.Repository(u.t), "README.md"))
	must(u.t, err)
	_, program, _ := strings.Cut(string(page), "```python\n")
	program, _, _ = strings.Cut(program, "```")
	u.write("study/sim.py", program)
	u.write("study/die.txt", "1 2 3 4 5 6\n")
	study, python := u.with(), u.path("env/bin/python")
	study.dir = u.path("study")
	want := study.run(python, "-c", "from sim import simulate; print(max(map(simulate, range(100))))")
	study.want(want, u.path("env/bin/pytasks"), "dev", "sim.py")
	study.want(want, python, "-c", "import pytasks, sim\nwith pytasks.local(), pytasks.Executor(folder='.') as pool:\n"+
		"    print(max(pool.map(sim.simulate, range(100))))")
	must(u.t, u.leftovers())

	version := client.PackageVersion()
	harness.CheckContains(u.t, u.run("env/bin/pytasks", "--version"), "pytasks "+version+" go")
	u.want(version+" "+version+"\n", "env/bin/python", "-c",
		"import importlib.metadata as m, pytasks; print(pytasks.__version__, m.version('pytasks-cluster'))")
}

// TestWheel builds a wheel from the sdist with Python's own build tool, and installs it on a machine without Go.
func TestWheel(t *testing.T) {
	harness.SkipIfShort(t)
	t.Parallel()
	u := newUser(t)
	u.withQuickGo().run(libraries.Python(), "-m", "build", "--no-isolation", "--wheel", "--outdir", ".", u.unpackSdist())
	wheel := u.only("*.whl")
	u.run(libraries.Python(), "-m", "wheel", "unpack", "--dest", "unpacked", wheel) // checks the hashes in RECORD
	u.run(libraries.Python(), "-m", "twine", "check", "--strict", wheel, u.only("*.tar.gz"))
	for path, want := range client.Files() {
		if got, err := os.ReadFile(u.only("unpacked/*/" + path)); err != nil || !bytes.Equal(got, want) {
			t.Errorf("%s differs between the wheel and the program: %v", path, err)
		}
	}

	install := u.newEnv()
	u = u.with("PATH=" + u.path("env/bin"))
	u.run(install(wheel)...)
	u.checkReadme()
	if own, other := u.tagsOf("env/bin/pytasks"), u.tagsOf("env/bin/pytasks-linux-a*64"); own == "" || own != other {
		t.Errorf("the programs have the tags %q and %q, want the same", own, other)
	}
	u.run("env/bin/pip", "uninstall", "--yes", "pytasks-cluster")
	for _, pattern := range []string{"env/bin/*pytasks*", "env/lib/*/site-packages/*pytasks*"} {
		if left, _ := filepath.Glob(u.path(pattern)); len(left) > 0 {
			t.Errorf("pip has not uninstalled %q", left)
		}
	}
}

// TestGitURL installs from a repository without tags, with build isolation.
func TestGitURL(t *testing.T) {
	harness.LeaveToTestAll(t)
	t.Parallel()
	u := newUser(t)
	source := u.unpackSdist()
	git := []string{"git", "-C", source, "-c", "user.name=test", "-c", "user.email=test@pytasks.invalid"}
	for _, args := range [][]string{{"init"}, {"add", "--force", "."}, {"commit", "--no-gpg-sign", "-m", "all"}} {
		u.run(append(git, args...)...)
	}
	u.withQuickGo().run(u.newEnv()("git+file://" + source)...)
	u.checkReadme()
}

// TestWithoutGo: the client alone explains itself, and uses a program that is later on the PATH.
func TestWithoutGo(t *testing.T) {
	harness.LeaveToTestAll(t)
	t.Parallel()
	u := newUser(t)
	source, install := u.unpackSdist(), u.newEnv()
	u = u.with("PATH=" + u.path("env/bin") + ":" + u.path("bin"))

	u.write("bin/go", "#!/bin/sh\n[ $1 = version ] && echo go version go1.99.0 && exit\necho the disk is full >&2; exit 1\n")
	harness.CheckContains(t, u.fails(install(source)...), "the disk is full", "PYTASKS_CLIENT_ONLY=1")

	u.write("bin/go", "#!/bin/sh\necho go version go1.19.8 linux/amd64\n")
	u.run(install("--editable", source)...)
	harness.CheckContains(t, u.fails("env/bin/pytasks", "dev"), "Go 1.19.8 is too old", "To get the program")
	harness.CheckContains(t, u.run("env/bin/python", "-c", "import pytasks; print(pytasks.__file__)"), source)

	must(t, os.Remove(u.path("bin/go")))
	u.run(install("--force-reinstall", source)...)
	harness.CheckContains(t, u.fails("env/bin/pytasks", "dev"), "Go was not on the PATH", "make install")
	harness.CheckContains(t, u.fails("env/bin/python", "-c", "import pytasks; pytasks.local()"), "To get the program")
	u.want("pytasks "+client.PackageVersion()+" (the client alone)\n", "env/bin/pytasks", "--version")

	must(t, os.Symlink(harness.Program(t), u.path("bin/pytasks")))
	u.checkReadme()
}

// TestBothDistributions installs the client from a node and from a wheel, and uninstalls each in turn.
func TestBothDistributions(t *testing.T) {
	harness.LeaveToTestAll(t)
	t.Parallel()
	u := newUser(t)
	node := harness.StartDev(t, harness.Program(t))
	u.backend(harness.Repository(t), "wheel", ".")
	install := map[string][]string{
		"pytasks-cluster": u.newEnv()(u.only("*.whl")),
		"pytasks":         {"env/bin/pip", "install", "--index-url", node.URL + "/simple", "pytasks"},
	}
	u = u.with("PYTASKS_ADDR=" + node.URL)
	call := []string{"env/bin/python", "-c", "from pytasks import cluster; print(cluster.test.main.add.remote(1, 2))"}
	u.run(install["pytasks"]...)
	for _, names := range [][2]string{{"pytasks-cluster", "pytasks"}, {"pytasks", "pytasks-cluster"}} {
		u.run(install[names[0]]...)
		u.want("3\n", call...)
		u.run("env/bin/pip", "uninstall", "--yes", names[1])
		u.want("3\n", call...)
	}
	u.want("pytasks=="+client.PackageVersion()+"\n", "env/bin/pip", "freeze")
	u.run("env/bin/pip", "uninstall", "--yes", "pytasks")
	harness.CheckContains(t, u.fails(call...), "No module named 'pytasks'")
}

// TestRelease asks pip which of the wheels of a release it would install on other machines, and looks into the files.
func TestRelease(t *testing.T) {
	harness.LeaveToTestAll(t)
	t.Parallel()
	u, source := newUser(t), harness.Repository(t)
	platforms := []string{"linux/amd64", "linux/arm64", "darwin/amd64", "darwin/arm64", "windows/amd64", "windows/arm64"}
	u.withQuickGo().backend(source, append([]string{"programs", "programs"}, platforms...)...)
	must(t, os.Mkdir(u.path("dist"), 0o755))
	u.backend(source, "wheel", "dist")
	for _, platform := range platforms {
		u.backend(source, "wheel", "dist", platform, "programs")
	}
	const both = " pytasks-linux-amd64 pytasks-linux-arm64"
	for platform, want := range map[string]struct{ tag, programs string }{
		"manylinux2014_x86_64":  {"musllinux_1_1_x86_64", "pytasks pytasks-linux-arm64"},
		"musllinux_1_1_aarch64": {"musllinux_1_1_aarch64", "pytasks pytasks-linux-amd64"},
		"macosx_15_0_arm64":     {"_0_arm64", "pytasks" + both},
		"macosx_15_0_x86_64":    {"_0_x86_64", "pytasks" + both},
		"win_amd64":             {"win_amd64", "pytasks.exe" + both},
		"win_arm64":             {"win_arm64", "pytasks.exe" + both},
		"macosx_11_0_arm64":     {"-any", ""},
		"win32":                 {"-any", ""},
	} {
		u.run("python3", "-m", "pip", "download", "--no-index", "--find-links", "dist", "--only-binary", ":all:",
			"--platform", platform, "--dest", platform, "pytasks-cluster")
		u.want(want.programs+"\n", "python3", "-c", "import sys, zipfile; names = zipfile.ZipFile(sys.argv[1]).namelist()\n"+
			"print(*(name.split('/')[-1] for name in names if '.data/scripts/' in name))", u.only(platform+"/*"+want.tag+".whl"))
	}

	u.backend(source, "archive", "dist", "windows/arm64", "programs")
	u.backend(source, "archive", "dist", "darwin/arm64", "programs")
	u.run("python3", "-m", "zipfile", "-e", u.only("dist/*.zip"), ".")
	u.run("tar", "xf", u.only("dist/*.tar.gz"))
	u.with("UV_TOOL_DIR="+u.path("tools"), "UV_TOOL_BIN_DIR="+u.path("links")).run(libraries.UV(), "tool", "install",
		"--no-cache", "--no-index", "--find-links", "dist", "--python", libraries.Python(), "pytasks-cluster")
	tag := u.tagsOf("links/pytasks")
	for _, file := range []string{"*_windows_arm64/pytasks.exe", "*_windows_arm64/pytasks-linux-amd64", "*_darwin_arm64/pytasks",
		"*_darwin_arm64/pytasks-linux-arm64", "tools/*/bin/pytasks-linux-*", "links/pytasks-linux-*"} {
		if got := u.tagsOf(file); got != tag {
			t.Errorf("%s has the tags %q, want %q", file, got, tag)
		}
	}

	// A build with other packs has another tag.
	other := newUser(t)
	custom := other.unpackSdist()
	other.write(filepath.Base(custom)+"/main.go", "package main\n\nfunc main() {}\n")
	other.backend(custom, "programs", "programs", "linux/amd64")
	if got := other.tagsOf("programs/pytasks-linux-amd64"); got == tag {
		t.Errorf("a build with its own main.go has the tag %q of the release", got)
	}
}

// TestSameBytes: the sdist and the wheel do not depend on git, the folder or the times of files.
func TestSameBytes(t *testing.T) {
	harness.LeaveToTestAll(t)
	t.Parallel()
	u, other := newUser(t), newUser(t)
	source := u.unpackSdist()
	u.backend(harness.Repository(t), "wheel", ".")
	u.write(filepath.Base(source)+"/cluster.secret", "not a source")
	other.backend(source, "sdist", ".")
	other.backend(source, "wheel", ".")
	for _, pattern := range []string{"*.tar.gz", "*.whl"} {
		u.run("cmp", u.only(pattern), other.only(pattern))
	}
}

// TestMakeInstall stages the program that the tests have built, as a packager does.
func TestMakeInstall(t *testing.T) {
	t.Parallel()
	u := newUser(t)
	must(t, os.Symlink(harness.Program(t), u.path("pytasks")))
	command := []string{
		"make", "-f", filepath.Join(harness.Repository(t), "Makefile"), "--assume-old=build",
		"DESTDIR=" + u.path("my stage"), "PREFIX=/opt/p",
	}
	u.run(append(command, "install")...)
	harness.CheckContains(t, u.run("my stage/opt/p/bin/pytasks", "version"), "pytasks "+client.PackageVersion()+" ")
	u.run(append(command, "uninstall")...)
	if _, err := os.Stat(u.path("my stage/opt/p/bin/pytasks")); err == nil {
		t.Error("make uninstall has left the program")
	}
}
