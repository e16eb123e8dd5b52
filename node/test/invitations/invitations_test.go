// Package invitations tests how real nodes join with invitations, and how their access ends.
package invitations

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"log/slog"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"pytasks/cluster"
	"pytasks/httpapi/wire"
	"pytasks/node/config"
	"pytasks/node/datadir"
	"pytasks/node/internal/invite"
	"pytasks/node/internal/invitetext"
	"pytasks/node/test/harness"
	"pytasks/node/test/lan"
)

func TestMain(m *testing.M) { harness.Main(m) }

// cli runs a command against a node.
func cli(p *harness.Process, args ...string) string {
	p.T.Helper()
	return p.CLI(append(args, "--addr", p.URL)...)
}

func parse(t *testing.T, text string) *config.Invitation {
	t.Helper()
	i, err := invitetext.Parse(text)
	if err != nil {
		t.Fatal(err)
	}
	return i
}

// runsTask checks that a node runs a task that needs the label on=NAME, where NAME is the node's name.
func runsTask(at *harness.Process, name string) {
	at.T.Helper()
	id := at.Submit(harness.SleepTask(0, fmt.Sprintf(`"where":{"on":%q}`, name)))
	at.WaitSucceeded(id, harness.ReadyTimeout)
}

func start(ps harness.Cluster, name, invitation string, flags ...string) *harness.Process {
	p := ps.NewInvited(name, invitation, append(flags, "--label", "on="+name)...)
	p.Start()
	return p
}

// failsWith checks that a node ends by itself, with an error that has all parts.
func failsWith(p *harness.Process, parts ...string) {
	p.T.Helper()
	if code := p.WaitExit(harness.ReadyTimeout); code == 0 {
		p.T.Errorf("%s ended with the status 0, want an error", p.Name)
	}
	harness.CheckContains(p.T, harness.LastLines(p.Log(), 3), parts...)
}

// checkNowhere checks that no file in a folder has any of the texts.
func checkNowhere(t *testing.T, dir string, texts ...string) {
	t.Helper()
	err := filepath.WalkDir(dir, func(path string, d fs.DirEntry, err error) error {
		if err != nil || !d.Type().IsRegular() {
			return nil // a running node may have removed it
		}
		content, _ := os.ReadFile(path)
		for _, text := range texts {
			if bytes.Contains(content, []byte(text)) {
				t.Errorf("%s has the secret %q", path, text)
			}
		}
		return nil
	})
	if err != nil {
		t.Fatal(err)
	}
}

// TestOneCommand runs the printed command as it is, and again after the invitation has ended.
func TestOneCommand(t *testing.T) {
	t.Parallel()
	ps := harness.StartCluster(t, 1)
	a := ps[0]
	var stdout, stderr strings.Builder
	cmd := exec.Command(a.Program, "invite", "--temporary", "--addr", a.URL)
	cmd.Stdout, cmd.Stderr = &stdout, &stderr
	if err := cmd.Run(); err != nil || !regexp.MustCompile(`^pytasks start --join pti1_\w+\n$`).MatchString(stdout.String()) {
		t.Fatalf("got %v, %q and %q; want one command", err, &stdout, &stderr)
	}
	args := strings.Fields(stdout.String())[1:]
	i := parse(t, args[2])
	harness.CheckContains(t, stderr.String(), i.ID, "0 of 1", "only on loopback", a.ClusterAddr)

	printed := harness.Pytasks(t, 0, append(args, "--print-config")...)
	if strings.Contains(printed, "pti1_") || !strings.Contains(printed, "temporary: true") {
		t.Errorf("got this configuration, want a temporary node, and no invitation:\n%s", printed)
	}

	laptop := harness.NewProcess(t, "laptop")
	laptop.Env = []string{"TMPDIR=" + laptop.Dir, "PYTASKS_LABEL=on=laptop", "PYTASKS_LOG_LEVEL=debug"}
	laptop.Run(args...) // a temporary node takes a free port
	runsTask(a, "laptop")
	checkNowhere(t, laptop.Dir, harness.DefaultSecret().Text(), args[2], string(i.Secret))
	checkNowhere(t, a.Dir, args[2], string(i.Secret))
	harness.CheckContains(t, cli(a, "invite", "ls"), i.ID, "temporary", "1 of 1")
	failsWith(start(ps, "second", args[2]), "the invitation is used up")

	cli(a, "invite", "rm", i.ID)
	name := func() string { return regexp.MustCompile(`(?m)^\S+ +temporary`).FindString(cli(a, "node", "ls")) }
	first := name()
	for _, stop := range []func(){laptop.Stop, laptop.Kill} {
		stop()
		laptop.Run(args...)
		runsTask(a, "laptop")
		if got := name(); got != first || got == "" {
			t.Errorf("the node is now %q, want its first name %q", got, first)
		}
	}
	harness.CheckContains(t, cli(a, "audit"), "invitation.put", "invitation.redeem", "invitation.remove")
}

func TestRemove(t *testing.T) {
	t.Parallel()
	ps := harness.StartCluster(t, 1)
	a := ps[0]
	text := a.Invite("--temporary", "--uses", "0")
	runs, stopped, stays := start(ps, "runs", text), start(ps, "stopped", text), start(ps, "stays", text)
	harness.Cluster{runs, stopped, stays}.WaitReady()
	stopped.Stop()

	harness.CheckContains(t, cli(a, "node", "rm", "runs"), "removed runs", "access has ended", parse(t, text).ID+" is revoked")
	failsWith(runs, "removed from the cluster")
	harness.CheckContains(t, cli(a, "node", "rm", "stopped"), "access has ended")
	for _, p := range []*harness.Process{runs, stopped} {
		p.Start()
		failsWith(p, "removed from the cluster")
	}
	failsWith(start(ps, "late", text), "the invitation was revoked")
	runsTask(a, "stays")
	harness.CheckContains(t, cli(a, "audit"), "stays", "credential.remove")

	runs.Flags[1] = a.Invite("--temporary") // with the same data directory
	runs.Start()
	runsTask(a, "runs")
}

func TestRefusals(t *testing.T) {
	t.Parallel()
	ps := harness.StartCluster(t, 1)
	a := ps[0]
	expiring := a.Invite("--temporary", "--expires", "1s")
	for want, flags := range map[string][]string{
		"need --temporary":       {"--user", "root"},
		`There is no user "bob"`: {"--temporary", "--user", "bob"},
		"is empty":               {"--temporary", "--pack", ""},
		"not the name of a pack": {"--temporary", "--pack", "a.b"},
		"from 1s to 366d":        {"--expires", "never"},
		"number of uses":         {"--uses", "-1"},
		"No invitation has":      {"rm", "0123456789"},
	} {
		if out, err := a.TryCLI(append([]string{"invite", "--addr", a.URL}, flags...)...); err == nil || !strings.Contains(out, want) {
			t.Errorf("invite %q: got %q, want an error with %q", flags, out, want)
		}
	}
	key := strings.TrimSpace(cli(a, "apikey", "add", "operator", "--scopes", "nodes:write,tasks:read"))
	a.Request(403, "POST", "/invitations", `{"temporary":true}`, harness.Bearer(key)...)
	a.Request(403, "GET", "/invitations", "", harness.Bearer(key)...)

	text := a.Invite()
	failsWith(start(ps, "cut", text[:len(text)-5]), "incomplete or has a typo")
	<-time.After(time.Until(parse(t, expiring).Expires) + time.Second) // the text has whole seconds
	failsWith(start(ps, "late", expiring), "the invitation has expired")

	a.Stop()
	failsWith(start(ps, "alone", text), "cannot connect to "+a.ClusterAddr)
	a.Flags, a.Env = []string{"--join", text}, nil
	a.Start()
	failsWith(a, "has the data of another node")

	other := harness.NewProcess(t, "other")
	other.ClusterAddr = a.ClusterAddr
	other.Start()
	other.WaitReady()
	failsWith(start(ps, "misled", text), "does not match the fingerprint")
}

func TestClusterWithoutSecret(t *testing.T) {
	t.Parallel()
	p := harness.NewProcess(t, "a")
	p.Env = nil
	p.Start()
	p.WaitReady()
	out, _ := p.TryCLI("invite", "--addr", p.URL)
	harness.CheckContains(t, out, "has no secret", "pytasks secret new")
}

// lossyConn loses the answer to the first request after the handshake, for which TLS writes twice.
type lossyConn struct {
	net.Conn
	writes int
	lose   func()
}

func (c *lossyConn) Write(b []byte) (int, error) {
	c.writes++
	return c.Conn.Write(b)
}

func (c *lossyConn) Read(b []byte) (int, error) {
	n, err := c.Conn.Read(b)
	if c.writes > 2 && n > 0 {
		c.lose()
		return 0, net.ErrClosed
	}
	return n, err
}

// TestLostAnswer loses an answer and stops the node, and then loses another one.
func TestLostAnswer(t *testing.T) {
	t.Parallel()
	a := harness.StartCluster(t, 1)[0]
	for _, flags := range [][]string{{"--temporary"}, {}} {
		cfg := config.Config{Name: "x", Join: []string{a.Invite(flags...)}}
		dir, err := datadir.Open(filepath.Join(t.TempDir(), "data"), nil)
		if err = errors.Join(err, invite.Take(&cfg)); err != nil {
			t.Fatal(err)
		}
		defer dir.Close()
		first, stop := context.WithCancel(t.Context())
		defer stop()
		var lost atomic.Int32
		network := cluster.Network{Dial: func(ctx context.Context, addr string) (net.Conn, error) {
			conn, err := new(net.Dialer).DialContext(ctx, "tcp", addr)
			if err != nil || lost.Load() >= 2 {
				return conn, err
			}
			return &lossyConn{Conn: conn, lose: func() { lost.Add(1); stop() }}, nil
		}}
		log := slog.New(slog.DiscardHandler)
		if err := invite.Join(first, &cfg, dir, network, log); err == nil {
			t.Fatal("the node has joined without an answer")
		}
		if err := invite.Join(t.Context(), &cfg, dir, network, log); err != nil || lost.Load() != 2 {
			t.Fatalf("got %v after %d lost answers, want no error after two", err, lost.Load())
		}
		if hasSecret := len(cfg.Secrets) > 0; hasSecret == cfg.Temporary {
			t.Errorf("temporary is %t, and having the secret is %t", cfg.Temporary, hasSecret)
		}
	}
	if list := cli(a, "invite", "ls"); strings.Count(list, "1 of 1") != 2 {
		t.Errorf("got %s, want two invitations with one use each", list)
	}
}

// TestRotation changes the secret while a permanent and a temporary node run, and starts both again.
func TestRotation(t *testing.T) {
	t.Parallel()
	harness.SkipIfShort(t)
	ps := harness.StartCluster(t, 1)
	a := ps[0]
	b, laptop := start(ps, "b", a.Invite()), start(ps, "laptop", a.Invite("--temporary"))
	runsTask(a, "b")
	runsTask(b, "laptop")
	if info, err := os.Stat(filepath.Join(b.DataDir(), datadir.InvitationFile)); err != nil || info.Mode().Perm() != 0o600 {
		t.Errorf("got %v, %v; want a file that only the node can read", info, err)
	}
	cli(a, "secret", "rotate")
	runsTask(a, "laptop")
	for _, p := range []*harness.Process{b, laptop} {
		p.Stop()
		p.Start()
		runsTask(a, p.Name)
	}
	checkNowhere(t, b.Dir, harness.DefaultSecret().Text())

	// A node that has missed a rotation gets the new secret with a new invitation.
	c := start(ps, "c", b.Invite())
	runsTask(a, "c")
	harness.Cluster{a, b, c}.WaitVoters(3)
	c.Stop()
	cli(a, "node", "rm", "c")
	cli(a, "secret", "rotate")
	c.Flags[1] = a.Invite()
	c.Start()
	runsTask(a, "c")
}

func TestRestore(t *testing.T) {
	t.Parallel()
	harness.SkipIfShort(t)
	ps := harness.StartCluster(t, 1)
	a := ps[0]
	laptop, unused := start(ps, "laptop", a.Invite("--temporary")), a.Invite()
	runsTask(a, "laptop")
	file := filepath.Join(t.TempDir(), "snapshot")
	cli(a, "snapshot", "save", file)
	a.Kill()

	restored := harness.NewProcess(t, "restored")
	restored.ClusterAddr = a.ClusterAddr
	harness.Pytasks(t, 0, "snapshot", "restore", file, "--data-dir", restored.DataDir())
	restored.Start()
	restored.WaitReady()
	failsWith(laptop, "start this node again")
	laptop.Start()
	runsTask(restored, "laptop")
	failsWith(start(ps, "late", unused), "the invitation was revoked")
}

// TestOtherMachines gives the new nodes nothing but an invitation and a place for their data.
func TestOtherMachines(t *testing.T) {
	t.Parallel()
	harness.SkipIfShort(t)
	network := lan.New(t)
	a, b, laptop := network.Add("a"), network.Add("b"), network.AddBehindNAT("laptop")
	program, dir := harness.Program(t), t.TempDir()
	on := func(h *lan.Host, args ...string) []string { // the hosts share their files
		own := filepath.Join(dir, h.Name)
		if err := os.MkdirAll(own, 0o700); err != nil {
			t.Fatal(err)
		}
		return append([]string{"TMPDIR=" + own, "XDG_RUNTIME_DIR=" + own, "PYTASKS_DATA_DIR=" + own + "/data", program}, args...)
	}
	a.Start("env", on(a, "start", "--secret-file", harness.WriteSecretFile(t, harness.DefaultSecret()),
		"--advertise", a.IP, "--http", ":8080", "--require-tls")...)
	ask := func(answer any, args ...string) error {
		out, err := a.Command("env", on(a, append(args, "--json", "--addr", "http://127.0.0.1:8080")...)...).Output()
		return errors.Join(err, json.Unmarshal(out, answer))
	}
	for host, flags := range map[*lan.Host][]string{b: {"invite"}, laptop: {"invite", "--temporary"}} {
		var i wire.Invitation
		harness.Eventually(t, harness.ReadyTimeout, "an invitation", func() error { return ask(&i, flags...) })
		host.Start("env", on(host, "start", "--join", i.Text)...)
	}
	harness.Eventually(t, harness.ReadyTimeout, "three nodes", func() error {
		var list wire.NodeList
		err := ask(&list, "node", "ls")
		var got []string
		for _, n := range list.Nodes {
			got = append(got, fmt.Sprint(n.Status, " ", n.Slots > 0, " ", n.Invited, " ", n.HTTP))
		}
		want := []string{"alive true false https://" + a.IP + ":8080", "alive true false https://" + b.IP + ":8080", "alive true true "}
		if !slices.Equal(got, want) {
			return fmt.Errorf("got %q, %v; want %q", got, err, want)
		}
		return nil
	})
}
