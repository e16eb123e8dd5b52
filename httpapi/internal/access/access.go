// Package access says who has sent a request, and what they may do. Package rest finds that out.
package access

import (
	"cmp"
	"errors"
	"slices"

	"pytasks/fsm"
	"pytasks/httpapi/auth"
	"pytasks/httpapi/internal/problem"
)

// Anonymous is what callers may do without a token.
type Anonymous string

const (
	// AnonymousNone is the default, also for programs on the node's machine: the code of tasks is
	// such a program.
	AnonymousNone Anonymous = "none"
	// AnonymousSubmit lets callers submit unprotected tasks, and read tasks by id.
	AnonymousSubmit Anonymous = "submit"
	// AnonymousRead also lets callers read everything.
	AnonymousRead Anonymous = "read"
)

// Principal returns the permissions of anonymous callers.
func (a Anonymous) Principal() *auth.Principal {
	switch a {
	case AnonymousSubmit:
		return &auth.Principal{Submits: true}
	case AnonymousRead:
		return &auth.Principal{Submits: true, Reads: true}
	default:
		return Nobody
	}
}

// AtMost returns the stricter of two settings. An unknown one is AnonymousNone.
func (a Anonymous) AtMost(other Anonymous) Anonymous {
	order := []Anonymous{AnonymousNone, AnonymousSubmit, AnonymousRead}
	return order[max(0, min(slices.Index(order, a), slices.Index(order, other)))]
}

// Nobody is a caller with no permissions.
var Nobody = &auth.Principal{}

// LocalAdmin is a caller who sends the LocalToken.
var LocalAdmin = &auth.Principal{
	Sub: "admin", Submits: true, Rights: []auth.Rights{{Scopes: []string{auth.Admin}, Allowed: []string{"*"}}},
}

func LacksScope(scope string) *problem.Problem {
	return problem.Forbidden("This token lacks the `" + scope + "` scope.")
}

func RightsOf(u *fsm.User) auth.Rights { return auth.Rights{Scopes: u.Scopes, Allowed: u.AllowedTasks} }

// ReachesTasks reports whether an API key can read the tasks of its user. It cannot if it is only for other things,
// like that of a monitoring system.
func ReachesTasks(key *fsm.ApiKey) bool {
	has := auth.Principal{Rights: []auth.Rights{{Scopes: key.Scopes}}}
	return len(key.AllowedTasks) > 0 || key.ReadOnly && len(key.Scopes) == 0 ||
		has.May(auth.TasksRead) || has.May(auth.TasksWrite) || has.May(auth.PacksWrite)
}

// HowToGetGrant is the advice for a caller with the token of an issuer who lacks a right.
const HowToGetGrant = "The rights of this token come from the grants in the node's --issuers. " +
	"GET /protected shows its claims, and GET /whoami what they allow."

const howToGetToken = "If you run this node on your own machine, get a token with " +
	"`export PYTASKS_TOKEN=$(pytasks token)`. Otherwise, add --user NAME, or send a user and a password to " +
	"POST /token. Then send the header `Authorization: Bearer $PYTASKS_TOKEN`."

const howToCallLocally = "Commands on that machine need no token: run `unset PYTASKS_TOKEN`. For other programs, " +
	"`pytasks token --user NAME` prints one that works on every node."

// Unauthorized is the answer to a missing or invalid token.
func Unauthorized(reason *auth.Error) *problem.Problem {
	p := &problem.Problem{Code: reason.Code(), Message: reason.Error(), Challenge: "Bearer"}
	p.Detail = cmp.Or(reason.Advice(), howToGetToken)
	switch {
	case errors.Is(reason, auth.ErrNoKeys):
		p.Detail, p.Challenge = "", ""
	case !errors.Is(reason, auth.ErrMissing):
		p.Challenge = `Bearer error="invalid_token"`
	}
	switch reason {
	case auth.ErrLocal:
		p.Detail = howToCallLocally
	case auth.ErrAPIKey:
		p.Detail = "`pytasks apikey ls` lists the keys, and `pytasks apikey add` creates one."
	}
	return p
}

// Sender is the author of a request, or the owner of a schedule.
type Sender struct {
	Caller       *auth.Principal
	Claims       *auth.Claims     // of the caller's token; nil if there is none
	TokenProblem *problem.Problem // why the caller's token was ignored; nil if it was not
	Task         *fsm.Task        // the running task that sent the request with its own token, or nil
	APIKey       *fsm.ApiKey      // the key that the caller has sent, or nil
	User         *fsm.User        // the record that limits the caller's rights; nil if there is none
	// OwnerSendsCode means that the owner of Task has the scope packs:write.
	OwnerSendsCode bool
	// SendsTags means that the values in the request may contain tags; see wire.ValuesHeader.
	SendsTags bool

	Warnings []string // for the answer
}

// ReachesTasks reports whether the caller may use the routes for tasks. Users always may, to see what they own. API
// keys and the tokens of issuers need a right to tasks: an issuer may give a token to anybody.
func (s *Sender) ReachesTasks() bool {
	if s.Claims.FromIssuer() {
		return ReachesTasks(&fsm.ApiKey{Scopes: s.Claims.Scopes, AllowedTasks: s.Claims.Allowed})
	}
	return s.APIKey == nil || ReachesTasks(s.APIKey)
}

// MayStore reports whether the caller may store things beside tasks, such as files and ledgers. That needs the right
// to submit some task, in the key or the token and also in its user. The tasks of a pack's schedules belong to the
// user who has installed it, so for a running task it is enough if its owner may send code.
func (s *Sender) MayStore() bool { return s.Caller.SubmitsSome() || s.Task != nil && s.OwnerSendsCode }

// Warn adds a warning to the answer of a submission.
func (s *Sender) Warn(text string) {
	if len(s.Warnings) < maxWarnings && !slices.Contains(s.Warnings, text) {
		s.Warnings = append(s.Warnings, text)
	}
}

// MaySee reports whether the caller may read a task whose id they know. If anonymous callers may
// submit tasks, the id is enough: clients of the Python implementation submit with a token and
// poll without one. This applies only to ids that the cluster made, because nobody can guess them.
func (s *Sender) MaySee(t *fsm.Task) bool {
	return s.Caller.Owns(t.Owner) || s.Caller.May(auth.TasksRead) || s.Caller.Submits && t.CustomId == ""
}

// CheckOwner returns a problem unless the caller may change work that belongs to owner: their own, or anybody's with
// the scope tasks:write. kind is what the work is, such as "task", and verb what the caller wants, such as "cancel".
func (s *Sender) CheckOwner(owner, kind, verb string) *problem.Problem {
	if s.Caller.Owns(owner) || s.Caller.May(auth.TasksWrite) {
		return nil
	}
	need := "To " + verb + " it, you need the `" + auth.TasksWrite + "` scope"
	if owner == "" {
		return problem.Forbidden("This " + kind + " has no owner. " + need + ".")
	}
	return problem.Forbidden("This " + kind + " belongs to " + owner + ". " + need + ", or ask " + owner + " to do it.")
}

// covers reports whether the caller's key or token leaves them what they may do as the owner of their tasks.
// A key or the token of an issuer must pass the test. Another token must pass it if its user does: otherwise it was
// made to allow less.
func (s *Sender) covers(test func(auth.Principal) bool) bool {
	rights := s.Caller.Rights // those of the key or the token, and those of its user
	if s.Claims.FromIssuer() {
		return test(auth.Principal{Rights: rights})
	}
	return len(rights) < 2 || test(auth.Principal{Rights: rights[:1]}) ||
		s.APIKey == nil && !test(auth.Principal{Rights: rights[1:]})
}

// CoversSomeType reports whether CheckCovers accepts any task type.
func (s *Sender) CoversSomeType() bool {
	return s.covers(func(p auth.Principal) bool { return p.SubmitsSome() })
}

// CheckCovers returns a problem unless the caller's key or token may delete or change the tasks of a type, and the
// workflows and schedules that have them. It may if it could have submitted them.
func (s *Sender) CheckCovers(taskType string) *problem.Problem {
	if s.covers(func(p auth.Principal) bool { return p.MaySubmit(taskType) }) {
		return nil
	}
	return problem.Forbidden("This key or token does not allow " + taskType +
		", so it can only read and cancel such tasks.")
}

// maxWarnings is how many warnings an answer has at most.
const maxWarnings = 10
