//go:build linux

package up

import (
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
	"time"

	"pytasks/node/internal/up/protocol"
	"pytasks/node/test/harness"
)

func TestLifeOfACluster(t *testing.T) {
	harness.SkipIfShort(t)
	if _, err := exec.LookPath("tcpdump"); err != nil {
		t.Skip("needs tcpdump; run .ci/install")
	}
	s := newSite(t, "a", "b", "c")
	s.hosts["a"].Write("bin/crontab", crontab, 0o700)
	s.hosts["a"].Write("crontab", "0 3 * * * backup\n", 0o600)
	s.hosts["b"].SetShell("/bin/bash")
	s.hosts["b"].Write(".bashrc", "printf 'Welcome'; echo 'quota exceeded' >&2; export PYTASKS_HTTP=127.0.0.1:1\n", 0o600)
	capture := filepath.Join(t.TempDir(), "capture")
	log := s.network.Switch.Start("tcpdump", "-Z", "root", "--immediate-mode", "-U", "-i", "br0", "-w", capture, "not port 22")
	harness.Eventually(t, patience, "tcpdump", func() error { return contains(s.read(log), "listening on") })

	start := time.Now()
	out := s.pytasks("up", "ann@a", "ann@b", "ann@c")
	s.compute()
	t.Logf("the first result took %.1fs", time.Since(start).Seconds())
	s.has(out, "Any one node can fail.", "ann@c: the node will not start after a reboot", "loginctl enable-linger ann")
	s.lacks(out, "ann@a: the node will not")
	s.has(s.read(s.hosts["a"].Home+"/crontab"), "@reboot '"+folder("a"), "0 3 * * * backup\n")

	// The capture sees clear text, and the nodes accept no key in it.
	url := s.hosts["a"].Host.IP + ":8080/cluster"
	s.has(s.laptop.Run("curl", "-s", "-H", "Authorization: Bearer in-clear-text", url), "tls_required")
	harness.Eventually(t, patience, "the capture", func() error { return contains(s.read(capture), "Bearer in-clear-text") })
	packets, key := s.read(capture), s.remembered(s.laptop).Key
	secret := strings.TrimSpace(s.read(s.file("a", "secret")))
	for _, text := range []string{key, secret, "def square"} {
		if strings.Contains(packets, text) {
			t.Errorf("the capture has %q", text)
		}
	}
	if got := strings.Count(packets, "Bearer "); got != 1 {
		t.Errorf("the capture has %d tokens, want only that of curl", got)
	}
	s.lacks(s.read(s.laptop.Home+"/.config/pytasks/clusters/default.json")+out+fmt.Sprint(s.processes("a")), secret)

	s.has(s.laptop.Run("ssh", "ann@c", folder("c")+"/pytasks", "cluster", "status"), "Any one node can fail.")
	s.has(s.read(s.file("c", "service.json")), ":"+folder("c")+`"`) // on the node's PATH

	before := s.processes("a")
	s.lacks(s.pytasks("up"), "copying", "starting")
	if pid := s.pid("a", "start --config"); before[pid] == "" || s.remembered(s.laptop).Key != key {
		t.Error("a second run has restarted the node, or changed the key")
	}

	lost := s.status().Leader
	wait := s.background("python3", "sim.py", "0.7")
	s.awaitTask(lost)
	s.hosts[lost].Host.SwitchOff()
	s.has(wait(), "506\n")
	s.hosts[lost].Host.Plug()
	s.hosts[lost].Serve()
	s.has(s.pytasks("up"), "starting node "+lost, "Any one node can fail.")

	version, leader := s.writeNewer(), s.status().Leader
	wait = s.background("python3", "sim.py", "load")
	s.awaitTask(leader)
	order := regexp.MustCompile(`changing node (\w)|ready`).FindAllString(s.pytasks("up", "--binary", "newer"), -1)
	if len(order) != 6 || order[1] != "ready" || order[3] != "ready" || order[4] != "changing node "+leader {
		t.Errorf("got the steps %q, want one node at a time, and %s last", order, leader)
	}
	s.laptop.Write("enough", "", 0o600)
	s.has(wait(), "right\n")
	for _, n := range s.status().Nodes {
		if n.Version != version {
			t.Errorf("node %s has version %s, want %s", n.Name, n.Version, version)
		}
	}
	s.has(s.refused("up"), "has pytasks "+version+", which is newer")

	s.pytasks("down")
	for host := range s.hosts {
		if running := s.processes(host); len(running) > 0 {
			t.Errorf("%s still runs %v", host, running)
		}
		s.read(s.file(host, "data/node.json"))
	}
	if got := s.read(s.hosts["a"].Home + "/crontab"); got != "0 3 * * * backup\n" {
		t.Errorf("the crontab is %q, want only the user's line", got)
	}
	s.pytasks("down", "--delete-data")
	s.wantUntouched("a", "b", "c")
	if s.remembered(s.laptop) != nil {
		t.Error("the laptop still remembers the cluster")
	}
}

func contains(text, part string) error {
	if !strings.Contains(text, part) {
		return fmt.Errorf("no %q yet", part)
	}
	return nil
}

// The machines share a home folder, and the laptop reaches nothing but the SSH port of a jump host.
func TestBehindAJumpHost(t *testing.T) {
	harness.LeaveToTestAll(t)
	s := newSite(t, "jump", "a")
	for _, name := range []string{"b", "c"} {
		s.add(name).Home = s.hosts["a"].Home
	}
	for name, shell := range map[string]string{"b": "tcsh", "c": "fish"} {
		if path, err := exec.LookPath(shell); err == nil {
			s.hosts[name].SetShell(path)
		}
		s.hosts[name].Serve()
	}
	s.laptop.Host.Run("nft", fmt.Sprintf(`add table inet out
		add chain inet out out { type filter hook output priority filter; policy drop; }
		add rule inet out out oifname lo accept
		add rule inet out out ip daddr %s tcp dport 22 accept`, s.hosts["jump"].Host.IP))
	s.has(s.pytasks("up", "-o", "ProxyJump=ann@jump", "ann@a", "ann@b", "ann@c"), "Any one node can fail.")
	s.compute()
	s.pytasks("down", "ann@c", "--delete-data")
	s.pytasks("node", "rm", "c")
	s.wantNodes("a b")
	s.pytasks("down")
	s.has(s.pytasks("up"), "There are two voting nodes.")
	s.has(s.laptop.Run("pytasks", "task", "ls"), "sim.main.square")
}

func TestFailingHosts(t *testing.T) {
	harness.LeaveToTestAll(t)
	s := newSite(t, "a", "b")
	fails := func(args string, causes ...string) {
		t.Helper()
		s.has(s.refused(append([]string{"up", "ann@a"}, strings.Fields(args)...)...), causes...)
		s.wantUntouched("a", "b")
		if s.remembered(s.laptop) != nil {
			t.Fatal("the laptop remembers a cluster")
		}
	}
	b := s.hosts["b"]
	s.add("off")
	fails("ann@off bob@b", "ann@off: ssh: connect to host", "Connection refused", "bob@b: ", "Permission denied",
		"Nothing was changed")
	fails("ann@"+s.hosts["a"].Host.IP, "are the same machine")
	fails("ann@b --dir /usr/pytasks", "ann@b: ", "cannot write to /usr/pytasks/default-b")
	for options, cause := range map[string]string{"noexec": "mounted with noexec", "size=1m": "No space left"} {
		server := regexp.MustCompile(`pid=(\d+)`).FindStringSubmatch(b.Host.Run("ss", "-ltnp", "sport = :22"))[1]
		b.Host.Run("nsenter", "--mount", "--target", server, "mount", "-n", "-t", "tmpfs", "-o", options, "tmpfs", "/var/spool")
		s.has(s.refused("up", "ann@b", "--dir", "/var/spool"), cause, "--dir")
		s.lacks(s.laptop.Run("ssh", "b", "ls /var/spool"), "default")
	}
	fails("--binary sim.py", "needs a pytasks program")

	b.Write("bin/uname", "#!/bin/sh\ncase $1 in -s) echo Linux;; -m) echo riscv64;; *) echo b;; esac", 0o700)
	fails("ann@b", "ann@b: ", "GOOS=linux GOARCH=riscv64 go build")
	b.Run("rm", "bin/uname")

	for options, cause := range map[string]string{
		"cpu: 3":                `there is no option "cpu"`,
		"name: x":               `remove "name"`,
		"min-free-disk: 900TiB": "free, and a node needs",
		// This passes the checks, so node a starts and is removed again.
		"{tls-ca: /none, tls-cert: /none, tls-key: /none}": "the node did not start",
	} {
		b.Write(".pytasks/default-b/options.yaml", options, 0o600)
		s.has(s.refused("up", "ann@a", "ann@b"), "ann@b: ", cause)
		b.Run("sh", "-ec", "rm .pytasks/default-b/options.yaml; rmdir .pytasks/default-b")
		s.wantUntouched("a", "b")
	}

	b.Host.Run("nft", `add table inet f; add chain inet f in { type filter hook input priority filter; }
		add rule inet f in ip saddr `+s.hosts["a"].Host.IP+` drop`)
	fails("ann@b", "ann@b: the ports 7946, 7947 are not open", "cannot attach through SSH")
	b.Host.Run("nft", "delete table inet f")

	b.Serve("Port 8080")
	harness.Eventually(t, patience, "the port", func() error { return contains(b.Host.Run("ss", "-ltn"), ":8080") })
	fails("ann@b", "ann@b: ", "port 8080 is already in use", "--ports 9080,7946,7947")
	s.has(s.pytasks("up", "ann@a", "ann@b", "--ports", "9080,9946,9947"), "There are two voting nodes.")
	s.compute()
}

func TestGrowAndShrink(t *testing.T) {
	harness.LeaveToTestAll(t)
	s := newSite(t, "a", "b", "c", "d")
	s.has(s.pytasks("up", "ann@a"), "There is one voting node.")
	s.compute()
	s.laptop.Run("pytasks", "secret", "rotate")
	before := s.processes("a")
	s.has(s.pytasks("up", "ann@b", "ann@c"), "Any one node can fail.")
	if before[s.pid("a", "start --config")] == "" {
		t.Error("adding hosts has restarted node a")
	}

	// A host that does not start stays out.
	s.hosts["d"].Write(".pytasks/default-d/options.yaml", "{tls-ca: /none, tls-cert: /none, tls-key: /none}", 0o600)
	s.has(s.refused("up", "ann@d"), "ann@d: the node did not start")
	s.wantNodes("a b c")

	// Only the node whose options have changed restarts.
	s.hosts["c"].Write(".pytasks/default-c/options.yaml", "label: [gpu=yes]", 0o600)
	s.lacks(s.pytasks("up"), "node a at", "node b at", "ann@d")
	if got := s.status().Member("c").Labels; got["gpu"] != "yes" {
		t.Errorf("node c has the labels %v, want gpu=yes", got)
	}

	second := s.newLaptop("second")
	s.lacks(second.Run("pytasks", "up", "ann@a", "ann@b", "ann@c"), "starting")
	s.has(second.Run("python3", "sim.py"), "506\n")
	if s.remembered(s.laptop).Key == s.remembered(second).Key {
		t.Error("both laptops have the same key")
	}

	// Each laptop follows what the other has done.
	s.pytasks("down", "c", "--delete-data")
	s.lacks(second.Run("pytasks", "up"), "starting")
	s.pytasks("up", "ann@c")
	s.has(second.Run("pytasks", "up"), "each of a, b, c")
	s.pytasks("down", "ann@c", "--delete-data")
	s.pytasks("up", "ann@c", "--dir", ".pytasks/moved")
	s.lacks(second.Run("pytasks", "up"), "starting", "removing", "not checked")

	// d replaces a machine that is gone.
	s.hosts["a"].Host.SwitchOff()
	s.hosts["d"].Run("rm", ".pytasks/default-d/options.yaml")
	s.has(s.refused("up", "-o", "ConnectTimeout=5", "ann@d"), "ann@a: ssh: connect", "pytasks down ann@a")
	s.has(s.refused("down", "-o", "ConnectTimeout=5", "ann@a"), "now leaves out ann@a")
	s.pytasks("node", "rm", "a")
	s.has(s.pytasks("up", "ann@d"), "Any one node can fail.")
	s.wantNodes("b c d")
	s.has(s.laptop.Run("pytasks", "task", "ls"), "sim.main.square")
}

func TestSharedPaths(t *testing.T) {
	harness.LeaveToTestAll(t)
	s := newSite(t, "a", "b")
	const data = "/home/ann/lab's data"
	a, b := s.hosts["a"], s.hosts["b"]
	a.Write("lab's data/x.txt", "42", 0o600)
	a.Write("own/y.txt", "7", 0o600)
	a.Write(".pytasks/default-a/options.yaml", "task-write: [/home/ann/own]", 0o600)
	s.laptop.Write("look.py", `import glob, sys, pytasks
def look(folder):
    return [open(path).read() for path in glob.glob(folder + "/*.txt")]
if __name__ == "__main__":
    print(pytasks.Executor(1).submit(look, sys.argv[1]).result())
`, 0o600)
	look := func(folder string) string { return s.laptop.Run("python3", "look.py", folder) }
	isOpenOn := func(host string) bool { return s.pid(host, data) != "" }

	s.has(s.refused("up", "ann@a", "--shared", "data"), "use an absolute path")
	s.has(s.refused("up", "ann@a", "--shared", "/a,/b"), "comma")
	s.has(s.refused("up", "ann@a", "--shared", "/home/ann"), "the node's secret", "Nothing was changed")
	s.has(s.pytasks("up", "ann@a", "--shared", "/missing"), `ann@a: warning: tasks here cannot use "/missing"`, "is up")

	// The advice of a warning works as it is, and the node keeps the paths in its own options.
	advice := regexp.MustCompile("`(pytasks up --shared .*)`").FindStringSubmatch(look(data))
	if advice == nil {
		t.Fatal("the program has not named the option")
	}
	s.laptop.Run("sh", "-c", advice[1]+" --unshare /missing")
	s.has(look(data), "['42']")
	s.has(look("/home/ann/own"), "['7']")
	s.pytasks("exec", "--shared", "/home/ann", `echo 1 > "`+data+`/new"`)
	s.read(a.Home + "/lab's data/new")

	s.has(s.refused("up", "--unshare", "/other"), "the shared paths are", data)
	s.pytasks("up", "--unshare", data+"/")
	s.has(look(data), "was denied access", "[]")
	s.pytasks("up", "--shared", "~/lab's data")

	// The hosts remember it, for other laptops and for a new host, which opens it as soon as it has it.
	second := s.newLaptop("second")
	out := second.Run("pytasks", "up", "ann@a", "ann@b")
	s.has(out, "ann@b: warning: tasks here cannot use", "shared with tasks: ~/lab's data")
	s.lacks(out, "starting node a")
	s.lacks(second.Run("pytasks", "up"), "starting")
	b.Write("lab's data/x.txt", "42", 0o600)
	s.has(second.Run("pytasks", "up"), "starting node b")
	if !isOpenOn("a") || !isOpenOn("b") {
		t.Errorf("the nodes run as %v and %v, want both with %s", s.processes("a"), s.processes("b"), data)
	}

	// A node starts by itself even if the disk is gone.
	b.Run("rm", "-r", data)
	b.Run("kill", "-9", s.pid("b", "start --config"))
	harness.Eventually(t, patience, "node b", func() error {
		if s.pid("b", "start --config") == "" || isOpenOn("b") {
			return errors.New("it has not started again")
		}
		return contains(s.read(s.file("b", "node.log")), "tasks cannot use")
	})
	s.wantNodes("a b")
}

func TestRepairs(t *testing.T) {
	harness.LeaveToTestAll(t)
	s := newSite(t, "a", "b", "c")
	a := s.hosts["a"]
	a.Write("bin/crontab", crontab, 0o700)
	s.pytasks("up", "ann@a", "ann@b", "ann@c")

	// A crash, and a reboot with the line of the crontab.
	crashed := s.pid("a", "start --config")
	a.Run("kill", "-9", crashed)
	harness.Eventually(t, patience, "a new process", func() error {
		if pid := s.pid("a", "start --config"); pid == "" || pid == crashed {
			return errors.New("there is none")
		}
		return nil
	})
	a.Host.SwitchOff()
	a.Host.Plug()
	a.Serve()
	boot := time.Now()
	a.Run("sh", "-c", "env -i "+strings.TrimSpace(strings.TrimPrefix(s.read(a.Home+"/crontab"), "@reboot"))+" >/dev/null 2>&1 &")
	harness.Eventually(t, patience, "the node after the reboot", func() error {
		if at := s.status().Member("a").StartedAt; at == nil || at.Before(boot.Add(-time.Second)) {
			return errors.New("it does not answer")
		}
		return nil
	})

	s.hosts["c"].Run("kill", "-STOP", s.pid("c", "host run"), s.pid("c", "start --config"))
	s.has(s.pytasks("up"), "starting node c", "Any one node can fail.")

	s.laptop.Run("pytasks", "secret", "rotate")
	if err := os.RemoveAll(s.hosts["b"].Home + "/.pytasks"); err != nil {
		t.Log(err) // the node is still writing
	}
	s.has(s.pytasks("up"), "starting node b", "Any one node can fail.")
	s.wantNodes("a b c")

	key := s.remembered(s.laptop).Key
	s.pytasks("apikey", "rm", regexp.MustCompile(`laptop-\w+`).FindString(s.pytasks("apikey", "ls")))
	s.hosts["c"].Host.ChangeAddress()
	s.laptop.Configure("Host c\n  HostName " + s.hosts["c"].Host.IP + "\n")
	s.has(s.pytasks("up"), "Any one node can fail.")
	if now := s.remembered(s.laptop); now.Key == key || now.Nodes[2].URL != "https://"+s.hosts["c"].Host.IP+":8080" {
		t.Errorf("the laptop remembers %v, want the new address, and a new key", now.Nodes)
	}

	// A node that does not start gets its program and options back, and the others keep running.
	version := s.writeNewer()
	for name, host := range s.hosts {
		host.Write(".pytasks/default-"+name+"/options.yaml", "{tls-ca: /none, tls-cert: /none, tls-key: /none}", 0o600)
	}
	out := s.refused("up", "--binary", "newer")
	s.has(out, "the node did not start", "going back")
	if got := strings.Count(out, "changing node"); got != 1 {
		t.Errorf("%d nodes were changed, want 1", got)
	}
	s.wantNodes("a b c")
	s.lacks(s.laptop.Run("pytasks", "node", "ls", "--json"), version)
	s.compute()
}

// The nodes of a new cluster wait for each other, so all of them have a problem if one host has.
func TestOneHostHoldsUpANewCluster(t *testing.T) {
	harness.LeaveToTestAll(t)
	// The agent calls crontab just before it starts the node.
	t.Run("slow", func(t *testing.T) {
		s := newSite(t, "a", "b", "c")
		delay := protocol.Patience + 5*time.Second
		s.hosts["c"].Write("bin/crontab", fmt.Sprintf("#!/bin/sh\n[ -e late ] || sleep %.0f; touch late; exit 1", delay.Seconds()), 0o700)
		s.has(s.pytasks("up", "ann@a", "ann@b", "ann@c"), "Any one node can fail.")
	})
	t.Run("cut off", func(t *testing.T) {
		s := newSite(t, "a", "b", "c")
		c := s.hosts["c"]
		c.Write("bin/crontab", "#!/bin/sh\ntouch starting; while [ ! -e go-on ]; do sleep 0.1; done; exit 1", 0o700)
		var out strings.Builder
		up := s.laptop.Command("pytasks", "up", "ann@a", "ann@b", "ann@c")
		up.Stdout, up.Stderr = &out, &out
		if err := up.Start(); err != nil {
			t.Fatal(err)
		}
		harness.Eventually(t, patience, "host c", func() error { return contains(c.Run("ls"), "starting") })
		c.Host.Run("nft", `add table inet f; add chain inet f in { type filter hook input priority filter; }
			add rule inet f in ip saddr { `+s.hosts["a"].Host.IP+`, `+s.hosts["b"].Host.IP+` } drop`)
		c.Write("go-on", "", 0o600)
		if up.Wait() == nil {
			t.Error("the command has succeeded, want an error")
		}
		t.Log(&out)
		s.has(out.String(), "pytasks: ann@c: the node is not ready", "The nodes are removed again")
		s.wantUntouched("a", "b", "c")
	})
}

// The hosts clean up by themselves when the laptop is gone.
func TestLaptopDiesDuringUp(t *testing.T) {
	harness.LeaveToTestAll(t)
	s := newSite(t, "a", "b", "c")
	s.hosts["c"].Write("bin/crontab", "#!/bin/sh\nwhile [ ! -e go-on ]; do sleep 0.1; done; exit 1", 0o700)
	s.hosts["a"].Write("bin/crontab", crontab, 0o700)
	up := s.laptop.Command("pytasks", "up", "ann@a", "ann@b", "ann@c")
	if err := up.Start(); err != nil {
		t.Fatal(err)
	}
	harness.Eventually(t, patience, "node a", func() error { return contains(fmt.Sprint(s.processes("a")), "start --config") })
	s.has(s.refused("up", "ann@a"), "another `pytasks up`")
	s.laptop.Host.Run("sh", "-c", `for p in /proc/[0-9]*; do
		if [ $p/ns/net -ef /proc/$$/ns/net ] && grep -qx 'ssh\|pytasks' $p/comm; then kill -9 ${p#/proc/}; fi
	done 2>/dev/null; true`)
	_ = up.Wait()
	s.hosts["c"].Write("go-on", "", 0o600)
	harness.Eventually(t, patience, "empty hosts", func() error {
		for name, a := range s.hosts {
			if _, err := os.Stat(a.Home + "/.pytasks"); err == nil {
				return fmt.Errorf("%s still has files", name)
			}
		}
		return nil
	})
	s.wantUntouched("a", "b", "c")
}

// ssh asks about unknown host keys on the terminal, one host after the other.
func TestQuestionsOfSSH(t *testing.T) {
	harness.LeaveToTestAll(t)
	s := newSite(t, "a", "b")
	s.laptop.Write(".ssh/known_hosts", "", 0o600)
	s.has(s.refused("up", "ann@a"), "ann@a: Host key verification failed")
	const answer = `import os, pty
pid, terminal = pty.fork()
if pid == 0:
    os.execvp("pytasks", ["pytasks", "up", "ann@a", "ann@b"])
text, answered = b"", 0
while b"is up" not in text:
    text += os.read(terminal, 4096)
    if text.count(b"(yes/no") > answered:
        answered += 1
        os.write(terminal, b"yes\n")
print(answered, "questions, status", os.waitpid(pid, 0)[1])`
	s.has(s.laptop.Run("python3", "-c", answer), "2 questions, status 0")
}
