//go:build linux

package process

import (
	"context"
	"errors"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"testing"
	"time"

	"pytasks/taskpacks"
)

func TestOnce(t *testing.T) {
	h := newHost(t, Config{})
	o := observe(t.Context())
	prog := testProgram(t, "once", "copy")
	prog.Stdout = true
	out, err := h.RunOnce(o, prog, []byte("input"))
	if err != nil || out.Exit != 0 || string(out.Stdout) != "input" || string(out.FD4) != "four" || string(out.Stderr) != "said" {
		t.Errorf("got %d %q %q %q, %v", out.Exit, out.Stdout, out.FD4, out.Stderr, err)
	}
	if got := o.printed(); got != "said" {
		t.Errorf("log %q, want standard error", got)
	}
	o = observe(t.Context())
	if out, err := h.RunOnce(o, testProgram(t, "once", "copy"), []byte("input")); err != nil || out.Stdout != nil {
		t.Errorf("got %q, %v, want no standard output", out.Stdout, err)
	}
	if got := o.printed(); got != "inputsaid" {
		t.Errorf("log %q, want standard output and error", got)
	}
}

func TestOnceExit(t *testing.T) {
	h := newHost(t, Config{})
	out, err := h.RunOnce(t.Context(), testProgram(t, "once", "exit", strings.Repeat("x", 5000)+"end"), nil)
	if err != nil || out.Exit != 3 || len(out.Stderr) != 4096 || !strings.HasSuffix(string(out.Stderr), "end") {
		t.Errorf("got %d %d bytes, %v, want 3 and the last 4096", out.Exit, len(out.Stderr), err)
	}
}

func TestOnceFolder(t *testing.T) {
	dir, err := os.MkdirTemp("/tmp", "") // short, so that TMPDIR needs no link
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { os.RemoveAll(dir) })
	h := newHost(t, Config{Dir: dir})
	prog := testProgram(t, "once", "env")
	prog.Stdout = true
	out, err := h.RunOnce(t.Context(), prog, nil)
	if err != nil {
		t.Fatal(err)
	}
	env := map[string]string{}
	for line := range strings.Lines(string(out.Stdout)) {
		key, value, _ := strings.Cut(strings.TrimSpace(line), "=")
		env[key] = value
	}
	if env["HOME"] != env["cwd"] || env["TMPDIR"] != env["cwd"] || filepath.Dir(env["cwd"]) != h.cfg.Dir {
		t.Errorf("folders %v, want one below %s", env, h.cfg.Dir)
	}
	if _, err := os.Stat(env["cwd"]); !errors.Is(err, os.ErrNotExist) {
		t.Errorf("its folder afterwards: %v, want that it does not exist", err)
	}
}

func TestOnceChildren(t *testing.T) {
	h := newHost(t, Config{})
	for _, how := range []string{"group", "setsid"} {
		prog := testProgram(t, "once", "spawn", how, "sleep")
		prog.Stdout = true
		out, err := h.RunOnce(t.Context(), prog, nil)
		pid, _ := strconv.Atoi(string(out.Stdout))
		defer slay(pid)
		if err != nil || pid == 0 || alive(pid) != (how == "setsid" && h.NewUser() == 0) {
			t.Errorf("%s: child %q, %v, alive %v", how, out.Stdout, err, alive(pid))
		}
	}
}

func TestOnceTooLong(t *testing.T) {
	h := newHost(t, Config{MaxResult: 1000})
	prog := testProgram(t, "once", "endless")
	prog.Stdout = true
	_, err := h.RunOnce(t.Context(), prog, nil)
	if !taskpacks.IsPermanent(err) || !strings.Contains(err.Error(), "the limit is 1000") {
		t.Errorf("got %v, want that 1000 bytes are allowed", err)
	}
}

func TestOnceStops(t *testing.T) {
	h := newHost(t, Config{})
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	ctx = taskpacks.WithCall(ctx, taskpacks.Call{Log: writerFunc(func([]byte) { cancel() })})
	_, err := h.RunOnce(ctx, testProgram(t, "once", "wait"), nil)
	if !errors.Is(err, context.Canceled) {
		t.Errorf("got %v, want %v", err, context.Canceled)
	}
}

func TestOnceSignal(t *testing.T) {
	h := newHost(t, Config{})
	_, err := h.RunOnce(t.Context(), testProgram(t, "once", "sh", "echo bye; kill -KILL $$"), nil)
	var got *taskpacks.Error
	if !errors.As(err, &got) || got.Reason != taskpacks.ReasonCrash || !strings.Contains(got.Message, "signal 9 (killed") || got.Traceback != "bye\n" {
		t.Errorf("got %#v, want a crash by signal 9", err)
	}
}

// TestStreamsByName checks that a program can open its streams as files, also if it has a user of its own.
func TestStreamsByName(t *testing.T) {
	p := testProgram(t, "once", "sh", "cat /dev/stdin >/dev/stdout && echo said >/dev/stderr && echo four >/dev/fd/4")
	p.Stdout = true
	out, err := newHost(t, Config{}).RunOnce(t.Context(), p, []byte("in\n"))
	if got, want := string(out.Stdout)+string(out.Stderr)+string(out.FD4), "in\nsaid\nfour\n"; err != nil || got != want {
		t.Errorf("got %q, %v, want %q", got, err, want)
	}
}

// TestOnceLinger checks that a process in the background may finish, and that the caller learns if it did not.
func TestOnceLinger(t *testing.T) {
	h := newHost(t, Config{})
	run := func(seconds string, linger time.Duration) Output {
		script := "{ sleep " + seconds + "; printf late; } &"
		out, err := h.RunOnce(t.Context(), Program{Argv: []string{"/bin/sh", "-c", script}, Stdout: true, Linger: linger}, nil)
		if err != nil {
			t.Fatal(err)
		}
		return out
	}
	if out := run("0.05", time.Hour); string(out.Stdout) != "late" || out.CutShort {
		t.Errorf("got %q and CutShort %v, want the output", out.Stdout, out.CutShort)
	}
	if out := run("3600", time.Millisecond); len(out.Stdout) > 0 || !out.CutShort {
		t.Errorf("got %q and CutShort %v, want the process killed", out.Stdout, out.CutShort)
	}
}
