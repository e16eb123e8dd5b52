package admit

import (
	"context"
	"strings"

	"pytasks/fsm"
	"pytasks/httpapi/internal/jsonbuf"
	"pytasks/httpapi/internal/problem"
	"pytasks/httpapi/wire"
	"pytasks/taskpacks"
)

// maxPrograms is how many programs of a user run at once, unless they have a limit of their own. Each lends its CPUs
// while it waits for calls, so all of them would start, and fill the memory.
const maxPrograms, programsKey = 64, "submitted-programs-of-"

// setProgram reads the option program. The token of such a task can send scripts, so its code must be the caller's own.
func (s *Submitter) setProgram(ctx context.Context, r *Request, n *fsm.NewTask, spec *taskpacks.Spec) *problem.Problem {
	value := r.Options[wire.OptionProgram]
	switch user, isReserved := strings.CutPrefix(n.Limit.GetKey(), programsKey); {
	case isReserved && user != s.Caller.Sub:
		return problem.Forbidden("This limit is for the submitted programs of " + user + ". Use another key.")
	case r.Repeats.GetProgram() && r.Repeats.Owner != s.Caller.Sub:
		return problem.Forbidden("This task is the program of another user, so only that user can run it again.")
	case r.Repeats.GetProgram():
	case !jsonbuf.IsSet(value) || string(value) == "false":
		return nil
	case string(value) != "true" || n.Run == "" || !spec.RunsCode || n.Cache != nil:
		return refuseValue("program", value, "false, or true for a command with run and without cache")
	}
	if s.Task != nil {
		return problem.Forbidden("A running task cannot submit a program. Run it directly.")
	}
	if p := s.rules.awaitLevel(ctx, fsm.Level5, "Submitted programs need"); p != nil {
		return p
	}
	if n.Inputs > 0 { // older nodes would start it without the files of its inputs
		if p := s.rules.awaitLevel(ctx, fsm.Level6, "Programs that run after others need"); p != nil {
			return p
		}
	}
	if n.Program, n.Calls = true, 0; n.Limit == nil {
		n.Limit = &fsm.Limit{Key: programsKey + s.Caller.Sub, Running: maxPrograms}
	}
	return nil
}
