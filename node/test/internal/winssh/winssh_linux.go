package winssh

import (
	"os"
	"os/exec"
	"path/filepath"
	"testing"
	"time"

	"pytasks/node/test/harness"
	"pytasks/node/test/lan/sshd"
)

// Folder has ssh.exe. It is relative to the home folder of the account.
const Folder = "winssh"

// Start gives an account ssh.exe, which uses the account's ~/.ssh. Put Folder into WINEPATH, and run Wine on the
// account's host.
func Start(t *testing.T, laptop *sshd.Account) {
	t.Helper()
	dir := t.TempDir()
	for system, name := range map[string]string{"windows": "ssh.exe", "linux": "relay"} {
		build := exec.Command("go", "build", "-buildvcs=false", "-ldflags=-s -w", "-o", filepath.Join(dir, name),
			"pytasks/node/test/internal/winssh/ssh")
		build.Env = append(os.Environ(), "GOOS="+system, "CGO_ENABLED=0")
		if out, err := build.CombinedOutput(); err != nil {
			t.Fatalf("build %s: %v\n%s", name, err, out)
		}
	}
	laptop.Install(dir, Folder)
	relay := laptop.Command(Folder + "/relay")
	input, err := relay.StdinPipe()
	if err == nil {
		err = relay.Start()
	}
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _, _ = input.Close(), relay.Wait() })
	harness.Eventually(t, time.Minute, "the relay of ssh.exe", func() error {
		_, err := os.Stat(filepath.Join(laptop.Home, Folder, "address"))
		return err
	})
}
