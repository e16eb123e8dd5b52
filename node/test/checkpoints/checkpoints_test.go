package checkpoints

import (
	"bytes"
	"context"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"pytasks/node/test/harness"
)

func TestMain(m *testing.M) { harness.Main(m) }

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// start runs a program in a copy of testdata. wait returns its standard output.
func start(t *testing.T, env []string, argv ...string) (dir string, wait func() string) {
	ctx, cancel := context.WithTimeout(t.Context(), 5*time.Minute)
	var stdout, stderr bytes.Buffer
	cmd := exec.CommandContext(ctx, argv[0], argv[1:]...)
	cmd.Dir, cmd.Env, cmd.Stdout, cmd.Stderr = t.TempDir(), append(os.Environ(), env...), &stdout, &stderr
	t.Cleanup(func() {
		cancel()
		cmd.Wait()
		t.Logf("%s: %s", argv[0], &stderr)
	})
	must(t, os.CopyFS(cmd.Dir, os.DirFS("testdata")))
	must(t, cmd.Start())
	return cmd.Dir, func() string {
		must(t, cmd.Wait())
		return stdout.String()
	}
}

// TestInterruptions: a Python script and a command go through three kills, a drain and a rolling restart. Each
// time, they continue on another node, and repeat only the step that was not saved. They may have only one attempt.
func TestInterruptions(t *testing.T) {
	harness.NeedPython(t)
	shared := t.TempDir()
	must(t, os.Chmod(shared, 0o777))
	for _, name := range []string{"python", "command"} { // each attempt may have another user
		must(t, os.WriteFile(filepath.Join(shared, name), nil, 0o600))
		must(t, os.Chmod(filepath.Join(shared, name), 0o666))
	}
	// No drain ends in time unless the tasks move by themselves.
	ps := harness.StartCluster(t, 3, "--cpus", "2", "--task-write", shared, "--drain-timeout", "1h")
	t.Setenv("PYTASKS_TOKEN", ps[0].Login("admin", ps.AdminPassword()))
	addrs := ps[0].URL + "," + ps[1].URL + "," + ps[2].URL
	node := func(args ...string) {
		harness.Eventually(t, time.Minute, "node "+args[0], func() error {
			_, err := ps[0].TryCLI(slices.Concat([]string{"node"}, args, []string{"--addr", addrs})...)
			return err
		})
	}
	kill := func(p *harness.Process) { p.Kill(); p.Start() }
	drain := func(p *harness.Process) { node("drain", p.Name); node("resume", p.Name) }
	restart := func(p *harness.Process) { p.Stop(); p.Start() }
	interruptions := []func(*harness.Process){kill, kill, kill, drain, restart, restart, restart}
	if harness.Quick() {
		interruptions = interruptions[2:4]
	}
	steps := len(interruptions) + 1

	node("label", "n1", "here=yes")
	env := []string{"PYTASKS_ADDR=" + addrs, "PYTHONPATH=" + filepath.Join(harness.Repository(t), "taskpacks/python/client")}
	_, python := start(t, env, "python3", "-B", "steps.py", shared, strconv.Itoa(steps))
	dir, command := start(t, nil, ps[0].Program, "exec", "--addr", addrs, "--once", "--where", "here=yes",
		"--shared", shared, fmt.Sprint("sh steps.sh ", shared, " ", steps))

	begun := ""
	awaitStep := func(step int, p *harness.Process) {
		t.Helper()
		begun += fmt.Sprintf("%d@%s ", step, p.Name)
		for _, name := range []string{"python", "command"} {
			harness.Eventually(t, time.Minute, name+" begins its next step", func() error {
				if got, _ := os.ReadFile(filepath.Join(shared, name)); string(got) != begun {
					return fmt.Errorf("it has begun %q, want %q", got, begun)
				}
				return nil
			})
		}
	}
	finishStep := func(step int) { must(t, os.WriteFile(filepath.Join(shared, strconv.Itoa(step)), nil, 0o644)) }
	awaitStep(0, ps[0])
	for i, interrupt := range interruptions {
		from, to := ps[i%3], ps[(i+1)%3]
		finishStep(i)
		awaitStep(i+1, from)
		node("label", from.Name, "here-")
		node("label", to.Name, "here=yes")
		interrupt(from)
		awaitStep(i+1, to)
		from.WaitReady()
	}
	finishStep(steps - 1)

	harness.CheckContains(t, python(), "as a local call", "so they have no checkpoints: use @task")
	var output, notes string
	for step := range steps {
		output, notes = output+strings.Repeat(fmt.Sprintln(step), 1000), notes+fmt.Sprintln(step)
	}
	if got := command(); got != output {
		t.Errorf("the command printed %d bytes, want %d, with each step once", len(got), len(output))
	}
	if got, err := os.ReadFile(filepath.Join(dir, "notes")); string(got) != notes {
		t.Errorf("the command's file has %q, %v, want %q", got, err, notes)
	}
}
