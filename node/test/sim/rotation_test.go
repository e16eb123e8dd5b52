package sim

import (
	"context"
	"fmt"
	"math/rand/v2"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"pytasks/cluster/secret"
	"pytasks/fsm"
	"pytasks/httpapi/auth"
	"pytasks/node/config"
)

// TestKillDuringRotation changes the cluster secret again and again. Each time, it kills one node
// when that node saves its secrets, or one or all nodes at a random moment. After a restart, the
// nodes must find each other again, and the change must end.
func TestKillDuringRotation(t *testing.T) {
	seeds := 20
	if testing.Short() {
		seeds = 2
	}
	for seed := range uint64(seeds) {
		t.Run(fmt.Sprint("seed ", seed), func(t *testing.T) {
			t.Parallel()
			var w *world
			synctest.Test(t, func(t *testing.T) {
				w = newWorld(t, seed, 3)
				w.useSecret()
				w.net.SetDelay(0, networkDelay)
				rng := rand.New(rand.NewPCG(seed, 0))
				step := &killStep{}
				w.killAt = step.reached
				w.startAll()
				w.waitHealthy(startTimeout)
				token := w.machines[0].adminToken(t)
				for round := 0; round < 15 && len(w.violations) == 0; round++ {
					w.killInRotation(t, rng, step, token)
				}
				w.stopAll()
			})
			w.report(t)
		})
	}
}

// killStep says which machine to kill, and at which step of a rotation.
type killStep struct {
	machine atomic.Pointer[machine] // nil means none
	point   atomic.Value            // the name of the failpoint at which to kill it
	hits    atomic.Int32            // how often it must still reach the point until then
}

// reached implements world.killAt.
func (s *killStep) reached(m *machine, point string) bool {
	return m == s.machine.Load() && point == s.point.Load() && s.hits.Add(-1) == 0
}

// killInRotation changes the secret once. It kills one or all machines meanwhile, and restarts
// them.
func (w *world) killInRotation(t *testing.T, rng *rand.Rand, step *killStep, token string) {
	t.Helper()
	rng.Shuffle(len(w.machines), func(i, j int) { w.machines[i], w.machines[j] = w.machines[j], w.machines[i] })
	victims, atStep := w.machines[:1], rng.IntN(2) == 0
	if atStep {
		step.point.Store([]string{"secrets.save.before", "secrets.save.after"}[rng.IntN(2)])
		step.hits.Store(1 + rng.Int32N(4)) // each node saves its secrets four times
		step.machine.Store(victims[0])
	} else if rng.IntN(4) == 0 {
		victims = w.machines
	}
	died := victims[0].ended()
	next := secret.New()
	w.wg.Go(func() { w.machines[1].rotateSecret(t.Context(), next, token) })
	if atStep {
		select {
		case <-died:
		case <-time.After(time.Minute):
			w.violation("%s has not reached %s", victims[0].name, step.point.Load())
		}
	} else {
		time.Sleep(time.Duration(rng.Int64N(int64(3 * time.Second))))
	}
	for _, m := range victims {
		w.note("kill", m.name)
		m.kill()
	}
	time.Sleep(time.Duration(rng.Int64N(int64(20 * time.Second))))
	for _, m := range victims {
		m.start()
	}
	w.waitHealthy(healTimeout)
	if !atStep {
		w.machines[1].rotateSecret(t.Context(), next, token) // in case the node died before the change began
	}
	for end := time.Now().Add(healTimeout); !w.allAcceptOnly(next); time.Sleep(100 * time.Millisecond) {
		if time.Now().After(end) {
			w.violation("some nodes do not accept the new secret, or still accept another one")
			return
		}
	}
}

// allAcceptOnly reports whether all nodes accept this secret and no other.
func (w *world) allAcceptOnly(one secret.Secret) bool {
	return !slices.ContainsFunc(w.machines, func(m *machine) bool {
		text, _ := os.ReadFile(filepath.Join(m.dir, secret.RingFile))
		return !strings.HasPrefix(string(text), fmt.Sprintf(`{"secrets":[%q],`, one.Text()))
	})
}

// ended returns a channel that is closed when the machine's process has ended.
func (m *machine) ended() <-chan struct{} {
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.proc.ended
}

// adminToken sets the password of the first user, and returns a token.
func (m *machine) adminToken(t *testing.T) string {
	t.Helper()
	hash, err := auth.NewHasher().Hash(t.Context(), "password")
	if err == nil {
		err = m.node().Parts().Queue.UserPut(t.Context(),
			&fsm.UserPut{Name: config.FirstUser, PasswordHash: hash, Scopes: []string{auth.Admin}})
	}
	if err != nil {
		t.Fatal(err)
	}
	login := fmt.Sprintf(`{"user":%q,"password":"password"}`, config.FirstUser)
	for end := time.Now().Add(startTimeout); ; time.Sleep(100 * time.Millisecond) {
		a := m.send(t.Context(), http.MethodPost, "/token", login, "")
		if a.Code == http.StatusOK {
			return stringField(a.Body.Bytes(), "token")
		}
		if time.Now().After(end) { // a new cluster needs a moment to get its signing key
			t.Errorf("log in: %d %s", a.Code, a.Body)
			return ""
		}
	}
}

// rotateSecret asks the machine's node to change the cluster secret. It ignores the answer, because
// the node may be killed before it can give one.
func (m *machine) rotateSecret(ctx context.Context, next secret.Secret, token string) {
	ctx, cancel := context.WithTimeout(ctx, 20*time.Second)
	defer cancel()
	m.send(ctx, http.MethodPost, "/cluster/secret", fmt.Sprintf(`{"secret":%q}`, next.Text()), token)
}
