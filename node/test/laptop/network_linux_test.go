package laptop

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"runtime"
	"strings"
	"testing"
	"time"

	"pytasks/node/internal/remembered"
	"pytasks/node/test/harness"
	"pytasks/node/test/lan"
	"pytasks/node/test/lan/sshd"
	"pytasks/taskpacks/python/client"
)

// forkProgram uses the cluster from threads, after Ctrl-C, from a fork, and while it ends.
const forkProgram = `
import atexit, os, signal, warnings
from concurrent.futures import ThreadPoolExecutor
from pytasks import cluster

if os.getpgrp() != os.getpid():
    os.setpgid(0, 0)
signal.signal(signal.SIGINT, lambda *_: None)

def add(x):
    return cluster.test.main.add.remote(x, 1)

with ThreadPoolExecutor(8) as threads:
    total = sum(threads.map(add, range(8)))
os.killpg(0, signal.SIGINT)
print(total + add(-1), flush=True)
warnings.filterwarnings("ignore", ".*multi-threaded.*")
if (child := os.fork()) == 0:
    print(add(1), flush=True)
    os._exit(0)
os.waitpid(child, 0)
atexit.register(lambda: print(len(list(cluster.tasks(tag="none")))))
`

// TestProgramOfOtherVersion has a host that says it has the other CPU, and a newer program for that beside pytasks.
func TestProgramOfOtherVersion(t *testing.T) {
	harness.SkipIfShort(t)
	t.Parallel()
	network, site := lan.New(t), sshd.New(t)
	a, pc := site.Account(network.Add("a")), site.Account(network.Add("laptop"))
	other, version := map[string]string{"amd64": "arm64", "arm64": "amd64"}[runtime.GOARCH], client.PackageVersion()
	a.Write("bin/uname", "#!/bin/sh\n[ $1 = -m ] && echo "+other+" || /bin/uname $1\n", 0o700)
	a.Serve()
	t.Cleanup(a.Host.SwitchOff)
	pc.Install(harness.Program(t), "bin/pytasks")
	program, err := os.ReadFile(harness.Program(t))
	must(t, err)
	pc.Write("bin/pytasks-linux-"+other, strings.NewReplacer("GOARCH="+runtime.GOARCH, "GOARCH="+other,
		`__version__ = "`+version, `__version__ = "9`+version[1:]).Replace(string(program)), 0o700)
	computer{t, pc.Home, pc.Command}.run(false, "pytasks up ann@a",
		"/home/ann/bin/pytasks-linux-"+other+" has the version 9"+version[1:], "Nothing was changed")
}

func TestOtherMachines(t *testing.T) {
	harness.NeedPython(t)
	harness.SkipIfShort(t)
	t.Parallel()
	network, site := lan.New(t), sshd.New(t)
	server, pc, off := site.Account(network.Add("a")), site.Account(network.Add("laptop")), network.Add("off")
	off.SwitchOff()
	server.Serve("MaxStartups 6")
	server.Install(harness.Program(t), "bin/pytasks")
	pc.Install(harness.Program(t), "bin/pytasks")
	pc.Install(filepath.Join(harness.Repository(t), "taskpacks/python/client/pytasks"), "pytasks")
	pc.Write("where.py", whereProgram, 0o644)
	pc.Write("fork.py", forkProgram, 0o644)
	a, laptop := computer{t, server.Home, server.Command}, computer{t, pc.Home, pc.Command}
	a.run(true, "pytasks secret new secret")
	start := func(name string, port int, flags string) (url string) {
		cmd := server.Command("sh", "-c", fmt.Sprintf("exec pytasks start --name %s --data-dir %[1]s --isolation off "+
			"--secret-file secret --http 0.0.0.0:%d --gossip 0.0.0.0:%d --cluster 0.0.0.0:%d %s",
			name, port, port+10, port+20, flags))
		var log strings.Builder
		cmd.Stderr, cmd.WaitDelay = &log, time.Second
		must(t, cmd.Start())
		t.Cleanup(func() {
			if _, _ = cmd.Process.Kill(), cmd.Wait(); t.Failed() {
				t.Logf("the log of %s:\n%s", name, &log)
			}
		})
		return fmt.Sprintf("%s:%d", server.Host.IP, port)
	}
	strict, plain := start("lab", 8001, "--require-tls"), start("old", 8002, "")
	harness.Eventually(t, 30*time.Second, "the nodes are ready", func() error {
		const ask = "pytasks node health --ready --addr 127.0.0.1:800"
		return server.Command("sh", "-ec", ask+"1; "+ask+"2").Run()
	})

	// Clear text gets one warning, or a refusal that says what to do.
	const add, addInPython = " pytasks run test.main.add x=1 y=2 --wait", " python3 -W error -c " +
		`'from pytasks import cluster; cluster.test.main.add.remote(0, 0); print(cluster.test.main.add.remote(1, 2))'`
	key, _ := a.run(true, "pytasks apikey add pc --for admin --addr 127.0.0.1:8002")
	at := func(addr string) string { return "PYTASKS_TOKEN=" + key + " PYTASKS_ADDR=" + addr }
	laptop.prints(at(plain)+add, "3", "in clear text")
	laptop.prints(at(plain)+addInPython, "3", "in clear text")
	if _, said := a.run(true, at(plain)+add); said != "" {
		t.Errorf("on the node's machine: got %q, want no warning", said)
	}
	laptop.run(false, at(strict)+add, "refuses tokens and passwords in clear text: use https://"+strict)
	laptop.run(false, at(strict)+" python3 where.py", "refuses tokens and passwords in clear text. Use https://"+strict)

	// The first node is off, and only SSH reaches the second.
	authority, _ := a.run(true, "pytasks authority show --addr 127.0.0.1:8001")
	key, _ = a.run(true, "pytasks apikey add pc --for admin --addr 127.0.0.1:8001")
	laptop.remember("lab", strict, authority, key)
	laptop.edit(func(c *remembered.Cluster) {
		c.Nodes = []remembered.Node{{URL: "https://" + off.IP + ":8001"}, {URL: "https://" + strict, SSH: "nobody@a"}}
	})
	laptop.prints(add, "3")
	laptop.prints(addInPython, "3")
	line, _ := laptop.run(true, "pytasks user invite bob; pytasks cluster forget lab")
	server.Host.Shell("nft 'add table inet f; add chain inet f in { type filter hook input priority 0; }; " +
		"add rule inet f in iifname eth0 tcp dport 8001 drop'")
	laptop.run(false, line+" --ssh-user=-oProxyCommand=true", "not an SSH destination")
	laptop.run(false, line+" --ssh-user nobody", "Permission denied", "The line still works")
	laptop.run(true, line+" --ssh-user ann")
	laptop.prints(add, "3", "Using the cluster lab")
	laptop.run(true, "pytasks top --once")
	laptop.prints("python3 -W error where.py", "on lab")
	server.Host.Shell("nft add rule inet f in tcp dport 22 tcp flags == syn counter")
	if out, said := laptop.run(true, "python3 -W error fork.py"); out != "36\n2\n0" || strings.Count(said, "\n") != 1 {
		t.Errorf("fork.py: got %q and %q, want its results and only the name of the cluster", out, said)
	}
	if rules := server.Host.Shell("nft list ruleset"); !strings.Contains(rules, "packets 1 ") {
		t.Errorf("got %s, want one login for all threads and the fork", rules)
	}

	// No tunnel outlives its program.
	for _, program := range []string{
		"pytasks dashboard --print",
		`python3 -uc 'import pytasks, time; print(dir(pytasks.cluster)); time.sleep(600)'`,
	} {
		_, cmd := laptop.start(program)
		_, _ = cmd.Process.Kill(), cmd.Wait()
	}
	harness.Eventually(t, time.Minute, "the end of all logins", func() error {
		if open := pc.Host.Connections(); len(open) > 0 {
			return fmt.Errorf("connected to %v", open)
		}
		return nil
	})

	// With a second factor, only the user's own master can log in.
	pc.Configure("ControlPath ~/master\n")
	laptop.run(true, "ssh -MNf ann@a >/dev/null 2>&1; chmod 0 .ssh/id_*")
	laptop.prints(add, "3")
	laptop.prints("python3 -W error fork.py", "36\n2\n0")
	laptop.run(true, "ssh -O exit ann@a; chmod 600 .ssh/id_*")

	t.Run("the user's forwardings", func(t *testing.T) {
		harness.LeaveToTestAll(t)
		laptop := computer{t, pc.Home, pc.Command}
		pc.Configure("ControlPath ~/master\nLocalForward 127.0.0.1:8888 127.0.0.1:8002\nExitOnForwardFailure yes\n")
		laptop.prints("python3 -W error fork.py", "36\n2\n0") // with more threads than MaxStartups
		laptop.start("pytasks dashboard --print")
		laptop.run(true, "ssh -MNf ann@a >/dev/null 2>&1") // needs the port
		laptop.prints(add, "3")
		laptop.prints(addInPython, "3")
		laptop.run(true, "pytasks authority show --addr 127.0.0.1:8888; ssh -O exit ann@a")
	})
	t.Run("dead masters", func(t *testing.T) {
		harness.LeaveToTestAll(t)
		laptop := computer{t, pc.Home, pc.Command}
		pc.Configure("ControlMaster auto\nControlPath ~/master-%n\nControlPersist 1h\n" +
			"Host a\nProxyJump gate\nHost gate\nHostName " + server.Host.IP + "\n")
		laptop.run(true, "ssh ann@a true >/dev/null 2>&1")
		_, python := laptop.start(`python3 -uc 'import pytasks; call = pytasks.cluster.test.main.add.options(delay=10).submit(1, 2)
print(); call.result()'`)
		_, command := laptop.start("pytasks exec 'echo; sleep {}' ::: 0 5")
		pc.Host.ChangeAddress()
		laptop.prints(add, "3")
		must(t, errors.Join(python.Wait(), command.Wait()))
		const remedy = "ssh -O exit ann@a; ssh -O exit ann@gate"
		laptop.run(true, "chmod 0 .ssh/id_*")
		laptop.run(false, add, remedy)
		laptop.run(false, addInPython, remedy)
		laptop.run(true, "chmod 600 .ssh/id_*; "+remedy+"; ssh ann@a true >/dev/null 2>&1; chmod 0 .ssh/id_*;"+add)
	})
}
