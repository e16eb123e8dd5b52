package httpapi

import (
	"context"
	"errors"
	"slices"
	"strings"
	"time"

	"pytasks/fsm"
	"pytasks/httpapi/auth"
	"pytasks/httpapi/wire"
)

// Users are the users of the cluster. Errors carry the codes of package fsm.
type Users interface {
	// User returns a user from this node's data, or nil if there is none.
	User(name string) *fsm.User
	// Find asks the leader for a user. It returns nil if there is none.
	Find(ctx context.Context, name string) (*fsm.User, error)
	// Users returns all users, sorted by name.
	Users() []*fsm.User
	// UserPut creates or changes a user.
	UserPut(ctx context.Context, u *fsm.UserPut) error
	// UserRemove removes a user, and makes their tokens invalid.
	UserRemove(ctx context.Context, name string) error
}

func viewUser(u *fsm.User) wire.User {
	return wire.User{
		Name: u.Name, Scopes: notNil(u.Scopes), AllowedTasks: notNil(u.AllowedTasks),
		CreatedAt: time.UnixMilli(u.CreatedMs).UTC().Format(time.RFC3339Nano),
		ChangedAt: time.UnixMilli(u.ChangedMs).UTC().Format(time.RFC3339Nano),
	}
}

// users is GET /users.
func (c *call) users() (any, error) {
	list := []wire.User{}
	for _, u := range c.api.Users.Users() {
		list = append(list, viewUser(u))
	}
	return wire.UserList{Users: list}, nil
}

// user is GET /users/:name.
func (c *call) user() (any, error) {
	u := c.api.Users.User(c.params.ByName("name"))
	if u == nil {
		return nil, c.noSuchUser()
	}
	return viewUser(u), nil
}

func (c *call) noSuchUser() error {
	return &problem{
		code:    wire.CodeNotFound,
		message: "There is no user " + c.params.ByName("name") + ". GET /users lists the users.",
	}
}

// userChange has a name of its own, because errors about the body mention it.
type userChange wire.UserChange

// putUser is POST /users. It creates or changes a user.
func (c *call) putUser() (any, error) {
	var change userChange
	if err := c.readStruct(&change); err != nil {
		return nil, err
	}
	ctx, cancel := c.context()
	defer cancel()
	old, err := c.api.Users.Find(ctx, change.Name)
	if err != nil {
		return nil, err
	}
	put, p := change.command(old)
	if p == nil {
		p = c.mayGrant(old, put)
	}
	if p != nil {
		return nil, p
	}
	if change.Password != nil {
		if put.PasswordHash, err = c.api.hasher.Hash(ctx, *change.Password); err != nil {
			return nil, hashProblem(err)
		}
	}
	if err := c.api.Users.UserPut(c.withActor(ctx), put); err != nil {
		return nil, c.failUser(err)
	}
	u, err := c.api.Users.Find(ctx, change.Name)
	if err != nil {
		return nil, err
	}
	if u == nil { // another request has just removed the user
		return nil, c.noSuchUser()
	}
	return viewUser(u), nil
}

// hashProblem says why a password could not be hashed.
func hashProblem(err error) *problem {
	if errors.Is(err, auth.ErrBusy) {
		return &problem{code: wire.CodeTooMany, message: err.Error()}
	}
	return &problem{err: err}
}

// command checks a change and returns its command, without the hash of the password. old is nil if
// the user does not exist yet.
func (u *userChange) command(old *fsm.User) (*fsm.UserPut, *problem) {
	var faults []string
	if !fsm.ValidUserName(u.Name) {
		faults = append(faults, "name must have 1 to 64 letters, digits, or any of . _ - @")
	}
	if u.Password != nil {
		if err := auth.CheckPassword(*u.Password); err != nil {
			faults = append(faults, err.Error())
		}
	} else if old == nil {
		faults = append(faults, "there is no user "+u.Name+" yet, and a new user needs a password")
	}
	put := &fsm.UserPut{
		Name: u.Name, Scopes: old.GetScopes(), AllowedTasks: old.GetAllowedTasks(), Create: old == nil,
		KeepRights: u.Scopes == nil && !isSet(u.AllowedTasks) && old != nil,
		Restore:    u.Restore && old == nil,
	}
	if u.Scopes != nil {
		put.Scopes = withoutDuplicates(*u.Scopes)
		if err := auth.CheckScopes(*u.Scopes); err != nil {
			faults = append(faults, err.Error())
		}
	}
	if isSet(u.AllowedTasks) {
		allowed, ok := auth.ParseAllowed(u.AllowedTasks)
		put.AllowedTasks = withoutDuplicates(allowed)
		if !ok {
			faults = append(faults, `allowed_tasks must be a list such as ["pack.main.task", "pack.*"], `+
				`or an object such as {"pack.main.task": true}`)
		} else if err := auth.CheckAllowed(put.AllowedTasks); err != nil {
			faults = append(faults, err.Error())
		}
	}
	if faults != nil {
		return nil, &problem{code: wire.CodeInvalid, message: strings.Join(faults, "; ")}
	}
	if u.Create && old != nil {
		return nil, &problem{code: "conflict", message: "The user " + u.Name + " already exists."}
	}
	return put, nil
}

// withoutDuplicates returns the first occurrence of each text, in order.
func withoutDuplicates(list []string) (unique []string) {
	for _, s := range list {
		if !slices.Contains(unique, s) {
			unique = append(unique, s)
		}
	}
	return unique
}

// mayGrant returns nil if the caller may change the user old, otherwise the reason. A caller with
// users:write can grant only rights that they have themselves. They cannot change users who have
// more rights, because anyone who sets a user's password can log in as that user.
func (c *call) mayGrant(old *fsm.User, put *fsm.UserPut) *problem {
	scopes := slices.Concat(old.GetScopes(), put.Scopes)
	if put.Restore { // the new user may read and cancel the tasks of the removed one
		scopes = append(scopes, auth.TasksRead, auth.TasksWrite)
	}
	missing := c.caller.Missing(scopes, slices.Concat(old.GetAllowedTasks(), put.AllowedTasks))
	if missing == "" {
		return nil
	}
	return forbidden("You do not have " + missing + ", so you cannot grant it or change a user who has it.")
}

// mayChange checks that the user exists and the caller has all rights of that user.
func (c *call) mayChange(ctx context.Context, name string) error {
	u, err := c.api.Users.Find(ctx, name)
	if err != nil {
		return err
	}
	if u == nil {
		return c.noSuchUser()
	}
	if p := c.mayGrant(u, &fsm.UserPut{}); p != nil {
		return p
	}
	return nil
}

// removeUser is DELETE /users/:name.
func (c *call) removeUser() (any, error) {
	ctx, cancel := c.context()
	defer cancel()
	name := c.params.ByName("name")
	if err := c.mayChange(ctx, name); err != nil {
		return nil, err
	}
	if err := c.api.Users.UserRemove(c.withActor(ctx), name); err != nil {
		return nil, c.failUser(err)
	}
	return wire.Done{Name: name, Status: "removed"}, nil
}

func (c *call) failUser(err error) error {
	switch code := codeOf(err); code {
	case wire.CodeNotFound:
		return c.noSuchUser()
	default:
		return ofChange(err, "Ask GET /users, or try again.")
	}
}

// passwordChange has a name of its own, because errors about the body mention it.
type passwordChange wire.PasswordChange

// changePassword is POST /users/:name/password. To change their own password, users must send the
// old one. To change another user's password, they need the scope users:write.
func (c *call) changePassword() (any, error) {
	var change passwordChange
	if err := c.readStruct(&change); err != nil {
		return nil, err
	}
	name := c.params.ByName("name")
	own := name == c.caller.Sub
	switch {
	case change.New == nil, own && change.Old == nil:
		return nil, badRequest(`write {"old": "...", "new": "..."}; for another user, leave out old`)
	case !own && !c.caller.May(auth.UsersWrite):
		return nil, forbidden("To change another user's password, you need the `" + auth.UsersWrite + "` scope.")
	}
	if err := auth.CheckPassword(*change.New); err != nil {
		return nil, &problem{code: wire.CodeInvalid, message: err.Error()}
	}
	ctx, cancel := c.context()
	defer cancel()
	if own {
		if _, p := c.login(name, *change.Old, basicChallenge); p != nil {
			return nil, p
		}
	} else if err := c.mayChange(ctx, name); err != nil {
		return nil, err
	}
	hash, err := c.api.hasher.Hash(ctx, *change.New)
	if err != nil {
		return nil, hashProblem(err)
	}
	put := &fsm.UserPut{Name: name, PasswordHash: hash, KeepRights: true}
	if err := c.api.Users.UserPut(c.withActor(ctx), put); err != nil {
		return nil, c.failUser(err)
	}
	return wire.Done{Name: name, Status: "changed"}, nil
}
