package command

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"pytasks/taskpacks"
	"pytasks/taskpacks/process"
	"pytasks/taskpacks/sandbox"
)

// resumed is a task that keeps its checkpoint between attempts. They run in the sandbox.
type resumed struct {
	taskpacks.Call
	t     *testing.T
	host  *process.Host
	dir   string // of the host
	files memoryFiles
}

func newResumed(t *testing.T) *resumed {
	r := &resumed{t: t, dir: t.TempDir()}
	box, err := sandbox.Open(sandbox.Config{})
	if err == nil {
		r.host, err = process.New(process.Config{
			Dir: r.dir, Sandbox: box, Soft: time.Minute, Logger: slog.New(slog.DiscardHandler),
		})
	}
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { r.host.Close() })
	r.Files, r.Save = &r.files, func(state []byte) error { r.Saved = state; return nil }
	return r
}

// check runs a script as the next attempt, and looks for want in its result or error.
func (r *resumed) check(ctx context.Context, output, script, want string) {
	r.t.Helper()
	m := manifest(r.t, fmt.Sprintf(`{"t": {"argv": ["sh", "-c", %q], "output": %q}}`,
		"C=$PYTASKS_CHECKPOINT; S=$PYTASKS_SAVE; "+script, output))
	pack, err := Open(r.t.TempDir(), m, r.host)
	if err != nil {
		r.t.Fatal(err)
	}
	result, err := pack.Funcs[0].Call(taskpacks.WithCall(ctx, r.Call), []byte("{}"))
	if got := fmt.Sprint(r.files.show(result), " ", err); !strings.Contains(got, want) {
		r.t.Errorf("%s: got %.300s, want %.300s", script, got, want)
	}
}

func TestCheckpoint(t *testing.T) {
	r, long := newResumed(t), strings.Repeat("y\n", 20_000)
	for _, test := range []struct{ output, first, second, want string }{
		{"text", `echo a >$C/f`, `ls $C`, `""`},
		{"text", `echo a >$C/f; echo 1; $S; echo half >$C/f; echo 2`, `cat $C/f; echo b >>$C/f`, `"1\na\n"`},
		{"text", `: >$C/old; $S; mkdir $C.new; : >$C.new/new; rm -r $C; mv $C.new $C; $S`, `ls $C`, `"new\n"`},
		{"text", `cd $C; mkdir d; echo echo a >d/f; chmod +x d/f; ln -s d/f l; touch $(seq 40); $S`,
			`$C/l; ls $C | grep -c .`, `"a\n42\n"`},
		{"text", `echo a; $S & $S & PATH= $S; wait`, `echo b`, `"a\nb\n"`},
		{"json", `echo '[1,'; $S`, `echo '2]'`, "[1,\n2]"},
		{"file", `yes | head -20000; $S; echo a; $S; echo lost`, `$S; echo b`, fmt.Sprintf("%q", long+"a\nb\n")},
		{"files", `echo 1 >a; $S; echo 2 >lost`, `echo 3 >b`, `{"a":a:"1\n","b":b:"3\n"}`},
	} {
		r.Saved = nil
		r.check(t.Context(), test.output, "set -e; "+test.first+"; exit 9", "status 9")
		r.check(t.Context(), test.output, test.second, test.want)
	}
	if left, _ := filepath.Glob(r.dir + "/run-*"); left != nil {
		t.Errorf("the folders %q are left", left)
	}
}

// changingFiles calls change before it stores a file.
type changingFiles struct {
	taskpacks.Files
	change func()
}

func (c changingFiles) Save(r io.Reader, name, typ string) (taskpacks.File, error) {
	c.change()
	return c.Files.Save(r, name, typ)
}

func TestCheckpointRefused(t *testing.T) {
	r, private := newResumed(t), t.TempDir()
	for script, want := range map[string]string{
		`ln -s ` + private + ` $C/l`:         `the link "l" is absolute or leads out`,
		`ln -s ../.. $C/l`:                   `the link "l" is absolute or leads out`,
		`rmdir $C; ln -s ` + private + ` $C`: "no longer a folder",
		`mkfifo $C/p`:                        `"p" is a socket, a named pipe or a device`,
		`head -c 200000 /dev/zero >$C/f`:     "f: too large",
	} {
		r.check(t.Context(), "text", script+"; $S", want)
	}

	ctx, stop := context.WithCancel(t.Context())
	r.Log = writerFunc(func([]byte) { stop() })
	r.check(ctx, "text", `trap '$S; exit' INT; echo >&2; while :; do sleep 0.1; done`, "")

	r.Files = changingFiles{r.Files, func() {
		paths, _ := filepath.Glob(r.dir + "/*/checkpoint/f")
		for _, path := range paths {
			os.WriteFile(path, []byte("longer"), 0o600)
		}
	}}
	r.check(t.Context(), "text", `echo a >$C/f; $S`, errChanged.Error())
	if r.Saved != nil {
		t.Errorf("got the checkpoint %s, want none", r.Saved)
	}
	r.Save = func([]byte) error { return errors.New("the disk is full") }
	r.check(t.Context(), "text", `$S`, "the checkpoint was not saved: the disk is full")
}

func TestMove(t *testing.T) {
	r, stopping := newResumed(t), make(chan struct{})
	r.check(t.Context(), "text", `$S; exit 75`, "status 75")
	r.Stopping, r.Log = stopping, writerFunc(func([]byte) { close(stopping) })
	r.check(t.Context(), "text", `[ -e $PYTASKS_STOPPING ] && exit 1; echo >&2
		until [ -e $PYTASKS_STOPPING ]; do sleep 0.01; done; exit 75`, taskpacks.ErrMove.Error())
	r.Saved = nil
	r.check(t.Context(), "text", `exit 75`, "status 75")
}

// TestShellResumes: a job that is interrupted twice reports the output and the changes of all attempts.
func TestShellResumes(t *testing.T) {
	r := newResumed(t)
	pack, err := Open("", &taskpacks.Manifest{Name: "exec", Kind: taskpacks.PackCommand, Calls: true}, r.host)
	if err != nil {
		t.Fatal(err)
	}
	var result json.RawMessage
	for _, command := range []Text{
		`echo 1; echo e >&2; rm gone; echo a >changed; mkdir d; : >d/new; : >tmp; $PYTASKS_SAVE; : >lost; echo lost`,
		`echo 2; rm tmp; $PYTASKS_SAVE`,
		`cat changed; echo *`,
	} {
		inputs := []Entry{{Path: "gone", Mode: 0o644}, {Path: "changed", Mode: 0o644}, {Path: "same", Mode: 0o644}}
		args, _ := json.Marshal(Job{Command: command, Dir: "x/y", Files: Tree{Entries: inputs}})
		if result, err = pack.Funcs[0].Call(taskpacks.WithCall(t.Context(), r.Call), args); err != nil {
			t.Fatal(err)
		}
	}
	var o Outcome
	if err := json.Unmarshal(result, &o); err != nil {
		t.Fatal(err)
	}
	got := []Text{o.Stdout.Text, o.Stderr.Text}
	for _, e := range o.Files.Entries {
		got = append(got, e.Path+":"+Text(e.Kind))
	}
	want := []Text{"1\n2\na\nchanged d same\n", "e\n", "changed:", "d:folder", "d/new:", "gone:deleted"}
	if !slices.Equal(got, want) {
		t.Errorf("got %q, want %q", got, want)
	}
}
