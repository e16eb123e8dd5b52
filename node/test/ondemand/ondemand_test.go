package ondemand

import (
	"fmt"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"

	"pytasks/node/test/harness"
)

func TestMain(m *testing.M) { harness.Main(m) }

// A machine of "local" stays in the foreground, and holds one of two locks while it runs. Like ssh, it gets its options
// from the standard input. The other pools never deliver.
const pools = `fleets:
  - name: local
    command: |
      echo $$ >> DIR/pids
      env > DIR/env
      for slot in 1 2; do
        exec 9> DIR/slot$slot
        flock -n 9 && exec env -i TMPDIR=DIR /bin/sh -c 'eval "$(cat)"; exec PROGRAM start --http 127.0.0.1:0'
      done
      echo "$PYTASKS_NAME" >> DIR/exceeded
    max: 2
    cpus: 1
    labels: [pool=local]
    idle-exit: 3s
  - name: broken
    command: date +%s >> DIR/broken; echo "no account for $PYTASKS_JOIN" >&2; exit 7
    max: 1
    cpus: 1
    labels: [pool=broken]
  - name: cancelled
    command: [echo, job 12]
    cancel: echo "$PYTASKS_NAME" >> DIR/cancelled
    start-timeout: 2s
    max: 1
    cpus: 1
    labels: [pool=cancelled]
  - name: stuck
    command: echo "$PYTASKS_NAME" >> DIR/stuck
    start-timeout: 1s
    max: 1
    cpus: 1
    labels: [pool=stuck]
`

func TestPools(t *testing.T) {
	harness.SkipIfShort(t)
	dir := t.TempDir()
	read := func(name string) string {
		text, _ := os.ReadFile(filepath.Join(dir, name))
		return string(text)
	}
	t.Cleanup(func() { // after a failure, the machines may still run
		for pid := range strings.FieldsSeq(read("pids")) {
			env, _ := os.ReadFile("/proc/" + pid + "/environ")
			if n, _ := strconv.Atoi(pid); strings.Contains(string(env), "TMPDIR="+dir) {
				_ = syscall.Kill(n, syscall.SIGKILL)
			}
		}
	})
	file := filepath.Join(dir, "node.yaml")
	text := strings.NewReplacer("TMPDIR", "TMPDIR", "DIR", dir, "PROGRAM", harness.Program(t)).Replace(pools)
	if err := os.WriteFile(file, []byte(text), 0o600); err != nil {
		t.Fatal(err)
	}
	ps := harness.StartCluster(t, 3, "--config", file)
	// await waits until the output of a command has some texts. One that begins with ! must be absent.
	await := func(command string, texts ...string) {
		t.Helper()
		harness.Eventually(t, time.Minute, command, func() error {
			out, err := ps.Running()[0].TryCLI(append(strings.Fields(command), "--addr", ps.Running()[0].URL)...)
			for _, text := range texts {
				text, absent := strings.CutPrefix(text, "!")
				if strings.Contains(strings.Join(strings.Fields(out), " "), text) == absent || absent && err != nil {
					return fmt.Errorf("got %s, want %q", out, texts)
				}
			}
			return nil
		})
	}
	submit := func(pool string, n int) []string {
		return ps.SubmitAll(harness.Repeat(harness.SleepTask(time.Second, `"where":{"pool":"`+pool+`"}`), n), 1)
	}
	ids := submit("local", 8)
	submit("broken", 2)
	submit("cancelled", 2)
	submit("stuck", 2)

	ps[0].WaitStarted(ids[1]) // it starts with the first one, or after it
	await("cluster status", "The fleet broken has failed", `exit status 7; its output ended with "no account for ***"`)
	killed := ps.Leader()
	killed.Kill()
	alive := ps.Running()
	for _, task := range alive.WaitAllSucceeded(ids) {
		if !strings.HasPrefix(task.Node, "local-") || task.Attempt != 1 {
			t.Errorf("got attempt %d on %s, want the first one on a machine of the pool", task.Attempt, task.Node)
		}
	}
	harness.Eventually(t, time.Minute, "the new leader tries again, and cancels", func() error {
		if len(strings.Fields(read("broken"))) < 2 || !strings.HasPrefix(read("cancelled"), "cancelled-") {
			return fmt.Errorf("got the tries %q and the cancelled %q", read("broken"), read("cancelled"))
		}
		return nil
	})
	var first, second int
	if _, _ = fmt.Sscan(read("broken"), &first, &second); second-first < 5 {
		t.Errorf("the command ran again after %d s, want a pause of 5 s", second-first)
	}

	killed.Flags = append(killed.Flags, "--pools", "[]")
	killed.Start()
	await("invite ls", "!local")
	ps = harness.Cluster{killed}
	stuck := strings.Fields(read("stuck"))
	await("cluster status", "other fleets", "no node joined within 2s", "job 12",
		"late machines, with the invitations "+strings.TrimPrefix(stuck[0], "stuck-"))
	if len(stuck) != 1 || len(strings.Fields(read("pids"))) < 2 {
		t.Errorf("got the late machines %q and the processes %q, want one and at least two", stuck, read("pids"))
	}
	if got := read("exceeded"); got != "" {
		t.Errorf("these machines started while two others ran: %s", got)
	}
	if env := read("env"); strings.Contains(env, harness.DefaultSecret().Text()) || !strings.Contains(env, "PYTASKS_CPUS=1\n") {
		t.Error("the command's environment has the cluster's secret, or lacks the size of the machine")
	}
}
