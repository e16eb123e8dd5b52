package security

import (
	"encoding/json"
	"fmt"
	"net/http"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"pytasks/cluster/secret"
	"pytasks/node/config"
	"pytasks/node/test/harness"
)

// TestSecurity attacks a cluster of three nodes from outside, over every port, and checks the
// promises of docs/operate/access.md.
func TestSecurity(t *testing.T) {
	harness.SkipIfShort(t)
	theSecret := secret.New()
	ps := harness.StartCluster(t, 3, "--secret-file", harness.WriteSecretFile(t, theSecret), "--anonymous", "submit",
		"--pprof")
	s := &target{ps: ps, secret: theSecret, admin: ps[0].Login(config.FirstUser, ps.AdminPassword())}
	for _, test := range []struct {
		name string
		run  func(*testing.T, *target)
	}{
		{"nothing readable between nodes", testCapture},
		{"another secret", testOtherSecret},
		{"certificates", testCertificate},
		{"garbage at the cluster port", testGarbage},
		{"requests without a token", testAnonymous},
		{"no default credentials", testDefaults},
		{"scopes", testScopes},
		{"API keys", testAPIKeys},
		{"limited API keys", testLimitedKeys},
		{"what a revoked key has set", testRevokedSchedules},
		{"revocation and a stalled node", testStalledNode},
		{"task owners", testOwner},
		{"protected tasks", testProtected},
		{"invalid tokens", testBadToken},
		{"packs need a token", testPackToken},
		{"malicious archives", testArchive},
		{"pages of other websites", testCrossSite},
		{"slow clients", testSlow},
		{"rotated keys", testKeys},
		{"audit", testAudit},
		{"guessed passwords", testGuess},
		{"file permissions", testFiles},
		{"no secrets in logs and responses", testLeak},
	} {
		t.Run(test.name, func(t *testing.T) {
			ps.ReportTo(t)
			test.run(t, s)
		})
	}
}

// target is the cluster under attack.
type target struct {
	ps     harness.Cluster
	secret secret.Secret
	admin  string   // a token of the first user
	tokens []string // of all users that the tests create
}

// user creates a user and returns a token.
func (s *target) user(t *testing.T, name string, scopes, allowed []string) string {
	t.Helper()
	body, err := json.Marshal(map[string]any{"name": name, "password": "pass of " + name, "scopes": scopes,
		"allowed_tasks": allowed})
	if err != nil {
		t.Fatal(err)
	}
	s.ps[0].Request(http.StatusOK, http.MethodPost, "/users", string(body), harness.Bearer(s.admin)...)
	token := s.ps[1].Login(name, "pass of "+name)
	s.tokens = append(s.tokens, token)
	return token
}

// load submits protected tasks with a token to all nodes, until the caller calls done. The test
// fails if one of them is rejected or fails, except while there is no leader.
func (s *target) load(t *testing.T, token string) (done func()) {
	t.Helper()
	stop := make(chan struct{})
	var wg sync.WaitGroup
	var count atomic.Int64
	for i := range 4 {
		wg.Go(func() {
			for {
				select {
				case <-stop:
					return
				default:
				}
				a, err := s.ps[i%3].SendPatiently(http.MethodPost, "/task?wait=30s",
					`{"type":"test.main.myProtectedTask","args":{"x":1,"y":2}}`, harness.Bearer(token)...)
				if err == nil && (a.Status != http.StatusOK || harness.StringField(a.Body, "status") != "SUCCESS") {
					err = fmt.Errorf("got %v", a)
				}
				if err != nil {
					t.Error(err)
					return
				}
				count.Add(1)
			}
		})
	}
	return func() {
		t.Helper()
		from := count.Load()
		harness.Eventually(t, time.Minute, "more tasks succeed", func() error {
			if count.Load() < from+20 && !t.Failed() {
				return fmt.Errorf("%d tasks", count.Load())
			}
			return nil
		})
		close(stop)
		wg.Wait()
		t.Logf("%d tasks", count.Load())
	}
}
