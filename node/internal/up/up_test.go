package up

import (
	"archive/tar"
	"bytes"
	"compress/gzip"
	"errors"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"strings"
	"testing"
	"time"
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

func TestVersionOrder(t *testing.T) {
	ordered := []string{"0.3.0", "0.4.0.dev0", "0.4.0rc1", "0.4.0", "v0.4.1", "0.10.0", "1.0.0"}
	for i, a := range ordered {
		for j, b := range ordered {
			if got := isOlder(a, b); got != (i < j) {
				t.Errorf("isOlder(%s, %s) = %v", a, b, got)
			}
		}
	}
}

func TestFolderOfReleaseFiles(t *testing.T) {
	program, err := os.ReadFile(os.Args[0])
	var archive bytes.Buffer
	zipped, _ := gzip.NewWriterLevel(&archive, gzip.NoCompression)
	files := tar.NewWriter(zipped)
	err = errors.Join(err, files.WriteHeader(&tar.Header{Name: "release/pytasks", Size: int64(len(program))}))
	_, failed := files.Write(program)
	if err := errors.Join(err, failed, files.Close(), zipped.Close()); err != nil {
		t.Fatal(err)
	}
	dir, own := t.TempDir(), runtime.GOOS+"_"+runtime.GOARCH
	name := "pytasks_1.0.0_" + own + ".tar.gz"
	write(t, filepath.Join(dir, name), archive.String())
	write(t, filepath.Join(dir, "pytasks_1.0.0_plan9_386.tar.gz"), archive.String())
	write(t, filepath.Join(dir, "checksums.txt"), digestOf(archive.Bytes())+"  "+name+"\n")
	get := func(platform string) (*binary, error) { return (&binaries{given: dir}).get(platform) }

	if got, err := get(own); err != nil || got.digest != digestOf(program) {
		t.Errorf("got another program, or the error %v", err)
	}
	_, err = get("plan9_386")
	wantError(t, err, "it is for "+own)
	_, err = get(platformOf("FreeBSD", "aarch64"))
	wantError(t, err, "pytasks_VERSION_freebsd_arm64.tar.gz")
	write(t, filepath.Join(dir, name), archive.String()[:archive.Len()-1])
	_, err = get(own)
	wantError(t, err, "checksums.txt")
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

func TestHostsThatAreRefused(t *testing.T) {
	old := &host{facts: facts{Version: "0.4.0", Level: 4, Running: true}}
	wantError(t, new(run).checkHost(t.Context(), old, 5, 0), "cannot go back to 0.4.0")
	late := &host{isNew: true, clock: -time.Minute}
	wantError(t, new(run).checkHost(t.Context(), late, 0, time.Second), "differs from the others by 1m1s")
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
	if verify != "" {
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

func TestOptionsOfANode(t *testing.T) {
	a := &agent{folder: folder(t.TempDir())}
	s := spec{record: record{Self: member{Name: "a", Ports: Ports{1, 2, 3}}}}
	s.Options = "cpus: 3\ndrain-timeout: 1h\npools:\n  - name: batch\n    max: 2\n    cpus: 8\n    command: [sbatch, job.sh]\n"
	write(t, a.path(optionsFile), "drain_timeout: 90\n")
	text, err := a.render(&s)
	if err != nil {
		t.Fatal(err)
	}
	cfg, err := a.load(text)
	if err != nil {
		t.Fatalf("%v in:\n%s", err, text)
	}
	if cfg.CPUs != 3 || cfg.DrainTimeout != 90*time.Second || !strings.Contains(string(cfg.Pools), "sbatch") || !cfg.RequireTLS {
		t.Errorf("got:\n%s\nwant the shared options, the node's own drain timeout, and TLS", text)
	}
}
