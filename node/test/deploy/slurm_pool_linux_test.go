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

	"pytasks/node/client"
	"pytasks/node/test/harness"
	"pytasks/node/test/lan"
	"pytasks/node/test/lan/sshd"
	"pytasks/node/test/ports"
)

// poolOfManual returns a file of the manual's page about pools.
func poolOfManual(t *testing.T, name string) string {
	t.Helper()
	_, text, ok := strings.Cut(readPage(t, "docs/operate/fleets.md"), "`"+name+"`:\n\n```yaml\n")
	if text, _, _ = strings.Cut(text, "```"); !ok {
		t.Fatalf("the page has no file %s", name)
	}
	return text
}

// startWithSlurm starts a real Slurm with room for three jobs, and three voters with some pools. All are on different
// hosts, and the voters and the jobs run as nobody. shell runs a script on Slurm's host, in the folder with the program.
func startWithSlurm(t *testing.T, pools string) (ps harness.Cluster, shell func(script string) string) {
	harness.LeaveToTestAll(t)
	if _, err := os.Stat("/usr/sbin/slurmd"); err != nil {
		t.Skip("Slurm is not installed")
	}
	dir, err := os.MkdirTemp("", "slurm-pool-") // t.TempDir is closed to other users
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = os.RemoveAll(dir) })
	network := lan.New(t)
	slurm := network.Add("slurm")
	for name, text := range map[string]string{
		"slurm.conf": strings.NewReplacer("DIR", dir, "localhost", "slurm", "127.0.0.1", slurm.IP,
			"CPUs=16 RealMemory=32768", "CPUs=24 RealMemory=65536").Replace(slurmConfig),
		"node.yaml": pools,
	} {
		if err := os.WriteFile(filepath.Join(dir, name), []byte(text), 0o644); err != nil {
			t.Fatal(err)
		}
	}
	shell = func(script string) string {
		return strings.TrimSpace(slurm.Shell("cd " + dir + "; export SLURM_CONF=$PWD/slurm.conf; " + script))
	}
	shell(fmt.Sprintf("chmod 755 .; cp %q pytasks; chmod a+rx pytasks; mkdir state spool; install -d -o nobody -m 700 home home/tmp; "+
		"/usr/sbin/slurmctld; /usr/sbin/slurmd", harness.Program(t)))
	t.Cleanup(func() {
		if t.Failed() {
			t.Log(shell("tail -n 12 *.out home/*.out home/*/*.out || true"))
		}
	})

	for _, name := range []string{"a", "b", "c"} {
		host, p := network.Add(name), harness.NewProcess(t, name)
		host.Expose(strings.TrimPrefix(p.URL, "http://"))
		p.GossipAddr, p.ClusterAddr = host.IP+":7946", host.IP+":7947"
		p.Program, p.Flags = "setpriv", []string{
			"--reuid=nobody", "--regid=nogroup", "--clear-groups", dir + "/pytasks", "start", "--name", name,
			"--data-dir", dir + "/home/" + name, "--http", strings.TrimPrefix(p.URL, "http://"), "--gossip", p.GossipAddr,
			"--cluster", p.ClusterAddr, "--anonymous", "read", "--cpus", "1", "--config", dir + "/node.yaml",
		}
		p.Env = append(p.Env, "SLURM_CONF="+dir+"/slurm.conf", "PATH="+dir+":/usr/bin:/bin", "HOME="+dir+"/home",
			"TMPDIR="+dir+"/home/tmp")
		p.Prepare = func(cmd *exec.Cmd) {
			cmd.Dir = dir + "/home"
			host.Enter(cmd)
		}
		ps = append(ps, p)
	}
	for _, p := range ps {
		p.Run(append(p.Flags, append(ps.JoinFlags(), "--bootstrap-expect", "3")...)...)
	}
	ps.WaitReady()
	return ps, shell
}

// TestSlurmJobsDie lets jobs die at their start, in the queue under a new leader, and after their node has joined.
func TestSlurmJobsDie(t *testing.T) {
	pools := "pools:\n"
	for name, flags := range map[string]string{
		"early":  `--wrap 'echo no luck with $PYTASKS_JOIN; exit 3' --output %x-%j.log`,
		"queued": `--wrap true --hold`,
		"joined": `--wrap 'echo $$ > pid; exec pytasks start'`,
	} {
		pools += fmt.Sprintf(`- name: %s
  command: sbatch --job-name "$PYTASKS_NAME" --mem 1G %s
  cancel: scancel --me --name "$PYTASKS_NAME"
  labels: [pool=%[1]s]
  max: 1
  cpus: 1
`, name, flags)
	}
	ps, shell := startWithSlurm(t, pools)
	submit := func(pool string) string { return ps[0].Submit(harness.SleepTask(0, `"where":{"pool":"`+pool+`"}`)) }
	read := func(path string) string {
		var answer any
		err := ps.Running()[0].GetJSON(path, &answer)
		return fmt.Sprint(answer, err)
	}
	await := func(path, want string) {
		t.Helper()
		harness.Eventually(t, 2*time.Minute, want, func() error {
			if got := read(path); !regexp.MustCompile(want).MatchString(got) {
				return fmt.Errorf("got %s", got)
			}
			return nil
		})
	}
	early, queued := submit("early"), submit("queued")
	ps[0].WaitSucceeded(submit("joined"), time.Minute)
	await("/task/"+early, `fleet early has failed.*FAILED; its output ended with "no luck with \*\*\*"`)
	if got := read("/task/" + queued); strings.Contains(got, "has failed") {
		t.Errorf("got %s, want no failure for a job that waits", got)
	}
	ps.Leader().Kill()
	shell("scancel --state PENDING --user nobody; kill -9 $(cat home/pid)")
	died := time.Now()
	await("/cluster", `fleet queued has failed[^]]*CANCELLED`)
	await("/cluster", `fleet joined has failed[^]]*FAILED; its output ended with`)
	t.Log("noticed after", time.Since(died))
}

// TestSlurmPool runs the manual's pool with one job more than Slurm has room for.
func TestSlurmPool(t *testing.T) {
	const most = 4
	ps, shell := startWithSlurm(t, strings.NewReplacer("max: 10", fmt.Sprint("max: ", most),
		"start-timeout: 12h", "start-timeout: 12s\n    idle-exit: 4s").Replace(poolOfManual(t, "node.yaml")))
	peak, seen := 0, map[string]bool{}
	watch := func(what string, isDone func(jobs []string, cluster *client.Cluster) bool) {
		t.Helper()
		harness.Eventually(t, 2*time.Minute, what, func() error {
			jobs := strings.Fields(shell("squeue --noheader --format %u/%j/%t"))
			if peak = max(peak, len(jobs)); peak > most {
				t.Fatalf("Slurm has the jobs %v, want at most %d", jobs, most)
			}
			for _, job := range jobs {
				if seen[job[:strings.LastIndex(job, "/")]] = true; !strings.HasPrefix(job, "nobody/slurm-") {
					t.Fatalf("got the job %s, want one of nobody with the name of its node", job)
				}
			}
			var cluster client.Cluster
			if err := ps.Running()[0].GetJSON("/cluster?consistency=stale", &cluster); err != nil || !isDone(jobs, &cluster) {
				return fmt.Errorf("got the jobs %v, the tasks %v, %+v and %v", jobs, cluster.Tasks, cluster.Health, err)
			}
			return nil
		})
	}
	ids := ps.SubmitAll(harness.Repeat(harness.SleepTask(3*time.Second), 200), 4)
	watch("nodes run, and a job waits", func(jobs []string, cluster *client.Cluster) bool {
		return len(jobs) == most && len(cluster.Nodes) > len(ps)
	})
	ps.Leader().Kill()
	cancelled := false
	watch("all tasks succeed", func(_ []string, cluster *client.Cluster) bool {
		cancelled = cancelled || strings.Contains(fmt.Sprint(cluster.Health), "no node joined within 12s")
		return cluster.Tasks["SUCCESS"] == len(ids)
	})
	watch("the pool is empty", func(jobs []string, cluster *client.Cluster) bool {
		return len(jobs) == 0 && len(cluster.Nodes) == len(ps)
	})
	inPool := 0
	for _, task := range ps.Running().WaitAllSucceeded(ids) {
		if seen["nobody/"+task.Node] {
			inPool++
		}
	}
	t.Logf("%d jobs, at most %d at once, ran %d of %d tasks", len(seen), peak, inPool, len(ids))
	if inPool < len(ids)/2 || !cancelled {
		t.Errorf("the jobs ran %d tasks, want most; the waiting job timed out: %v, want true", inPool, cancelled)
	}
}

// TestSSHPool runs the manual's pool with a real OpenSSH.
func TestSSHPool(t *testing.T) {
	harness.LeaveToTestAll(t)
	network, site := lan.New(t), sshd.New(t)
	head, big := site.Account(network.Add("head")), site.Account(network.Add("big"))
	if tcsh, err := exec.LookPath("tcsh"); err == nil {
		big.SetShell(tcsh)
	}
	big.Serve()
	for _, account := range []*sshd.Account{head, big} {
		account.Install(harness.Program(t), "bin/pytasks")
	}
	head.Write("ssh.yaml", poolOfManual(t, "ssh.yaml")+"    idle-exit: 2s\n", 0o600)
	head.Write("secret", harness.DefaultSecret().Text(), 0o600)
	addr := ports.Free(t, 1)[0]
	head.Host.Expose(addr)
	p := harness.NewProcess(t, "head")
	p.URL = "http://" + addr
	p.Prepare = func(cmd *exec.Cmd) {
		*cmd = *head.Command("pytasks", "start", "--config", "ssh.yaml", "--secret-file", "secret", "--http", addr, "--cpus", "1",
			"--gossip", head.Host.IP+":7946", "--cluster", head.Host.IP+":7947", "--anonymous", "read")
		cmd.Cancel = func() error { return cmd.Process.Kill() } // the copied one belongs to the original
	}
	p.Start()
	p.WaitReady()
	if task := p.WaitSucceeded(p.Submit(harness.SleepTask(time.Second, `"cpu":64`)), time.Minute); !strings.HasPrefix(task.Node, "big-") {
		t.Errorf("the task ran on %s, want the pool's machine", task.Node)
	}
	harness.Eventually(t, time.Minute, "the machine leaves", func() error {
		if members, err := p.GetMembers(); err != nil || len(members) != 1 {
			return fmt.Errorf("got %+v and %v", members, err)
		}
		return nil
	})
}
