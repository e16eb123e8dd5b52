//go:build linux

package laptops

import (
	"errors"
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
	"time"

	"pytasks/node/test/harness"
	"pytasks/node/test/internal/winssh"
	"pytasks/node/test/lan"
	"pytasks/node/test/lan/sshd"
	"pytasks/node/test/rig"
)

// withoutAppdata calls a task from threads, and runs a command. Both must find the cluster without the variable.
const withoutAppdata = `
import os, subprocess
from concurrent.futures import ThreadPoolExecutor
from pytasks import cluster

del os.environ["APPDATA"]
with ThreadPoolExecutor(3) as threads:
    print("sum", sum(threads.map(lambda x: cluster.test.main.add.remote(x, 1), range(3))), flush=True)
subprocess.run("pytasks run test.main.add x=400 y=20 --wait", check=True)
`

// windowsTunnel matches the command line of an ssh.exe, but not that of its half on Linux, which can outlive it.
var windowsTunnel = regexp.MustCompile(`^\S*ssh\.exe .*-W `)

// TestWindowsThroughSSH uses a machine of which only the port of SSH is open.
func TestWindowsThroughSSH(t *testing.T) {
	harness.SkipIfShort(t)
	t.Parallel()
	pc := rig.New(t, rig.Windows)
	network, site := lan.New(t), sshd.New(t)
	a, account := site.Account(network.Add("a")), site.Account(network.Add("laptop"))
	a.Serve()
	t.Cleanup(a.Host.SwitchOff) // before its files are deleted
	a.Host.CloseInbound()
	a.Host.Run("nft", "add rule inet closed in tcp dport 22 accept")
	winssh.Start(t, account)
	check := func(err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}
	pc.Prepare = account.Host.Enter
	openSSH := pc.Path(filepath.Join(account.Home, winssh.Folder))
	pc.Env = append(pc.Env, `WINEPATH=C:\users\ann\venv\Scripts;C:\users\ann\bin;`+openSSH)
	pc.Write("ssh.exe", "a program in the current folder must not count")
	const fromLinux = "ControlMaster auto\nControlPath ~/master-%C\n"
	account.Configure(fromLinux)
	pc.Add("pytasks")
	check(os.Symlink(harness.Program(t), filepath.Join(pc.Home, "bin/pytasks-linux-amd64")))

	// With this timeout, an ssh does not give up by itself while the test waits for its end.
	harness.CheckContains(t, pc.Run("pytasks", "up", "-o", "ConnectTimeout=600", "--set=guest=false", "ann@a"),
		"It has run a task from this machine")
	for _, name := range []string{"current", "clusters/default.json"} {
		// Wine keeps an ACL as a mode, in which the group has the user's rights.
		info, err := os.Stat(filepath.Join(pc.Home, "AppData/Roaming/pytasks", name))
		if check(err); info.Mode().Perm()&0o007 != 0 {
			t.Errorf("%s has the mode %v, want no access for others", name, info.Mode())
		}
	}

	// The second jump host quotes the quoted command of the first.
	account.Configure(fromLinux + "Host a\nProxyJump j,j\nHost j\nHostName " + a.Host.IP + "\n")
	harness.CheckContains(t, pc.Python(withoutAppdata), "sum 6\n", "420\n")

	t.Run("a question, and a killed program", func(t *testing.T) {
		account.Configure("Host a\nProxyCommand " + openSSH + "\\ssh.exe -o \"StrictHostKeyChecking ask\" -W %h:%p j\n" +
			"Host j\nUserKnownHostsFile /dev/null\nHostName " + a.Host.IP + "\n")
		tunnels := func() map[int]string {
			running := account.Host.Processes()
			maps.DeleteFunc(running, func(_ int, command string) bool { return !windowsTunnel.MatchString(command) })
			return running
		}
		for _, argv := range [][]string{{"pytasks", "task", "ls"}, {"python", "main.py"}} {
			cmd := pc.Command(argv[0], argv[1:]...)
			cmd.Env = append(cmd.Env, "SSH_ASKPASS=echo no", "SSH_ASKPASS_REQUIRE=force")
			cmd.Stdout, cmd.Stderr = new(strings.Builder), new(strings.Builder)
			check(cmd.Start())
			harness.Eventually(t, time.Minute, "a question on the hidden console", func() error {
				if len(tunnels()) == 0 || !strings.Contains(fmt.Sprint(account.Host.Processes()), "The authenticity of host") {
					return errors.New("ssh does not wait for an answer")
				}
				return nil
			})
			_, _ = cmd.Process.Kill(), cmd.Wait()
			harness.Eventually(t, time.Minute, "the end of ssh", func() error {
				if running := tunnels(); len(running) > 0 {
					return fmt.Errorf("after %s, these still run:\n%v", argv[0], running)
				}
				return nil
			})
		}
	})
	t.Run("the user's forwardings", func(t *testing.T) {
		harness.LeaveToTestAll(t)
		account.Configure("LocalForward 127.0.0.1:8888 127.0.0.1:22\n") // so each connection is the input of an ssh
		harness.CheckContains(t, pc.Python(withoutAppdata), "sum 6\n", "420\n")
	})

	account.Configure(fromLinux)
	_, code, _ := strings.Cut(pc.Run("pytasks", "user", "invite", "bob"), "pytasks login ")
	pc.Env = append(pc.Env, `XDG_CONFIG_HOME=C:\users\ann\bob`)
	out, _ := pc.Try("pytasks", "login", strings.Fields(code)[0], "--ssh-user", "nobody")
	harness.CheckContains(t, out, "Permission denied", "add your public key")
	pc.Run("pytasks", "login", strings.Fields(code)[0], "--ssh-user", "ann")
	harness.CheckContains(t, pc.Run("pytasks", "cluster", "ls"), "bob")
	pc.Env = pc.Env[:len(pc.Env)-1]

	pc.Run("pytasks", "down", "--delete-data")
	if left, _ := filepath.Glob(filepath.Join(a.Home, ".pytasks", "*")); len(left) > 0 {
		t.Errorf("down has left %q", left)
	}
}

// TestWindowsWithoutGo: the client alone explains itself, and uses a program that is later on the PATH.
func TestWindowsWithoutGo(t *testing.T) {
	harness.LeaveToTestAll(t)
	t.Parallel()
	pc := rig.Bare(t, rig.Windows)
	pc.Run("python", "-B", "-m", "pip", "install", "--no-index", "--no-compile", pc.Path(harness.Repository(t)))
	out, _ := pc.Try("pytasks", "up", "a")
	harness.CheckContains(t, out, "Go was not on the PATH", "To get the program")
	pc.Add("pytasks")
	harness.CheckContains(t, pc.Run("pytasks", "up", "--help"), "Make a cluster")
	out, _ = pc.Try("python", "-c", "import pytasks; pytasks.local()")
	harness.CheckContains(t, out, "Use WSL")
}
