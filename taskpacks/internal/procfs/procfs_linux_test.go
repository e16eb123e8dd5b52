package procfs

import (
	"os/exec"
	"slices"
	"strings"
	"testing"
)

func start(t *testing.T, env []string, argv ...string) *exec.Cmd {
	t.Helper()
	cmd := exec.Command(argv[0], argv[1:]...)
	cmd.Env = env
	if err := cmd.Start(); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		cmd.Process.Kill()
		cmd.Wait()
	})
	return cmd
}

// TestEnvironDuringExec reads the environment of a shell that replaces itself over and over.
func TestEnvironDuringExec(t *testing.T) {
	const again = `exec /bin/sh -c "$0" "$0"`
	long := "LONG=" + strings.Repeat("x", 40<<10)
	pid := start(t, []string{long, "NAME=value"}, "/bin/sh", "-c", again, again).Process.Pid
	for i := range 1000 {
		if got := Environ(pid); !slices.Contains(got, long) || !slices.Contains(got, "NAME=value") {
			t.Fatalf("read %d: got %.20q, want LONG and NAME in it", i, got)
		}
	}
}

func TestWithoutEnviron(t *testing.T) {
	pid := start(t, []string{}, "sleep", "3600").Process.Pid
	if got := Environ(pid); got != nil || hasEnviron(pid) {
		t.Errorf("empty environment: got %q and hasEnviron %t, want neither", got, hasEnviron(pid))
	}
	ended := start(t, []string{"NAME=value"}, "true")
	ended.Wait()
	if got := Environ(ended.Process.Pid); got != nil {
		t.Errorf("ended process: got %q, want nothing", got)
	}
}
