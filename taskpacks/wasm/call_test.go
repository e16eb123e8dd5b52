package wasm

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"log/slog"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"

	"go.uber.org/goleak"

	"pytasks/taskpacks"
)

func TestMain(m *testing.M) { goleak.VerifyTestMain(m) }

func newHost(t testing.TB, cfg Config) *Host {
	t.Helper()
	if cfg.Dir == "" {
		cfg.Dir = t.TempDir()
	}
	cfg.Logger = slog.New(slog.DiscardHandler)
	h, err := New(cfg)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		if err := h.Close(); err != nil {
			t.Errorf("close the host: %v", err)
		}
		if left, err := os.ReadDir(cfg.Dir); len(left) > 0 || err != nil {
			t.Errorf("left in the scratch folder: %v, %v", left, err)
		}
	})
	return h
}

// openPack opens a pack with these modules. Each one is a task with the module's name. more has
// more fields for the manifest.
func openPack(t testing.TB, h *Host, more string, modules map[string][]byte) (*Pack, error) {
	t.Helper()
	dir := t.TempDir()
	m := &taskpacks.Manifest{Name: "tiny", Version: "1", Kind: taskpacks.PackWASM, Tasks: map[string]taskpacks.TaskManifest{}}
	for name, module := range modules {
		if err := os.WriteFile(filepath.Join(dir, name+".wasm"), module, 0o600); err != nil {
			t.Fatal(err)
		}
		task := taskpacks.TaskManifest{Module: name + ".wasm"}
		if more != "" {
			if err := json.Unmarshal([]byte(more), &task); err != nil {
				t.Fatal(err)
			}
		}
		m.Tasks[name] = task
	}
	p, err := Open(t.Context(), dir, m, h)
	if err == nil {
		t.Cleanup(func() { p.Close() })
	}
	return p, err
}

// openTiny opens a pack with a single task.
func openTiny(t testing.TB, h *Host, more string, module []byte) *taskpacks.Func {
	t.Helper()
	p, err := openPack(t, h, more, map[string][]byte{"do": module})
	if err != nil {
		t.Fatal(err)
	}
	return &p.Funcs[0]
}

func TestOutcome(t *testing.T) {
	h := newHost(t, Config{MaxMemory: 4 * pageSize, MaxResult: 1000})
	const page = pageSize
	const text = "{\"a\": 1}\nlast <line>\n"
	tests := []struct {
		name      string
		more      string
		code      [][]byte
		want      string // the result or the error message
		reason    string // "" if there is no error
		permanent bool
	}{
		{"json", ``, [][]byte{write(1, data, 9)}, `{"a": 1}`, "", false},
		{"text", `{"output": "text"}`, [][]byte{write(1, data, 21), exit(0)}, `"{\"a\": 1}\nlast <line>\n"`, "", false},
		{"nothing", ``, nil, `do wrote nothing to standard output: write the result there as JSON, or null if there is none`, "error", true},
		{"no json", ``, [][]byte{write(1, data, 12)},
			`do did not write a single JSON value to standard output: if the result is text, set "output": "text" in package.json. It wrote "{\"a\": 1}\nlas"`, "error", true},
		{"status", ``, [][]byte{write(2, data, 21), exit(3)}, `do exited with status 3: last <line>`, "error", true},
		{"silent", ``, [][]byte{exit(-2)}, `do exited with status 4294967294`, "error", true},
		{"try again", ``, [][]byte{write(1, data, 9), exit(75)}, `do exited with status 75`, "error", false},
		{"unreachable", ``, [][]byte{{opUnreachable}}, `do trapped: unreachable`, "crash", false},
		{"outside", ``, [][]byte{store(page-2, 1)}, `do trapped: out of bounds memory access`, "crash", false},
		{"deep", ``, [][]byte{append([]byte{opCall}, leb(startIndex())...)}, `do trapped: stack overflow`, "crash", false},
		{"memory", ``, [][]byte{i32(3), {opGrow, 0, opDrop}, i32(1), {opGrow, 0, opDrop}, {opUnreachable}},
			`do needs more than its limit of 262144 bytes of memory: use less, or raise "memory" of the task`, "memory", false},
		{"less memory", `{"memory": 140000}`, [][]byte{i32(2), {opGrow, 0, opDrop}, exit(2)},
			`do needs more than its limit of 131072 bytes of memory: use less, or raise "memory" of the task`, "memory", false},
		{"enough memory", ``, [][]byte{exitWith(i32(3), []byte{opGrow, 0}, store(4*page-4, 1))}, `do exited with status 1`, "error", true},
		{"long", ``, [][]byte{loop(write(1, data, 21))}, `the result is longer than the limit of 1000 bytes: return less`, "error", true},
		{"long at once", ``, [][]byte{write(1, data, 1001), exit(0)}, `the result is longer than the limit of 1000 bytes: return less`, "error", true},
		{"long text", `{"output": "text"}`, [][]byte{slices.Concat(slices.Repeat([][]byte{write(1, data+21, 10)}, 50)...)},
			`the result is longer than the limit of 1000 bytes: return less`, "error", true},
	}
	for _, tt := range tests {
		t.Run(tt.name, func(t *testing.T) {
			fn := openTiny(t, h, tt.more, tiny(1, text+strings.Repeat("\x01", 10), tt.code...))
			got, err := fn.Call(t.Context(), nil)
			if tt.reason == "" {
				if string(got) != tt.want || err != nil {
					t.Fatalf("got %s, %v, want %s", got, err, tt.want)
				}
				return
			}
			var failed *taskpacks.Error
			if !errors.As(err, &failed) || failed.Message != tt.want || failed.Reason != tt.reason || taskpacks.IsPermanent(err) != tt.permanent {
				t.Errorf("got %s, %#v, permanent %v\nwant %s, permanent %v: %s", got, failed, taskpacks.IsPermanent(err), tt.reason, tt.permanent, tt.want)
			}
		})
	}
}

// TestStop stops modules that would run for ever, after each has reported that it is running.
func TestStop(t *testing.T) {
	asleep := slices.Concat(make([]byte, 24), []byte("\xff\xff\xff\xff\xff\xff\xff\x00"), make([]byte, 16)) // a subscription of a clock
	modules := map[string][]byte{
		"busy":  tiny(1, "", write(2, data, 1), loop()),
		"sleep": tiny(1, string(asleep), write(2, data, 1), exitWith(callOf("poll_oneoff", data, data+100, 1, result))),
	}
	h := newHost(t, Config{})
	p, err := openPack(t, h, "", modules)
	if err != nil {
		t.Fatal(err)
	}
	for _, fn := range p.Funcs {
		ctx, cancel := context.WithCancel(t.Context())
		ctx = taskpacks.WithCall(ctx, taskpacks.Call{Log: writerFunc(func([]byte) { cancel() })})
		if _, err := fn.Call(ctx, nil); !errors.Is(err, context.Canceled) {
			t.Errorf("%s: got %v, want %v", fn.Name, err, context.Canceled)
		}
		if _, err := fn.Call(ctx, nil); !errors.Is(err, context.Canceled) {
			t.Errorf("%s, begun too late: got %v, want %v", fn.Name, err, context.Canceled)
		}
	}
	var closing sync.WaitGroup
	for _, fn := range p.Funcs {
		ctx := taskpacks.WithCall(t.Context(), taskpacks.Call{Log: writerFunc(func([]byte) { closing.Go(func() { h.Close() }) })})
		if _, err := fn.Call(ctx, nil); !errors.Is(err, taskpacks.ErrClosed) {
			t.Errorf("%s, when the host is closed: got %v, want %v", fn.Name, err, taskpacks.ErrClosed)
		}
	}
	closing.Wait()
}

type writerFunc func(p []byte)

func (f writerFunc) Write(p []byte) (int, error) {
	f(p)
	return len(p), nil
}

// TestInside tries to leave the folder of a call. The exit status is WASI's error number.
func TestInside(t *testing.T) {
	const creat, rights = 1, 1 << 6 // O_CREAT, and the right to write
	const noent, io, perm, badf = "44", "29", "63", "8"
	open := func(path string, oflags int) []byte {
		return callOf("path_open", 3, 1, data, len(path), oflags, rights, rights, 0, result)
	}
	const up = "../../../../../../../../etc/passwd"
	tests := []struct {
		name string
		text string
		code []byte
		want string
	}{
		{"up", up, exitWith(open(up, 0)), perm},
		{"up and down", "a/../../../etc/passwd", exitWith(open("a/../../../etc/passwd", 0)), perm},
		{"root", "/etc/passwd", exitWith(open("/etc/passwd", 0)), perm},
		{"absent", "etc/passwd", exitWith(open("etc/passwd", 0)), noent},
		{"link", up + "to", exitWith(callOf("path_symlink", data, len(up), 3, data+len(up), 2)), perm},
		{"socket", "", exitWith(callOf("sock_accept", 3, 0, result)), badf},
		{"file", "f", slices.Concat(open("f", creat), []byte{opDrop}, exit(9)), "9"},
		{"file of another call", "f", exitWith(open("f", 0)), noent},
		{"folder", "f", slices.Concat(callOf("path_create_directory", 3, data, 1), []byte{opDrop}, exit(9)), "9"},
		{"folder of another call", "f", exitWith(open("f", 0)), noent},
		{"too many files", "f", slices.Concat([]byte{opLoop, 0x40}, open("f", creat), []byte{opEqualZero, opBranchIf, 0, opEnd},
			exitWith(open("f", creat))), io},
	}
	h := newHost(t, Config{})
	for _, tt := range tests {
		_, err := openTiny(t, h, "", tiny(1, tt.text, tt.code)).Call(t.Context(), nil)
		if want := "do exited with status " + tt.want; err == nil || err.Error() != want {
			t.Errorf("%s: got %v, want %s", tt.name, err, want)
		}
	}
}

func TestEnvironment(t *testing.T) {
	h := newHost(t, Config{})
	h.SetEnv([]string{"EXTRA=of the node", "TZ=UTC"})
	ctx := taskpacks.WithCall(t.Context(), taskpacks.Call{ID: "id", Attempt: 2, Node: "n1", Env: []string{"EXTRA=a=b"}})
	for name, want := range map[string]string{
		"args_get":    "do.wasm\x00do\x00",
		"environ_get": "PYTASKS_TASK_ID=id\x00PYTASKS_ATTEMPT=2\x00PYTASKS_NODE=n1\x00TMPDIR=/\x00EXTRA=a=b\x00TZ=UTC\x00",
	} {
		module := tiny(1, "", callOf(name, result, data), []byte{opDrop}, write(1, data, len(want)+1))
		f := openTiny(t, h, `{"output": "text"}`, module)
		if !f.Offline {
			t.Error("the node would give the module a token for the cluster")
		}
		got, err := f.Call(ctx, nil)
		var text string
		if err == nil {
			err = json.Unmarshal(got, &text)
		}
		if text != want+"\x00" || err != nil {
			t.Errorf("%s: got %q, %v, want %q", name, text, err, want+"\x00")
		}
	}
}

// TestArgs checks what a module reads, and that simultaneous calls do not affect each other.
func TestArgs(t *testing.T) {
	module := tiny(2, "", store(iovec, data), store(iovec+4, pageSize), callOf("fd_read", 0, iovec, 1, iovec+4), []byte{opDrop},
		callOf("fd_write", 1, iovec, 1, result), []byte{opDrop})
	fn := openTiny(t, newHost(t, Config{}), `{"params": [{"name": "x", "type": "int"}, {"name": "y", "type": "float", "default": 1.50}]}`, module)
	var wg sync.WaitGroup
	for _, x := range []string{"1", "123456789012345678901234567890", "-0"} {
		wg.Go(func() {
			for range 20 {
				got, err := fn.Call(t.Context(), json.RawMessage(`{"x": `+x+`}`))
				if want := `{"x": ` + x + `,"y":1.50}`; string(got) != want || err != nil {
					t.Errorf("got %s, %v, want %s", got, err, want)
				}
			}
		})
	}
	wg.Wait()
	if _, err := fn.Call(t.Context(), json.RawMessage(`{"x": "1"}`)); !taskpacks.IsPermanent(err) {
		t.Errorf("args that do not fit: got %v, want a permanent error", err)
	}
}

// TestStderrEnd checks that stderr keeps the end of the output, without a partial character at its
// start.
func TestStderrEnd(t *testing.T) {
	var log bytes.Buffer
	e := &stderr{log: &log}
	for range 3000 {
		e.Write([]byte("ü "))
	}
	e.Write([]byte("the end\n\n"))
	text := e.end()
	if len(text) > keepStderr || !strings.HasPrefix(text, " ü") && !strings.HasPrefix(text, "ü") || !strings.HasSuffix(text, "end\n\n") {
		t.Errorf("got %d bytes that begin with %.10q", len(text), text)
	}
	if log.Len() != 9009 {
		t.Errorf("the log has %d bytes, want 9009", log.Len())
	}
}
