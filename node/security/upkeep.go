package security

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"path/filepath"
	"sync"
	"sync/atomic"
	"time"

	"google.golang.org/protobuf/proto"

	"pytasks/cluster"
	"pytasks/fsm"
	"pytasks/node/config"
	"pytasks/node/internal/loops"
)

const (
	upkeepEvery = time.Second
	// stepTimeout bounds each step of the upkeep.
	stepTimeout = 10 * time.Second
)

// UpkeepConfig is what NewUpkeep needs.
type UpkeepConfig struct {
	Dir string // data directory, for the first user's password
	// ShowPassword shows the first user's password on the terminal. nil means there is no terminal.
	ShowPassword func(password string)

	NodeID      string
	State       *fsm.State
	Queue       *fsm.Queue
	Secrets     *Secrets
	Keys        *Keys
	Cluster     Cluster
	Credentials Credentials
	Logger      *slog.Logger
}

// Upkeep maintains the cluster's users, signing keys, variables for tasks, keys of webhooks and secret while this
// node leads. Two leaders may do the same step at the same time: the state machine refuses the
// second change.
type Upkeep struct {
	cfg          UpkeepConfig
	log          *slog.Logger
	passwordFile string
	wake         chan struct{} // capacity 1: users, keys or the rotation changed
	usersChanged chan struct{} // capacity 1: users changed, or there is a new draft of the password

	firstUserUnknown bool         // the first user may exist, although creating it failed; used by Lead only
	passwordSaved    atomic.Bool  // the cluster has users, and this node has no draft of the password
	hadAuthority     atomic.Bool  // see authorityIsReady
	drafted          atomic.Value // the password and the hash of this boot's draft, which need no slow comparison
}

// NewUpkeep returns the upkeep of a node.
func NewUpkeep(cfg UpkeepConfig) *Upkeep {
	return &Upkeep{
		cfg: cfg, log: cfg.Logger.With("component", "security"),
		passwordFile: filepath.Join(cfg.Dir, config.PasswordFile),
		wake:         make(chan struct{}, 1), usersChanged: make(chan struct{}, 1),
	}
}

// Handlers returns the methods that other nodes call.
func (u *Upkeep) Handlers() map[string]cluster.Handler {
	return map[string]cluster.Handler{methodSecrets: u.cfg.Secrets.answerIDs, methodTokenKey: u.cfg.Keys.answerGivenID}
}

// Observe wakes the loops that depend on what changed. It does not block.
func (u *Upkeep) Observe(c fsm.Changes) {
	if c.Users || c.SigningKeys || c.SecretRotation || c.Reset {
		loops.Notify(u.cfg.Secrets.wake)
		loops.Notify(u.wake)
	}
	if u.lacksAuthority() { // the cluster level may have risen
		loops.Notify(u.wake)
	}
	if c.Users || c.Reset {
		loops.Notify(u.usersChanged)
	}
}

// Lead does the upkeep until ctx ends. It runs while this node leads.
func (u *Upkeep) Lead(ctx context.Context, _ uint64) error {
	tick := time.Tick(upkeepEvery)
	steps := []func(context.Context) error{
		u.createFirstUser, u.updateAuthority, u.updateKeys, u.updateEnv, u.updateWebhooks, u.advanceRotation,
	}
	logged := make([]string, len(steps)) // the last error of each step, "" after it succeeded
	run := func(i int) {
		stepCtx, cancel := context.WithTimeout(ctx, stepTimeout)
		defer cancel()
		text := ""
		err := steps[i](stepCtx)
		if err != nil && ctx.Err() == nil && !errors.Is(err, fsm.ErrConflict) { // another leader was faster
			text = err.Error()
		}
		if text != "" && text != logged[i] {
			u.log.Warn("upkeep of users, keys, variables, webhooks and the secret failed, will retry", "err", err)
		}
		logged[i] = text
	}
	for {
		// A new cluster waits for the hash of a password and for an RSA key, which each take 100 ms or more.
		var firstUser sync.WaitGroup
		firstUser.Go(func() { run(0) })
		for i := 1; i < len(steps) && ctx.Err() == nil; i++ {
			run(i)
		}
		firstUser.Wait()
		if !loops.WaitEither(ctx, tick, u.wake) {
			return nil
		}
	}
}

// updateKeys creates the first signing key, seals the keys again after the cluster secret changed,
// and removes keys whose last token has expired.
func (u *Upkeep) updateKeys(ctx context.Context) error {
	// A clock that is briefly ahead must not expire a key.
	now := min(u.cfg.State.Now(), u.cfg.State.Now()-u.cfg.State.ClockOffset())
	current := u.cfg.State.SigningKeys()
	next := &fsm.SigningKeysPut{Version: current.GetVersion()}
	changed := false
	for i, key := range current.GetKeys() {
		if i > 0 && key.VerifyUntilMs > 0 && key.VerifyUntilMs < now {
			changed = true
			continue
		}
		by, sealed, err := u.cfg.Secrets.reseal(keyLabel, key.SealedBy, key.Sealed)
		if err != nil {
			return fmt.Errorf("open the signing key %s: %w", key.Id, err)
		}
		if by != key.SealedBy {
			key, changed = proto.CloneOf(key), true
			key.SealedBy, key.Sealed = by, sealed
		}
		next.Keys = append(next.Keys, key)
	}
	if len(next.Keys) == 0 {
		if u.cfg.Keys.given != nil {
			return nil
		}
		key, err := u.cfg.Keys.create()
		if err != nil {
			return err
		}
		next.Keys, changed = []*fsm.SigningKey{key}, true
	}
	if !changed {
		return nil
	}
	if err := u.cfg.Queue.SigningKeysPut(ctx, next); err != nil {
		return fmt.Errorf("save the signing keys: %w", err)
	}
	return nil
}

// SealWebhookKey encrypts the key that signs the requests of a webhook. by is the id of the cluster secret that
// it uses; see fsm.WebhookPut.
func (s *Secrets) SealWebhookKey(key []byte) (by string, sealed []byte) {
	return s.seal(webhookLabel, key)
}

// OpenWebhookKey returns the key of a webhook.
func (s *Secrets) OpenWebhookKey(w *fsm.Webhook) ([]byte, error) {
	return s.open(webhookLabel, w.SealedBy, w.Sealed)
}

// updateWebhooks encrypts the keys of webhooks again after the cluster secret changed.
func (u *Upkeep) updateWebhooks(ctx context.Context) error {
	var errs []error
	for _, w := range u.cfg.State.Webhooks() {
		by, sealed, err := u.cfg.Secrets.reseal(webhookLabel, w.SealedBy, w.Sealed)
		if err == nil && by != w.SealedBy {
			put := &fsm.WebhookPut{Name: w.Name, Url: w.Url, Filter: w.Filter, Sealed: sealed, SealedBy: by, Version: w.Version}
			_, err = u.cfg.Queue.Do(ctx, &fsm.Command{Kind: &fsm.Command_WebhookPut{WebhookPut: put}})
		}
		if err != nil && !errors.Is(err, fsm.ErrConflict) { // a user has just changed it
			errs = append(errs, fmt.Errorf("encrypt the key of the webhook %s again: %w", w.Name, err))
		}
	}
	return errors.Join(errs...)
}
