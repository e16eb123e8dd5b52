package security

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"

	"pytasks/cluster/secret"
	"pytasks/fsm"
	"pytasks/httpapi"
)

// Rotation returns the progress of a change of the cluster secret, and which nodes it waits for.
// With Rotate it implements httpapi.Secrets.
func (u *Upkeep) Rotation(ctx context.Context) httpapi.RotationView {
	r := u.cfg.State.SecretRotation()
	if r == nil {
		return httpapi.RotationView{}
	}
	names, _ := u.waitingFor(ctx, r)
	return httpapi.RotationView{From: r.From, To: r.To, Phase: r.Phase, WaitsFor: names}
}

// Rotate starts to replace the cluster secret.
func (u *Upkeep) Rotate(ctx context.Context, text string) error {
	ring := u.cfg.Secrets.ring
	if ring == nil {
		return &httpapi.SecretError{Message: "this cluster has no secret: create one with `pytasks secret new FILE`, " +
			"and start all nodes with --secret-file FILE"}
	}
	to, err := secret.Parse(text)
	if err != nil {
		return &httpapi.SecretError{Message: err.Error()}
	}
	if err := u.cfg.Cluster.CatchUp(ctx); err != nil {
		return err
	}
	if err := u.cfg.Secrets.followRotation(); err != nil {
		return err
	}
	from, running := ring.Current(), u.cfg.State.SecretRotation()
	switch {
	case running != nil && running.To == to.ID():
		return nil // a repeated request
	case running != nil:
		text := "the secret is already being changed: try again later"
		if names, _ := u.waitingFor(ctx, running); len(names) > 0 {
			text = "the secret is already being changed; waiting for " + strings.Join(names, ", ")
		}
		return &httpapi.SecretError{Message: text}
	case from == to:
		return &httpapi.SecretError{Message: "the cluster already uses this secret"}
	}
	if _, known := ring.Find(to.ID()); known || u.cfg.Secrets.askOthers(ctx).anyAccepts(to.ID()) {
		// The operator may be replacing a leaked secret, so the new one must not be sent encrypted with it.
		return &httpapi.SecretError{Message: "this secret is already in the secret file of a node: write it into the " +
			"files of all nodes, and restart them one by one"}
	}
	err = u.cfg.Queue.SecretRotate(ctx, &fsm.SecretRotate{Rotation: &fsm.SecretRotation{
		From: from.ID(), To: to.ID(), Sealed: from.Seal(rotationLabel, []byte(to.Text())), Phase: 1,
	}})
	if err != nil && !errors.Is(err, fsm.ErrConflict) {
		return err
	}
	if u.cfg.Cluster.CatchUp(ctx) != nil {
		return fsm.ErrUnknown // ErrNoLeader would say that nothing has changed, and the caller would drop the secret
	}
	if err == nil || u.cfg.State.SecretRotation().GetTo() == to.ID() || ring.Current() == to {
		return nil // a command that is sent twice conflicts with itself
	}
	return &httpapi.SecretError{Message: "another change of the secret has begun at the same time: try again later"}
}

// advanceRotation starts the next phase of a secret rotation when every node is ready for it. First
// all nodes accept the new secret, then all use it, then the old one is dropped.
func (u *Upkeep) advanceRotation(ctx context.Context) error {
	r := u.cfg.State.SecretRotation()
	if r == nil || u.cfg.Secrets.ring == nil {
		return nil
	}
	if err := u.cfg.Secrets.followRotation(); err != nil {
		return err
	}
	if waiting, err := u.waitingFor(ctx, r); len(waiting) > 0 {
		return err
	}
	next := &fsm.SecretRotate{Version: r.Version}
	switch {
	case r.Phase < 2:
		next.Rotation = &fsm.SecretRotation{From: r.From, To: r.To, Sealed: r.Sealed, Phase: 2}
	case sealsAnything(u.cfg.State, r.From):
		return nil // the steps before this one must seal them with the new secret first
	}
	if err := u.cfg.Queue.SecretRotate(ctx, next); err != nil {
		return fmt.Errorf("advance the rotation of the secret: %w", err)
	}
	if next.Rotation == nil {
		u.log.Info("the cluster secret has been changed", "from", r.From, "to", r.To)
	}
	return nil
}

// waitingFor returns the names of the nodes that are not ready for the next phase of a rotation.
// The error names one that does not answer.
func (u *Upkeep) waitingFor(ctx context.Context, r *fsm.SecretRotation) (names []string, err error) {
	for _, n := range u.cfg.Secrets.askOthers(ctx) {
		switch {
		case n.err != nil:
			names = append(names, n.name)
			err = fmt.Errorf("the rotation of the secret waits for node %s, which does not answer; "+
				"if it will not come back, run `pytasks node rm %[1]s`", n.name)
		case !slices.Contains(n.ids, r.To) || r.Phase >= 2 && n.ids[0] != r.To:
			names = append(names, n.name)
		}
	}
	slices.Sort(names)
	return names, err
}

// followRotation updates the accepted secrets for the current phase of a rotation, or for its end.
// It is safe to call it twice in the same phase.
//
// Call it only after the state has caught up with the cluster. After a crash, the state may be older
// than the saved secrets. The node could then go back to a secret that the others have dropped.
func (s *Secrets) followRotation() error {
	if s.ring == nil {
		return nil
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	r := s.cfg.State.SecretRotation()
	all, replacing, replaced := s.ring.Secrets(), s.saved.Replacing, slices.Clone(s.saved.Replaced)
	if s.usesNewSecret() && replacing != r.GetFrom() { // the saved rotation has ended
		all = moveToFront(all, s.savedCurrent())
		replacing, replaced = "", append(replaced, replacing)
	}
	if r != nil {
		from, to, err := openRotation(all, r)
		if err != nil {
			return err
		}
		if all = moveToFront(all, to); r.Phase < 2 && from != to {
			all = moveToFront(all, from)
		}
		replacing = r.From
		clear(s.retired)
	}
	if err := s.save(all, replacing, replaced); err != nil {
		return err
	}
	s.caughtUp = true
	return nil
}

// savedCurrent returns the secret that this node used when it last saved its secrets. mu is held.
func (s *Secrets) savedCurrent() secret.Secret {
	one, _ := secret.Parse(s.saved.Secrets[0]) // OpenSecrets has checked it
	return one
}

// usesNewSecret reports whether this node has switched to the new secret of a rotation, and has not
// handled the end of that rotation yet. The leader ends a rotation only after all nodes have
// switched. mu is held.
func (s *Secrets) usesNewSecret() bool {
	return s.saved.Replacing != "" && s.saved.Replacing != s.savedCurrent().ID()
}

// openRotation returns the old and the new secret of a rotation. all holds the secrets that this
// node accepts. If the new one is not among them, openRotation decrypts it with the old one. If the
// old one is not among them, it returns the new one twice.
func openRotation(all []secret.Secret, r *fsm.SecretRotation) (from, to secret.Secret, err error) {
	ids := secretIDs(all)
	iFrom, iTo := slices.Index(ids, r.From), slices.Index(ids, r.To)
	switch {
	case iFrom < 0 && iTo < 0:
		return from, to, errors.New("this node does not have the secret that is being replaced: " +
			"start it with the new one")
	case iFrom < 0:
		return all[iTo], all[iTo], nil
	case iTo >= 0:
		return all[iFrom], all[iTo], nil
	}
	text, err := all[iFrom].Open(rotationLabel, r.Sealed)
	if err != nil {
		return from, to, fmt.Errorf("open the new secret: %w", err)
	}
	if to, err = secret.Parse(string(text)); err != nil {
		return from, to, fmt.Errorf("read the new secret: %w", err)
	}
	return all[iFrom], to, nil
}

// sealsAnything reports whether the secret with this id still encrypts a signing key, a variable or
// the key of a webhook.
func sealsAnything(state SecretsState, id string) bool {
	key := func(k *fsm.SigningKey) bool { return k.SealedBy == id }
	variable := func(v *fsm.EnvVariable) bool { return v.SealedBy == id }
	webhook := func(w *fsm.Webhook) bool { return w.SealedBy == id }
	return slices.ContainsFunc(state.SigningKeys().GetKeys(), key) ||
		slices.ContainsFunc(state.EnvVariables(), variable) || slices.ContainsFunc(state.Webhooks(), webhook)
}
