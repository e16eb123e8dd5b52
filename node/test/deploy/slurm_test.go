package deploy

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
	"time"

	"pytasks/node/test/harness"
)

// slurmConfig describes one machine that claims to have room for two jobs of the manual. Slurm listens on all
// addresses, and needs no passwords here, so it must run in a network namespace.
const slurmConfig = `ClusterName=test
SlurmctldHost=localhost(127.0.0.1)
AuthType=auth/none
CredType=cred/none
StateSaveLocation=DIR/state
SlurmdSpoolDir=DIR/spool
SlurmctldPidFile=DIR/slurmctld.pid
SlurmdPidFile=DIR/slurmd.pid
SlurmctldLogFile=DIR/slurmctld.out
SlurmdLogFile=DIR/slurmd.out
ProctrackType=proctrack/linuxproc
MailProg=/bin/true
SelectType=select/cons_tres
SelectTypeParameters=CR_CPU_Memory
SchedulerParameters=batch_sched_delay=0,sched_interval=1
SlurmdParameters=config_overrides
NodeName=localhost NodeAddr=127.0.0.1 CPUs=16 RealMemory=32768
PartitionName=all Nodes=localhost Default=YES State=UP
`

// insideNamespaces reports whether this test has its own network and process ids. If not, it runs the test again
// with them. All processes in there end with the test.
func insideNamespaces(t *testing.T) bool {
	t.Helper()
	if os.Getenv("TEST_IN_NAMESPACES") != "" {
		return true
	}
	flags := []string{"--net", "--uts", "--pid", "--mount-proc", "--kill-child"}
	if out, err := exec.Command("unshare", append(flags, "true")...).CombinedOutput(); err != nil {
		t.Skipf("cannot create namespaces here: %s", out)
	}
	// Slurm resolves no names on a machine that has only 127.0.0.1. The shell stays to collect ended processes.
	const setup = `hostname localhost && ip link set lo up && ip address add 192.0.2.1/32 dev lo && "$@"; exit $?`
	cmd := exec.Command("unshare", append(flags, "sh", "-c", setup, "sh",
		os.Args[0], "-test.run=^"+t.Name()+"$", "-test.timeout=2m")...)
	cmd.Env = append(os.Environ(), "TEST_IN_NAMESPACES=1", "PREBUILT_PYTASKS="+harness.Program(t))
	if out, err := cmd.CombinedOutput(); err != nil {
		t.Errorf("%v\n%s", err, out)
	}
	return false
}

// startSlurm starts Slurm with its files in dir, and returns a function that runs a shell command there.
func startSlurm(t *testing.T, dir string) (run func(command string) string) {
	t.Helper()
	conf := filepath.Join(dir, "slurm.conf")
	if err := os.WriteFile(conf, []byte(strings.ReplaceAll(slurmConfig, "DIR", dir)), 0o600); err != nil {
		t.Fatal(err)
	}
	run = func(command string) string {
		t.Helper()
		cmd := exec.Command("bash", "-ec", command)
		cmd.Dir = dir
		cmd.Env = append(os.Environ(), "SLURM_CONF="+conf, "PYTASKS="+harness.Program(t), "SLURM_TMPDIR="+dir+"/scratch")
		out, err := cmd.CombinedOutput()
		if err != nil {
			t.Fatalf("%s: %v\n%s", command, err, out)
		}
		return strings.TrimSpace(string(out))
	}
	t.Cleanup(func() {
		if t.Failed() {
			t.Log(run("tail -n 15 *.out"))
		}
		run("scontrol shutdown; timeout 10 tail -s 0.1 --pid $(cat slurmctld.pid) -f /dev/null || true")
	})
	run("mkdir state spool scratch; /usr/sbin/slurmctld; /usr/sbin/slurmd")
	return run
}

// TestSlurm runs the commands of the manual with a real Slurm.
func TestSlurm(t *testing.T) {
	harness.SkipIfShort(t)
	if _, err := os.Stat("/usr/sbin/slurmd"); err != nil {
		t.Skip("Slurm is not installed")
	}
	if !insideNamespaces(t) {
		return
	}
	dir := t.TempDir()
	run := startSlurm(t, dir)
	run(fmt.Sprintf("ln -s %q/deploy .; cp %q cluster.secret",
		harness.Repository(t), harness.WriteSecretFile(t, harness.DefaultSecret())))
	head := harness.NewProcess(t, "head", "--cpus", "1", "--gossip", "192.0.2.1:7946", "--cluster", "192.0.2.1:7947")
	head.Start()
	head.WaitReady()
	head.CLI("pack", "install", harness.WriteFolder(t, "slow", "main.py",
		"import time\nfrom pytasks import task\n\n@task\ndef work():\n    print('began', flush=True)\n    time.sleep(3600)\n"))

	t.Setenv("PYTASKS_DRAIN_TIMEOUT", "2s")
	commands := commandsOf(t, deployPage, "Slurm")
	run(commands[0])
	const work = `{"type":"slow.main.work","args":{},"cpu":8,"retry":{"max_attempts":1}}`
	ids := []string{head.Submit(work), head.Submit(work)}
	for _, id := range ids {
		harness.Eventually(t, 30*time.Second, "the task's code runs", func() error {
			if log, _ := head.TryCLI("task", "logs", id); !strings.Contains(log, "began") {
				return fmt.Errorf("its log is %q", log)
			}
			return nil
		})
		if m := head.Member(head.WaitStarted(id).Node); m.Role != "light" || !strings.HasPrefix(m.Address, "192.0.2.1:") {
			t.Errorf("got the node %+v, want a light one in the network of --join", m)
		}
	}
	want := regexp.MustCompile(`--cpus 8 --gpus 0 --memory 16128MiB --time-limit 143\d\ds`)
	if got := run("head -qn 1 slurm-*.out"); len(want.FindAllString(got, -1)) != 2 {
		t.Errorf("the jobs printed %q, want twice %s", got, want)
	}
	run("ls scratch/*/*/node.json")

	run("scancel --me --state=pending; scancel --batch --signal=TERM 1_1")
	run("until grep -q 'node stopped' slurm-1_1.out; do sleep 0.1; done")
	run(commands[1])
	// This job needs the whole machine, so the others have ended. sbatch returns its exit status. It has the
	// variables of a job that has submitted it.
	run("SLURM_MEM_PER_NODE=600 SLURM_ARRAY_JOB_ID=1 SLURM_ARRAY_TASK_ID=2 " +
		"sbatch --wait -c 16 --mem-per-cpu 64M -o idle.out deploy/slurm.sh --join 192.0.2.1:7946 " +
		"--secret-file cluster.secret --cpus 1 --idle-exit 2s")
	harness.CheckContains(t, run("cat idle.out"), "--memory 768MiB\n", "node registered", "this node has no tasks")
	for _, id := range ids {
		if task, err := head.Task(id); err != nil || task.Status != "PENDING" {
			t.Errorf("after scancel, got %+v and %v, want the task back in the queue", task, err)
		}
	}
	if left := run("find scratch -name node.json"); left != "" {
		t.Errorf("the jobs have left %s", left)
	}
}
