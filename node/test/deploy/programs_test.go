package deploy

import (
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"pytasks/node/test/harness"
)

// needProgram returns the path of a program: from the PATH, or else a file of a Debian package.
func needProgram(t *testing.T, debian, file string) string {
	t.Helper()
	if path, err := exec.LookPath(filepath.Base(file)); err == nil {
		return path
	}
	return filepath.Join(debianPackage(t, debian), file)
}

// needCaddy returns the path of conda-forge's Caddy. Debian's is older than deploy/Caddyfile allows.
func needCaddy(t *testing.T) string {
	t.Helper()
	version := find(t, "deploy/Caddyfile", `Caddy ([\d.]+) or later`)
	return filepath.Join(download(t, "caddy-"+version,
		`micromamba create -q -y -p "$PWD/root" -c conda-forge --override-channels caddy=`+version), "bin/caddy")
}

// debianPackage returns a folder with the files of a Debian package. It does not install the package,
// because that would start its server.
func debianPackage(t *testing.T, name string) string {
	t.Helper()
	get := "apt-get download " + name
	return download(t, "debian-"+name, get+" || { apt-get update && "+get+"; }\ndpkg-deb -x ./*.deb root")
}

// download returns a folder in the user's cache. If that is missing, it runs a script that creates it
// as "root". It skips the test if the script fails.
func download(t *testing.T, name, script string) string {
	t.Helper()
	if harness.Quick() {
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
		t.Skipf("cannot download %s: %v\n%s", name, err, harness.LastLines(strings.TrimSpace(string(out)), 3))
	}
	return root
}
