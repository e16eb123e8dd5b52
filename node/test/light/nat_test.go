//go:build linux

package light

import (
	"errors"
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"pytasks/node/test/harness"
	"pytasks/node/test/lan"
)

// behindNAT gives each node a host of its own. Those of light nodes are behind nftables masquerading, with every
// inbound port closed.
type behindNAT struct {
	network *lan.Network
	invited bool // light nodes get an invitation instead of the secret
	join    []string
	hosts   map[*harness.Process]*lan.Host // of the light nodes
}

func newBehindNAT(t *testing.T, invited bool) *behindNAT {
	return &behindNAT{network: lan.New(t), invited: invited, hosts: map[*harness.Process]*lan.Host{}}
}

func (b *behindNAT) startVoters(t *testing.T, flags ...string) harness.Cluster {
	var hosts []*lan.Host
	for _, name := range []string{"n1", "n2", "n3"} {
		hosts = append(hosts, b.network.Add(name))
		b.join = append(b.join, hosts[len(hosts)-1].IP)
	}
	return harness.StartClusterOn(t, hosts, flags...)
}

func (b *behindNAT) startLight(voters harness.Cluster, name string, flags ...string) *harness.Process {
	host := b.network.AddBehindNAT(name)
	p := harness.NewProcessOn(voters[0].T, host, flags...)
	if b.hosts[p] = host; b.invited {
		p.Env = []string{"PYTASKS_JOIN=" + voters[0].Invite("--temporary")}
	} else {
		p.Flags = append(p.Flags, "--temporary", "--join", strings.Join(b.join, ","))
	}
	p.Start()
	return p
}

// unsettle gives the cluster a new leader, and the light nodes new addresses.
func (b *behindNAT) unsettle(s *site) {
	cli(s.voters.Leader(), "cluster", "stepdown")
	b.move(s.a, s.b)
}

// move gives nodes new addresses, and waits until they have connected from there.
func (b *behindNAT) move(ps ...*harness.Process) {
	for _, p := range ps {
		b.hosts[p].ChangeAddress()
	}
	for _, p := range ps {
		b.waitOneConnection(p)
		p.WaitReady()
	}
}

func (b *behindNAT) waitOneConnection(p *harness.Process) {
	p.T.Helper()
	harness.Eventually(p.T, time.Minute, p.Name+" has one connection", func() error {
		if got := b.hosts[p].Connections(); len(got) != 1 {
			return fmt.Errorf("got %v", got)
		}
		return nil
	})
}

func (b *behindNAT) isInvited() bool { return b.invited }

// TestAllBehindNAT repeats the other tests of this package with light nodes that can only connect out.
func TestAllBehindNAT(t *testing.T) {
	harness.LeaveToTestAll(t)
	for name, invited := range map[string]bool{"secret": false, "invited": true} {
		t.Run(name, func(t *testing.T) {
			t.Run("requests", func(t *testing.T) { testRequests(t, newBehindNAT(t, invited)) })
			t.Run("faults", func(t *testing.T) { testFaults(t, newBehindNAT(t, invited)) })
			t.Run("crowd", func(t *testing.T) { testCrowdIsKilled(t, newBehindNAT(t, invited), 8) })
		})
	}
}

const farSource = `
import os, time
from pytasks import File, task

@task
def large(size: int) -> str:
    return "x" * size

@task
def upper(file: File) -> File:
    with open(file.path) as text, open("out.txt", "w") as out:
        out.write(text.read().upper())
    return File("out.txt")

@task(lost_after="5m")
def dawdle():
    print("begun", flush=True)
    time.sleep(600)
`

// TestOneConnection checks all that the other nodes need from a node, on two that are behind NAT and 50 ms away.
func TestOneConnection(t *testing.T) {
	harness.SkipIfShort(t)
	harness.NeedPython(t)
	b := newBehindNAT(t, false)
	voters := b.startVoters(t)
	far := harness.Cluster{b.startLight(voters, "trusted", "--label", "at=trusted")}
	b.invited = true
	far = append(far, b.startLight(voters, "invited", "--label", "at=invited"))
	for _, p := range far {
		b.hosts[p].Delay(50 * time.Millisecond)
	}
	far.WaitReady()
	voters.WaitVoters(3)
	token := voters[0].Login("admin", voters.AdminPassword())
	for _, p := range slices.Concat(voters, far) {
		p.Token = token
	}
	cli(voters[0], "pack", "install",
		harness.WriteFolder(t, "far", "package.json", `{"name":"far","version":"1"}`, "main.py", farSource))
	harness.CheckContains(t, cli(voters[0], "node", "ls"), "temporary, attached", "temporary, invited")

	running := map[*harness.Process]string{}
	for _, p := range far {
		b.checkTransfers(voters[0], p, "before")
		running[p] = voters[0].Submit(`{"type":"far.main.dawdle","args":{},"where":{"at":"` + p.Name + `"}}`)
		openStream(voters[1], token, "GET", "/task/"+running[p]+"/logs?follow=1", "").skipTo("begun")
	}

	leader := voters.Leader()
	leader.Kill()
	b.move(far...)
	at := voters.Without(voters.Leader(), leader)[0]
	for _, p := range far {
		b.checkTransfers(at, p, "after")
		id := running[p]
		harness.CheckContains(t, string(at.Request(200, "GET", "/task/"+id+"/logs", "").Body), "begun")
		harness.CheckContains(t, cli(at, "task", "stack", id), "dawdle")
		at.Request(200, "POST", "/task/"+id+"/cancel", "")
		task := at.WaitFinished(id, time.Minute)
		check(t, "the cancelled task", fmt.Sprint(task.Status, " ", task.Attempt), "REVOKED 1")
		harness.Eventually(t, time.Minute, p.Name+" has stopped the task", func() error {
			if metrics := p.Request(200, "GET", "/metrics", "").Body; !strings.Contains(string(metrics), "slots_busy 0") {
				return errors.New("it is busy")
			}
			return nil
		})
		check(t, "the connections of "+p.Name, len(b.hosts[p].Connections()), 1)
	}
}

// checkTransfers asks one node for tasks on another, whose arguments and results are too large for the log.
func (b *behindNAT) checkTransfers(at, worker *harness.Process, word string) {
	t, where := at.T, `"where":{"at":"`+worker.Name+`"}`
	size := 300_000 + len(word+worker.Name)
	task := at.RunTask("far.main.large", fmt.Sprintf(`{"size":%d}`, size), where)
	check(t, "the large result", string(task.Result), `"`+strings.Repeat("x", size)+`"`)

	text := strings.Repeat(word+worker.Name, 50_000)
	file := at.Request(200, "POST", "/files?name=in.txt", text, "Content-Type", "text/plain").Body
	task = at.RunTask("far.main.upper", `{"file":`+string(file)+`}`, where)
	check(t, "the file", string(worker.Request(200, "GET", "/task/"+task.ID+"/files/out.txt", "").Body), strings.ToUpper(text))
	b.waitOneConnection(worker)
}

// openProgram makes short calls on one node until 20 results have come from open tasks.
const openProgram = `
import operator, sys, pytasks
from pytasks._engine import calls
from pytasks._executor import dispatch

calls.QUICK = dispatch.FAR = 60  # on a busy machine, no call is quick and no node is near
with pytasks.Executor(where={"at": sys.argv[1]}) as pool:
    for n in range(2000):
        assert pool.submit(operator.neg, n).result() == -n
        if pool._session.dispatcher.carried >= 20:
            break
    else:
        sys.exit("the calls have been ordinary tasks")
`

func TestOpenTasksBehindNAT(t *testing.T) {
	harness.SkipIfShort(t)
	harness.NeedPython(t)
	b := newBehindNAT(t, false)
	voters := b.startVoters(t)
	voters[0].Token = voters[0].Login("admin", voters.AdminPassword())
	for _, name := range []string{"trusted", "invited"} {
		b.invited = name == "invited"
		b.startLight(voters, name, "--label", "at="+name).WaitReady()
		out, wait := startPython(voters[0], openProgram, name)
		check(t, "the output", out.rest(), "")
		wait()
	}
}
