package security

import (
	"context"
	"errors"
	"fmt"
	"os"
	"strings"
	"time"

	"pytasks/fsm"
	"pytasks/httpapi/auth"
	"pytasks/node/config"
	"pytasks/node/datadir"
	"pytasks/node/internal/loops"
)

// Users are the users of the API. It implements httpapi.Users.
type Users struct {
	*fsm.Queue
	state   *fsm.State
	cluster Cluster
}

// NewUsers returns the users in the state. Changes go through the queue.
func NewUsers(state *fsm.State, queue *fsm.Queue, cluster Cluster) *Users {
	return &Users{queue, state, cluster}
}

// User returns a user from this node's state, nil if there is none.
func (u *Users) User(name string) *fsm.User { return u.state.User(name) }

// Users returns all users, sorted by name.
func (u *Users) Users() []*fsm.User { return u.state.Users() }

// Find returns a user after this node has caught up, nil if there is none. If it cannot catch up,
// Find returns the user from this node's state, if it is there.
func (u *Users) Find(ctx context.Context, name string) (*fsm.User, error) {
	if name == "" {
		return nil, nil
	}
	err := u.cluster.CatchUp(ctx)
	found := u.state.User(name)
	if err != nil && found == nil {
		return nil, err
	}
	return found, nil
}

// createFirstUser creates a user with all permissions if the cluster has no users. It writes a
// draft of the password to the disk before that, so that the password is not lost if this process
// stops. savePassword gives the file its final name.
func (u *Upkeep) createFirstUser(ctx context.Context) error {
	if u.firstUserUnknown {
		if err := u.cfg.Cluster.CatchUp(ctx); err != nil {
			return err
		}
		u.firstUserUnknown = false
	}
	if len(u.cfg.State.Users()) > 0 {
		return nil
	}
	password, hash, err := u.cfg.Credentials.NewPassword(ctx)
	if err != nil {
		return fmt.Errorf("create the first user: %w", err)
	}
	if err := datadir.WriteDurably(u.draft(), []byte(password+"\n")); err != nil {
		return fmt.Errorf("write the password of the first user: %w", err)
	}
	u.drafted.Store([2]string{password, hash})
	defer loops.Notify(u.usersChanged)
	err = u.cfg.Queue.UserPut(ctx, &fsm.UserPut{
		Name: config.FirstUser, PasswordHash: hash, Create: true,
		AllowedTasks: []string{"*"}, Scopes: []string{auth.Admin},
	})
	if err != nil {
		u.firstUserUnknown = true // check whether the user exists before creating another password
		return fmt.Errorf("create the first user: %w", err)
	}
	return nil
}

// LoginWorks reports whether the first user can log in at this node. The node is not ready before
// that.
func (u *Upkeep) LoginWorks() bool {
	return u.passwordSaved.Load() && (u.cfg.Keys.given != nil || len(u.cfg.State.SigningKeys().GetKeys()) > 0) &&
		u.authorityIsReady()
}

// authorityIsReady reports whether a new cluster has its authority. It stays true, so that the nodes of an upgraded
// cluster remain ready while the leader creates one.
func (u *Upkeep) authorityIsReady() bool {
	if !u.lacksAuthority() {
		u.hadAuthority.Store(true)
	}
	return u.hadAuthority.Load()
}

func (u *Upkeep) draft() string { return u.passwordFile + ".draft" }

// Run saves the first user's password, until ctx ends. It runs on every node, because the node that
// wrote the draft may not lead any more.
func (u *Upkeep) Run(ctx context.Context) error {
	for {
		retry := time.Hour
		if err := u.savePassword(ctx); err != nil && ctx.Err() == nil {
			u.log.Warn("cannot save the password of the first user, will retry", "err", err)
			retry = upkeepEvery
		}
		if !loops.WaitEither(ctx, u.usersChanged, time.After(retry)) {
			return nil
		}
	}
}

// savePassword gives the draft of the first user's password its final name, once the cluster has
// users. If another node created the user, the password is wrong, and savePassword removes the
// draft.
func (u *Upkeep) savePassword(ctx context.Context) error {
	if len(u.cfg.State.Users()) == 0 {
		return nil
	}
	text, err := os.ReadFile(u.draft())
	password, hash := strings.TrimSpace(string(text)), u.cfg.State.User(config.FirstUser).GetPasswordHash()
	switch {
	case errors.Is(err, os.ErrNotExist):
		err = nil
	case err != nil:
	case u.drafted.Load() == [2]string{password, hash}, u.cfg.Credentials.MatchPassword(ctx, hash, password):
		if err = os.Rename(u.draft(), u.passwordFile); err == nil {
			u.log.Info("created the first user of this cluster",
				"user", config.FirstUser, "password_file", u.passwordFile)
			if u.cfg.ShowPassword != nil {
				u.cfg.ShowPassword(password)
			}
		}
	case ctx.Err() == nil:
		err = os.Remove(u.draft())
	}
	if err == nil && ctx.Err() == nil {
		u.passwordSaved.Store(true)
		u.drafted.Store([2]string{})
	}
	return err
}
