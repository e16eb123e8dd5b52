package security

import (
	"context"
	"errors"
	"log/slog"
	"testing"

	"pytasks/cluster/secret"
	"pytasks/fsm"
)

// leaderlessInRotation loses its leader as soon as a rotation is committed.
type leaderlessInRotation struct {
	testCluster
	state *fsm.State
}

func (c leaderlessInRotation) CatchUp(context.Context) error {
	if c.state.SecretRotation() != nil {
		return fsm.ErrNoLeader
	}
	return nil
}

func TestLeaderLostAfterRotationBegan(t *testing.T) {
	u, _ := newTestUpkeep(t, fakeCredentials(), slog.New(slog.DiscardHandler), secret.New())
	u.cfg.Cluster = leaderlessInRotation{state: u.cfg.State}
	next := secret.New()
	if err := u.Rotate(t.Context(), next.Text()); !errors.Is(err, fsm.ErrUnknown) {
		t.Errorf("got %v, want %v", err, fsm.ErrUnknown)
	}
	if got := u.cfg.State.SecretRotation().GetTo(); got != next.ID() {
		t.Errorf("got a rotation to %q, want %q", got, next.ID())
	}
}
