package security

import (
	"context"
	"fmt"
	"log/slog"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"pytasks/cluster/secret"
	"pytasks/fsm"
)

func joinIDs(all ...secret.Secret) string {
	var ids []string
	for _, s := range all {
		ids = append(ids, s.ID())
	}
	return strings.Join(ids, " ")
}

func newRotation(from, to secret.Secret, phase uint32) *fsm.SecretRotation {
	sealed := from.Seal(rotationLabel, []byte(to.Text()))
	return &fsm.SecretRotation{From: from.ID(), To: to.ID(), Sealed: sealed, Phase: phase}
}

// secretsState is a replicated state in memory.
type secretsState struct {
	rotation *fsm.SecretRotation
	keys     *fsm.SigningKeys
	nodes    []*fsm.Node
}

func (s *secretsState) SecretRotation() *fsm.SecretRotation { return s.rotation }
func (s *secretsState) SigningKeys() *fsm.SigningKeys       { return s.keys }
func (s *secretsState) EnvVariables() []*fsm.EnvVariable    { return nil }
func (s *secretsState) Webhooks() []*fsm.Webhook            { return nil }
func (s *secretsState) Nodes() []*fsm.Node                  { return s.nodes }

func openSecrets(t *testing.T, cfg SecretsConfig) *Secrets {
	t.Helper()
	if cfg.Cluster == nil {
		cfg.Cluster = testCluster{}
	}
	if cfg.Logger == nil {
		cfg.Logger = slog.New(slog.DiscardHandler)
	}
	s, err := OpenSecrets(cfg)
	if err != nil {
		t.Fatal(err)
	}
	return s
}

// update does what Run does after the node has caught up with the cluster, long enough to drop
// secrets that are no longer needed. It sleeps, so call it in a synctest bubble.
func update(t *testing.T, s *Secrets) {
	t.Helper()
	for range 2 {
		if err := s.followRotation(); err != nil {
			t.Fatal(err)
		}
		_ = s.followFile(t.Context()) // the error says which nodes it waits for
		time.Sleep(retireFor)
	}
}

func wantSecrets(t *testing.T, when string, s *Secrets, want ...secret.Secret) {
	t.Helper()
	if got := strings.Join(s.ids(), " "); got != joinIDs(want...) {
		t.Errorf("%s: got secrets %s, want %s", when, got, joinIDs(want...))
	}
}

func TestLostTemporaryNodeIsNotAwaited(t *testing.T) {
	state := &secretsState{nodes: []*fsm.Node{
		{Id: "b", Name: "permanent", Down: true},
		{Id: "c", Name: "slow", Temporary: true},
		{Id: "d", Name: "lost", Temporary: true, Down: true},
	}}
	s := openSecrets(t, SecretsConfig{Dir: t.TempDir(), Given: []secret.Secret{secret.New()}, State: state})
	if got := strings.Join(s.askOthers(t.Context()).silent(), " "); got != "permanent slow" {
		t.Errorf("a rotation waits for %q, want permanent and slow", got)
	}
}

// TestFollowRotation takes a node through several rotations, and restarts it after each phase. It
// must then accept the same secrets as before, although its file still has the first one.
func TestFollowRotation(t *testing.T) { synctest.Test(t, testFollowRotation) }

func testFollowRotation(t *testing.T) {
	dir, state := t.TempDir(), &secretsState{}
	a, b, c := secret.New(), secret.New(), secret.New()
	open := func(given ...secret.Secret) *Secrets {
		t.Helper()
		return openSecrets(t, SecretsConfig{Dir: dir, Given: given, State: state})
	}
	s := open(a)
	for _, step := range []struct {
		rotation *fsm.SecretRotation
		want     []secret.Secret
	}{
		{nil, []secret.Secret{a}},
		{newRotation(a, b, 1), []secret.Secret{a, b}},
		{newRotation(a, b, 1), []secret.Secret{a, b}},
		{newRotation(a, b, 2), []secret.Secret{b, a}},
		{nil, []secret.Secret{b}},
		{nil, []secret.Secret{b}},
		{newRotation(b, c, 1), []secret.Secret{b, c}},
		{nil, []secret.Secret{b}}, // cancelled, because the cluster was restored from a snapshot
		{newRotation(b, c, 1), []secret.Secret{b, c}},
		{newRotation(b, c, 2), []secret.Secret{c, b}},
		{newRotation(c, a, 1), []secret.Secret{c, a, b}}, // this node missed the end of the last rotation
		{newRotation(c, a, 2), []secret.Secret{a, c, b}},
		{nil, []secret.Secret{a}},
	} {
		state.rotation = step.rotation
		update(t, s)
		wantSecrets(t, fmt.Sprint("after ", step.rotation), s, step.want...)
		s = open(a)
		wantSecrets(t, fmt.Sprint("after a restart with ", step.rotation), s, step.want...)
	}
	info, err := os.Stat(filepath.Join(dir, secret.RingFile))
	if err != nil {
		t.Fatal(err)
	}
	if info.Mode().Perm() != 0o600 {
		t.Errorf("got file mode %v, want 0600", info.Mode())
	}
	state.rotation = newRotation(secret.New(), secret.New(), 1)
	if err := s.followRotation(); err == nil || !strings.Contains(err.Error(), "does not have") {
		t.Errorf("rotation of an unknown secret: got %v, want an error", err)
	}
	if open().Ring() != nil {
		t.Error("a node that was given no secret has one")
	}
}

// TestRotationEndsBeforeFollowFile ends a rotation after Run has called followRotation, and before
// it calls followFile. The operator's file still has the old secret, but followFile must not go
// back to it.
func TestRotationEndsBeforeFollowFile(t *testing.T) {
	synctest.Test(t, testRotationEndsBeforeFollowFile)
}

func testRotationEndsBeforeFollowFile(t *testing.T) {
	old, next, state := secret.New(), secret.New(), &secretsState{}
	s := openSecrets(t, SecretsConfig{Dir: t.TempDir(), Given: []secret.Secret{old}, State: state})
	state.rotation = newRotation(old, next, 2)
	update(t, s)
	state.rotation = nil
	if err := s.followFile(t.Context()); err != nil {
		t.Fatal(err)
	}
	wantSecrets(t, "before followRotation handles the end", s, next, old)
	update(t, s)
	wantSecrets(t, "after followRotation has handled the end", s, next)
}

// TestCrashInRotation restarts a node before and after each time that it saves its secrets during a
// rotation. It must still accept every secret that it accepted before the restart.
func TestCrashInRotation(t *testing.T) { synctest.Test(t, testCrashInRotation) }

func testCrashInRotation(t *testing.T) {
	dir, old, next, state := t.TempDir(), secret.New(), secret.New(), &secretsState{}
	given := []secret.Secret{old}
	update(t, openSecrets(t, SecretsConfig{Dir: dir, Given: given, State: state}))
	var s *Secrets
	crashes := 0
	s = openSecrets(t, SecretsConfig{Dir: dir, Given: given, State: state, Fault: func(point string) error {
		crashes++
		before, after := s.ids(), openSecrets(t, SecretsConfig{Dir: dir, Given: given, State: state}).ids()
		for _, id := range before {
			if !slices.Contains(after, id) && state.rotation != nil {
				t.Errorf("at %s, hit %d: got %v after a restart, want all of %v", point, crashes, after, before)
			}
		}
		return nil
	}})
	for _, r := range []*fsm.SecretRotation{newRotation(old, next, 1), newRotation(old, next, 2), nil} {
		state.rotation = r
		update(t, s)
	}
	wantSecrets(t, "at the end", s, next)
	if crashes != 8 {
		t.Errorf("got %d crashes, want 8: before and after the node saves its secrets four times", crashes)
	}
}

// TestRestartWithOldState restarts a node during a rotation. It has saved the new secret, but its
// replicated state is older than the rotation. The node must keep the new secret until the state
// has caught up with the cluster.
func TestRestartWithOldState(t *testing.T) {
	dir, old, next := t.TempDir(), secret.New(), secret.New()
	given := []secret.Secret{old}
	synctest.Test(t, func(t *testing.T) {
		update(t, openSecrets(t, SecretsConfig{
			Dir: dir, Given: given, State: &secretsState{rotation: newRotation(old, next, 1)},
		}))
		state, caughtUp := &secretsState{}, make(chan struct{})
		s := openSecrets(t, SecretsConfig{
			Dir: dir, Given: given, State: state, Cluster: slowCluster{caughtUp: caughtUp},
		})
		ctx, cancel := context.WithCancel(t.Context())
		defer cancel()
		go func() { _ = s.Run(ctx) }()
		synctest.Wait()
		wantSecrets(t, "before it has caught up", s, old, next)
		if _, err := s.answerIDs(ctx, "", nil); err == nil {
			t.Error("the node tells others which secrets it accepts before it has caught up")
		}
		state.rotation = newRotation(old, next, 2)
		close(caughtUp)
		synctest.Wait()
		wantSecrets(t, "after it has caught up", s, next, old)
	})
}

// slowCluster is a cluster whose CatchUp returns when caughtUp is closed.
type slowCluster struct {
	testCluster
	caughtUp chan struct{}
}

func (c slowCluster) CatchUp(context.Context) error { <-c.caughtUp; return nil }

func TestDamagedSecretsFile(t *testing.T) {
	dir, s := t.TempDir(), secret.New()
	file := filepath.Join(dir, secret.RingFile)
	for _, c := range []struct {
		text, want string
		mode       os.FileMode
	}{
		{"nonsense", "is damaged", 0o600},
		{`{"secrets":["pts1_x"]}`, "cut off", 0o600},
		{`{}`, "chmod 0600 " + file, 0o644},
	} {
		if err := os.WriteFile(file, []byte(c.text), c.mode); err != nil {
			t.Fatal(err)
		}
		if err := os.Chmod(file, c.mode); err != nil {
			t.Fatal(err)
		}
		_, err := OpenSecrets(SecretsConfig{Dir: dir, Given: []secret.Secret{s}, Logger: slog.New(slog.DiscardHandler)})
		if err == nil || !strings.Contains(err.Error(), c.want) {
			t.Errorf("%s: got %v, want %q in it", c.text, err, c.want)
		}
	}
}

// ids returns the ids of the accepted secrets. The first one is the one that this node uses.
func (s *Secrets) ids() []string {
	if s.ring == nil {
		return nil
	}
	return secretIDs(s.ring.Secrets())
}
