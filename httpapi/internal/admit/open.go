package admit

import (
	"context"
	"strings"

	"pytasks/fsm"
	"pytasks/httpapi/auth"
	"pytasks/httpapi/internal/jsonbuf"
	"pytasks/httpapi/internal/problem"
	"pytasks/httpapi/wire"
	"pytasks/taskpacks"
)

// setOpen reads the option open. Nothing checks the arguments of such a task's requests, so they must be code anyway. A
// retry is an ordinary task, with the arguments of the request that has failed.
func (s *Submitter) setOpen(ctx context.Context, r *Request, n *fsm.NewTask, spec *taskpacks.Spec) *problem.Problem {
	value := r.Options[wire.OptionOpen]
	if !jsonbuf.IsSet(value) || string(value) == "false" {
		return nil
	}
	if string(value) != "true" || !spec.RunsCode || n.Folder != nil || n.Cache != nil || n.Resume != nil || n.Program ||
		n.Inputs+n.Readers > 0 || n.CustomId != "" || r.isStep() {
		var p optionParser
		p.refuse("open", value, "false, or true for the call of a pool without id, cache, folder, inputs, readers or resume_keys")
		return &problem.Problem{Code: wire.CodeInvalid, Message: p.faults[0].Message, Faults: p.faults}
	}
	n.Open, n.Calls = true, 0
	return s.rules.awaitLevel(ctx, fsm.Level6, "Open tasks need")
}

// MaySendTo returns nil if the caller may send requests to a task. They run as its owner, so no scope lets others do that.
func (s *Submitter) MaySendTo(t *fsm.Task) *problem.Problem {
	switch {
	case !t.Open:
		return problem.New(wire.CodeConflict, "This task takes no requests. Submit one with the option open.")
	case t.Owner != s.Caller.Sub || s.User != nil && !s.User.HadEpoch(t.OwnerEpoch):
		return problem.Forbidden("Only the owner of a task can send it requests.")
	}
	return s.mayRun(&taskpacks.Spec{Name: t.Type, RunsCode: true}, t.Release)
}

// IsCall reports whether a task runs calls of a pool, or a command of exec.
func (r *Rules) IsCall(t *fsm.Task) bool {
	return !t.Program && strings.HasPrefix(t.Type, fsm.PackOf(t.Type)+".call.") && r.RunsCode(t.Type, t.Release)
}

// MayUseMailbox returns nil if the caller may send requests to their own mailboxes as a call, or else answer them as
// a program. Each side unpickles what the other sends.
func (s *Submitter) MayUseMailbox(ctx context.Context, asCall bool) *problem.Problem {
	switch {
	case asCall && (s.Task == nil || !s.rules.IsCall(s.Task)):
		return problem.Forbidden("Only a running call of a pool can send a request to a mailbox.")
	case !s.OwnerSendsCode && !s.Caller.May(auth.PacksWrite), !s.MayStore() && !s.Caller.Submits, s.APIKey.GetReadOnly():
		return problem.Forbidden("A mailbox needs the scope `" + auth.PacksWrite + "`, and the right to submit tasks.")
	}
	return s.rules.awaitLevel(ctx, fsm.Level6, "Locks, queues and other objects that calls share need")
}
