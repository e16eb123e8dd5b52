package packs

import (
	"cmp"
	"context"
	"math"
	"slices"
	"strconv"

	"pytasks/fsm"
	"pytasks/taskpacks"
)

// Account returns taskpacks.Call.Account for the user who had a name at an epoch. u is the record with that name now,
// or nil. A new password keeps the account, except on invited nodes, which have no records.
func Account(name string, u *fsm.User, epoch uint64) string {
	if first := cmp.Or(u.GetFirstEpoch(), u.GetEpoch()); first != 0 && first <= epoch {
		epoch = first
	}
	return name + "@" + strconv.FormatUint(epoch, 10)
}

// accountAt returns the account of the user who had a name at an index of the log.
func (l *Loader) accountAt(name string, index uint64) string {
	if l.cfg.User == nil || l.cfg.User(name) == nil {
		return Account(name, nil, 0) // as in the tasks of such a caller
	}
	return Account(name, l.cfg.User(name), index)
}

// Owners returns taskpacks.Models.Owners for a user: their account, and if it differs, the one that invited nodes see.
func (i *Installer) Owners(user string) []string {
	owners := []string{i.loader.accountAt(user, math.MaxUint64)}
	if i.loader.cfg.User != nil {
		owners = append(owners, Account(user, nil, i.loader.cfg.User(user).GetEpoch()))
	}
	return slices.Compact(owners)
}

// asSender returns the context for opening a release. Its import gets the ~/.cache of the user who has sent it.
func (l *Loader) asSender(ctx context.Context, r *release) context.Context {
	call, _ := taskpacks.CallFrom(ctx)
	call.Account = "sender of " + r.key // if this node does not know more
	if actor := fsm.ActorFrom(ctx); actor != nil {
		call.Account = l.accountAt(actor.User, math.MaxUint64)
	}
	if listed := l.listed(r); len(listed.GetUsers()) > 0 {
		call.Account = l.accountAt(listed.Users[0], listed.InstalledIndex)
	}
	return taskpacks.WithCall(ctx, call)
}
