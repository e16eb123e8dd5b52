//go:build linux

package vm

import (
	"crypto/sha256"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"testing"

	"pytasks/node/test/harness"
)

// release is the commit whose package the guests upgrade from.
const release = "2257499"

// image returns the folder with the disk and the kernel of a Debian suite.
func image(t *testing.T, suite string) string {
	script, err := filepath.Abs("testdata/image.sh")
	must(t, err)
	recipe, err := os.ReadFile(script)
	must(t, err)
	return cached(t, fmt.Sprintf("%s-%.6x", suite, sha256.Sum256(recipe)), func(dir string) {
		if os.Geteuid() != 0 {
			t.Fatal("only root can build the image of a guest")
		}
		command(t, dir, "sh", script, suite, dir)
	})
}

// payload returns a folder with all that the steps need: testdata, the packages of this checkout
// and of the release, and the tests that run in the guests.
func payload(t *testing.T) string {
	dir, repository := t.TempDir(), harness.Repository(t)
	must(t, os.CopyFS(dir, os.DirFS("testdata")))
	must(t, os.Symlink(filepath.Join(repository, "docs", "operate", "deploy.md"), filepath.Join(dir, "page")))
	must(t, os.Symlink(releasePackage(t), filepath.Join(dir, "release.deb")))
	command(t, repository, "cp", buildPackage(t, repository), filepath.Join(dir, "pytasks.deb"))
	for _, pkg := range []string{"node/test/isolation", "taskpacks/sandbox"} {
		tests := filepath.Join(dir, filepath.Base(pkg))
		command(t, repository, "env", "CGO_ENABLED=0", "go", "test", "-c", "-trimpath", "-vet=off", "-ldflags=-s -w",
			"-o", tests+"/test", "./"+pkg)
		testdata := filepath.Join(repository, pkg, "testdata")
		if _, err := os.Stat(testdata); err == nil {
			must(t, os.Symlink(testdata, tests+"/testdata"))
		}
	}
	return dir
}

// releasePackage returns the path of the release's .deb, as its own scripts build it.
func releasePackage(t *testing.T) string {
	return cached(t, "package-"+release, func(dir string) {
		source := t.TempDir()
		command(t, harness.Repository(t), "git", "archive", "--output", source+"/source.tar", release)
		command(t, source, "tar", "-xf", "source.tar")
		command(t, source, "cp", buildPackage(t, source, "VERSION="+release, "SOURCE_DATE_EPOCH=1"), dir+"/pytasks.deb")
	}) + "/pytasks.deb"
}

// buildPackage runs deploy/dist.sh of a source folder, and returns the path of the .deb.
func buildPackage(t *testing.T, source string, env ...string) string {
	command(t, source, "env", append(env, "PLATFORMS=linux/amd64", "deploy/dist.sh")...)
	dist := filepath.Join(source, "build", "dist")
	files, err := os.ReadDir(dist)
	must(t, err)
	for _, file := range files {
		if filepath.Ext(file.Name()) == ".deb" {
			return filepath.Join(dist, file.Name())
		}
	}
	t.Fatalf("%s has no .deb", dist)
	return ""
}

// cached returns a folder in the user's cache, which all checkouts share. If the folder is missing,
// it calls fill with an empty one.
func cached(t *testing.T, name string, fill func(dir string)) string {
	cache, err := os.UserCacheDir()
	must(t, err)
	dir := filepath.Join(cache, "pytasks-test", "vm", name)
	if _, err := os.Stat(dir); err == nil {
		return dir
	}
	must(t, os.MkdirAll(filepath.Dir(dir), 0o755))
	unfinished, err := os.MkdirTemp(filepath.Dir(dir), "unfinished-")
	must(t, err)
	// If mmdebstrap was killed, /dev and /proc may still be mounted in there.
	defer exec.Command("rm", "-rf", "--one-file-system", unfinished).Run()
	fill(unfinished)
	if err := os.Rename(unfinished, dir); !os.IsExist(err) { // another run may be faster
		must(t, err)
	}
	return dir
}

// command runs a program in a folder of this machine. It must succeed.
func command(t *testing.T, dir, name string, args ...string) {
	t.Helper()
	cmd := exec.CommandContext(t.Context(), name, args...)
	cmd.Dir = dir
	if out, err := cmd.CombinedOutput(); err != nil {
		t.Fatalf("%s: %v\n%s", cmd, err, out)
	}
}

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}
