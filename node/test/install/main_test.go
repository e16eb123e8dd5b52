package install

import (
	"bytes"
	"context"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"pytasks/node/test/harness"
)

func TestMain(m *testing.M) { harness.Main(m) }

// patience is how long a test waits for a process to end.
const patience = time.Minute

// user has an empty folder outside the checkout, and a temporary folder of their own.
type user struct {
	t   *testing.T
	dir string
	tmp string
	env []string
}

func newUser(t *testing.T) *user {
	u := &user{t: t, dir: t.TempDir(), tmp: t.TempDir()}
	u.env = slices.DeleteFunc(os.Environ(), func(entry string) bool {
		return slices.ContainsFunc([]string{"PYTASKS_", "PYTHON", "PIP_", "VIRTUAL_ENV=", "XDG_RUNTIME_DIR="},
			func(prefix string) bool { return strings.HasPrefix(entry, prefix) })
	})
	// Tasks in a sandbox of root run as other users.
	for _, dir := range []string{filepath.Dir(u.dir), u.dir, u.tmp} {
		must(t, os.Chmod(dir, 0o755))
	}
	return u.with("TMPDIR="+u.tmp, "PIP_CONFIG_FILE="+os.DevNull, "PIP_DISABLE_PIP_VERSION_CHECK=1", "PIP_NO_CACHE_DIR=1")
}

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// with returns the user with more environment variables.
func (u *user) with(env ...string) *user {
	other := *u
	other.env = slices.Concat(u.env, env)
	return &other
}

func (u *user) path(name string) string { return filepath.Join(u.dir, name) }

func (u *user) write(name, text string) {
	u.t.Helper()
	must(u.t, os.MkdirAll(filepath.Dir(u.path(name)), 0o755))
	must(u.t, os.WriteFile(u.path(name), []byte(text), 0o755))
}

// copy puts files from testdata into the user's folder.
func (u *user) copy(names ...string) {
	u.t.Helper()
	for _, name := range names {
		text, err := os.ReadFile(filepath.Join("testdata", name))
		must(u.t, err)
		u.write(name, string(text))
	}
}

func (u *user) command(argv ...string) *exec.Cmd {
	ctx, cancel := context.WithTimeout(u.t.Context(), 10*time.Minute) // Go may have to build everything
	u.t.Cleanup(cancel)
	cmd := exec.CommandContext(ctx, argv[0], argv[1:]...)
	cmd.Dir, cmd.Env, cmd.WaitDelay = u.dir, u.env, patience
	return cmd
}

// try runs a command, and returns its output and its exit status.
func (u *user) try(argv ...string) (stdout, stderr string, status int) {
	u.t.Helper()
	var out, errs bytes.Buffer
	cmd := u.command(argv...)
	cmd.Stdout, cmd.Stderr = &out, &errs
	if err := cmd.Run(); cmd.ProcessState == nil {
		u.t.Fatal(err)
	}
	return out.String(), errs.String(), cmd.ProcessState.ExitCode()
}

// run runs a command that must succeed, and returns its standard output.
func (u *user) run(argv ...string) string {
	u.t.Helper()
	stdout, stderr, status := u.try(argv...)
	if status != 0 {
		u.t.Fatalf("%q: status %d\n%s%s", argv, status, stdout, stderr)
	}
	return stdout
}

// want checks the output of a command that must succeed.
func (u *user) want(want string, argv ...string) {
	u.t.Helper()
	if got := u.run(argv...); got != want {
		u.t.Errorf("%q printed %q, want %q", argv, got, want)
	}
}

// fails runs a command that must fail, and returns all of its output.
func (u *user) fails(argv ...string) string {
	u.t.Helper()
	stdout, stderr, status := u.try(argv...)
	if status == 0 {
		u.t.Fatalf("%q succeeded, want an error\n%s%s", argv, stdout, stderr)
	}
	return stdout + stderr
}

// leftovers returns an error if the user's temporary folder has files, or a process has it as its TMPDIR or HOME.
func (u *user) leftovers() error {
	if files, _ := os.ReadDir(u.tmp); len(files) > 0 {
		return fmt.Errorf("%s is left in the temporary folder", files[0].Name())
	}
	processes, _ := filepath.Glob("/proc/[0-9]*")
	for _, process := range processes {
		env, _ := os.ReadFile(process + "/environ")
		argv, _ := os.ReadFile(process + "/cmdline")
		if bytes.Contains(append(env, argv...), []byte(u.tmp)) {
			return fmt.Errorf("the process %q is left", argv)
		}
	}
	return nil
}
