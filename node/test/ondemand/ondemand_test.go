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

	"pytasks/httpapi/wire"
	"pytasks/node/test/harness"
)

func TestMain(m *testing.M) { harness.Main(m) }

// A machine of "local" stays in the foreground, and holds one of two locks while it runs. Like ssh, it gets its options
// from the standard input. The other pools never deliver.
const pools = `pools:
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
    command: echo "no account for $PYTASKS_JOIN" >&2; exit 7
    max: 5
    cpus: 1
    labels: [pool=broken]
  - name: cancelled
    command: [echo, job 12]
    cancel: echo "$PYTASKS_NAME $PYTASKS_JOB" >> DIR/cancelled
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
	await := func(pool, what string, is func(wire.Pool) bool) (found wire.Pool) {
		t.Helper()
		harness.Eventually(t, time.Minute, what, func() error {
			var list wire.PoolList
			if err := ps.Running()[0].GetJSON("/pools", &list); err != nil {
				return err
			}
			for _, found = range list.Pools {
				if len(found.Orders) > found.Max {
					t.Fatalf("got %+v, which is above its maximum", found)
				}
				if found.Name == pool && is(found) {
					return nil
				}
			}
			return fmt.Errorf("got %s", ps.Running()[0].CLI("pool", "ls"))
		})
		return found
	}
	submit := func(pool string, n int) []string {
		return ps.SubmitAll(harness.Repeat(harness.SleepTask(time.Second, `"where":{"pool":"`+pool+`"}`), n), 1)
	}
	ids, doomed := submit("local", 8), submit("broken", 2)
	submit("cancelled", 2)
	submit("stuck", 2)

	await("local", "two machines run", func(p wire.Pool) bool { return p.Count("running") == 2 })
	first := await("broken", "the command fails", func(p wire.Pool) bool { return p.Failure != nil && len(p.Orders) == 0 })
	if f := first.Failure; f.Reason != "the command failed: exit status 7" || f.Output != "no account for ***" {
		t.Errorf("got the failure %+v, want the status, and the output without the invitation", f)
	}
	killed := ps.Leader()
	killed.Kill()
	alive := ps.Running()
	for _, task := range alive.WaitAllSucceeded(ids) {
		if !strings.HasPrefix(task.Node, "local-") || task.Attempt != 1 {
			t.Errorf("got attempt %d on %s, want the first one on a machine of the pool", task.Attempt, task.Node)
		}
	}
	await("broken", "the new leader doubles the pause", func(p wire.Pool) bool {
		return p.Failure != nil && p.Failure.RetryAt.Sub(p.Failure.At) >= 10*time.Second
	})
	harness.CheckContains(t, alive[0].CLI("task", "explain", doomed[0]), "the pool broken has failed")
	harness.CheckContains(t, alive[0].CLI("pool", "ls"), "exit status 7\n    no account for ***", "late")
	await("cancelled", "the job is cancelled", func(wire.Pool) bool { return strings.Contains(read("cancelled"), " job 12\n") })

	killed.Flags = append(killed.Flags, "--pools", "[]")
	killed.Start()
	await("local", "the pool is empty", func(p wire.Pool) bool { return len(p.Orders) == 0 })
	stuck := await("stuck", "the job is late", func(p wire.Pool) bool { return p.Count("late") == 1 }).Orders[0]
	harness.Eventually(t, time.Minute, "the status has all warnings", func() error {
		status, _ := alive[0].TryCLI("cluster", "status")
		for _, want := range []string{"other pools", "exit status 7", "no account for", "invite rm " + stuck.Invitation} {
			if !strings.Contains(strings.Join(strings.Fields(status), " "), want) {
				return fmt.Errorf("got %s, want %q", status, want)
			}
		}
		return nil
	})
	if got := read("stuck"); got != stuck.Name+"\n" {
		t.Errorf("a pool of one machine has ordered %q, want only the late one", got)
	}
	if got := read("exceeded"); got != "" {
		t.Errorf("these machines started while two others ran: %s", got)
	}
	if env := read("env"); strings.Contains(env, harness.DefaultSecret().Text()) || !strings.Contains(env, "PYTASKS_CPUS=1\n") {
		t.Error("the command's environment has the cluster's secret, or lacks the size of the machine")
	}
}
