package tasks

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"strings"
	"time"

	"pytasks/fsm"
	"pytasks/httpapi/auth"
	"pytasks/httpapi/internal/problem"
	"pytasks/httpapi/internal/rest"
	"pytasks/httpapi/wire"
)

// getTask is GET /task/:id.
func (a *API) getTask(c *rest.Call) (any, error) {
	id := c.Param("id")
	omitArgs, err := c.QueryFlag("omit_args")
	if err != nil {
		return nil, err
	}
	var t *fsm.Task
	status := http.StatusOK
	if c.Wait > 0 {
		if t, err = a.waitFor(c, id); err == nil {
			status = waitStatus(t)
		}
	} else {
		t, err = a.Tasks.Task(c.Context(), id, c.Consistency)
	}
	if err == nil && !c.MaySee(t) {
		err = fsm.ErrNotFound
	}
	var v any
	if err == nil {
		v, err = a.sendTask(c, t, status, !omitArgs)
	}
	if err != nil {
		return nil, failTask(c, err, id)
	}
	return v, nil
}

// waitFor waits until a task is finished and returns it. If that takes longer than ?wait=, it returns
// the unfinished task.
func (a *API) waitFor(c *rest.Call, id string) (*fsm.Task, error) {
	return rest.Await(c, func(ctx context.Context) (*fsm.Task, error) { return a.Tasks.Wait(ctx, id) })
}

// waitStatus is the status of an answer with a task that the caller waited for.
func waitStatus(t *fsm.Task) int {
	if t.Status.Final() {
		return http.StatusOK
	}
	return http.StatusAccepted
}

// TaskReader is the part of Tasks that reads one task.
type TaskReader interface {
	Task(ctx context.Context, id string, c rest.Consistency) (*fsm.Task, error)
}

// Visible returns a task that the caller may see.
func Visible(c *rest.Call, from TaskReader, id string) (*fsm.Task, error) {
	return visibleWith(c, from, id, rest.Default)
}

func visibleWith(c *rest.Call, from TaskReader, id string, consistency rest.Consistency) (*fsm.Task, error) {
	t, err := from.Task(c.Context(), id, consistency)
	if err == nil && !c.MaySee(t) {
		err = fsm.ErrNotFound
	}
	if err != nil {
		return nil, failTask(c, err, id)
	}
	return t, nil
}

// failTask returns the error for a failed read of one task.
func failTask(c *rest.Call, err error, id string) error { return c.FailFind(err, noSuchTask(id)) }

func noSuchTask(id string) *problem.Problem {
	text := "There is no task with the id " + id + "."
	if _, isGenerated := fsm.ParseKey(id); isGenerated {
		text += " Finished tasks are deleted when they are old (--keep-finished), or fill a limit or the disk. " +
			"To keep results longer, make room with `pytasks task rm`."
	}
	return problem.New(wire.CodeNotFound, text)
}

// cancel is POST /task/:id/cancel. Cancelling a task twice succeeds, so that a caller who got no
// answer can repeat the request.
func (a *API) cancel(c *rest.Call) (any, error) {
	id := c.Param("id")
	cancel, err := a.canceller(c)
	if err != nil {
		return nil, err
	}
	if err := a.mayCancel(c, id); err != nil {
		return nil, err
	}
	ctx := c.Context()
	out, err := cancel(c.WithActor(ctx), id)
	status := fsm.Status_REVOKED
	switch code := problem.CodeOf(err); {
	case code == wire.CodeFinished:
		if status = out.GetStatus(); !status.Final() {
			t, err := a.Tasks.Task(ctx, id, rest.Default)
			if err != nil {
				return nil, failTask(c, err, id)
			}
			status = t.Status
		}
	case code == wire.CodeNotFound:
		return nil, failTask(c, err, id)
	case err != nil:
		return nil, problem.OfWrite(err, id)
	case out.GetStatus() == fsm.Status_STARTED: // with ?running=finish, or a program that is being saved
		return wire.Revoked{ID: id, Status: wire.Status(out.Status.String())}, nil
	}
	if status != fsm.Status_REVOKED {
		return nil, problem.OfStatus(wire.CodeFinished, id, status, "The task has already finished.")
	}
	return wire.Revoked{ID: id, Status: wire.Status(status.String())}, nil
}

// canceller returns the function that cancels a task in the way that ?running= asks for.
func (a *API) canceller(c *rest.Call) (func(ctx context.Context, id string) (*fsm.Outcome, error), error) {
	switch running := c.Query.Get("running"); {
	case running == "" || running == "stop":
		return func(ctx context.Context, id string) (*fsm.Outcome, error) { return a.stop(ctx, c, id) }, nil
	case running != "finish":
		return nil, problem.BadRequest("running must be stop or finish")
	case a.Do == nil:
		return nil, problem.OfWrite(fsm.ErrUpgradeNeeded)
	}
	return func(ctx context.Context, id string) (*fsm.Outcome, error) {
		return a.Do(ctx, &fsm.Command{Kind: &fsm.Command_Cancel{Cancel: &fsm.Cancel{Id: id, LetFinish: true}}})
	}, nil
}

// awaitLastSave is how long a request that cancels a running program waits for its end. Processes are killed after 4 s,
// and clients give up after 10 s.
const awaitLastSave = 7 * time.Second

// stop cancels a task. It waits a while for a program, so that the caller can submit the next one.
func (a *API) stop(ctx context.Context, c *rest.Call, id string) (*fsm.Outcome, error) {
	out, err := a.Tasks.Cancel(ctx, id)
	if err != nil || out.GetStatus() != fsm.Status_STARTED {
		return out, err
	}
	waiting, cancel := context.WithTimeout(c.Request.Context(), awaitLastSave)
	defer cancel()
	if t, _ := a.Tasks.Wait(waiting, id); t.GetStatus() == fsm.Status_REVOKED {
		return &fsm.Outcome{Status: t.Status}, nil
	}
	return out, nil
}

// mayCancel returns nil if the caller may cancel a task, otherwise the reason.
func (a *API) mayCancel(c *rest.Call, id string) error {
	if c.TokenProblem != nil {
		return c.TokenProblem
	}
	if c.Caller.May(auth.TasksWrite) {
		return nil
	}
	t, err := Visible(c, a.Tasks, id)
	if err != nil {
		return err
	}
	return mayChangeTask(c, t, "cancel")
}

// onlyOwnPack refuses a change that a running task has asked for. how is "cancel" or "delete".
func onlyOwnPack(c *rest.Call, how string) *problem.Problem {
	return problem.Forbidden("The token of a running task can " + how + " only its owner's tasks of its own pack, " +
		fsm.PackOf(c.Task.Type) + ".")
}

// mayChangeTask returns nil if the caller may cancel or delete this task: their own, or any with
// the scope tasks:write. A running task may change only its owner's tasks of its own pack.
func mayChangeTask(c *rest.Call, t *fsm.Task, how string) error {
	if c.IsPackCode() && (t.Owner != c.Task.Owner || fsm.PackOf(t.Type) != fsm.PackOf(c.Task.Type)) {
		return onlyOwnPack(c, how)
	}
	if p := c.CheckCovers(t.Type); p != nil && how != "cancel" {
		return p
	}
	if p := c.CheckOwner(t.Owner, "task", how); p != nil {
		return p
	}
	return nil
}

// deleteTask is DELETE /task/:id. It deletes a finished task with its result, its log and its files.
func (a *API) deleteTask(c *rest.Call) (any, error) {
	id := c.Param("id")
	if c.TokenProblem != nil {
		return nil, c.TokenProblem
	}
	t, err := a.finishedTask(c, id, "deleted")
	if err != nil {
		return nil, err
	}
	if p := mayChangeTask(c, t, "delete"); p != nil {
		return nil, p
	}
	if err := a.deleteOne(c.WriteContext(), id); err != nil {
		return nil, problem.OfWrite(err, id)
	}
	return wire.Deleted{ID: id, Status: "DELETED"}, nil
}

// errOfWorkflow is why a task of a workflow cannot be deleted: other steps may need its result.
var errOfWorkflow = fsm.ErrConflict.WithMessage("This task belongs to a workflow. Delete the whole workflow with " +
	"DELETE /workflows/:id or `pytasks workflow rm`.")

// errAwaited is why a task cannot be deleted while it is in the option after of an unfinished one.
var errAwaited = fsm.ErrConflict.WithMessage("An unfinished task has this one in its option after, or is its " +
	"on_abort task, and may need its record. Wait for that task, or cancel it.")

// deleteOne deletes a task that existed a moment ago. It succeeds if the task is already gone:
// another request has deleted it, or an earlier try of this one.
func (a *API) deleteOne(ctx context.Context, id string) error {
	err := a.Tasks.Delete(ctx, id)
	switch {
	case errors.Is(err, fsm.ErrNotFound):
		return nil
	case errors.Is(err, fsm.ErrInvalid):
		return errOfWorkflow
	case errors.Is(err, fsm.ErrConflict):
		return errAwaited
	}
	return err
}

// deleteMany is POST /tasks/delete.
func (a *API) deleteMany(c *rest.Call) (any, error) {
	r, err := a.changeMany(c, "delete", Finished, a.deleteOne)
	if err != nil {
		return nil, err
	}
	return wire.DeletedMany{Deleted: r.changed, Skipped: r.skipped, NextCursor: r.next}, nil
}

// explain is GET /task/:id/explain.
func (a *API) explain(c *rest.Call) (any, error) {
	t, err := Visible(c, a.Tasks, c.Param("id"))
	if err != nil {
		return nil, err
	}
	v := wire.Explanation{ID: t.ID(), Status: wire.Status(t.Status.String()), Nodes: []wire.NodeReason{}}
	switch awaited := a.explainAfter(c, t); {
	case t.Status.Final():
		v.Reason = "has ended"
	case awaited != nil:
		v.Reason, v.Advice = awaited.Reason, awaited.Advice
	case (t.WaitsForSteps() || t.Parts != nil) && t.Explanation.GetAdvice() == "":
		v.Reason = a.explainStep(c, t)
	case t.Status == fsm.Status_STARTED && t.Parts == nil && !isHeldUp(t):
		v.Reason = fmt.Sprintf("attempt %d is on node %s", t.Attempts(), a.Tasks.NodeName(t.NodeBoot.GetNode()))
	case t.Explanation == nil:
		v.Reason = "no leader answers, and without one no task starts"
		v.Advice = "`pytasks cluster status` says what is wrong."
	default:
		v.Reason, v.Advice = t.Explanation.Reason, t.Explanation.Advice
		for _, n := range t.Explanation.Nodes {
			v.Nodes = append(v.Nodes, wire.NodeReason{Node: n.Node, Reason: n.Reason})
		}
	}
	return v, nil
}

// isHeldUp reports whether a task runs on a node that does not answer, or gives way to other people. Only then
// does the leader explain an attempt.
func isHeldUp(t *fsm.Task) bool {
	return t.Status == fsm.Status_STARTED && t.Parts == nil && t.Explanation.GetReason() != ""
}

// afterExplainer is the part of fsm.State that knows which tasks a task waits for.
type afterExplainer interface {
	ExplainAfter(t *fsm.Task) *fsm.Explanation
}

// explainAfter says for which tasks of its option after a task still waits. It returns nil if there are none.
func (a *API) explainAfter(c *rest.Call, t *fsm.Task) *fsm.Explanation {
	if len(t.After) == 0 || t.Status != fsm.Status_SCHEDULED && t.Status != fsm.Status_RETRY {
		return nil
	}
	if !seesLinks(c, t) {
		return &fsm.Explanation{Reason: "waits for other tasks, or for its time"}
	}
	if state, ok := a.Rules.State.(afterExplainer); ok {
		return state.ExplainAfter(t)
	}
	return nil
}

// explainStep says which steps a step of a workflow waits for, or how many of its parts have ended.
func (a *API) explainStep(c *rest.Call, t *fsm.Task) string {
	w, err := a.Workflows.ReadWorkflow(c.Request.Context(), fsm.Key(t.Step.Workflow).String(), rest.Stale)
	if err != nil || int(t.Step.Step) >= len(w.Steps) {
		return "belongs to a workflow"
	}
	if t.Parts != nil {
		return fmt.Sprintf("%d of %d parts have ended", w.States[t.Step.Step].Ended(), t.Parts.Total)
	}
	var names []string
	for _, i := range w.Steps[t.Step.Step].After {
		if before := w.States[i].Task; before != nil && !before.Status.Final() {
			names = append(names, w.Steps[i].Name)
		}
	}
	if names == nil {
		return "starts in a moment"
	}
	return "waits for the steps of its workflow before it: " + strings.Join(names, ", ")
}

// taskStack is GET /task/:id/stack. It answers with the current stack trace of a running task.
func (a *API) taskStack(c *rest.Call) (any, error) {
	id := c.Param("id")
	if _, err := Visible(c, a.Tasks, id); err != nil {
		return nil, err
	}
	stack, t, err := a.Tasks.Stack(c.Context(), id)
	switch {
	case err != nil:
		return nil, failTask(c, err, id)
	case t.Parts != nil:
		return nil, problem.OfStatus(wire.CodeNotRunning, id, t.Status,
			"This is a step with parts, which are tasks of their own. GET /task?workflow="+
				fsm.Key(t.Step.Workflow).String()+"&step="+a.steps().name(t.Step)+" lists them.")
	case t.Status != fsm.Status_STARTED:
		return nil, problem.OfStatus(wire.CodeNotRunning, id, t.Status,
			fmt.Sprintf("This task is not running: it is %s.", t.Status))
	default:
		return c.Raw(http.StatusOK, rest.TypeText, stack), nil
	}
}
