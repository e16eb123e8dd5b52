package security

import (
	"context"
	"errors"
	"log/slog"
	"sync"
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

// overtaken runs a function when Rotate lists the nodes, which is just before it sends its command.
type overtaken struct {
	SecretsState
	before func()
}

func (c overtaken) Nodes() []*fsm.Node {
	c.before()
	return c.SecretsState.Nodes()
}

func TestTwoRotationsAtOnce(t *testing.T) {
	old, mine := secret.New(), secret.New()
	for name, winner := range map[string]secret.Secret{"another secret": secret.New(), "an earlier try": mine} {
		t.Run(name, func(t *testing.T) {
			u, _ := newTestUpkeep(t, fakeCredentials(), slog.New(slog.DiscardHandler), old)
			u.cfg.Secrets.cfg.State = overtaken{u.cfg.State, sync.OnceFunc(func() {
				err := u.cfg.Queue.SecretRotate(t.Context(), &fsm.SecretRotate{Rotation: &fsm.SecretRotation{
					From: old.ID(), To: winner.ID(), Sealed: old.Seal(rotationLabel, []byte(winner.Text())), Phase: 2,
				}})
				if err != nil {
					t.Error(err)
				}
			})}
			err := u.Rotate(t.Context(), mine.Text())
			if got, want := err == nil, winner == mine; got != want {
				t.Errorf("got the error %v, want success: %v", err, want)
			}
		})
	}
}
