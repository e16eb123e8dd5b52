package harness

import (
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
)

// NeedProgram returns the path of a program: from the PATH, or else a file of a Debian package.
func NeedProgram(t *testing.T, debian, file string) string {
	t.Helper()
	if path, err := exec.LookPath(filepath.Base(file)); err == nil {
		return path
	}
	return filepath.Join(DebianPackage(t, debian), file)
}

// DebianPackage returns a folder with the files of a Debian package. It does not install the package,
// because that would start its server.
func DebianPackage(t *testing.T, name string) string {
	t.Helper()
	get := "apt-get download " + name
	return Download(t, "debian-"+name, get+" || { apt-get update && "+get+"; }\ndpkg-deb -x ./*.deb root")
}

// Download returns a folder in the user's cache. If that is missing, it runs a script that creates it
// as "root". It skips the test if the script fails.
func Download(t *testing.T, name, script string) string {
	t.Helper()
	if Quick() {
		t.Skipf("no %s; make test-all downloads it", name)
	}
	cache, err := os.UserCacheDir()
	if err != nil {
		cache = os.TempDir()
	}
	root := filepath.Join(cache, "pytasks-test", name)
	if _, err := os.Stat(root); err == nil {
		return root
	}
	// Another test may download it at the same time. The first rename wins.
	out, err := exec.Command("bash", "-euc", `
mkdir -p "$(dirname "$1")"
new=$(mktemp -d "$1.XXXXXX")
trap 'rm -rf "$new"' EXIT
cd "$new"
`+script+`
mv -T root "$1" || test -d "$1"`, "bash", root).CombinedOutput()
	if err != nil {
		t.Skipf("cannot download %s: %v\n%s", name, err, LastLines(strings.TrimSpace(string(out)), 3))
	}
	return root
}
