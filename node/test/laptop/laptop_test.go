// Package laptop tests clients that remember a cluster: logins, the choice of a cluster, TLS and SSH.
package laptop

import (
	"bufio"
	"bytes"
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"pytasks/httpapi/wire"
	"pytasks/node/client"
	"pytasks/node/internal/remembered"
	"pytasks/node/test/harness"
	"pytasks/node/test/ports"
)

func TestMain(m *testing.M) { harness.Main(m) }

// whereProgram prints the name of the node that runs its tasks.
const whereProgram = `
import pytasks

@pytasks.task
def where() -> str:
    return pytasks.current().node

if __name__ == "__main__":
    print("on", where.remote())
`

// computer runs commands for one user.
type computer struct {
	t       *testing.T
	home    string
	command func(name string, args ...string) *exec.Cmd
}

// run runs a shell script, checks whether it succeeds, and that its stderr has some texts. It returns both outputs.
func (c computer) run(succeeds bool, script string, says ...string) (stdout, stderr string) {
	c.t.Helper()
	var out, errs bytes.Buffer
	cmd := c.command("sh", "-ec", script)
	cmd.Stdout, cmd.Stderr, cmd.WaitDelay = &out, &errs, time.Minute
	must(c.t, cmd.Start())
	limit := time.AfterFunc(5*time.Minute, func() { _ = cmd.Process.Kill() })
	if err := cmd.Wait(); !limit.Stop() {
		c.t.Fatalf("%.200s: does not end\n%s%s", script, &out, &errs)
	} else if (err == nil) != succeeds {
		c.t.Fatalf("%.200s: got %v, want success: %v\n%s%s", script, err, succeeds, &out, &errs)
	}
	for _, text := range says {
		if strings.Count(errs.String(), text) != 1 {
			c.t.Errorf("%.200s: got stderr %q, want %q once", script, &errs, text)
		}
	}
	return strings.TrimSpace(out.String()), errs.String()
}

func (c computer) prints(script, want string, says ...string) {
	c.t.Helper()
	if got, _ := c.run(true, script, says...); got != want {
		c.t.Errorf("%.200s: got %q, want %q", script, got, want)
	}
}

// start starts a command, and returns the first line that it prints.
func (c computer) start(script string) (line string, cmd *exec.Cmd) {
	c.t.Helper()
	cmd = c.command("sh", "-ec", "exec "+script)
	out, err := cmd.StdoutPipe()
	must(c.t, err)
	must(c.t, cmd.Start())
	c.t.Cleanup(func() { _, _ = cmd.Process.Signal(syscall.SIGTERM), cmd.Wait() })
	line, err = bufio.NewReader(out).ReadString('\n')
	must(c.t, err)
	return strings.TrimSpace(line), cmd
}

// remember does what `pytasks up` does for a node at a host:port.
func (c computer) remember(name, addr, authority, key string) {
	c.t.Helper()
	text, _ := json.Marshal(remembered.Cluster{
		Authority: authority, User: "admin", Key: strings.TrimSpace(key), Nodes: []remembered.Node{{URL: "https://" + addr}},
	})
	c.run(true, fmt.Sprintf("d=.config/pytasks/clusters; mkdir -p $d; printf %%s '%s' > $d/%s.json; pytasks cluster use %[2]s",
		text, name))
}

// edit changes the current cluster.
func (c computer) edit(change func(*remembered.Cluster)) {
	c.t.Helper()
	store := remembered.Store(filepath.Join(c.home, ".config/pytasks"))
	cluster, err := store.Load(store.CurrentName())
	must(c.t, err)
	change(cluster)
	text, _ := json.Marshal(cluster)
	must(c.t, os.WriteFile(store.Path(cluster.Name), text, 0o600)) // keeps the owner
}

// newComputer returns a user on this machine who has no token.
func newComputer(t *testing.T) computer {
	home := t.TempDir()
	must(t, os.Symlink(harness.Program(t), filepath.Join(home, "pytasks")))
	must(t, os.WriteFile(filepath.Join(home, "where.py"), []byte(whereProgram), 0o644))
	return computer{t, home, func(name string, args ...string) *exec.Cmd {
		cmd := exec.Command(name, args...)
		cmd.Dir, cmd.Env = home, []string{
			"HOME=" + home, "XDG_RUNTIME_DIR=" + home + "/run", "TMPDIR=" + home, "PATH=" + home + ":" + os.Getenv("PATH"),
			"PYTHONPATH=" + filepath.Join(harness.Repository(t), "taskpacks/python/client"), "PYTHONDONTWRITEBYTECODE=1",
		}
		return cmd
	}}
}

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

func TestLogin(t *testing.T) {
	harness.NeedPython(t)
	harness.SkipIfShort(t)
	t.Parallel()
	node := harness.StartCluster(t, 1, "--anonymous", "none")[0]
	harness.Eventually(t, time.Minute, "the authority", func() error {
		return exec.Command(harness.Program(t), "authority", "show", "--addr", node.URL).Run()
	})
	admin := newComputer(t)
	admin.remember(node.Name, strings.TrimPrefix(node.URL, "http://"),
		node.CLI("authority", "show", "--addr", node.URL), node.CLI("apikey", "add", "pc", "--for", "admin", "--addr", node.URL))
	invite := func(args string) string {
		line, _ := admin.run(true, "pytasks user invite "+args)
		return line
	}
	bob, other := newComputer(t), newComputer(t)
	line, using := invite("bob"), "sing the cluster "+node.Name
	bob.run(false, line[:len(line)-40], "incomplete or damaged")
	bob.run(true, line)
	other.run(false, line, "already used")
	admin.run(false, "pytasks user invite bob", "--again")
	bob.prints("pytasks cluster ls | grep -c 'yes *bob'", "1")
	bob.prints("ls -l .config/pytasks/clusters/*.json | cut -c1-10", "-rw-------")
	bob.prints("pytasks run test.main.add x=1 y=2 --wait", "3", using)
	bob.prints("python3 -W error where.py", "on "+node.Name, using)
	bob.prints(`env -u HOME python3 -c 'import os, pwd; pwd.getpwuid = lambda _: pwd.struct_passwd([os.getcwd()] * 7)
from pytasks import cluster; print(cluster.test.main.add.remote(1, 2))'`, "3", using)
	bob.run(false, "pytasks user ls", "users:write")
	bob.prints("pytasks exec 'echo {}' ::: mine", "mine")
	admin.run(true, "pytasks run test.main.add x=1 y=2 --delay 1h --id theirs")
	bob.run(false, "pytasks task cancel theirs", "tasks:write")
	bob.run(true, "pytasks run test.main.add x=1 y=2 --delay 1h --id mine && pytasks task cancel mine")
	bob.run(false, invite("eve"), "already has a cluster")
	getenv := func(name string) string {
		return map[string]string{"HOME": bob.home, "XDG_RUNTIME_DIR": bob.home + "/run"}[name]
	}
	api, err := client.New(client.Options{Getenv: getenv})
	must(t, err)
	defer api.Close()
	keys, _, err := api.APIKeys(t.Context())
	if err != nil || len(keys) != 1 || keys[0].User != "bob" || keys[0].ExpiresAt != "" {
		t.Fatalf("the Go client got %+v and %v, want one lasting key of bob", keys, err)
	}

	// An explicit address wins, and does not get the key.
	const askPython = ` python3 -c 'import pytasks; dir(pytasks.cluster)'`
	own := "PYTASKS_ADDR=" + api.Addrs[0]
	if api.TokenFor(t.Context(), node.URL) != "" {
		t.Error("the Go client has the key for an address without TLS")
	}
	bob.run(false, "pytasks task ls --addr "+node.URL, "first user of a cluster")
	bob.run(false, "PYTASKS_ADDR="+node.URL+askPython, "Set the environment variable PYTASKS_TOKEN")
	other.run(false, own+" pytasks task ls", "--ca")
	other.run(false, own+askPython, "SSL_CERT_FILE")
	bob.run(false, "PYTASKS_CONTEXT=typo pytasks task ls", "no cluster")
	bob.run(false, "PYTASKS_CONTEXT=typo"+askPython, "no cluster")

	checkDashboard(bob, api.Remembered().Key)
	checkCodes(t, node)

	_, dev := bob.start("pytasks dev --http " + ports.Free(t, 1)[0])
	bob.prints("python3 where.py", "on dev", "using `pytasks dev`")
	bob.run(true, "pytasks user ls", "Using `pytasks dev`")
	bob.prints("PYTASKS_CONTEXT="+node.Name+" python3 where.py", "on "+node.Name)
	_, _ = dev.Process.Kill(), dev.Wait()
	bob.prints("python3 where.py", "on "+node.Name)
	bob.prints("pytasks dev where.py", "on dev")

	node.CLI("apikey", "rm", keys[0].Name, "--addr", node.URL)
	bob.run(false, "pytasks task ls", "no longer accepts the key")
	bob.run(false, "python3 where.py", "no longer accepts the key")
	bob.run(true, invite("bob --again")+"; pytasks task ls")
	node.Request(200, "POST", "/authority", "", harness.Bearer(strings.TrimSpace(node.CLI("token", "--addr", node.URL)))...)
	harness.Eventually(t, time.Minute, "a new certificate", func() error {
		if bob.command("sh", "-c", "pytasks task ls").Run() == nil {
			return fmt.Errorf("the old authority still works")
		}
		return nil
	})
	bob.run(false, "pytasks task ls", "authority was replaced")
	bob.run(false, "python3 where.py", "authority was replaced")
	bob.prints("pytasks cluster forget "+node.Name+"; ls .config/pytasks/clusters; cat .config/pytasks/current", "none")
}

func checkDashboard(c computer, key string) {
	t := c.t
	link, _ := c.start("pytasks dashboard --print")
	base, code, _ := strings.Cut(link, "/#login=")
	ask := func(method, path, token, host string, want int) string {
		t.Helper()
		r, _ := http.NewRequest(method, base+path, nil)
		if r.Host = host; token != "" {
			r.Header.Set("Authorization", "Bearer "+token)
		}
		answer, err := harness.HTTPClient.Do(r)
		must(t, err)
		defer answer.Body.Close()
		body, _ := io.ReadAll(answer.Body)
		if answer.StatusCode != want || bytes.Contains(body, []byte(key)) {
			t.Errorf("%s %s: got %s %.200s, want %d, and never the key", method, path, answer.Status, body, want)
		}
		return string(body)
	}
	var session struct{ Token string }
	ask("GET", "/", "", "", 200)
	must(t, json.Unmarshal([]byte(ask("POST", "/token", code, "", 200)), &session))
	ask("POST", "/token", code, "", 401)
	ask("GET", "/cluster", "", "", 401)
	ask("GET", "/cluster", session.Token, "", 200)
	ask("GET", "/cluster", session.Token, "other.internal", 403)
}

// checkCodes checks that a code is no token, and that a key is no code.
func checkCodes(t *testing.T, node *harness.Process) {
	ctx := t.Context()
	connect := func(token string) *client.Client {
		api, err := client.New(client.Options{Addrs: []string{node.URL}, Token: token})
		must(t, err)
		return api
	}
	admin, anybody := connect(strings.TrimSpace(node.CLI("token", "--addr", node.URL))), connect("")
	invite := func(expires string) string {
		key, _, err := admin.AddAPIKey(ctx,
			wire.NewAPIKey{Name: expires, User: "eve", Invitation: true, Expires: []byte(`"` + expires + `"`)})
		must(t, err)
		return key.Key
	}
	refuse := func(what, code string) {
		if _, err := anybody.RedeemAPIKey(ctx, code, "pc"); err == nil || !strings.Contains(err.Error(), "already used") {
			t.Errorf("%s: got %v, want a refusal", what, err)
		}
	}
	refuse("an expired code", invite("1ms"))
	revoked, code := invite("2h"), invite("1h")
	must(t, admin.RevokeAPIKey(ctx, "eve", "2h"))
	refuse("a revoked code", revoked)
	if _, _, err := connect(code).APIKeys(ctx); err == nil {
		t.Error("a code works as a token")
	}
	keys := make(chan string, 8)
	var all sync.WaitGroup
	for i := range cap(keys) {
		all.Go(func() {
			if key, err := anybody.RedeemAPIKey(ctx, code, fmt.Sprint("pc", i)); err == nil {
				keys <- key.Key
			}
		})
	}
	if all.Wait(); len(keys) != 1 {
		t.Fatalf("got %d keys for one code, want 1", len(keys))
	}
	refuse("a key", <-keys)
}
