package isolation

import (
	"errors"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"syscall"
	"testing"

	"pytasks/node/config"
	"pytasks/node/test/harness"
)

// inPlaceProgram prints whether a call has the program's own file, and what it has written. It also checks that a
// named run notices a change of a file.
const inPlaceProgram = `import os, pathlib, subprocess, sys, pytasks
def look(name):
    with open("log", "a") as log:
        log.write("x")
    return os.stat(name).st_ino
if __name__ == "__main__":
    open("log", "w").close()
    with pytasks.Pool(folder=".") as pool:
        print(pool.apply(look, ["job.py"]) == os.stat("job.py").st_ino, open("log").read(), sorted(os.listdir()))
    if os.getuid():
        pathlib.Path("again.py").write_text(
            "import pathlib, pytasks\n"
            "print(pytasks.Pool(folder='.', run='again').apply(pathlib.Path('data').read_text), end='')")
        for text in "old", "new":
            pathlib.Path("data").write_text(text)
            got = subprocess.run([sys.executable, "-B", "again.py"], capture_output=True, text=True)
            assert got.stdout == text, got
        os.remove("data"), os.remove("again.py")
`

// TestFolderInPlace checks that a shared folder is used in place only for a caller whose user the tasks have.
func TestFolderInPlace(t *testing.T) {
	harness.SkipIfShort(t)
	n := userNode.newNode(t, "default")
	project, client := n.dir+"/disk/project", n.dir+"/client"
	err := errors.Join(os.Chmod(n.dir, 0o755), os.MkdirAll(project, 0o755), os.Chmod(project, 0o777),
		os.Chmod(n.dir+"/disk", 0o777),
		os.WriteFile(project+"/job.py", []byte(inPlaceProgram), 0o644),
		os.CopyFS(client+"/pytasks", os.DirFS(filepath.Join(harness.Repository(t), "taskpacks/python/client/pytasks"))))
	if err != nil {
		t.Fatal(err)
	}
	n.Flags = append(n.Flags, "--task-write", n.dir+"/disk")
	n.startWith()
	run := func(user *syscall.Credential, want string) {
		cmd := exec.Command("/usr/bin/python3", "-B", "job.py")
		cmd.Dir, cmd.SysProcAttr = project, &syscall.SysProcAttr{Credential: user}
		cmd.Env = []string{"PYTASKS_ADDR=" + n.URL, "PYTHONPATH=" + client, "HOME=/nonexistent",
			"PYTASKS_TOKEN=" + n.Login(config.FirstUser, harness.Cluster{n.Process}.AdminPassword())}
		out, err := cmd.CombinedOutput()
		if got := strings.TrimSpace(string(out)); err != nil || got != want+" x ['job.py', 'log']" {
			t.Errorf("as %v, the program has printed %q and ended with %v, want %s", user, got, err, want)
		}
		if want == "True" {
			refusesToDebug(t, cmd.Env, project)
			chainsInPlace(t, cmd)
		}
	}
	if os.Geteuid() != 0 {
		run(nil, "True")
		return
	}
	run(&syscall.Credential{Uid: ordinaryUser, Gid: ordinaryUser}, "True")
	run(nil, "False")
}

// inPlaceChains submits programs after each other. Those with --data get a copy of the folder.
const inPlaceChains = `exec 2>&1 </dev/null
mkdir -p ../chains/data && cd ../chains && echo old > x && echo 1 > data/1
submit() { "$0" submit --environment nodes --cpu 0.1 "$@"; echo "status $?"; }
submit -d --run first 'until test -e go; do sleep 0.1; done; echo new > x' >/dev/null 2>&1
submit -d --run same --after first 'echo "same sees $(cat x)"' >/dev/null 2>&1
submit -d --run copy --after first --data data 'echo "copy sees $(cat x)"' >/dev/null 2>&1
"$0" runs attach --live ../live first 2>&1 | { head -n 1; touch go; cat; }
"$0" runs attach same
"$0" runs attach copy
submit --run copy --data data 'echo "then it sees $(cat x)"'
submit -d --run second --data data 'echo newer > x' >/dev/null 2>&1
submit --run last --after second 'echo "last sees $(cat x)"'
"$0" runs attach second
submit --run last 'echo "at last it sees $(cat x)"'
cd .. && rm -r chains live`

// chainsInPlace checks that no program starts with stale files if only it, or only the one that it follows, is in place.
// It follows the advice, too. like is a command of a user whose folders are used in place.
func chainsInPlace(t *testing.T, like *exec.Cmd) {
	t.Helper()
	cmd := exec.Command("sh", "-c", inPlaceChains, harness.Program(t))
	cmd.Dir, cmd.SysProcAttr = like.Dir, like.SysProcAttr
	cmd.Env = append(like.Env, "PYTASKS_CONTEXT=none", "PATH=/usr/bin:/bin")
	out, err := cmd.CombinedOutput()
	refusal := "only some of the programs use their folder in place"
	want := strings.Join([]string{
		`nothing to copy, because the program writes to \S+/chains itself`, "same sees new", refusal, "then it sees new\n",
		refusal, "at last it sees newer",
	}, "(?s:.*)")
	if err != nil || !regexp.MustCompile(want).Match(out) || strings.Contains(string(out), "sees old") {
		t.Errorf("the chains have ended with %v, and printed\n%s\nwant %s", err, out, want)
	}
}

// refusesToDebug checks that `pytasks task debug` does not run the last call of look in its real folder.
func refusesToDebug(t *testing.T, env []string, project string) {
	t.Helper()
	script := `"$0" task debug --python /usr/bin/python3 $("$0" task ls --type job.call.look | awk 'NR == 2 {print $1}')`
	cmd := exec.Command("sh", "-c", script, harness.Program(t))
	cmd.Env = append(env, "PYTASKS_CONTEXT=none", "PATH=/usr/bin:/bin", "XDG_CACHE_HOME="+t.TempDir())
	out, err := cmd.CombinedOutput()
	log, _ := os.ReadFile(project + "/log")
	if want := project + " in place"; err == nil || !strings.Contains(string(out), want) || string(log) != "x" {
		t.Errorf("task debug has printed %q, ended with %v and left the log %q; want an error with %q", out, err, log, want)
	}
}
