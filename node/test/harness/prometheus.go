package harness

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
)

// Prometheus returns the paths of prometheus and promtool. If they are not on the PATH, it unpacks Debian's package,
// because installing it would start a service. It skips the test if the package cannot be downloaded.
func Prometheus(t *testing.T) (server, tool string) {
	t.Helper()
	server, _ = exec.LookPath("prometheus")
	tool, _ = exec.LookPath("promtool")
	if server != "" && tool != "" {
		return server, tool
	}
	dir := t.TempDir()
	run := func(name string, args ...string) error {
		cmd := exec.CommandContext(t.Context(), name, args...)
		cmd.Dir = dir
		if out, err := cmd.CombinedOutput(); err != nil {
			return fmt.Errorf("%s %s: %w: %s", name, strings.Join(args, " "), err, out)
		}
		return nil
	}
	err := run("apt-get", "download", "prometheus")
	if err != nil && os.Geteuid() == 0 && run("apt-get", "update") == nil {
		err = run("apt-get", "download", "prometheus")
	}
	if err != nil {
		t.Skipf("no prometheus on the PATH: %v", err)
	}
	found, _ := filepath.Glob(filepath.Join(dir, "*.deb"))
	if len(found) != 1 {
		t.Fatalf("apt-get has downloaded %v", found)
	}
	if err := run("dpkg-deb", "-x", found[0], "."); err != nil {
		t.Fatal(err)
	}
	return filepath.Join(dir, "usr/bin/prometheus"), filepath.Join(dir, "usr/bin/promtool")
}
