package security

import (
	"encoding/json"
	"flag"
	"fmt"
	"math/rand/v2"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"pytasks/cluster/secret"
	"pytasks/node/config"
	"pytasks/node/test/harness"
)

var rotations = flag.Int("rotations", 8, "how often TestKillDuringRotation changes the secret")

// TestKillDuringRotation changes the cluster secret again and again while tasks run. Each time, it
// kills and restarts a random node at a random moment. The node must come back, the change must
// end, and no task may be lost. The secret files of the nodes keep the first secret all the time.
func TestKillDuringRotation(t *testing.T) {
	harness.SkipIfShort(t)
	rounds := *rotations
	ps := harness.StartCluster(t, 3)
	password := ps.AdminPassword()
	done := steadyTasks(t, ps)
	for round := range rounds {
		admin := harness.Bearer(ps[round%3].Login(config.FirstUser, password))
		next := secret.New()
		body := fmt.Sprintf(`{"secret":%q}`, next.Text())
		ps[round%3].Request(http.StatusOK, http.MethodPost, "/cluster/secret", body, admin...)
		p, wait := ps[rand.IntN(3)], rand.N(time.Second)
		if rand.IntN(2) == 0 {
			wait = rand.N(200 * time.Millisecond) // most steps of a change take place early
		}
		t.Logf("round %d: killing %s after %s", round+1, p.Name, wait)
		time.Sleep(wait)
		p.Kill()
		p.Start()
		p.WaitReady()
		for _, p := range ps {
			waitAccepts(t, p, next)
		}
	}
	done()
}

// restartWith restarts a node with a different secret file.
func restartWith(t *testing.T, p *harness.Process, given ...secret.Secret) {
	t.Helper()
	if p.Running() {
		p.Stop()
	}
	p.Flags = append(p.Flags, "--secret-file", harness.WriteSecretFile(t, given...)) // overrides earlier ones
	p.Start()
	p.WaitReady()
}

// waitAccepts waits until a node accepts exactly these secrets, and uses the first one.
func waitAccepts(t *testing.T, p *harness.Process, want ...secret.Secret) {
	t.Helper()
	var texts []string
	for _, one := range want {
		texts = append(texts, one.Text())
	}
	harness.Eventually(t, time.Minute, p.Name+" accepts the right secrets", func() error {
		var saved secret.SavedRing
		text, err := os.ReadFile(filepath.Join(p.DataDir(), secret.RingFile))
		if err == nil {
			err = json.Unmarshal(text, &saved)
		}
		if err == nil && !slices.Equal(saved.Secrets, texts) {
			err = fmt.Errorf("it accepts %d secrets, not exactly the %d that it should", len(saved.Secrets), len(want))
		}
		return err
	})
}

// TestChangedSecretFile rotates the secret, and then restarts one node with different secret files.
// Each time, the node must find out which secret the cluster uses. That secret may be in the file,
// or among those that the node has saved.
func TestChangedSecretFile(t *testing.T) {
	harness.LeaveToTestAll(t)
	first, second, other := secret.New(), secret.New(), secret.New()
	ps := harness.StartCluster(t, 3, "--secret-file", harness.WriteSecretFile(t, first))
	admin := ps[0].Login(config.FirstUser, ps.AdminPassword())
	ps[0].CLI("secret", "rotate", "--token", admin, "--secret-file", harness.WriteSecretFile(t, second))
	p := ps[2]
	for _, c := range []struct {
		name  string
		saved string // overwrites what the node has saved, unless it is empty
		given secret.Secret
		want  []secret.Secret
	}{
		{"a new secret", "", other, []secret.Secret{second, other}},
		{"the replaced secret", "", first, []secret.Secret{second}},
		{"the cluster's secret", "", second, []secret.Secret{second}},
		{"the cluster's secret, which the node considers replaced",
			fmt.Sprintf(`{"secrets":[%q],"given":[%q],"from":"","replaced":[%q]}`,
				first.Text(), first.ID(), second.ID()),
			second, []secret.Secret{second}},
		{"the cluster's secret, which the node considers replaced, saved by an older release",
			fmt.Sprintf(`{"secrets":[%q],"from":"","replaced":[%q]}`, first.Text(), second.ID()),
			second, []secret.Secret{second}},
	} {
		t.Run(c.name, func(t *testing.T) {
			ps.ReportTo(t)
			p.Kill()
			if c.saved != "" {
				file := filepath.Join(p.DataDir(), secret.RingFile)
				if err := os.WriteFile(file, []byte(c.saved), 0o600); err != nil {
					t.Fatal(err)
				}
			}
			restartWith(t, p, c.given)
			ps.WaitStatus("alive", ps...)
			waitAccepts(t, p, c.want...)
		})
	}
}

// TestNewSecretInAllFiles replaces a leaked secret as docs/operate/access.md describes, while tasks run.
// Before that, it rotates the secret once while a node is down. That node comes back with the new
// secret in its file. The files of the other nodes still have the old one.
func TestNewSecretInAllFiles(t *testing.T) {
	harness.LeaveToTestAll(t)
	first, second, third := secret.New(), secret.New(), secret.New()
	ps := harness.StartCluster(t, 3, "--secret-file", harness.WriteSecretFile(t, first))
	password := ps.AdminPassword()
	admin := harness.Bearer(ps[0].Login(config.FirstUser, password))
	ps[0].Request(http.StatusOK, http.MethodPost, "/env", `{"name":"KEY","pack":"*","value":"some value"}`, admin...)
	for _, p := range ps {
		waitAccepts(t, p, first)
	}
	ps[2].Kill()
	body := fmt.Sprintf(`{"secret":%q}`, second.Text())
	ps[0].Request(http.StatusOK, http.MethodPost, "/cluster/secret", body, admin...)
	restartWith(t, ps[2], second)
	for _, p := range ps {
		waitAccepts(t, p, second)
	}

	done := steadyTasks(t, ps)
	for _, p := range ps {
		restartWith(t, p, third)
		if p == ps[0] { // `secret rotate` would send the new secret encrypted with the leaked one
			body := fmt.Sprintf(`{"secret":%q}`, third.Text())
			for _, p := range ps {
				p.Request(http.StatusUnprocessableEntity, http.MethodPost, "/cluster/secret", body, admin...)
			}
		}
	}
	for _, p := range ps {
		waitAccepts(t, p, third)
	}
	done()
	ps[1].Login(config.FirstUser, password)
	for _, p := range ps {
		if log := p.Log(); strings.Contains(log, "which this node does not have") {
			t.Errorf("%s cannot read what is encrypted with the cluster's secret", p.Name)
		}
	}
}

// steadyTasks submits tasks to all nodes until the caller calls done. Nodes may be down meanwhile.
// done checks that every accepted task succeeds.
func steadyTasks(t *testing.T, ps harness.Cluster) (done func()) {
	var over atomic.Bool
	var clients sync.WaitGroup
	var mu sync.Mutex
	var ids []string
	stop := func() { over.Store(true); clients.Wait() }
	t.Cleanup(stop)
	for i := range 4 {
		clients.Go(func() {
			for ; !over.Load(); i++ {
				a, err := ps[i%3].Send(http.MethodPost, "/task", harness.SleepTask(5*time.Millisecond))
				if err != nil || a.Status != http.StatusOK {
					time.Sleep(10 * time.Millisecond) // this node is down
					continue
				}
				mu.Lock()
				ids = append(ids, harness.StringField(a.Body, "id"))
				mu.Unlock()
			}
		})
	}
	return func() {
		t.Helper()
		stop()
		t.Logf("%d tasks were accepted", len(ids))
		for _, id := range ids[max(0, len(ids)-50_000):] { // older ones may have been purged
			ps[0].WaitSucceeded(id, time.Minute)
		}
	}
}
