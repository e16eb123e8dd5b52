package isolation

import (
	"encoding/json"
	"fmt"
	"os"
	"os/exec"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"testing"

	"pytasks/node/config"
	"pytasks/node/test/harness"
)

// startWith starts the node and installs packs from testdata.
func (n *node) startWith(packs ...string) {
	n.T.Helper()
	n.Start()
	n.WaitReady()
	admin := n.Login(config.FirstUser, harness.Cluster{n.Process}.AdminPassword())
	for _, pack := range packs {
		n.CLI("pack", "install", n.copyPack(pack), "--token", admin, "--addr", n.URL)
	}
}

// checkFails checks that a task fails, and that its error's message contains want.
func (n *node) checkFails(task, args, want string) {
	n.T.Helper()
	done := n.RunTask(task, args, `"retry":{"max_attempts":1}`)
	var view struct{ Error struct{ Message string } }
	if err := json.Unmarshal(done.Raw, &view); err != nil || !strings.Contains(view.Error.Message, want) {
		n.T.Errorf("%s ended as %s, want an error with %q", task, done.Raw, want)
	}
}

// writers returns tasks that change a file in the folder of --task-write, with their arguments. Each
// returns how often it has run.
func (n *node) writers() map[string]string {
	path := func(name string) string { return fmt.Sprintf(`{"path":%q}`, n.dir+"/write/"+name) }
	return map[string]string{
		"sharer.main.append": path("log"), "sharer.main.insert": path("db"), "appender.main.append": path("lines"),
	}
}

// newWorker ends the process of the pack sharer.
func (n *node) newWorker() {
	n.T.Helper()
	n.checkFails("sharer.main.end_process", "{}", "exited with status 1")
}

// TestErrorNamesTaskUser checks the error of a task that cannot change the file of an earlier one.
func TestErrorNamesTaskUser(t *testing.T) {
	harness.SkipIfShort(t)
	n := rootNode.newNode(t, "default")
	n.startWith("sharer", "appender")
	for task, args := range n.writers() {
		n.CheckResult(task, args, "1")
	}
	n.newWorker()
	for task, args := range n.writers() {
		n.checkFails(task, args, "--task-user NAME")
	}
}

// TestTaskUser checks that tasks share files like the programs of their account, and that the node
// leaves the other processes of that account alone.
func TestTaskUser(t *testing.T) {
	n := accountNode.newNode(t, "default")
	if err := os.Chown(n.dir+"/write", ordinaryUser, ordinaryUser); err != nil {
		t.Fatal(err)
	}
	if err := os.Chmod(n.dir+"/write", 0o700); err != nil {
		t.Fatal(err)
	}
	other := exec.Command("cat")
	other.SysProcAttr = &syscall.SysProcAttr{Credential: &syscall.Credential{Uid: ordinaryUser, Gid: ordinaryUser}}
	input, err := other.StdinPipe()
	if err == nil {
		err = other.Start()
	}
	if err != nil {
		t.Fatal(err)
	}
	defer func() {
		input.Close()
		if err := other.Wait(); err != nil {
			t.Errorf("another process of the account ended with %v", err)
		}
	}()
	n.startWith("sharer", "appender")
	n.CheckResult("sharer.main.ids", "{}", fmt.Sprintf("[%d,%[1]d,%[1]d]", ordinaryUser))
	n.run("sharer.main.make_file", "{}")
	for round := 1; round <= 3; round++ {
		for task, args := range n.writers() {
			n.CheckResult(task, args, strconv.Itoa(round))
		}
		switch round {
		case 1:
			n.newWorker()
		case 2: // the next start looks for processes that are left
			n.Kill()
			n.Start()
			n.WaitReady()
		}
	}
	n.Stop()
}

// TestOddDataDirectory runs tasks with a data directory that is behind a link and has an odd name.
// It also passes a variable on.
func TestOddDataDirectory(t *testing.T) {
	harness.SkipIfShort(t)
	for _, platform := range []platform{rootNode, userNode, accountNode} {
		t.Run(platform.name, func(t *testing.T) {
			n := platform.newNode(t, "default")
			real, certificate := n.dir+"/home/da ta[1],é:x", n.dir+"/ca,1.pem"
			home, err := os.Stat(n.dir + "/home")
			if err != nil {
				t.Fatal(err)
			}
			for _, err := range []error{
				os.Mkdir(real, 0o700), os.Chown(real, int(home.Sys().(*syscall.Stat_t).Uid), -1), os.Symlink(real, n.DataDir()),
				os.WriteFile(certificate, []byte("trusted"), 0o644),
			} {
				if err != nil {
					t.Fatal(err)
				}
			}
			n.Env = append(n.Env, "SSL_CERT_FILE="+certificate)
			n.Flags = append(n.Flags, "--task-env", "SSL_CERT_FILE", "--task-env", "TOKEN=hunter2", "--log-level", "debug")
			n.startWith("sharer", "script")
			n.run("sharer.main.make_file", "{}")
			n.CheckResult("script.main.check", "{}", `"FILE of script"`)
			n.CheckResult("sharer.main.variable", `{"name":"SSL_CERT_FILE"}`, `"trusted"`)
			if strings.Contains(n.Log(), "hunter2") {
				t.Error("the log has the value of a variable")
			}
			n.checkFails("sharer.main.variable", `{"name":"TOKEN"}`, "hunter2") // there is no such file
			n.checkFails("sharer.main.append", fmt.Sprintf(`{"path":%q}`, real+"/node.json"), "[Errno 13]")
		})
	}
}

// TestFirstLandlock checks Python's file functions with the Landlock of Linux 5.13 to 5.18.
func TestFirstLandlock(t *testing.T) {
	harness.SkipIfShort(t)
	for _, platform := range []platform{rootNode, userNode} {
		t.Run(platform.name, func(t *testing.T) {
			platform.landlock = 1
			n := platform.newNode(t, "default")
			read := slices.Index(n.Flags, "--task-read") // with it, a root node keeps Landlock, too
			n.Flags = slices.Delete(n.Flags, read, read+2)
			n.startWith("sharer")
			n.CheckResult("sharer.main.truncate", "{}", "2")
			if platform.ownUsers {
				n.CheckResult("sharer.main.replace", "{}", `["a"]`)
			} else {
				n.checkFails("sharer.main.replace", "{}", "Before Linux 5.19")
			}
			if !strings.Contains(n.Log(), "use Linux 5.19 or later") {
				t.Error("the node has not warned about the kernel")
			}
		})
	}
}
