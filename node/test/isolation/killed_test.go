package isolation

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"pytasks/node/config"
	"pytasks/node/test/harness"
)

// TestNodeIsKilled checks that the programs that a task has started end after kill -9 of their node.
// Otherwise they would do the same work as the next attempt, which soon runs on another node.
func TestNodeIsKilled(t *testing.T) {
	harness.SkipIfShort(t)
	modes := []string{"default", "off"}
	for _, platform := range []platform{rootNode, userNode, accountNode} { // in a container, the kernel ends all processes with the first
		for _, mode := range modes {
			if platform.account && mode == "off" {
				continue // that is the same as root
			}
			t.Run(platform.name+", isolation "+mode, func(t *testing.T) {
				n := platform.newNode(t, mode)
				n.Start()
				n.WaitReady()
				admin := n.Login(config.FirstUser, harness.Cluster{n.Process}.AdminPassword())
				n.CLI("pack", "install", n.copyPack("starter"), "--token", admin)
				programs := map[string]string{} // what they are, by process id
				for _, how := range []string{"in the task's group", "without environment", "in a new session"} {
					id := n.Submit(fmt.Sprintf(`{"type":"starter.main.start","args":{"how":%q}}`, how))
					harness.Eventually(t, 30*time.Second, "the task has started its programs", func() error {
						task, err := n.Task(id)
						if err != nil || task.Progress == nil {
							return fmt.Errorf("%+v, %w", task, err)
						}
						for _, pid := range strings.Fields(task.Progress.Text) {
							programs[pid] = how
						}
						return nil
					})
				}
				n.Kill()
				killed := time.Now()
				for pid, how := range programs {
					harness.Eventually(t, 10*time.Second, "a program that was started "+how+" ends", func() error {
						return checkEnded(pid)
					})
				}
				t.Logf("%d programs ended within %s", len(programs), time.Since(killed).Round(time.Millisecond))
			})
		}
	}
}

// TestKilledWhileProbingPython checks that the Python which compiles the runner ends with its node.
func TestKilledWhileProbingPython(t *testing.T) {
	python := filepath.Join(t.TempDir(), "python")
	if err := os.WriteFile(python, []byte("#!/bin/sh\necho $$ >\"$0.pid\"\nexec sleep 60\n"), 0o755); err != nil {
		t.Fatal(err)
	}
	p := harness.StartCluster(t, 1, "--python", python)[0]
	pack, installed := harness.CopyPack(t, "caller"), make(chan struct{})
	go func() {
		defer close(installed)
		_, _ = p.TryCLI("pack", "install", pack) // fails when the node is killed
	}()
	var pid []byte
	harness.Eventually(t, time.Minute, "the node has started Python", func() (err error) {
		if pid, err = os.ReadFile(python + ".pid"); err == nil && len(pid) == 0 {
			err = errors.New("the file is still empty")
		}
		return err
	})
	p.Kill()
	harness.Eventually(t, 10*time.Second, "Python ends", func() error { return checkEnded(strings.TrimSpace(string(pid))) })
	<-installed
}

// checkEnded returns an error if a process is running.
func checkEnded(pid string) error {
	stat, err := os.ReadFile("/proc/" + pid + "/stat")
	if err != nil || strings.Contains(string(stat), ") Z ") { // nobody may have waited for it yet
		return nil
	}
	return errors.New("it is running")
}
