package accounts

import (
	"context"
	"slices"
	"strings"
	"time"

	"pytasks/fsm"
	"pytasks/httpapi/auth"
	"pytasks/httpapi/internal/jsonbuf"
	"pytasks/httpapi/internal/problem"
	"pytasks/httpapi/internal/rest"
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
		Name: u.Name, Scopes: rest.NotNil(u.Scopes), AllowedTasks: rest.NotNil(u.AllowedTasks),
		CreatedAt: time.UnixMilli(u.CreatedMs).UTC().Format(time.RFC3339Nano),
		ChangedAt: time.UnixMilli(u.ChangedMs).UTC().Format(time.RFC3339Nano),
	}
}

// users is GET /users.
func (a *API) users(c *rest.Call) (any, error) {
	list := []wire.User{}
	for _, u := range a.Users.Users() {
		list = append(list, viewUser(u))
	}
	return wire.UserList{Users: list}, nil
}

// user is GET /users/:name.
func (a *API) user(c *rest.Call) (any, error) {
	u := a.Users.User(c.Param("name"))
	if u == nil {
		return nil, noSuchUser(c)
	}
	return viewUser(u), nil
}

func noSuchUser(c *rest.Call) error {
	return problem.New(wire.CodeNotFound,
		"There is no user "+c.Param("name")+". GET /users lists the users.")
}

// userChange has a name of its own, because errors about the body mention it.
type userChange wire.UserChange

// putUser is POST /users. It creates or changes a user.
func (a *API) putUser(c *rest.Call, change *userChange) (any, error) {
	ctx := c.Context()
	old, err := a.Users.Find(ctx, change.Name)
	if err != nil {
		return nil, err
	}
	put, err := change.command(old)
	if err == nil {
		err = mayGrant(c, old, put)
	}
	if err != nil {
		return nil, err
	}
	if change.Password != nil {
		if put.PasswordHash, err = c.Server.Hasher.Hash(ctx, *change.Password); err != nil {
			return nil, rest.HashProblem(err)
		}
	}
	if err := a.Users.UserPut(c.WithActor(ctx), put); err != nil {
		return nil, failUser(c, err)
	}
	u, err := a.Users.Find(ctx, change.Name)
	if err != nil {
		return nil, err
	}
	if u == nil { // another request has just removed the user
		return nil, noSuchUser(c)
	}
	return viewUser(u), nil
}

// command checks a change and returns its command, without the hash of the password. old is nil if
// the user does not exist yet.
func (u *userChange) command(old *fsm.User) (*fsm.UserPut, error) {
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
		KeepRights: u.Scopes == nil && !jsonbuf.IsSet(u.AllowedTasks) && old != nil,
		Restore:    u.Restore && old == nil,
	}
	if u.Scopes != nil {
		put.Scopes = withoutDuplicates(*u.Scopes)
		if err := auth.CheckScopes(*u.Scopes); err != nil {
			faults = append(faults, err.Error())
		}
	}
	if jsonbuf.IsSet(u.AllowedTasks) {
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
		return nil, problem.New(wire.CodeInvalid, strings.Join(faults, "; "))
	}
	if u.Create && old != nil {
		return nil, problem.New("conflict", "The user "+u.Name+" already exists.")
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
func mayGrant(c *rest.Call, old *fsm.User, put *fsm.UserPut) error {
	scopes := slices.Concat(old.GetScopes(), put.Scopes)
	if put.Restore { // the new user may read and cancel the tasks of the removed one
		scopes = append(scopes, auth.TasksRead, auth.TasksWrite)
	}
	missing := c.Caller.Missing(scopes, slices.Concat(old.GetAllowedTasks(), put.AllowedTasks))
	if missing == "" {
		return nil
	}
	return problem.Forbidden("You do not have " + missing + ", so you cannot grant it or change a user who has it.")
}

// mayChange checks that the user exists and the caller has all rights of that user.
func (a *API) mayChange(c *rest.Call, ctx context.Context, name string) error {
	u, err := a.Users.Find(ctx, name)
	if err != nil {
		return err
	}
	if u == nil {
		return noSuchUser(c)
	}
	return mayGrant(c, u, &fsm.UserPut{})
}

// removeUser is DELETE /users/:name.
func (a *API) removeUser(c *rest.Call) (any, error) {
	ctx := c.Context()
	name := c.Param("name")
	if err := a.mayChange(c, ctx, name); err != nil {
		return nil, err
	}
	if err := a.Users.UserRemove(c.WithActor(ctx), name); err != nil {
		return nil, failUser(c, err)
	}
	return wire.Done{Name: name, Status: "removed"}, nil
}

func failUser(c *rest.Call, err error) error {
	if problem.CodeOf(err) == wire.CodeNotFound {
		return noSuchUser(c)
	}
	return problem.OfChange(err, "Ask GET /users, or try again.")
}

// passwordChange has a name of its own, because errors about the body mention it.
type passwordChange wire.PasswordChange

// changePassword is POST /users/:name/password. To change their own password, users must send the
// old one. To change another user's password, they need the scope users:write.
func (a *API) changePassword(c *rest.Call, change *passwordChange) (any, error) {
	name := c.Param("name")
	own := name == c.Caller.Sub
	switch {
	case change.New == nil, own && change.Old == nil:
		return nil, problem.BadRequest(`write {"old": "...", "new": "..."}; for another user, leave out old`)
	case !own && !c.Caller.May(auth.UsersWrite):
		return nil, problem.Forbidden("To change another user's password, you need the `" + auth.UsersWrite + "` scope.")
	}
	if err := auth.CheckPassword(*change.New); err != nil {
		return nil, problem.New(wire.CodeInvalid, err.Error())
	}
	ctx := c.Context()
	if own {
		if _, p := c.Login(name, *change.Old, rest.BasicChallenge); p != nil {
			return nil, p
		}
	} else if err := a.mayChange(c, ctx, name); err != nil {
		return nil, err
	}
	hash, err := c.Server.Hasher.Hash(ctx, *change.New)
	if err != nil {
		return nil, rest.HashProblem(err)
	}
	put := &fsm.UserPut{Name: name, PasswordHash: hash, KeepRights: true}
	if err := a.Users.UserPut(c.WithActor(ctx), put); err != nil {
		return nil, failUser(c, err)
	}
	return wire.Done{Name: name, Status: "changed"}, nil
}
