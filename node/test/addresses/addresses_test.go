//go:build linux

// Package addresses tests how nodes on several machines find their addresses, lose them, and notice that others
// cannot reach them.
package addresses

import (
	"errors"
	"fmt"
	"os"
	"strings"
	"testing"
	"time"

	"pytasks/node/test/harness"
	"pytasks/node/test/lan"
)

func TestMain(m *testing.M) { harness.Main(m) }

// waitAt waits until all nodes see a node as alive at the address of its host, and it has run a task.
func waitAt(ps harness.Cluster, p *harness.Process, host *lan.Host) {
	p.T.Helper()
	harness.Eventually(p.T, time.Minute, p.Name+" is at "+host.IP, func() error {
		for _, other := range ps {
			members, err := other.GetMembers()
			if m := members[p.Name]; m.Address != host.IP+":7946" || m.Status != "alive" {
				return fmt.Errorf("%s sees it as %s at %s, %v", other.Name, m.Status, m.Address, err)
			}
		}
		return nil
	})
	ps.WaitReady()
	ps[0].CLI("node", "label", p.Name, "at="+p.Name, "--addr", ps[0].URL)
	ps[0].CLI("run", "test.main.add", "x=1", "y=2", "--where", "at="+p.Name, "--wait", "--addr", ps[0].URL)
}

func TestJoinWithoutAddresses(t *testing.T) {
	harness.SkipIfShort(t)
	t.Parallel()
	network := lan.New(t)
	a, b := network.Add("a"), network.Add("b")
	b.Shell("ip link add other type veth; ip addr add 10.9.0.1/24 dev other; ip link set other up") // leads nowhere
	ps := harness.StartClusterOn(t, []*lan.Host{a, b})
	waitAt(ps, ps[1], b)

	ps[1].Stop()
	b.ChangeAddress()
	ps[1].Flags = nil
	ps[1].Start()
	waitAt(ps, ps[1], b)

	c := harness.NewProcessOn(t, network.Add("c"), "--join", a.IP, "--gossip", "127.0.0.1:7946")
	c.Start()
	if code := c.WaitExit(time.Minute); code == 0 {
		t.Error("a node with a loopback address exits with 0")
	}
	harness.CheckContains(t, c.Log(), "another machine", "omit --gossip")
}

// exclusiveSource has a task that fails if it runs twice at the same time. Its first attempt does not end.
const exclusiveSource = `
import fcntl, os, time
from pytasks import task

@task(max_attempts=3)
def exclusive(folder: str) -> str:
    lock = os.open(folder, os.O_RDONLY)
    try:
        fcntl.flock(lock, fcntl.LOCK_EX | fcntl.LOCK_NB)
    except OSError:
        return "twice"
    print("locked", flush=True)
    if not os.path.exists(folder + "/go"):
        time.sleep(600)
    return "once"
`

// TestAddressChanges moves each voter while it runs a task, also the first one, which has no --join, and one
// that was invited.
func TestAddressChanges(t *testing.T) {
	harness.LeaveToTestAll(t)
	harness.NeedPython(t)
	network, folders := lan.New(t), t.TempDir()
	hosts := []*lan.Host{network.Add("a"), network.Add("b"), network.Add("c")}
	ps := harness.StartClusterOn(t, hosts[:2], "--task-read", folders)
	ps = append(ps, harness.NewProcessOn(t, hosts[2], "--task-read", folders))
	ps[2].Env = []string{"PYTASKS_JOIN=" + ps[0].Invite()}
	ps[2].Start()
	ps.WaitReady()
	ps.WaitVoters(3)
	ps[0].CLI("pack", "install", "--addr", ps[0].URL,
		harness.WriteFolder(t, "demo", "package.json", `{"name":"demo","version":"1"}`, "main.py", exclusiveSource))
	token := ps[0].Login("admin", ps.AdminPassword())
	for i, p := range ps {
		other, folder := ps[(i+1)%3], folders+"/"+p.Name
		other.Token = token
		must(t, os.Mkdir(folder, 0o755))
		waitAt(ps, p, hosts[i])
		id := other.Submit(fmt.Sprintf(`{"type":"demo.main.exclusive","args":{"folder":%q},"where":{"at":%q}}`, folder, p.Name))
		harness.Eventually(t, time.Minute, "the task has its lock", func() error {
			if a, _ := other.Send("GET", "/task/"+id+"/logs", ""); !strings.Contains(string(a.Body), "locked") {
				return errors.New(a.String())
			}
			return nil
		})
		must(t, os.WriteFile(folder+"/go", nil, 0o644))
		hosts[i].ChangeAddress()
		waitAt(ps, p, hosts[i])
		if got := string(other.WaitSucceeded(id, time.Minute).Result); got != `"once"` {
			t.Errorf("the task on %s ran %s", p.Name, got)
		}
	}
	ps.WaitVoters(3)
	harness.Eventually(t, time.Minute, "the cluster is healthy", func() error { // nodes cache reports for seconds
		_, err := ps[0].TryCLI("cluster", "status", "--addr", ps[0].URL)
		return err
	})
}

// TestOnlyNodeMoves checks that a cluster of one node follows its machine, so that others can still join it.
func TestOnlyNodeMoves(t *testing.T) {
	harness.SkipIfShort(t)
	t.Parallel()
	a := lan.New(t).Add("a")
	ps := harness.StartClusterOn(t, []*lan.Host{a})
	a.ChangeAddress()
	waitAt(ps, ps[0], a)
}

func TestUnreachable(t *testing.T) {
	harness.SkipIfShort(t)
	t.Parallel()
	network := lan.New(t)
	a, b, laptop := network.Add("a"), network.Add("b"), network.AddBehindNAT("laptop")
	ps := harness.StartClusterOn(t, []*lan.Host{a})
	closed := harness.NewProcessOn(t, b, "--join", a.IP, "--label", "at=b")
	doctor := func(host *lan.Host) string {
		cmd := host.Command(closed.Program, "doctor", "--join", a.IP, "--data-dir", closed.DataDir(),
			"--http", strings.TrimPrefix(closed.URL, "http://"), "--python", "/no/python", "--gpus", "0")
		cmd.Env = append(os.Environ(), closed.Env...)
		out, _ := cmd.CombinedOutput()
		return strings.Join(strings.Fields(string(out)), " ")
	}
	harness.CheckContains(t, doctor(b), "ok inbound the node at 192.0.2.1:7946 reaches 192.0.2.2:7946")
	b.CloseInbound()
	b.Run("nft", "add rule inet closed in meta l4proto { tcp, udp } th dport 7946 accept")
	harness.CheckContains(t, doctor(laptop), "problem inbound", "cannot reach "+laptop.IP+":7946", "--temporary")

	invitation := ps[0].Invite("--temporary", "--uses", "1")
	invited := func() string {
		cmd := laptop.Command(closed.Program, "doctor", "--python", "/no/python", "--gpus", "0")
		cmd.Env = append(os.Environ(), "PYTASKS_JOIN="+invitation, "TMPDIR="+t.TempDir())
		out, _ := cmd.CombinedOutput()
		return string(out)
	}
	harness.CheckContains(t, invited(), "the invitation's cluster answers")
	guest := harness.NewProcessOn(t, laptop, "--name", "guest")
	guest.Env = []string{"PYTASKS_JOIN=" + invitation}
	guest.Start()
	guest.WaitReady() // so the check has not used the invitation

	closed.Start()
	natted := harness.NewProcessOn(t, laptop, "--join", a.IP)
	natted.Start()
	harness.Eventually(t, time.Minute, "the status names both nodes", func() error {
		out, _ := ps[0].TryCLI("cluster", "status", "--addr", ps[0].URL)
		out = strings.Join(strings.Fields(out), " ")
		if !strings.Contains(out, "No tasks go to nodes b and laptop, which other nodes cannot connect to. Open the ports") {
			return errors.New(out)
		}
		return nil
	})
	harness.CheckContains(t, ps[0].CLI("node", "ls", "--status", "unreachable", "--addr", ps[0].URL), "alive, unreachable")
	harness.CheckContains(t, closed.Request(503, "GET", "/readyz", "").String(), "a cannot connect to 192.0.2.2:7947")
	harness.CheckContains(t, doctor(b), "problem inbound this node gets no tasks")
	ps[0].Token = ps[0].Login("admin", ps.AdminPassword())
	id := ps[0].Submit(harness.SleepTask(0, `"where":{"at":"b"}`))
	ps[0].Request(202, "GET", "/task/"+id+"?wait=500ms", "")

	b.OpenInbound()
	ps[0].WaitSucceeded(id, time.Minute)
	ps[0].Kill()
	harness.CheckContains(t, invited(), "no node of the invitation's cluster answers at 192.0.2.1:7947")
}

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}
