package harness

import (
	"context"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
	"time"

	"pytasks/node/test/ports"
)

// StartDev starts a node of a program as the documents do, with "pytasks dev".
func StartDev(t *testing.T, program string) *Process {
	t.Helper()
	p := NewProcess(t, "dev")
	p.Program, p.Env = program, nil // no secret, as in the documents
	p.Run("dev", "--http", strings.TrimPrefix(p.URL, "http://"), "--task-max-memory", "512MiB")
	p.WaitReady()
	return p
}

// PageAddresses replaces the addresses in the documents: that of the node with this one's, and that
// of the reader's own server with a free one.
func (p *Process) PageAddresses() *strings.Replacer {
	receiver := ports.Free(p.T, 1)[0]
	_, port, _ := net.SplitHostPort(receiver)
	return strings.NewReplacer("127.0.0.1:8080", strings.TrimPrefix(p.URL, "http://"),
		"127.0.0.1:9000", receiver, `"127.0.0.1", 9000`, `"127.0.0.1", `+port)
}

// Repository returns the path of the repository.
func Repository(t *testing.T) string {
	t.Helper()
	path, err := filepath.Abs("../../..")
	if err != nil {
		t.Fatal(err)
	}
	return path
}

// RunScript runs a shell script in an empty folder, with program on the PATH as pytasks, and fails
// the test if a command fails.
func RunScript(t *testing.T, program, script string, env ...string) {
	t.Helper()
	bin := t.TempDir()
	if err := os.Symlink(program, filepath.Join(bin, "pytasks")); err != nil {
		t.Fatal(err)
	}
	goCache, err := exec.Command("go", "env", "GOCACHE").Output() // by default it is in XDG_CACHE_HOME, which we replace
	if err != nil {
		t.Fatal(err)
	}
	// make targets of this repository are only looked up: building and testing is what we do already.
	script = regexp.MustCompile(`(?m)^make ([a-z-]+) +#.*$`).ReplaceAllString(script,
		"make -n -C "+Repository(t)+" $1 >/dev/null")
	ctx, cancel := context.WithTimeout(t.Context(), 5*time.Minute)
	defer cancel()
	cmd := exec.CommandContext(ctx, "bash", "-eux")
	cmd.WaitDelay = time.Second // for processes that the script left behind
	cmd.Stdin = strings.NewReader(script)
	cmd.Dir = t.TempDir()
	cmd.Env = append(os.Environ(), "PATH="+bin+":"+os.Getenv("PATH"), "XDG_CACHE_HOME="+t.TempDir(),
		"GOCACHE="+strings.TrimSpace(string(goCache)))
	cmd.Env = append(cmd.Env, env...)
	if out, err := cmd.CombinedOutput(); err != nil {
		t.Errorf("%v\n%s", err, out)
	}
}
