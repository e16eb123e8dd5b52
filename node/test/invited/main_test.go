// Package invited tests what an invited node can do, what it cannot, and what it learns.
package invited

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"testing"

	"pytasks/cluster/secret"
	"pytasks/node"
	"pytasks/node/client"
	"pytasks/node/config"
	"pytasks/node/internal/invite"
	"pytasks/node/test/harness"
	"pytasks/taskpacks/test"
)

func TestMain(m *testing.M) { harness.Main(m) }

// site is three voters with the label at=home. All requests have the token of admin.
type site struct {
	voters harness.Cluster
	api    *harness.Process // one of the voters
	// witness is a light node with the secret in this process. It shows what an invited node must not get.
	witness node.Parts
}

func startSite(t *testing.T) *site {
	s := &site{voters: harness.StartCluster(t, 3, "--label", "at=home", "--max-user-upload-bytes", "12MiB",
		"--max-file", "8MiB")}
	s.voters.WaitVoters(3)
	s.api = s.voters.Without(s.voters.Leader())[0]
	token := s.api.Login("admin", s.voters.AdminPassword())
	for _, p := range s.voters {
		p.Token = token
	}
	cfg := newConfig(t, "witness")
	cfg.Secrets, cfg.Join, cfg.Temporary = []secret.Secret{harness.DefaultSecret()}, []string{s.api.GossipAddr}, true
	s.witness = startHere(t, node.ThisMachine(), cfg).Parts()
	return s
}

// run runs a subtest to which the nodes report.
func (s *site) run(t *testing.T, name string, test func(*testing.T)) {
	t.Run(name, func(t *testing.T) {
		s.voters.ReportTo(t)
		test(t)
	})
}

func (s *site) cli(args ...string) string {
	s.api.T.Helper()
	return s.api.CLI(append(args, "--addr", s.api.URL)...)
}

func (s *site) post(path, format string, args ...any) []byte {
	s.api.T.Helper()
	return s.api.Request(http.StatusOK, http.MethodPost, path, fmt.Sprintf(format, args...)).Body
}

func (s *site) get(path string) string {
	s.api.T.Helper()
	return string(s.api.Request(http.StatusOK, http.MethodGet, path, "").Body)
}

func newConfig(t *testing.T, name string) config.Config {
	cfg := config.Default()
	cfg.Name, cfg.DataDir, cfg.Isolation = name, filepath.Join(t.TempDir(), "data"), config.IsolationOff
	cfg.HTTP, cfg.Gossip, cfg.Cluster = "127.0.0.1:0", "127.0.0.1:0", "127.0.0.1:0"
	cfg.Labels, cfg.CPUs = []string{"at=" + name}, 4
	return cfg
}

// invitedConfig returns the configuration of a node with a new invitation.
func (s *site) invitedConfig(t *testing.T, name string, flags ...string) config.Config {
	cfg := newConfig(t, name)
	cfg.Join = []string{s.api.Invite(append(flags, "--temporary")...)}
	must(t, invite.Take(&cfg))
	return cfg
}

// startHere starts a node in this process, and waits until it is ready. It logs to logFile.
func startHere(t *testing.T, host node.Host, cfg config.Config) *node.Node {
	t.Helper()
	log, err := os.Create(logFile(cfg))
	must(t, err)
	host.Logs = log
	n, err := node.New(t.Context(), host, cfg, test.Pack)
	must(t, err)
	ctx, stop := context.WithCancel(context.Background())
	ended := make(chan error, 1)
	go func() { ended <- n.Run(ctx) }()
	t.Cleanup(func() {
		stop()
		if err := errors.Join(<-ended, log.Close()); err != nil || t.Failed() {
			text, _ := os.ReadFile(log.Name())
			t.Errorf("%s ended with the error %v:\n%s", cfg.Name, err, harness.LastLines(string(text), 40))
		}
	})
	harness.Eventually(t, harness.ReadyTimeout, cfg.Name+" is ready", func() error {
		return unless(client.Ready(t.Context(), n.URL()), "not yet")
	})
	return n
}

func logFile(cfg config.Config) string { return filepath.Join(filepath.Dir(cfg.DataDir), "log") }

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

func check[T comparable](t *testing.T, what string, got T, want ...T) {
	t.Helper()
	if !slices.Contains(want, got) {
		t.Errorf("%s: got %v, want %v", what, got, want)
	}
}

// unless returns an error if ok is false.
func unless(ok bool, got any) error {
	if ok {
		return nil
	}
	return fmt.Errorf("got %v", got)
}
