package exec

import (
	"bufio"
	"fmt"
	"net"
	"net/http"
	"net/http/httptest"
	"os"
	"os/exec"
	"regexp"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"pytasks/httpapi/wire"
	"pytasks/node/test/harness"
)

// gated is a user whose script asks a server of the test whether it may go on. Until the gate opens, the server
// holds up the argument "wait", and lets "fail" fail.
type gated struct {
	*user
	node   *harness.Process
	gate   chan struct{}
	starts atomic.Int32 // of the script
}

func newGated(t *testing.T, nodes harness.Cluster, token string) *gated {
	u := &gated{node: nodes[0], gate: make(chan struct{}), user: newUser(t, nodes, token, map[string]string{
		"in": "in\n",
		"work.sh": `#!/bin/bash
exec 3<>/dev/tcp/127.0.0.1/$PORT; printf 'GET /%s HTTP/1.0\r\n\r\n' $1 >&3
mkdir -p out; echo $PYTASKS_TASK_ID >$2; echo $1; grep -q go-on <&3`,
	})}
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		u.starts.Add(1)
		if r.URL.Path == "/wait" {
			select {
			case <-u.gate:
			case <-t.Context().Done():
			}
		}
		select {
		case <-u.gate:
		default:
			if r.URL.Path == "/fail" {
				return
			}
		}
		fmt.Fprintln(w, "go-on")
	}))
	t.Cleanup(server.Close)
	u.start = append(u.start, "--env", fmt.Sprint("PORT=", server.Listener.Addr().(*net.TCPAddr).Port))
	return u
}

// begin starts a command, and returns when it has printed a line and this many scripts have started.
func (u *gated) begin(starts int32, args ...string) (*exec.Cmd, *strings.Builder) {
	u.t.Helper()
	cmd, stderr := u.command(args...), &strings.Builder{}
	cmd.Stderr = stderr
	stdout, err := cmd.StdoutPipe()
	check(u.t, err)
	check(u.t, cmd.Start())
	if _, err = bufio.NewReader(stdout).ReadString('\n'); err != nil {
		u.t.Fatalf("got %v and %q, want a line of output", cmd.Wait(), stderr)
	}
	harness.Eventually(u.t, 20*time.Second, "the scripts start", func() error {
		if got := u.starts.Load(); got != starts {
			return fmt.Errorf("got %d, want %d", got, starts)
		}
		return nil
	})
	return cmd, stderr
}

func (u *gated) wantRun(name, status string, calls wire.RunCounts) {
	u.t.Helper()
	var got wire.Run
	check(u.t, u.node.GetJSON("/runs/"+name, &got))
	if got.Status != status || got.Calls != calls {
		u.t.Errorf("%s: got %s with %+v, want %s with %+v", name, got.Status, got.Calls, status, calls)
	}
}

func (u *gated) newestRun() string {
	u.t.Helper()
	return tasksOf(u.t, u.node, "limit=1")[0].Run
}

func TestRuns(t *testing.T) {
	harness.SkipIfShort(t)
	nodes, token := startCluster(t, 1)
	node := nodes[0]
	// The commands name their own output, which exists when they are resumed.
	three := []string{"-j1", "./work.sh {} out/{#}; cat in", ":::", "a", "wait", "a"}
	const output = "a\nin\nwait\nin\na\nin\n"

	t.Run("without a name", func(t *testing.T) {
		u := newGated(t, nodes, token)
		u.want(result{1, "", "status 3"}, "exit", ":::", "0", "3", "0")
		name := u.newestRun()
		if !regexp.MustCompile(`^exit-[0-9a-f]{8}$`).MatchString(name) {
			t.Fatalf("got the name %q, want that of the program and 8 digits", name)
		}
		u.wantRun(name, wire.RunFailure, wire.RunCounts{Total: 3, Done: 2, Failed: 1})
		harness.CheckContains(t, node.CLI("runs", "show", name), "3/3, 1 failed", "1 task of exec.call.exit", "exit 3, task ")
		harness.CheckContains(t, node.CLI("runs", "retry", name, "--yes"), "queued 1 task again")
		node.WaitFinished(tasksOf(t, node, "limit=1")[0].ID, time.Minute)

		u.want(result{3, "", "halted"}, "-j1", "--halt", "now,fail=1", "exit", ":::", "0", "3", "0", "0")
		u.wantRun(u.newestRun(), wire.RunFailure, wire.RunCounts{Total: 4, Done: 1, Failed: 1, Cancelled: 2})
	})

	t.Run("without access to the cluster's status", func(t *testing.T) {
		node.Request(http.StatusOK, "POST", "/users",
			`{"name": "ann", "password": "long enough", "scopes": ["tasks:write", "packs:write"]}`)
		u := newGated(t, nodes, node.Login("ann", "long enough"))
		u.want(result{0, "a\n", ""}, "echo a")
		harness.CheckContains(t, node.CLI("runs", "show", u.newestRun(), "--owner", "ann"), "SUCCESS", "1/1")
	})

	t.Run("cancelled", func(t *testing.T) {
		u := newGated(t, nodes, token)
		cmd, stderr := u.begin(2, three...)
		name := u.newestRun()
		harness.CheckContains(t, node.CLI("runs", "cancel", name, "--yes"), "2 tasks")
		_ = cmd.Wait()
		if got := cmd.ProcessState.ExitCode(); got != 255 || strings.Contains(stderr.String(), "failed") {
			t.Errorf("got status %d and %q, want 255 and no failures", got, stderr)
		}
		harness.CheckContains(t, stderr.String(), "the run "+name+" was cancelled", "add --resume")
		u.wantRun(name, wire.RunCancelled, wire.RunCounts{Total: 3, Done: 1, Cancelled: 2})
	})

	for name, signal := range map[string]os.Signal{"killed": os.Kill, "interrupted": os.Interrupt} {
		t.Run(name, func(t *testing.T) {
			u, args := newGated(t, nodes, token), append([]string{"--run", name}, three...)
			cmd, stderr := u.begin(2, args...)
			check(t, cmd.Process.Signal(signal))
			if _ = cmd.Wait(); signal == os.Interrupt {
				harness.CheckContains(t, stderr.String(), "again to resume", "pytasks runs cancel "+name)
			}
			first := u.read("out/1")
			cmd, stderr = u.begin(2, args...)
			close(u.gate)
			said := "pytasks: the run " + name + " reused 3 results\n"
			if err := cmd.Wait(); err != nil || stderr.String() != said || u.read("out/1") != first || u.read("out/3") == first {
				t.Errorf("got %v, %q and the files %v, want the old first file, and another third", err, stderr, listing(t, u.dir))
			}
			u.wantRun(name, wire.RunSuccess, wire.RunCounts{Total: 3, Done: 3, Reused: 3})
			check(t, os.RemoveAll(u.dir+"/out"))
			if u.want(result{0, output, said}, args...); u.starts.Load() != 3 || u.read("out/1") != first {
				t.Errorf("got %d starts and %q, want 3 and the first file again", u.starts.Load(), u.read("out/1"))
			}
		})
	}

	// All commands succeed, but nobody has received their output.
	t.Run("killed after the last command was sent", func(t *testing.T) {
		u := newGated(t, nodes, token)
		cmd, _ := u.begin(2, "./work.sh {} out/{#}", ":::", "a", "wait")
		name, last := u.newestRun(), tasksOf(t, node, "limit=1")[0].ID
		check(t, cmd.Process.Kill())
		_ = cmd.Wait()
		close(u.gate)
		node.WaitFinished(last, time.Minute)
		u.wantRun(name, wire.RunRunning, wire.RunCounts{Total: 2, Done: 2}) // and STOPPED after the cluster's patience
	})

	t.Run("changes", func(t *testing.T) {
		u := newGated(t, nodes, token)
		command, want := "./work.sh a out/1; cat in", "a\nin\n"
		step := func(what string, runs int32, flags ...string) {
			t.Helper()
			before := u.starts.Load()
			said := fmt.Sprint("reused ", 1-runs)
			if before == 0 {
				said = ""
			}
			if u.want(result{0, want, said}, append(flags, "--run", "changes", command)...); u.starts.Load()-before != runs {
				t.Errorf("%s: the command ran %d times, want %d", what, u.starts.Load()-before, runs)
			}
		}
		step("the first start", 1)
		step("options that change no result", 0, "--priority", "1", "--timeout", "1h", "--memory", "50MB", "-j2")
		step("a variable", 1, "--env", "A=1")
		step("the CPUs", 1, "--cpu", "0.5")
		u.write("in", "IN\n") // with the same size and time
		want = "a\nIN\n"
		step("an input", 1)
		u.write("work.sh", u.read("work.sh")+"\n")
		step("the script", 1)
		node.CLI("runs", "cancel", "changes", "--yes")
		step("after a cancellation", 0)
		u.write("out/1", "edited") // so it is an input now
		step("an output", 1, "--overwrite")
		command += "; true"
		step("the command", 1, "--overwrite")
	})

	t.Run("failures run again", func(t *testing.T) {
		u := newGated(t, nodes, token)
		args := []string{"--run", "failures", "./work.sh {} out/{#}", ":::", "a", "fail"}
		u.want(result{1, "a\nfail\n", "status 1"}, args...)
		close(u.gate)
		if u.want(result{0, "a\nfail\n", "reused 1 result\n"}, args...); u.starts.Load() != 3 {
			t.Errorf("got %d starts, want 3", u.starts.Load())
		}
		u.wantRun("failures", wire.RunSuccess, wire.RunCounts{Total: 2, Done: 2, Reused: 1})
		// Another command of the same run gets those files.
		u.want(result{0, "1\n2\n", "no earlier command with the same text"}, "--run", "failures", "ls out")
	})
}
