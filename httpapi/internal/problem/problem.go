// Package problem has the errors of the API: what they say, and which code they have.
package problem

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"strings"

	"pytasks/fsm"
	"pytasks/httpapi/wire"
	"pytasks/taskpacks"
)

// Problem is an error that says how the API answers.
type Problem struct {
	Code    string // determines the status
	Message string
	Detail  string // more about the reason, or how to fix it

	// For a 400, the wrong field of the body, and the Python implementation's message about it.
	Field, Text string
	Challenge   string            // for a 401, the WWW-Authenticate header
	Scope       string            // for a 403, the scope that a task type needs
	Faults      []taskpacks.Fault // for a 422, everything that is wrong with the task
	PartFaults  any               // the faults of the steps of a workflow, or of the tasks of a batch

	IDs    []string // of the tasks that it is about: the answer has one as "id", several as "ids"
	Status string   // of the task with that id

	Err error // why this node could not handle the request; nil if the request itself is wrong
}

// Error returns the problem as one text, for callers who do not see the fields of the answer.
func (p *Problem) Error() string {
	switch {
	case p.Err != nil:
		return TextOf(p.Err)
	case p.Field != "":
		return p.Text
	}
	return p.Message
}

// AsFaults returns the problem as a list of faults, for the answer to a batch.
func (p *Problem) AsFaults() []taskpacks.Fault {
	switch {
	case p.Faults != nil:
		return p.Faults
	case p.Field != "":
		return []taskpacks.Fault{{Param: p.Field, Code: p.Code, Message: p.Text}}
	}
	return []taskpacks.Fault{{Code: p.Code, Message: p.Message}}
}

// New returns a problem with a code of package wire.
func New(code, message string) *Problem { return &Problem{Code: code, Message: message} }

// Newf is New with a format for the message.
func Newf(code, format string, args ...any) *Problem { return New(code, fmt.Sprintf(format, args...)) }

// BadRequest returns the problem for a request that cannot be read.
func BadRequest(message string) *Problem { return New(wire.CodeBadRequest, message) }

// Forbidden returns the problem for a caller who may not do something.
func Forbidden(message string) *Problem { return New(wire.CodeForbidden, message) }

// OfStatus returns the problem for a task or a workflow whose status does not allow something.
func OfStatus(code, id string, status fmt.Stringer, message string) *Problem {
	return &Problem{Code: code, Message: message, IDs: []string{id}, Status: status.String()}
}

// Missing returns the problem for a body without a required field.
func Missing(field, need string) *Problem {
	return Invalid(field, need+" Missing required parameter in the JSON body")
}

// Invalid returns the problem for a body with an invalid field.
func Invalid(field, text string) *Problem {
	return &Problem{Code: wire.CodeBadRequest, Message: "Input payload validation failed", Field: field, Text: text}
}

// InDoubt reports whether a write that failed with err may still have happened.
func InDoubt(err error) bool {
	code := CodeOf(err)
	return code == wire.CodeUnknown || code == wire.CodeTimeout
}

// MaybeDone begins the message about a change of which the outcome is unknown.
const MaybeDone = "The cluster did not confirm this, so it may or may not have been done. "

// MayRetry reports whether trying again may help after an error with this code.
func MayRetry(code string) bool {
	e, _ := wire.LookupError(code)
	return e.Retry
}

// codeAliases maps codes of package cluster to the codes that callers get for them. Every code of cluster and fsm
// must be here, in ForCallers or in wire.ErrorCodes, because any other is a 500.
var codeAliases = map[string]string{
	"outcome_unknown": wire.CodeUnknown,
	"closed":          wire.CodeUnknown, // the node may have stopped in the middle of the change
	"unknown_member":  wire.CodeNotFound,
	"blob_not_here":   wire.CodeNoBlob,
	"no_method":       wire.CodeUpgradeNeeded,
	"outdated":        wire.CodeUpgradeNeeded,
	"too_early":       wire.CodeUpgradeNeeded,

	// The request has not reached a node that could carry it out.
	"not_leader":      wire.CodeNoLeader,
	"unreachable":     wire.CodeNoLeader,
	"refused":         wire.CodeNoLeader,
	"replaced":        wire.CodeNoLeader,
	"stopped":         wire.CodeNoLeader,
	"removed":         wire.CodeNoLeader,
	"foreign_cluster": wire.CodeNoLeader,
	"wrong_authority": wire.CodeNoLeader,
	"no_gateway":      wire.CodeNoLeader,
	"no_role":         wire.CodeNoLeader,
}

// ForCallers returns the code of package wire for a result of CodeOf. The two differ for some refusals of package
// fsm, which handlers can still tell apart to explain them better.
func ForCallers(code string) string {
	switch code {
	case "misfit":
		return wire.CodeBadRequest
	case "stale", "name_taken":
		return wire.CodeConflict
	}
	return code
}

// codedError is an error with a code for programs.
type codedError interface {
	error
	Code() string
}

// CodeOf returns the code of the first error in err's chain that has one, or "" if none has.
func CodeOf(err error) string {
	if coded, ok := errors.AsType[codedError](err); ok {
		code := coded.Code()
		if alias, ok := codeAliases[code]; ok {
			return alias
		}
		return code
	}
	if errors.Is(err, context.DeadlineExceeded) || errors.Is(err, context.Canceled) {
		return wire.CodeTimeout
	}
	return ""
}

// OfWrite returns the problem for a write that failed with err. A write that timed out may still have
// happened. ids are the tasks that it is about.
func OfWrite(err error, ids ...string) *Problem {
	code := cmp.Or(CodeOf(err), wire.CodeInternal)
	if code == wire.CodeTimeout {
		code = wire.CodeUnknown
	}
	return &Problem{Code: code, Err: err, IDs: ids}
}

// OfEntry is OfChange for an entry of a bounded table, with the messages for a missing entry and a full table.
func OfEntry(err error, missing, full string) *Problem {
	switch CodeOf(err) {
	case wire.CodeNotFound:
		return New(wire.CodeNotFound, missing)
	case fsm.ErrInvalid.Code(): // everything else was checked before
		return New(wire.CodeInvalid, full)
	}
	return OfChange(err, "Repeating the request is safe.")
}

// OfChange is OfWrite with advice on how to go on if the change may or may not have happened.
func OfChange(err error, advice string) *Problem {
	if InDoubt(err) {
		return Unconfirmed(advice)
	}
	return OfWrite(err)
}

// Unconfirmed returns the problem for a change that may or may not have happened. advice tells the
// caller how to go on.
func Unconfirmed(advice string) *Problem { return New(wire.CodeUnknown, MaybeDone+advice) }

// TextOf returns the text of the error that has the code. It leaves out the errors that wrap it,
// because they may contain addresses.
func TextOf(err error) string {
	if coded, ok := errors.AsType[codedError](err); ok {
		return coded.Error()
	}
	return err.Error()
}

// Clipped shortens a long value for a message.
func Clipped(value []byte) string {
	const most = 80
	if len(value) <= most {
		return string(value)
	}
	return strings.ToValidUTF8(string(value[:most]), "") + "..."
}

// MaxTypoLen is the longest name that Closest compares, in bytes.
const MaxTypoLen = 16

// Closest returns the known name that an unknown name is probably a typo of, or "" if there is
// none. It ignores case. The known names must be in lower case and at most MaxTypoLen long.
//
// It accepts two typos in names of six or more letters, and one in names of five. Shorter names
// look like many other words. So names of four letters may have a missing, extra or swapped letter,
// but no changed one, and even shorter names must match. A body may contain any number of unknown
// names, so Closest allocates nothing.
func Closest(name []byte, known ...string) string {
	if len(name) > MaxTypoLen {
		return ""
	}
	var buffer [MaxTypoLen]byte
	small := buffer[:len(name)]
	for i, c := range name {
		small[i] = Lower(c)
	}
	for _, k := range known {
		n := len(k)
		if n-len(small) > 2 || len(small)-n > 2 {
			continue
		}
		typos, changed := distance(small, k)
		if typos == 0 || n >= 6 && typos <= 2 || n == 5 && typos == 1 || n == 4 && typos == 1 && !changed {
			return k
		}
	}
	return ""
}

// distance returns how many typos turn b into a. A typo is a missing letter, an extra one, a
// changed one, or two swapped ones (optimal string alignment). changed is true if one changed
// letter is the only difference. Both texts must be at most MaxTypoLen long.
func distance(a []byte, b string) (typos int, changed bool) {
	var rows [MaxTypoLen + 1][MaxTypoLen + 1]uint8
	for i := range len(a) + 1 {
		rows[i][0] = uint8(i)
	}
	for j := range len(b) + 1 {
		rows[0][j] = uint8(j)
	}
	differ := 0
	for i := 1; i <= len(a); i++ {
		if i <= len(b) && a[i-1] != b[i-1] {
			differ++
		}
		for j := 1; j <= len(b); j++ {
			cost := uint8(1)
			if a[i-1] == b[j-1] {
				cost = 0
			}
			rows[i][j] = min(rows[i-1][j]+1, rows[i][j-1]+1, rows[i-1][j-1]+cost)
			if i > 1 && j > 1 && a[i-1] == b[j-2] && a[i-2] == b[j-1] {
				rows[i][j] = min(rows[i][j], rows[i-2][j-2]+1)
			}
		}
	}
	return int(rows[len(a)][len(b)]), len(a) == len(b) && differ == 1
}

// Lower converts an ASCII letter to lower case and returns other bytes unchanged.
func Lower(c byte) byte {
	if 'A' <= c && c <= 'Z' {
		return c + 'a' - 'A'
	}
	return c
}

// DidYouMean returns the message about an unknown field that is a typo.
func DidYouMean(name []byte, meant string) string {
	return "unknown field " + Clipped(name) + ": did you mean " + meant + "?"
}

// Hint adds the first fault to the problem that a field is missing, because the caller may have
// misspelled its name.
func (p *Problem) Hint(faults []taskpacks.Fault) *Problem {
	if len(faults) > 0 {
		p.Detail = faults[0].Message
	}
	return p
}

// HintTypo adds a hint to the problem that a field is missing, if name looks like a typo of it.
func (p *Problem) HintTypo(name []byte, field string) *Problem {
	if Closest(name, field) != "" {
		p.Detail = DidYouMean(name, field)
	}
	return p
}
