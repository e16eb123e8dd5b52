//go:build linux

package process

import (
	"encoding/json"
	"errors"
	"log/slog"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"golang.org/x/sys/unix"
)

func TestRealPath(t *testing.T) {
	dir, err := filepath.EvalSymlinks(t.TempDir())
	if err != nil {
		t.Fatal(err)
	}
	writeFiles(t, dir, map[string]string{"a/b/file": "", "a/data/file": "", "data/file": ""})
	if err := os.Symlink("a/b", dir+"/link"); err != nil {
		t.Fatal(err)
	}
	t.Chdir(dir + "/link")
	for path, want := range map[string]string{dir + "/link/file": "/a/b/file", ".": "/a/b", "../data": "/a/data"} {
		if got, err := RealPath(path); got != dir+want || err != nil {
			t.Errorf("%s: got %s, %v, want %s", path, got, err, dir+want)
		}
	}
}

// TestSocketInTmp checks that programs and workers can create sockets in TMPDIR, however long the path of
// the scratch folder is.
func TestSocketInTmp(t *testing.T) {
	h := newHost(t, Config{Dir: filepath.Join(t.TempDir(), strings.Repeat("long", 30))})
	p := h.NewPool(testProgram(t, "worker"))
	if got := call(t, p, "listen", nil); got != `"<nil>"` {
		t.Errorf("a worker: got %s, want no error", got)
	}
	var request struct{ Tmp string }
	if err := json.Unmarshal([]byte(call(t, p, "request", nil)), &request); err != nil {
		t.Fatal(err)
	}
	if real, err := RealPath(request.Tmp); !strings.HasPrefix(real, h.cfg.Dir+"/") {
		t.Errorf("the temporary files are in %s, %v, want them below %s", real, err, h.cfg.Dir)
	}

	link := filepath.Dir(filepath.Dir(request.Tmp))
	if err := os.Remove(link); err != nil { // as the system does with old files
		t.Fatal(err)
	}
	if got := call(t, p, "request", nil); !strings.Contains(got, request.Tmp) {
		t.Errorf("the next request is %s, want the same folder %s", got, request.Tmp)
	}
	if err := os.Remove(link); err != nil {
		t.Fatalf("the link after another call of the same worker: %v", err)
	}
	if out, err := h.RunOnce(t.Context(), testProgram(t, "once", "listen"), nil); err != nil || string(out.Stderr) != "<nil>" {
		t.Errorf("a program: got %s, %v, want no error", out.Stderr, err)
	}
	h.Close()
	if _, err := os.Lstat(link); !errors.Is(err, os.ErrNotExist) {
		t.Errorf("the link after Close: got %v, want that it is gone", err)
	}
}

func TestNoExec(t *testing.T) {
	dir := t.TempDir()
	if err := CheckExecutable(dir); err != nil {
		t.Errorf("an ordinary folder: %v", err)
	}
	if err := unix.Mount("pytasks", dir, "tmpfs", unix.MS_NOEXEC, "size=1m"); err != nil {
		t.Skipf("cannot mount a small disk: %v", err)
	}
	t.Cleanup(func() { unix.Unmount(dir, unix.MNT_DETACH) })
	if err := os.WriteFile(dir+"/tool", []byte("#!/bin/sh\n"), 0o755); err != nil {
		t.Fatal(err)
	}
	log := observe(t.Context())
	h := newHost(t, Config{Dir: dir + "/work", Logger: slog.New(slog.NewTextHandler(log, nil))})
	const want = "mounted noexec; mount it with the option exec"
	if !strings.Contains(log.printed(), want) {
		t.Errorf("the log is %q, want %q in it", log.printed(), want)
	}
	_, err := h.RunOnce(t.Context(), Program{Argv: []string{dir + "/tool"}}, nil)
	if !errors.Is(err, ErrNoExec) || !errors.Is(err, os.ErrPermission) || !strings.Contains(err.Error(), want) {
		t.Errorf("got %v, want %q in it", err, want)
	}
}
