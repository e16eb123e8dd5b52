package agent

import (
	"bytes"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"pytasks/node/test/tiers"
)

func write(t *testing.T, path, text string) {
	t.Helper()
	if err := os.WriteFile(path, []byte(text), 0o700); err != nil {
		t.Fatal(err)
	}
}

func wantError(t *testing.T, err error, part string) {
	t.Helper()
	if err == nil || !strings.Contains(err.Error(), part) {
		t.Errorf("got %v, want an error with %q", err, part)
	}
}

func TestLogIsBounded(t *testing.T) {
	dir := t.TempDir()
	log := boundedLog(filepath.Join(dir, logFile))
	for range 25 {
		if _, err := log.Write(make([]byte, maxLog/10)); err != nil {
			t.Fatal(err)
		}
	}
	for name, want := range map[string]int64{logFile: maxLog / 2, logFile + ".1": maxLog} {
		if info, err := os.Stat(filepath.Join(dir, name)); err != nil || info.Size() != want {
			t.Errorf("%s: got %v, %v; want %d bytes", name, info, err, want)
		}
	}
}

// The PATH has only scripts, so the test cannot reach the machine's own systemd or cron.
func TestAutostart(t *testing.T) {
	verify, _ := exec.LookPath("systemd-analyze")
	home := t.TempDir()
	f := folder(filepath.Join(home, "my nodes", "default-a"))
	t.Setenv("HOME", home)
	t.Setenv("PATH", home)
	tool := func(name, script string) { write(t, filepath.Join(home, name), "#!/bin/sh\n"+script) }
	tool("systemctl", `echo "$*" >> "$HOME/calls"`)
	tool("loginctl", `echo Linger=no; [ "$1" = show-user ]`)
	tool("crontab", `[ "$1" = -l ] || echo > "$HOME/written"; echo "You are not allowed to use this program" >&2; exit 1`)
	wantError(t, f.enable(), "not allowed")
	if exists(f.unit()) || exists(filepath.Join(home, "written")) {
		t.Error("got a unit without lingering, or a new crontab although the old one is unknown")
	}

	tool("loginctl", `echo Linger=no`)
	if err := f.enable(); err != nil {
		t.Fatal(err)
	}
	if calls, _ := os.ReadFile(filepath.Join(home, "calls")); !bytes.Contains(calls, []byte("--user enable "+f.unit())) {
		t.Errorf("got the calls %q, want one that enables the unit", calls)
	}
	if verify != "" && !tiers.Quick() { // as root, systemd-analyze leaves a file in /run
		if err := os.MkdirAll(string(f), 0o700); err != nil {
			t.Fatal(err)
		}
		write(t, f.path(programFile), "")
		out, err := exec.Command(verify, "verify", f.unit()).CombinedOutput()
		if err != nil || bytes.Contains(out, []byte("pytasks")) {
			t.Errorf("systemd-analyze: %v: %s", err, out)
		}
	}
	if err := f.disable(); err != nil || exists(f.unit()) {
		t.Errorf("the unit is still there: %v", err)
	}
}
