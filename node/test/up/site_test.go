//go:build linux

package up

import (
	"bytes"
	"encoding/json"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"pytasks/node/client"
	"pytasks/node/internal/remembered"
	"pytasks/node/test/harness"
	"pytasks/node/test/lan"
	"pytasks/node/test/lan/sshd"
	pythonclient "pytasks/taskpacks/python/client"
)

func TestMain(m *testing.M) { harness.Main(m) }

const patience = 2 * time.Minute

// notAGuest keeps the nodes from giving way to the other tests on this machine.
const notAGuest = "--set=guest=false"

// crontab stands for the real one, which needs root to install. It keeps the table in ~/crontab.
const crontab = `#!/bin/sh
case $1 in
-l) cat ~/crontab 2>/dev/null || { echo "no crontab for ann" >&2; exit 1; };;
-) cat > ~/crontab;;
esac`

const sim = `import os, sys, time
from pytasks import task

@task
def square(x: int, seconds: float) -> int:
    time.sleep(seconds)
    return x * x

if __name__ == "__main__":
    if sys.argv[1:] == ["load"]:
        while not os.path.exists("enough"):
            assert list(square.map(range(12), [0.2] * 12)) == [x * x for x in range(12)]
            print("right", flush=True)
    else:
        print(sum(square.map(range(12), [float(sys.argv[1]) if sys.argv[1:] else 0] * 12)))
`

// site is some machines, and a laptop with pytasks.
type site struct {
	t       *testing.T
	network *lan.Network
	logins  *sshd.Site
	laptop  *sshd.Account
	hosts   map[string]*sshd.Account
}

func newSite(t *testing.T, hosts ...string) *site {
	s := &site{t: t, network: lan.New(t), logins: sshd.New(t), hosts: map[string]*sshd.Account{}}
	for _, name := range hosts {
		s.add(name).Serve()
	}
	s.laptop = s.newLaptop("laptop")
	return s
}

// add adds a machine whose sshd does not run yet.
func (s *site) add(name string) *sshd.Account {
	a := s.logins.Account(s.network.Add(name))
	s.hosts[name] = a
	s.t.Cleanup(func() {
		if log, err := os.ReadFile(s.file(name, "node.log")); err == nil && s.t.Failed() {
			s.t.Logf("the log of %s:\n%s", name, harness.LastLines(string(log), 30))
		}
		a.Host.SwitchOff() // before its files are deleted
	})
	return a
}

func (s *site) newLaptop(name string) *sshd.Account {
	a := s.logins.Account(s.network.Add(name))
	a.Install(harness.Program(s.t), "bin/pytasks")
	a.Install("../../../taskpacks/python/client/pytasks", "lib/pytasks")
	a.Write("sim.py", sim, 0o600)
	a.Env = []string{"PYTHONPATH=/home/ann/lib"}
	return a
}

// folder is where a host sees the files of its node.
func folder(host string) string { return "/home/ann/.pytasks/default-" + host }

// file returns where the test finds a file of a node.
func (s *site) file(host, name string) string {
	return filepath.Join(s.hosts[host].Home, ".pytasks", "default-"+host, name)
}

func (s *site) read(path string) string {
	s.t.Helper()
	text, err := os.ReadFile(path)
	if err != nil {
		s.t.Fatal(err)
	}
	return string(text)
}

// pytasks runs a command on the laptop that must succeed.
func (s *site) pytasks(args ...string) string {
	s.t.Helper()
	if args[0] == "up" && s.remembered(s.laptop) == nil {
		args = append(args, notAGuest)
	}
	start := time.Now()
	out := s.laptop.Run("pytasks", args...)
	s.t.Logf("pytasks %s took %.1fs:\n%s", strings.Join(args, " "), time.Since(start).Seconds(), out)
	return out
}

// refused runs a command on the laptop that must fail.
func (s *site) refused(args ...string) string {
	s.t.Helper()
	out, err := s.laptop.Command("pytasks", args...).CombinedOutput()
	s.t.Logf("pytasks %s:\n%s", strings.Join(args, " "), out)
	if err == nil {
		s.t.Fatal("the command has succeeded, want an error")
	}
	return string(out)
}

func (s *site) has(text string, parts ...string) {
	s.t.Helper()
	for _, part := range parts {
		if !strings.Contains(text, part) {
			s.t.Fatalf("got:\n%s\nwant %q in it", text, part)
		}
	}
}

func (s *site) lacks(text string, parts ...string) {
	s.t.Helper()
	for _, part := range parts {
		if strings.Contains(text, part) {
			s.t.Fatalf("got:\n%s\nwant no %q in it", text, part)
		}
	}
}

func (s *site) compute() {
	s.t.Helper()
	s.has(s.laptop.Run("python3", "sim.py"), "506\n")
}

func (s *site) status() *client.Cluster {
	s.t.Helper()
	var view client.Cluster
	out, err := s.laptop.Command("pytasks", "cluster", "status", "--json").Output()
	if json.Unmarshal(out, &view) != nil {
		s.t.Fatalf("cluster status: %v: %s", err, out)
	}
	return &view
}

// wantNodes checks the names of the cluster's nodes, and that all are alive.
func (s *site) wantNodes(want string) {
	s.t.Helper()
	harness.Eventually(s.t, patience, "the nodes", func() error {
		var names []string
		var view client.Cluster
		out, _ := s.laptop.Command("pytasks", "cluster", "status", "--json").Output()
		_ = json.Unmarshal(out, &view) // no node may answer yet
		for _, n := range view.Nodes {
			names = append(names, strings.TrimSuffix(n.Name+":"+n.Status, ":alive"))
		}
		if got := strings.Join(names, " "); got != want {
			return fmt.Errorf("got %q, want %q", got, want)
		}
		return nil
	})
}

func (s *site) remembered(laptop *sshd.Account) *remembered.Cluster {
	s.t.Helper()
	store := remembered.Store(filepath.Join(laptop.Home, ".config/pytasks"))
	if store.CurrentName() == remembered.None {
		return nil
	}
	c, err := store.Load(store.CurrentName())
	if err != nil {
		s.t.Fatal(err)
	}
	return c
}

// processes returns the command lines of pytasks on a host by their process ids.
func (s *site) processes(host string) map[string]string {
	found := map[string]string{}
	for pid, command := range s.hosts[host].Host.Processes() {
		if strings.HasPrefix(command, "/home/ann/.pytasks") {
			found[fmt.Sprint(pid)] = command
		}
	}
	return found
}

// pid returns the process on a host whose command line has a text, or "".
func (s *site) pid(host, text string) string {
	for pid, command := range s.processes(host) {
		if strings.Contains(command, text) {
			return pid
		}
	}
	return ""
}

// wantUntouched checks that hosts have nothing of pytasks.
func (s *site) wantUntouched(hosts ...string) {
	s.t.Helper()
	for _, host := range hosts {
		if left := s.hosts[host].Run("sh", "-c", "find .pytasks; grep pytasks crontab; true"); strings.Contains(left, "default-") {
			s.t.Errorf("%s still has:\n%s", host, left)
		}
		if running := s.processes(host); len(running) > 0 {
			s.t.Errorf("%s still runs %v", host, running)
		}
	}
}

// writeNewer gives the laptop the program ./newer, and returns its version. Changing a digit is faster than linking.
func (s *site) writeNewer() string {
	old := pythonclient.PackageVersion()
	program, version := []byte(s.read(harness.Program(s.t))), "9"+old[1:]
	const line = `__version__ = "%s"`
	s.laptop.Write("newer", string(bytes.ReplaceAll(program, fmt.Appendf(nil, line, old), fmt.Appendf(nil, line, version))), 0o700)
	return version
}

// background starts a command on the laptop. wait returns what it has printed, and fails the test after an error.
func (s *site) background(name string, args ...string) (wait func() string) {
	var out bytes.Buffer
	cmd := s.laptop.Command(name, args...)
	cmd.Stdout, cmd.Stderr = &out, &out
	if err := cmd.Start(); err != nil {
		s.t.Fatal(err)
	}
	return func() string {
		s.t.Helper()
		if err := cmd.Wait(); err != nil {
			s.t.Fatalf("%s %v: %v\n%s", name, args, err, &out)
		}
		return out.String()
	}
}

// awaitTask waits until a node runs a task.
func (s *site) awaitTask(node string) {
	harness.Eventually(s.t, patience, "a task on "+node, func() error {
		if s.status().Member(node).Running == 0 {
			return fmt.Errorf("none runs")
		}
		return nil
	})
}

// boot switches a host on. With cron, it runs the node's line of the crontab.
func (s *site) boot(name string, withCron bool, sshdOptions ...string) {
	a := s.hosts[name]
	a.Host.Plug()
	a.Serve(sshdOptions...)
	if s.t.Logf("%s boots; cron: %v", name, withCron); withCron {
		a.Run("sh", "-c", "sed -n 's/^@reboot/env -i/p' crontab | sh >/dev/null 2>&1 &")
	}
}

// followAdvice runs a command, and then those that its errors end with. It returns all output.
func (s *site) followAdvice(command string) (all string) {
	s.t.Helper()
	for tried := []string{command}; ; tried = append(tried, command) {
		start := time.Now()
		out, err := s.laptop.Command("sh", "-c", command).CombinedOutput()
		s.t.Logf("%s took %.1fs (error: %v):\n%s", command, time.Since(start).Seconds(), err, out)
		if all += string(out); err == nil {
			return all
		}
		_, command, _ = strings.Cut(strings.TrimSpace(string(out)), ", run: ")
		if command == "" || slices.Contains(tried, command) || strings.HasPrefix(command, "pytasks down;") {
			s.t.Fatal("the message has no cause and no new command")
		}
	}
}
