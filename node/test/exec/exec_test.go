package exec

import (
	"bufio"
	"flag"
	"fmt"
	"io"
	"net/http"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"testing"
	"time"

	"pytasks/httpapi/wire"
	"pytasks/node/test/harness"
)

var commands = flag.Int("commands", 200, "how many commands TestNodeKilled runs")

func tasksOf(t *testing.T, node *harness.Process, query string) []wire.Task {
	t.Helper()
	var list wire.TaskList
	check(t, node.GetJSON("/task?"+query, &list))
	return list.Items
}

func TestOneNode(t *testing.T) {
	harness.SkipIfShort(t)
	nodes, token := startCluster(t, 1, "--max-file", "1MiB")
	node := nodes[0]

	t.Run("a folder", func(t *testing.T) { testFolder(t, nodes, token) })

	t.Run("a failure", func(t *testing.T) {
		u := newUser(t, nodes, token, map[string]string{"fail.sh": "#!/bin/sh\necho out; echo err >&2; echo a >part; exit 75"})
		if got, want := u.run("", "./fail.sh"), (result{75, "out\n", "err\n"}); got != want || u.read("part") != "a\n" {
			t.Errorf("got %v and the file %q, want %v", got, u.read("part"), want)
		}
		tasks := tasksOf(t, node, "type=exec.call.fail.sh")
		if len(tasks) != 1 || tasks[0].Status != "FAILURE" || tasks[0].Attempt != 1 {
			t.Fatalf("got %+v, want one failed attempt", tasks)
		}
		harness.CheckContains(t, string(node.Request(http.StatusOK, "GET", "/task/"+tasks[0].ID+"/logs", "").Body), "out\n", "err\n")
		u.want(result{1, "2\n", "status 1"}, "--max-attempts", "2", "echo $PYTASKS_ATTEMPT; exit", ":::", "1")
		u.want(result{124, "before\n", "timeout of 2s"}, "--timeout", "2", "echo before; sleep 600")
		u.want(result{255, "", "--max-file"}, "yes")
	})

	t.Run("only the failures again", func(t *testing.T) {
		u := newUser(t, nodes, token, map[string]string{"1": "ok", "2": "bad", "3": "ok"})
		args := []string{"echo {#}; cp {} out$PARALLEL_SEQ; grep -q ok {}", ":::", "1", "2", "3"}
		resume := append([]string{"--resume-failed"}, args...)
		u.want(result{1, "1\n2\n3\n", "add --resume-failed"}, args...)
		u.write("2", "ok now")
		u.want(result{0, "2\n", "files replaced: 1."}, resume...)
		if got := u.read("out2"); got != "ok now" {
			t.Errorf("got %q, want the file of the second run", got)
		}
		u.want(result{255, "", "nothing to resume"}, resume...)

		u.want(result{1, "", "status 4"}, "--joblog", "log", "exit", ":::", "0", "4")
		u.want(result{0, "", ""}, "--joblog", "log", "--resume", "exit", ":::", "0", "4", "0")
		if log := u.read("log"); strings.Count(log, "\n") != 4 || !strings.Contains(log, "\t4\t0\texit 4\n3\t") {
			t.Errorf("got the log %q, want a header and three commands", log)
		}
		u.want(result{}, "--joblog", "+more", "exit", ":::", "0")
		u.want(result{}, "--joblog", "+more", "exit", ":::", "0")
		u.want(result{0, "b\n", ""}, "--joblog", "+more", "--resume", "{}", ":::", "exit 0", "echo b")
		if log := u.read("more"); strings.Count(log, "\n") != 3 {
			t.Errorf("got the log %q, want three commands", log)
		}
		u.want(result{255, "", "not a job log"}, "--joblog", "1", "true")
	})

	t.Run("files stay", func(t *testing.T) {
		u := newUser(t, nodes, token, map[string]string{"a": "old", "b": "old"})
		u.want(result{255, "", "a exists"}, "echo new >a")
		u.want(result{0, "", "yours are still here:\n  b\n"}, "rm b")
		u.want(result{255, "", "../c is outside"}, "echo new >../c")
		u.want(result{1, "", "also written by command 1"}, "--overwrite", "echo {} >d", ":::", "1", "2")
		u.want(result{0, "", ""}, "--output-dir", "results", "echo new >>a")
		if _, err := os.Stat(u.dir + "/../c"); err == nil || u.read("a")+u.read("b")+u.read("d")+u.read("results/a") != "oldold1\noldnew\n" {
			t.Errorf("got %v", listing(t, u.dir+"/.."))
		}
	})

	t.Run("an undo brings back what was overwritten", func(t *testing.T) {
		u := newUser(t, nodes, token, map[string]string{"a": "old", ".git/HEAD": "old", "sub/\xff": "old"})
		u.dir = filepath.Dir(u.dir) // the home folder
		read := func() string { return u.read("work/a") + u.read("work/.git/HEAD") + u.read("work/sub/\xff") }
		u.want(result{0, "", "files replaced: 3. To bring the old ones back: pytasks runs undo over\n"}, "--run", "over",
			"--overwrite", "--only-inputs", `mkdir -p work/{.git,sub}; printf new | tee work/{a,.git/HEAD,sub/$'\xff'} >/dev/null`)
		replaced := read()
		u.start = []string{u.start[0], "runs", "undo"}
		if u.want(result{0, "", "over is undone"}, "over"); replaced+read() != "newnewnewoldoldold" {
			t.Errorf("got %q and then %q, want the new files and then the old ones", replaced, read())
		}
	})

	t.Run("links and modes", func(t *testing.T) { testLinksAndModes(t, nodes, token) })

	t.Run("options", func(t *testing.T) {
		u := newUser(t, nodes, token, map[string]string{"s.sh": "#!/bin/sh\ncat $1.in", "07.in": "seven\n", "08.in": "eight\n"})
		u.env = append(u.env, "A=a b", "PRIVATE=x")
		u.want(result{0, "seven\neight\n", ""}, "--array", "07-08", "--input", "{}.in", "./s.sh")
		u.want(result{1, "", "send the whole folder with `--folder .`"}, "./s.sh 07")
		u.want(result{0, "a b,c,\n", "add --env PRIVATE"}, "--env", "A", "--env", "B=c", `echo "$A,$B,$PRIVATE"`)
		u.want(result{255, "", "only some options"}, "--pipe", "wc")
		for _, flag := range []string{
			"--limit=load 4", "--limit=true", "--retries=0", "--halt=now", "--halt=now,fail=0", "--header=2", "--colsep=|", "-n-1",
		} {
			name, _, _ := strings.Cut(strings.Replace(flag, "-n-", "--max-args=", 1), "=")
			u.want(result{255, "", name}, flag, "echo", ":::", "a")
		}
		u.want(result{0, "3\n", ""}, "--limit", "db", "--retries", "3", "echo $PYTASKS_ATTEMPT | grep 3")
		u.want(result{0, "1 2\n", "may run the argument"}, "echo echo {} | sh", ":::", "1 2")
		u.want(result{255, "", "only one of --header and --max-args"}, "--header", ":", "-n", "2", "echo {a}", ":::", "a", "1")
		u.want(result{255, "", "no arguments"}, "echo {}")
		u.want(result{0, "", "no command to run"}, "echo", ":::")
		u.want(result{0, "", ""}, "-j", "3", "--cpu", "0.5", "--memory", "100MB", "test 1")
		if task := tasksOf(t, node, "type=exec.call.test")[0]; task.CPU != "0.5" || task.Memory != 100e6 || task.Limit.Running != 3 {
			t.Errorf("got %+v, want the options of the flags", task)
		}
		if got, want := u.run("b\na\n", "--once", "sort; echo {}"), (result{0, "a\nb\n{}\n", ""}); got != want {
			t.Errorf("--once: got %v, want %v", got, want)
		}
	})

	t.Run("no time limit", func(t *testing.T) {
		u := newUser(t, nodes, token, nil)
		u.want(result{}, "umask 22")
		u.want(result{}, "--timeout", "0", "umask 22")
		const year = 365 * 24 * 3600
		if all := tasksOf(t, node, "type=exec.call.umask"); len(all) != 2 || all[0].Timeout != year || all[1].Timeout != year {
			t.Errorf("got %+v, want two tasks with a timeout of a year", all)
		}
	})

	t.Run("halt", func(t *testing.T) { testHalt(t, nodes, token) })
	t.Run("the user's shell", func(t *testing.T) { testShell(t, nodes, token) })
	t.Run("behind a proxy", func(t *testing.T) { testProxy(t, nodes, token) })

	t.Run("Ctrl-C", func(t *testing.T) {
		u := newUser(t, nodes, token, nil)
		cmd := u.command("-j", "1", "sleep {}; echo done", ":::", "0", "600", "600")
		stdout, err := cmd.StdoutPipe()
		check(t, err)
		check(t, cmd.Start())
		_, err = bufio.NewReader(stdout).ReadString('\n')
		check(t, err)
		check(t, cmd.Process.Signal(os.Interrupt))
		_ = cmd.Wait()
		revoked := tasksOf(t, node, "type=exec.call.sleep&status=REVOKED")
		if status := cmd.ProcessState.ExitCode(); status != 130 || len(revoked) != 2 {
			t.Errorf("got status %d and %d cancelled tasks, want 130 and 2", status, len(revoked))
		}
	})

	t.Run("needs packs:write", func(t *testing.T) {
		newUser(t, nodes, token, nil).want(result{}, "true") // the cluster has the pack now
		node.Request(http.StatusOK, "POST", "/users", `{"name": "ann", "password": "long enough", "scopes": ["tasks:write", "tasks:read"]}`)
		ann := node.Login("ann", "long enough")
		newUser(t, nodes, ann, nil).want(result{255, "", "packs:write"}, "true")
		task := tasksOf(t, node, "type=exec.call.true")[0]
		body := fmt.Sprintf(`{"type": %q, "release": %q, "args": {"command": "true"}}`, task.Type, task.Release)
		node.Request(http.StatusForbidden, "POST", "/task", body, harness.Bearer(ann)...)
	})
}

// TestNodeKilled kills the leader, which is also the node that the command line talks to.
func TestNodeKilled(t *testing.T) {
	harness.SkipIfShort(t)
	nodes, token := startCluster(t, 3)
	nodes.WaitVoters(3)
	leader := nodes.Leader()
	u := newUser(t, append(harness.Cluster{leader}, nodes.Without(leader)...), token, map[string]string{
		"double.sh": "#!/bin/sh\ncat $1 $1 >$1.out; cat $1",
	})
	var args, want []string
	for i := range *commands {
		args, want = append(args, "in/"+strconv.Itoa(i)), append(want, strconv.Itoa(i)+"\n")
		u.write(args[i], want[i])
	}
	var stderr strings.Builder
	cmd, start := u.command("./double.sh"), time.Now()
	cmd.Stdin, cmd.Stderr = strings.NewReader(strings.Join(args, "\n")), &stderr
	stdout, err := cmd.StdoutPipe()
	check(t, err)
	check(t, cmd.Start())
	first := make([]byte, len(strings.Join(want[:len(want)/10], "")))
	_, _ = io.ReadFull(stdout, first) // an early end shows below
	leader.Kill()
	rest, _ := io.ReadAll(stdout)
	if err := cmd.Wait(); err != nil || string(first)+string(rest) != strings.Join(want, "") {
		t.Fatalf("got %v, %d bytes and %q, want all output in order", err, len(first)+len(rest), stderr.String())
	}
	t.Logf("%d commands took %v; stderr: %q", len(args), time.Since(start), stderr.String())
	survivor := nodes.Without(leader)[0]
	harness.CheckContains(t, survivor.CLI("runs"), "SUCCESS", fmt.Sprintf(" %d/%[1]d ", len(args)))
	for i, name := range args {
		if got := u.read(name + ".out"); got != want[i]+want[i] {
			t.Errorf("%s.out: got %q, want %q twice", name, got, want[i])
		}
	}
}
