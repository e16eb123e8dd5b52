package upgrade

import (
	"bytes"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"

	"pytasks/fsm"
	"pytasks/node/test/harness"
	"pytasks/node/test/libraries"
)

// release is a commit that was published, and the highest cluster level that it can apply.
type release struct {
	commit string
	level  uint32
}

// releases lists all releases, the oldest first. See doc.go for how to add one.
var releases = []release{
	{"1fff70d", 1},
	{"2257499", 2},
	{"8f963944", 3}, // 0.3.0
	{"be65e8e4", 4}, // 0.4.0
	{"c8220ab4", 5}, // 0.5.0
}

// current stands for this program where a test takes a release.
var current = release{"today", fsm.MaxLevel}

// stableReleases returns the releases whose interfaces must keep working. Those of the first one
// changed in the second; docs/operate/upgrades.md says how.
func stableReleases() []release { return releases[1:] }

// releasesFrom returns the releases that have at least a cluster level.
func releasesFrom(level uint32) []release {
	return slices.DeleteFunc(slices.Clone(releases), func(r release) bool { return r.level < level })
}

// isLatest reports whether no later release exists.
func (r release) isLatest() bool { return r == releases[len(releases)-1] }

// getsAllChecks reports whether the release also gets the checks that prove much the same for each. With -short, only
// the latest one does. It has passed them against the earlier ones when it was released.
func (r release) getsAllChecks() bool { return r.isLatest() || !testing.Short() }

// withAllChecks returns those of the releases that get all checks.
func withAllChecks(list []release) []release {
	return slices.DeleteFunc(slices.Clone(list), func(r release) bool { return !r.getsAllChecks() })
}

// releaseOf returns the release with a commit.
func releaseOf(t *testing.T, commit string) release {
	t.Helper()
	i := slices.IndexFunc(releases, func(r release) bool { return r.commit == commit })
	if i < 0 {
		t.Fatalf("add %s to releases", commit)
	}
	return releases[i]
}

// forEach runs a subtest for each of the releases. With -short outside of CI, it takes only the latest, so that the
// others need not be built.
func forEach(t *testing.T, list []release, test func(*testing.T, release)) {
	for _, r := range list {
		if harness.Quick() && !r.isLatest() {
			continue
		}
		t.Run(r.commit, func(t *testing.T) { test(t, r) })
	}
}

// olderLevels returns the releases from which an upgrade raises the cluster level.
func olderLevels() (older []release) {
	for _, r := range releases {
		if r.level < fsm.MaxLevel {
			older = append(older, r)
		}
	}
	return older
}

// source returns a folder with the files of the release. Tests must not change them.
func (r release) source(t *testing.T) string {
	t.Helper()
	if r == current {
		return harness.Repository(t)
	}
	return r.cached(t, "source", func(dir string) {
		repository := harness.Repository(t)
		if out, err := exec.Command("git", "-C", repository, "cat-file", "-e", r.commit).CombinedOutput(); err != nil {
			t.Skipf("the commit of release %s is missing (a shallow clone?): %v: %s", r.commit, err, out)
		}
		output(t, repository, "git", "archive", "--output", dir+".tar", "--prefix", "source/", r.commit)
		output(t, filepath.Dir(dir), "tar", "-xf", dir+".tar")
	})
}

// compileFlags turns off inlining, debug information and the compiler's threads for the release's own packages,
// which saves over a third of the CPU time. Dependencies keep the flags of this test, so Go finds them in its cache.
// With -trimpath, so do the packages that have not changed since the release.
func (r release) compileFlags(t *testing.T) []string {
	t.Helper()
	packages := "pytasks/..."
	if r.isLatest() { // of the others, too few are unchanged
		const changed = `{{if and .Module .Module.Main .Stale}}{{.ImportPath}}{{end}}`
		packages = output(t, r.source(t), "go", "list", "-buildvcs=false", "-deps", "-f", changed, ".")
	}
	flags := []string{"-buildvcs=false"}
	for _, pattern := range strings.Fields(packages) {
		flags = append(flags, "-gcflags="+pattern+"=-l -dwarf=false -c=1")
	}
	return flags
}

// program returns the path of the release's program.
func (r release) program(t *testing.T) string {
	t.Helper()
	if r == current {
		return harness.Program(t)
	}
	source, link := r.source(t), "-ldflags=-s -w"
	if r.level < fsm.Level3 { // later ones have a version in their source
		link += " -X pytasks/node.version=" + r.commit
	}
	return r.cached(t, "pytasks", func(path string) {
		runGo(t, source, append([]string{"build", link, "-o", path}, r.compileFlags(t)...)...)
	})
}

// runGo runs a go command that compiles, and returns its output. Collecting garbage would take a quarter of the time.
func runGo(t *testing.T, dir string, args ...string) string {
	t.Helper()
	cmd := exec.CommandContext(t.Context(), "go", args...)
	cmd.Dir = dir
	cmd.Env = append(cmd.Environ(), "GOGC=off", "GOMEMLIMIT=768MiB")
	return outputOf(t, cmd)
}

// client returns a folder with the release's Python package. Compiling that takes longer than most of our programs
// run, so the folder has its bytecode.
func (r release) client(t *testing.T) string {
	t.Helper()
	source := filepath.Join(r.source(t), "taskpacks", "python", "client")
	if r == current { // .ci/test has compiled it
		return source
	}
	return r.cached(t, "client", func(dir string) {
		must(t, os.CopyFS(filepath.Join(dir, "pytasks"), os.DirFS(filepath.Join(source, "pytasks"))))
		for _, python := range []string{"python3", libraries.Debian} {
			if _, err := exec.LookPath(python); err == nil {
				output(t, dir, python, "-m", "compileall", "-q", ".")
			}
		}
	})
}

// creating has a *sync.Mutex for each path, which keeps parallel tests from creating it twice.
var creating sync.Map

// cached returns the path of a file or folder that belongs to the release, and calls create if it
// is missing. A commit never changes, so these stay in the user's cache folder for later runs.
func (r release) cached(t *testing.T, name string, create func(path string)) string {
	t.Helper()
	cache, err := os.UserCacheDir()
	if err != nil {
		cache = os.TempDir()
	}
	dir := filepath.Join(cache, "pytasks-test", "releases", r.commit)
	path := filepath.Join(dir, name)
	mu, _ := creating.LoadOrStore(path, new(sync.Mutex))
	mu.(*sync.Mutex).Lock()
	defer mu.(*sync.Mutex).Unlock()
	if _, err := os.Stat(path); err == nil {
		return path
	}
	must(t, os.MkdirAll(dir, 0o755))
	unfinished, err := os.MkdirTemp(dir, "unfinished-")
	must(t, err)
	defer os.RemoveAll(unfinished)
	create(filepath.Join(unfinished, name))
	if err := os.Rename(filepath.Join(unfinished, name), path); !os.IsExist(err) { // another run may be faster
		must(t, err)
	}
	return path
}

// output runs a command in a folder, and returns its standard output. The command must succeed.
func output(t *testing.T, dir string, argv ...string) string {
	t.Helper()
	cmd := exec.CommandContext(t.Context(), argv[0], argv[1:]...)
	cmd.Dir = dir
	return outputOf(t, cmd)
}

func outputOf(t *testing.T, cmd *exec.Cmd) string {
	t.Helper()
	var stderr bytes.Buffer
	cmd.Stderr = &stderr
	out, err := cmd.Output()
	if err != nil {
		t.Fatalf("%s: %v\n%s%s", cmd, err, out, &stderr)
	}
	return string(out)
}

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}
