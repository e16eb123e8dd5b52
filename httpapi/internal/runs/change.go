package runs

import (
	"cmp"
	"fmt"
	"math"
	"math/rand/v2"
	"net/url"
	"time"

	"pytasks/fsm"
	"pytasks/httpapi/internal/admit"
	"pytasks/httpapi/internal/problem"
	"pytasks/httpapi/internal/rest"
	"pytasks/httpapi/wire"
)

// maxReported limits the numbers in a report, so that sums of them cannot overflow.
const maxReported = 1e12

// checkChange returns an error unless the caller may change runs at all.
func checkChange(c *rest.Call) error {
	switch {
	case c.TokenProblem != nil:
		return c.TokenProblem
	case c.Caller.Sub == "":
		return rest.NeedsToken(rest.AnyToken)
	case c.IsPackCode():
		return problem.Forbidden("A running task cannot change a run. Do that in the program that has started it.")
	}
	return nil
}

// report is PUT /runs/:name.
func (a *API) report(c *rest.Call) (any, error) {
	var body wire.RunReport
	if err := checkChange(c); err != nil {
		return nil, err
	}
	if err := c.ReadStruct(&body); err != nil {
		return nil, err
	}
	name := runName(c)
	if !admit.ValidRunName(name) {
		return nil, problem.BadRequest("The name of a run must be " + admit.RunNameRule)
	}
	fix := cmp.Or(body.Correction, &wire.RunCorrection{})
	for _, n := range []float64{
		math.Abs(float64(fix.Done)), math.Abs(float64(fix.Failed)),
		math.Abs(float64(fix.Cancelled)), math.Abs(float64(fix.Running)),
		float64(body.Total), float64(body.Reused), float64(body.Failed), float64(body.Dropped), float64(body.Parallel),
		body.Seconds * 1000, body.Preparing * 1000, body.Uploading * 1000,
	} {
		if n < 0 || n > maxReported {
			return nil, problem.BadRequest("Counts and milliseconds must be from 0 to 10^12.")
		}
	}
	if err := a.checkLevel(c); err != nil {
		return nil, err
	}
	cmd := &fsm.RunReport{Name: name, AgeMs: int64(body.Seconds * 1000), Program: &fsm.RunProgram{
		Total: int64(body.Total), Reused: int64(body.Reused), Failed: int64(body.Failed), Dropped: int64(body.Dropped),
		PreparingMs: int64(body.Preparing * 1000), UploadingMs: int64(body.Uploading * 1000),
	}}
	if *fix != (wire.RunCorrection{}) {
		cmd.Program.Correction = &fsm.RunCorrection{
			Done: fix.Done, Failed: fix.Failed, Cancelled: fix.Cancelled, Running: fix.Running,
		}
	}
	cmd.Fetched = body.Fetched && a.Rules.State.Level() >= fsm.Level5
	if a.Rules.State.Level() >= fsm.Level6 {
		cmd.ProgramTask, cmd.Program.Parallel, cmd.Program.Active = body.Program, int64(body.Parallel), body.Active
		cmd.Commit = fmt.Sprintf("%.100s", body.Commit)
	}
	if body == (wire.RunReport{Fetched: true, Program: body.Program}) {
		if v, err := a.get(c); err != nil || !cmd.Fetched {
			return v, err
		}
		cmd.Program = nil
	}
	if body.Start && c.Task == nil { // the attempt of a submitted program has started its run
		cmd.StartId = rand.Uint64() | 1
	}
	if _, err := a.Do(c.WriteContext(), &fsm.Command{Kind: &fsm.Command_RunReport{RunReport: cmd}}); err != nil {
		return nil, problem.OfWrite(err)
	}
	return a.get(c)
}

// mark sets or removes the mark that makes a run revoke its new tasks.
func (a *API) mark(c *rest.Call, r *fsm.RunState, isCancelled bool) error {
	cmd := &fsm.RunCancel{Owner: r.Owner, Name: r.Name, Undo: !isCancelled}
	if _, err := a.Do(c.WriteContext(), &fsm.Command{Kind: &fsm.Command_RunCancel{RunCancel: cmd}}); err != nil {
		return problem.OfWrite(err)
	}
	return nil
}

// eachPage calls change for each page of the run's tasks that also match query. change reads c.Query.
func eachPage(c *rest.Call, r *fsm.RunState, query url.Values, change func() (next string, err error)) error {
	c.Query = query
	query.Set("run", r.Name)
	query.Set("owner", r.Owner)
	for {
		c.ExtendDeadline(time.Minute)
		next, err := change()
		if next == "" || err != nil {
			return err
		}
		query.Set("cursor", next)
	}
}

// cancel is POST /runs/:name/cancel. If it stops halfway, the same request cancels the rest.
func (a *API) cancel(c *rest.Call) (any, error) {
	if err := checkChange(c); err != nil {
		return nil, err
	}
	r, err := a.find(c, rest.Default)
	if err != nil {
		return nil, err
	}
	if p := c.CheckOwner(r.Owner, "run", "cancel"); p != nil {
		return nil, p
	}
	if err := a.mark(c, r, true); err != nil {
		return nil, err
	}
	var answer wire.RunCancellation
	err = eachPage(c, r, url.Values{}, func() (string, error) {
		page, err := a.CancelPage(c)
		if err != nil {
			return "", err
		}
		answer.Cancelled += page.Cancelled + page.Running
		return page.NextCursor, nil
	})
	return answer, err
}

// maxListed limits the ids and the skipped tasks in the answer to a retry.
const maxListed = 1000

// retry is POST /runs/:name/retry. Repeating it is safe, unless retries have failed in between: those run again.
func (a *API) retry(c *rest.Call) (any, error) {
	if err := checkChange(c); err != nil {
		return nil, err
	}
	r, err := a.find(c, rest.Linearizable)
	if err != nil {
		return nil, err
	}
	if c.Caller.Sub != r.Owner {
		return nil, problem.Forbidden("This run belongs to " + r.Owner + ". Ask them to retry it: " +
			"a retry belongs to the user who asks for it, so yours would not be in the run.")
	}
	if r.Cancelled {
		if err := a.mark(c, r, false); err != nil {
			return nil, err
		}
	}
	answer := wire.Retried{IDs: []string{}, Skipped: []wire.SkippedTask{}}
	// Calls that run again submit their subtasks again.
	isCall := func(t *fsm.Task) bool { return t.RunStart == r.Starts && (t.Calls > 0 || t.Parent == "") }
	if r.ProgramStatus != 0 { // and a program its calls
		isCall = func(t *fsm.Task) bool { return t.ID() == r.ProgramTask }
	}
	err = eachPage(c, r, url.Values{"status": {"FAILURE", "REVOKED"}, "retried": {"false"}}, func() (string, error) {
		page, err := a.RetryPage(c, isCall)
		if err != nil {
			return "", err
		}
		answer.Retried += page.Retried
		answer.IDs = append(answer.IDs, page.IDs[:min(len(page.IDs), maxListed-len(answer.IDs))]...)
		answer.Skipped = append(answer.Skipped, page.Skipped[:min(len(page.Skipped), maxListed-len(answer.Skipped))]...)
		return page.NextCursor, nil
	})
	if answer.Warnings = c.Warnings; r.ProgramStatus != 0 && answer.Retried > 0 {
		answer.Warnings = append(answer.Warnings, "the program starts with its folder as it was submitted; "+
			"only `pytasks submit` continues with the files that it has written")
	}
	if v := view(r, c.Server.Now()); v.Status == wire.RunStopped ||
		v.Calls.Cancelled > int(r.Calls.Cancelled) && r.ProgramStatus == 0 {
		answer.Warnings = append(answer.Warnings, "the program may not have sent all of its calls; start it again to run them")
	} else if err == nil && answer.Retried+len(answer.Skipped) == 0 {
		answer.Warnings = append(answer.Warnings, nothingToRetry(v))
	}
	return answer, err
}

// nothingToRetry says why the retry of a run has found no task.
func nothingToRetry(v wire.Run) string {
	if v.Calls.Failed+v.Calls.Cancelled == 0 {
		return "nothing was queued, because the run has no failed or cancelled calls that still need a retry"
	}
	return "nothing was queued, because the cluster has no failed task for the run's failed calls: the tasks were " +
		"deleted, or the calls failed inside a chunk; start the program again to run them"
}
