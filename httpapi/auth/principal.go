// Package auth checks who a caller is and what they may do: passwords, tokens, scopes, and limits
// on login attempts.
//
// It serves no requests and stores no users. Start reading with principal.go, which has the
// permissions. The tokens (JWT, RFC 7519) are in token.go and keys.go, the passwords
// (argon2id, RFC 9106) in password.go, and the limits in throttle.go. issuer.go checks the tokens
// of OpenID Connect providers, whose keys discovery.go downloads.
//
// A token contains the permissions that its user had when it was made. A caller may do only what
// both the token and the user's current permissions allow, so taking away a permission works at
// once. Tokens become invalid when their user is removed or gets a new password.
package auth

import (
	"encoding/json"
	"fmt"
	"slices"
	"strings"
	"unicode"

	"pytasks/httpapi/wire"
)

// The scopes that users can have. Admin includes all others.
const (
	TasksRead   = wire.ScopeTasksRead // includes MetricsRead
	TasksWrite  = wire.ScopeTasksWrite
	PacksWrite  = wire.ScopePacksWrite
	NodesWrite  = wire.ScopeNodesWrite
	UsersWrite  = wire.ScopeUsersWrite
	AuditRead   = wire.ScopeAuditRead
	MetricsRead = wire.ScopeMetricsRead
	Admin       = wire.ScopeAdmin
)

const (
	// maxPatternLen is the longest pattern in allowed_tasks, in bytes.
	maxPatternLen = 255
	// maxAllowedLen is how many bytes of a token allowed_tasks may take, so that the token stays
	// shorter than maxTokenLen.
	maxAllowedLen = 4 << 10
)

// Scopes returns all scopes.
func Scopes() []string { return wire.Scopes() }

// CheckScopes returns an error if a scope does not exist.
func CheckScopes(scopes []string) error {
	for _, s := range scopes {
		if !slices.Contains(Scopes(), s) {
			return fmt.Errorf("there is no scope %q; the scopes are %s", s, strings.Join(Scopes(), ", "))
		}
	}
	return nil
}

// CheckAllowed returns an error if a list of patterns cannot be the allowed_tasks of a user.
func CheckAllowed(allowed []string) error {
	for _, pattern := range allowed {
		name, wild := strings.CutSuffix(pattern, ".*")
		if pattern == "*" {
			continue
		}
		invalid := func(r rune) bool { return r == '*' || unicode.IsSpace(r) || !unicode.IsPrint(r) }
		if name == "" || wild && strings.HasPrefix(name, ".") ||
			len(pattern) > maxPatternLen || strings.ContainsFunc(name, invalid) {
			return fmt.Errorf("invalid pattern %.80q in allowed_tasks: write a task type such as pack.main.task, "+
				"pack.* for all tasks of a pack, or * for all tasks", pattern)
		}
	}
	if text, _ := json.Marshal(allowedMap(allowed, nil)); len(text) > maxAllowedLen {
		return fmt.Errorf("allowed_tasks takes %d bytes of a token, but the limit is %d: write pack.* instead of "+
			"listing the tasks of a pack", len(text), maxAllowedLen)
	}
	return nil
}

// Rights are permissions from one source: a token or a user.
type Rights struct {
	Scopes []string
	// Allowed are patterns of the protected tasks that may run: a task type, "pack.*", or "*".
	Allowed []string
	// Denied are task types that may not run, even if Allowed or a scope includes them. Tokens of
	// the Python implementation can have them.
	Denied []string
}

func (r *Rights) has(scope string) bool {
	return slices.Contains(r.Scopes, scope) || slices.Contains(r.Scopes, Admin) ||
		scope == MetricsRead && slices.Contains(r.Scopes, TasksRead)
}

// mayRun reports whether these rights cover a task type, or all types that match a pattern.
func (r *Rights) mayRun(pattern string) bool {
	denied := slices.ContainsFunc(r.Denied, func(t string) bool { return matches([]string{pattern}, t) })
	return !denied && (matches(r.Allowed, pattern) || r.has(Admin))
}

// matches reports whether one of the patterns includes a task type, or all types of another
// pattern.
func matches(patterns []string, taskType string) bool {
	return slices.ContainsFunc(patterns, func(pattern string) bool {
		prefix, all := strings.CutSuffix(pattern, "*")
		return pattern == taskType ||
			all && (prefix == "" || strings.HasSuffix(prefix, ".") && strings.HasPrefix(taskType, prefix))
	})
}

// Principal is a caller. The zero value is an anonymous caller with no permissions.
type Principal struct {
	Sub string // the user's name; empty for an anonymous caller
	// Submits and Reads are what this node lets everyone do, even anonymous callers: submit tasks
	// that are not protected, and read everything.
	Submits, Reads bool
	// Rights are the token's rights and the user's current rights. The caller may do only what all
	// of them allow.
	Rights []Rights
}

func (p *Principal) all(f func(r *Rights) bool) bool {
	for i := range p.Rights {
		if !f(&p.Rights[i]) {
			return false
		}
	}
	return len(p.Rights) > 0
}

// May reports whether the principal has a scope.
func (p *Principal) May(scope string) bool {
	return (scope == TasksRead || scope == MetricsRead) && p.Reads ||
		p.all(func(r *Rights) bool { return r.has(scope) })
}

// MayRun reports whether the principal may run a protected task, or all tasks of a pattern such as
// "pack.*".
func (p *Principal) MayRun(pattern string) bool {
	return p.all(func(r *Rights) bool { return r.mayRun(pattern) })
}

// MaySubmit reports whether the principal may submit a task that is not protected.
func (p *Principal) MaySubmit(taskType string) bool {
	return p.Submits || p.all(func(r *Rights) bool { return r.has(TasksWrite) || r.mayRun(taskType) })
}

// SubmitsSome reports whether the principal has the right to submit some task. Anonymous access does not count.
func (p *Principal) SubmitsSome() bool {
	return p.all(func(r *Rights) bool { return r.has(TasksWrite) || len(r.Allowed) > 0 })
}

// Missing returns the first of these scopes and allowed tasks that the principal does not have, or
// "". Anonymous access does not count: an operator can switch it off, and rights granted because of
// it would stay.
func (p *Principal) Missing(scopes, allowed []string) string {
	for _, scope := range scopes {
		if !p.all(func(r *Rights) bool { return r.has(scope) }) {
			return "the scope " + scope
		}
	}
	for _, pattern := range allowed {
		if !p.MayRun(pattern) {
			return "the right to run " + pattern
		}
	}
	return ""
}

// Owns reports whether a task belongs to the principal. Tasks without an owner belong to everyone
// who may submit such tasks.
func (p *Principal) Owns(owner string) bool { return p.Sub == owner || owner == "" && p.Submits }
