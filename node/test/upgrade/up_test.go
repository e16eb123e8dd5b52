//go:build linux

package upgrade

import (
	"encoding/json"
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
	"time"

	"pytasks/fsm"
	"pytasks/node/client"
	"pytasks/node/test/harness"
	"pytasks/node/test/lan"
	"pytasks/node/test/lan/sshd"
)

// TestUp lets a release make a cluster over SSH. This program and its Python client use the cluster that the release
// has remembered. Its `up` then upgrades the hosts with their data, and the release's clients keep working.
func TestUp(t *testing.T) {
	harness.SkipIfShort(t)
	t.Parallel()
	forEach(t, withAllChecks(releasesFrom(fsm.Level4)), testUp)
}

func testUp(t *testing.T, r release) {
	network, site := lan.New(t), sshd.New(t)
	var hosts []*sshd.Account
	// A node ends the leftover processes of its folder, so the names must differ from those in package up.
	for _, name := range []string{"x", "y", "z"} {
		hosts = append(hosts, newHost(t, site, network.Add(name)))
	}
	laptop := site.Account(network.Add("laptop"))
	for name, from := range map[string]release{"old": r, "new": current} {
		laptop.Install(from.program(t), "bin/"+name)
		laptop.Install(filepath.Join(from.client(t), "pytasks"), name+"/pytasks")
	}
	status := func() (view client.Cluster) {
		out, _ := laptop.Command("new", "cluster", "status", "--json").Output() // a problem is in the view
		must(t, json.Unmarshal(out, &view))
		return view
	}
	runAs := func(user string, argv ...string) string {
		if user != "ann" {
			argv = append([]string{"XDG_CONFIG_HOME=/home/ann/" + user}, argv...)
		}
		return laptop.Run("env", argv...)
	}
	checkClients := func(user, name string) {
		t.Helper()
		harness.CheckContains(t, runAs(user, name, "task", "get", "kept", "--json"), "from the release")
		harness.CheckContains(t, runAs(user, "PYTHONPATH="+name, "python3", "-c",
			"from pytasks import cluster; print('got', cluster.test.main.add.remote(20, 22))"), "got 42")
	}

	up := []string{"up", "ann@x", "ann@y", "ann@z"}
	if r.level >= fsm.Level5 { // a guest would run no task while other tests keep the CPUs busy
		up = append(up, "--set=guest=false")
	}
	laptop.Run("old", up...)
	laptop.Run("old", "run", "test.main.echo", "value=from the release", "--id", "kept", "--wait")
	laptop.Run("old", "run", "test.main.add", "x=1", "y=2", "--id", "waiting", "--where", "gate=open")
	invite := func(user string) string {
		return regexp.MustCompile(`ptl1_\S+`).FindString(laptop.Run("old", "user", "invite", user))
	}
	line := invite("bob")
	runAs("eve", "old", "login", invite("eve"), "--name", "lab")
	checkClients("ann", "new")
	before := status()

	if !testing.Short() { // each release's `up` works with the agent of the other, until the level rises
		laptop.Run("old", "up", "--binary", "bin/new")
		laptop.Run("new", "up", "--binary", "bin/old")
		laptop.Run("new", "down")
		hosts[2].Run("rm", "-r", ".pytasks")
		harness.CheckContains(t, laptop.Run("new", "up", "--binary", "bin/old"), "Any one node can fail.")
	}

	for _, host := range hosts {
		host.Write(nodeFile(host, "options.yaml"), "upgrade-delay: 0s\nlabel: [gate=open]\n", 0o600)
	}
	if out := laptop.Run("new", "up", "--set=guest=false"); strings.Count(out, "changing node") != len(hosts) {
		t.Errorf("up has printed:\n%s\nwant that it changes each node", out)
	}
	harness.Eventually(t, time.Minute, "the upgrade is complete", func() error {
		if v := status(); v.ID != before.ID || v.Level != fsm.MaxLevel || len(v.Nodes) != len(hosts) || !v.Health.OK {
			return fmt.Errorf("got %+v, want the healthy cluster %s at level %d", v, before.ID, fsm.MaxLevel)
		}
		return nil
	})
	harness.CheckContains(t, laptop.Run("new", "task", "get", "waiting", "--wait", "--json"), "SUCCESS")
	checkClients("ann", "new")
	checkClients("ann", "old")
	checkClients("eve", "new")
	runAs("bob", "new", "login", line)
	harness.CheckContains(t, runAs("bob", "new", "task", "get", "kept", "--json"), "from the release")

	laptop.Run("new", "down", "--delete-data")
	for _, host := range hosts {
		if _, err := os.Stat(filepath.Join(host.Home, nodeFile(host, ""))); err == nil {
			t.Errorf("%s still has the folder of its node", host.Host.Name)
		}
	}
}

// newHost returns the account on a machine that runs sshd.
func newHost(t *testing.T, site *sshd.Site, machine *lan.Host) *sshd.Account {
	a := site.Account(machine)
	a.Serve()
	t.Cleanup(func() {
		if log, err := os.ReadFile(filepath.Join(a.Home, nodeFile(a, "node.log"))); err == nil && t.Failed() {
			t.Logf("the log of %s:\n%s", machine.Name, harness.LastLines(string(log), 30))
		}
		machine.SwitchOff() // before its files are deleted
	})
	return a
}

// nodeFile returns the path of a file of a host's node, relative to the home folder.
func nodeFile(a *sshd.Account, name string) string {
	return filepath.Join(".pytasks", "default-"+a.Host.Name, name)
}
