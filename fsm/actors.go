package fsm

import (
	"context"
	"strings"
)

type actorKey struct{}

// WithActor returns a context for requests made by a. A Queue puts a into the commands that it sends
// with that context: the audit log then records them, and new tasks belong to a.User. nil means that
// the cluster itself sends the commands, which is not audited.
func WithActor(ctx context.Context, a *Actor) context.Context {
	return context.WithValue(ctx, actorKey{}, a)
}

// ActorFrom returns the actor of a context, nil if it has none.
func ActorFrom(ctx context.Context) *Actor {
	a, _ := ctx.Value(actorKey{}).(*Actor)
	return a
}

// taskOwner returns the user who sent the current command and owns the tasks that it creates. The
// string shares no memory with the log entry.
func (a *applier) taskOwner() string {
	name := a.actor.GetUser()
	if u := a.users.Record(name); u != nil {
		return u.Name
	}
	return strings.Clone(name)
}

// scopedKey returns the key under which the actor's Idempotency-Key is stored. It includes the user,
// so that two users may choose the same key. Neither names nor keys contain a zero byte.
func (a *applier) scopedKey(key string) string {
	if user := a.actor.GetUser(); user != "" && key != "" {
		return user + "\x00" + key
	}
	return key
}

// isRevoked reports whether the key or the token of the current command's sender has ended since a node accepted
// it, or their user has lost rights. That node may have been stalled, or the request may have taken long.
func (a *applier) isRevoked() bool {
	return a.keys.IsRevoked(a.actor) || a.users.IsRevoked(a.actor)
}

// refuseRevoked returns the outcome of a command for which isRevoked is true. A Submit that was applied before the
// revocation keeps its outcome, and so does a command with which its sender has revoked themselves. For other
// commands, see Queue.send.
func (a *applier) refuseRevoked(c *Command) (*Outcome, error) {
	if tasks := c.GetSubmit().GetTasks(); len(tasks) > 0 && len(tasks[0].Key) == len(Key{}) {
		if old, err := a.task(Key(tasks[0].Key)); err != nil {
			return nil, err
		} else if old != nil {
			return a.alreadyApplied(c.GetSubmit())
		}
	}
	return outcome(a.users.Refuse(a.input(), c))
}

// KeyInAddr separates the address in Actor.addr from the name of the API key that the caller has sent.
const KeyInAddr = " key "

// NamesRevokedKey reports whether an actor from below Level4 names an API key that its user does not have. Apply
// cannot check that while older nodes may replay the log, so the leader does.
func (s *State) NamesRevokedKey(a *Actor) bool {
	_, name, hasKey := strings.Cut(a.GetAddr(), KeyInAddr)
	return hasKey && a.Epoch == 0 && !a.FromTask() && s.User(a.User).KeyNamed(name) == nil
}
