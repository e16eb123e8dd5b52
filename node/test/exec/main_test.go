package exec

import (
	"bytes"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"pytasks/node/test/harness"
)

func TestMain(m *testing.M) { harness.Main(m) }

func check(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// user runs commands in a folder of their own.
type user struct {
	t     *testing.T
	dir   string
	env   []string
	start []string // the first words of each command
}

// newUser returns a user of `pytasks exec`, whose folder has files with these names and contents.
func newUser(t *testing.T, nodes harness.Cluster, token string, files map[string]string) *user {
	t.Helper()
	var addrs []string
	for _, p := range nodes {
		addrs = append(addrs, p.URL)
	}
	home := t.TempDir()
	u := &user{
		t: t, dir: filepath.Join(home, "work"),
		env:   []string{"HOME=" + home, "PATH=" + os.Getenv("PATH"), "LANG=C.UTF-8", "PYTASKS_TOKEN=" + token},
		start: []string{nodes[0].Program, "exec", "--addr", strings.Join(addrs, ",")},
	}
	check(t, os.Mkdir(u.dir, 0o755))
	for name, content := range files {
		u.write(name, content)
	}
	return u
}

// write creates a file with a fixed time. Scripts are executable.
func (u *user) write(name, content string) {
	u.t.Helper()
	path, mode := filepath.Join(u.dir, name), os.FileMode(0o640)
	if strings.HasPrefix(content, "#!") {
		mode = 0o750
	}
	check(u.t, os.MkdirAll(filepath.Dir(path), 0o755))
	check(u.t, os.WriteFile(path, []byte(content), mode))
	check(u.t, os.Chtimes(path, time.Time{}, time.Unix(1e9, 5)))
}

func (u *user) read(name string) string {
	content, err := os.ReadFile(filepath.Join(u.dir, name))
	if err != nil {
		return err.Error()
	}
	return string(content)
}

func (u *user) command(args ...string) *exec.Cmd {
	cmd := exec.CommandContext(u.t.Context(), u.start[0], append(u.start[1:len(u.start):len(u.start)], args...)...)
	cmd.Dir, cmd.Env = u.dir, u.env
	return cmd
}

type result struct {
	status         int
	stdout, stderr string
}

// noFolder is what the first command in each directory says.
const noFolder = "pytasks: commands get only the files that they name; to send this whole folder, add --folder .\n"

func (r result) String() string {
	return fmt.Sprintf("status %d, stdout %.2000q, stderr %.2000q", r.status, r.stdout, r.stderr)
}

// run runs a command. Without stdin, it reads from /dev/null.
func (u *user) run(stdin string, args ...string) result {
	u.t.Helper()
	var stdout, stderr bytes.Buffer
	cmd := u.command(args...)
	if cmd.Stdout, cmd.Stderr = &stdout, &stderr; stdin != "" {
		cmd.Stdin = strings.NewReader(stdin)
	}
	if err := cmd.Run(); cmd.ProcessState == nil {
		u.t.Fatal(err)
	}
	return result{cmd.ProcessState.ExitCode(), stdout.String(), strings.Replace(stderr.String(), noFolder, "", 1)}
}

// want runs a command, and checks its status, its output, and a part of its standard error.
func (u *user) want(want result, args ...string) {
	u.t.Helper()
	if got := u.run("", args...); got.status != want.status || got.stdout != want.stdout ||
		!strings.Contains(got.stderr, want.stderr) || want.stderr == "" && got.stderr != "" {
		u.t.Errorf("%q:\ngot  %v\nwant %v", args, got, want)
	}
}

// startCluster returns nodes, and a token of their administrator.
func startCluster(t *testing.T, size int, flags ...string) (harness.Cluster, string) {
	t.Helper()
	nodes := harness.StartCluster(t, size, flags...)
	token := nodes[0].Login("admin", nodes.AdminPassword())
	for _, p := range nodes {
		p.Token = token
	}
	return nodes, token
}
