package tasks

import (
	"bytes"
	"cmp"
	"errors"
	"fmt"
	"io"
	"slices"
	"strings"

	"pytasks/fsm"
	"pytasks/httpapi/internal/admit"
	"pytasks/httpapi/internal/jsonbuf"
	"pytasks/httpapi/internal/problem"
	"pytasks/httpapi/internal/rest"
	"pytasks/httpapi/wire"
	"pytasks/taskpacks"
)

// retry is POST /task/:id/retry. It queues a finished task again under a new id, as if the caller
// had submitted it. So the args must be valid for the release that releaseFor chooses. The retry
// has the same options as the old task, but its expiry and its deadline begin again, and it does
// not use a cached result. If the task was already retried, the answer is the earlier retry.
func (a *API) retry(c *rest.Call) (any, error) {
	if c.TokenProblem != nil {
		return nil, c.TokenProblem
	}
	old, err := a.finishedTask(c, c.Param("id"), "retried")
	if err != nil {
		return nil, err
	}
	if p := cmp.Or(mayRetry(c, old), a.steps().refuse(old)); p != nil {
		return nil, p
	}
	if p := ReserveArgs(c, old); p != nil {
		return nil, p
	}
	if c.Query.Get("release") == wire.ReleaseLatest {
		c.CatchUp() // the newest version may have been sent through another node
	}
	k, err := ReadIdempotencyKey(c)
	if err != nil {
		return nil, err
	}
	id, _, err := a.findRetry(c, old, rest.Default)
	if err != nil {
		return nil, err
	}
	n, p, err := a.retryOf(c, a.Submitter(c), old, id, nil)
	switch {
	case err != nil:
		return nil, err
	case p != nil:
		out, err := a.Repeated(c, k, p)
		if err != nil {
			return nil, err
		}
		return a.SendQueued(c, out, old.Type)
	}

	s := &fsm.Submit{Tasks: []*fsm.NewTask{n}, IdempotencyKey: k.Key, BodyHash: k.Hash, KeepKeyMs: k.KeepMs}
	out, err := a.commit(c, s)
	switch {
	case errors.Is(err, fsm.ErrIDTaken):
		return a.sendEarlierRetry(c, n)
	case err != nil:
		return nil, a.failSubmit(s, out, err)
	default:
		return a.sendRetry(c, out, n)
	}
}

// mayRetry returns a problem if a user would use up the only retry of another user's task. Anonymous callers may
// retry what they see: some clients send their token only with a new task.
func mayRetry(c *rest.Call, t *fsm.Task) *problem.Problem {
	if c.Caller.Sub == "" {
		return nil
	}
	return c.CheckOwner(t.Owner, "task", "retry")
}

// findRetry is fsm.FindRetry with the tasks and users of this API.
func (a *API) findRetry(c *rest.Call, old *fsm.Task, consistency rest.Consistency) (string, *fsm.Task, error) {
	ctx := c.Request.Context()
	if consistency != rest.Stale { // it may wait for a leader
		ctx = c.Context()
	}
	return fsm.FindRetry(old, func(id string) (*fsm.Task, error) {
		t, err := a.Tasks.Task(ctx, id, consistency)
		if problem.CodeOf(err) == wire.CodeNotFound {
			return nil, nil
		}
		return t, err
	}, c.Server.Users.User)
}

// retryOf returns a new task that runs an old one again, or the reason why the caller may not
// submit it. The error is set if the args cannot be read. planned has the ids of the request's earlier retries.
func (a *API) retryOf(
	c *rest.Call, by *admit.Submitter, old *fsm.Task, id string, planned map[string]bool,
) (*fsm.NewTask, *problem.Problem, error) {
	if old.Graph.GetRemakes() != nil {
		return nil, problem.Newf("conflict", "This task only computed the value of task %s again, and no task would "+
			"read the result of its retry.", old.ValueKey()), nil
	}
	if old.Open && old.Status != fsm.Status_FAILURE {
		return nil, problem.New("conflict", "This task ran the short calls of a pool. Only one that failed has kept the "+
			"arguments of a call, so this one cannot run again."), nil
	}
	if old.FilesDeleted {
		return nil, problem.New("conflict", "The files of this task were deleted, so it cannot run again. "+
			"An Executor deletes them when it has the result."), nil
	}
	args, p, err := a.ArgsOf(c, old)
	if p != nil || err != nil {
		return nil, p, err
	}
	request := admit.Request{TaskType: jsonbuf.Quoted(old.Type), Args: args, Repeats: old}
	release := a.releaseFor(c, old)
	if release != "" {
		request.Options[wire.OptionRelease] = jsonbuf.Quoted(release)
	}
	if len(old.Inputs()) > 0 {
		inputs, p, err := a.retriedInputs(c, old, planned)
		if p != nil || err != nil {
			return nil, p, err
		}
		request.Options[wire.OptionInputs] = jsonbuf.Strings(nil, inputs)
	}
	by.RememberFiles(old)
	n := new(fsm.NewTask)
	if p := by.NewTask(c.Request.Context(), &request, n); p != nil {
		if p.Code == wire.CodeInvalid && release != "" && release != old.Release {
			p.Message = "The arguments do not fit this version of the code: " + strings.TrimRight(p.Message, ". ") +
				". Submit a new task, or retry with the same code."
		}
		return nil, p, nil
	}
	key := fsm.NewKey(c.Server.Now())
	n.Key, n.CustomId = key[:], id
	admit.KeepOptions(n, old, c.Server.Now().UnixMilli())
	return n, nil, nil
}

// retriedInputs returns the inputs for the retry of a task, or why that could not succeed. An input that has failed gives
// way to its retry, which may be in planned.
func (a *API) retriedInputs(c *rest.Call, old *fsm.Task, planned map[string]bool) ([]string, *problem.Problem, error) {
	ids := slices.Clone(old.Inputs())
	for i, id := range ids {
		t, err := a.Tasks.Task(c.Context(), id, rest.Default)
		for err == nil && t.Failed() && t.Owner == c.Caller.Sub {
			var retry *fsm.Task
			if ids[i], retry, err = a.findRetry(c, t, rest.Default); planned[ids[i]] {
				break
			}
			if id, t = t.ID(), retry; t == nil && err == nil {
				return nil, problem.Newf("conflict", "Its input %s has not succeeded. Retry that task first.", id), nil
			}
		}
		if err != nil && problem.CodeOf(err) != wire.CodeNotFound {
			return nil, nil, err
		}
		// Apply checks this, too, but would refuse all other retries of the request with this one.
		if why := fsm.ProblemOfInput(t, c.Caller.Sub); why != "" {
			return nil, problem.Newf("conflict", "The task %s cannot be an input: %s.", id, why), nil
		}
		if !t.Failed() {
			ids[i] = t.ID()
		}
	}
	return ids, nil, nil
}

// releaseFor returns the release for the retry of a task, or "" for the current release of its
// pack. Without ?release=, a script runs in the same version again. "latest" means the version
// that the owner of the task has run last, because other users may have scripts with the same
// name.
func (a *API) releaseFor(c *rest.Call, old *fsm.Task) string {
	wanted := c.Query.Get("release")
	if wanted != "" && wanted != wire.ReleaseLatest {
		return wanted
	}
	if !taskpacks.IsScript(old.Release) {
		return ""
	}
	newer := a.NewerScript(old)
	switch {
	case newer == "":
		return old.Release
	case wanted == wire.ReleaseLatest:
		return newer
	}
	c.Warn("the script has changed, but this runs the same version again; " +
		`to run the newest one, choose the release "latest"`)
	return old.Release
}

// NewerScript returns the newest version of a task's script that its owner has run. It returns ""
// if the task already ran on that version, or if its code is not a script.
func (a *API) NewerScript(t *fsm.Task) string {
	if !taskpacks.IsScript(t.Release) {
		return ""
	}
	return a.Catalog.NewerScript(t.Type, t.Release, t.Owner)
}

// retriedByOther is the answer if the caller cannot use the retry that a task has already. That may be nil.
func retriedByOther(c *rest.Call, retry *fsm.Task) string {
	who := "Another user has already retried this task"
	if retry.GetOwner() != "" && c.MaySee(retry) {
		who = "The user " + retry.Owner + " has already retried this task, as " + retry.ID()
	}
	return who + ". To run it again, submit a new task, or start its program again."
}

// sendEarlierRetry answers if there already is a task with the id of the retry n. Callers can
// choose ids, so that task is not necessarily a retry.
func (a *API) sendEarlierRetry(c *rest.Call, n *fsm.NewTask) (any, error) {
	t, err := a.Tasks.Task(c.Context(), n.CustomId, rest.Default)
	same := err == nil && t.Type == n.Type && bytes.Equal(t.Args, n.Args) &&
		bytes.Equal(t.ArgsBlob.GetDigest(), n.ArgsBlob.GetDigest())
	switch {
	case err != nil && problem.CodeOf(err) != wire.CodeNotFound:
		return nil, err
	case same && c.MaySee(t):
		return a.sendRetry(c, &fsm.Outcome{Ids: []string{n.CustomId}, Status: t.Status}, n)
	default:
		return nil, problem.New("id_taken", retriedByOther(c, t))
	}
}

// sendRetry answers with the retry of a task. If an earlier request queued the retry, the answer
// can have a warning: that the retry has finished, or that it runs other code than n.
func (a *API) sendRetry(c *rest.Call, out *fsm.Outcome, n *fsm.NewTask) (any, error) {
	id := out.Ids[0]
	if out.Status.Final() {
		c.Warnings = []string{fmt.Sprintf("nothing was queued, because the task was already retried: the retry %s is %s; "+
			"to run it once more, retry that one", id, out.Status)}
	} else if c.Query.Get("release") != "" {
		if t, err := a.Tasks.Task(c.Request.Context(), id, rest.Stale); err == nil && t.Release != n.Release {
			c.Warnings = []string{fmt.Sprintf("nothing was queued, because the task was already retried: the retry %s "+
				"runs other code; cancel that one, then retry it", id)}
		}
	}
	return a.SendQueued(c, out, n.Type)
}

// finishedTask returns a finished task that the caller may see. purpose is what the caller wants, such as "retried".
func (a *API) finishedTask(c *rest.Call, id, purpose string) (t *fsm.Task, err error) {
	if t, err = Visible(c, a.Tasks, id); err != nil || t.Status.Final() {
		return t, err
	}
	// This node may be behind, so ask the leader before refusing.
	if t, err = visibleWith(c, a.Tasks, id, rest.Linearizable); err != nil || t.Status.Final() {
		return t, err
	}
	return nil, problem.OfStatus(wire.CodeUnfinished, id, t.Status,
		fmt.Sprintf("This task is %s. Only finished tasks can be %s; cancel it first with "+
			"POST /task/%s/cancel or `pytasks task cancel`.", t.Status, purpose, id))
}

// ReserveArgs reserves memory for the large args of tasks until ReleaseBody.
func ReserveArgs(c *rest.Call, tasks ...*fsm.Task) *problem.Problem {
	size := int64(0)
	for _, t := range tasks {
		size += t.ArgsBlob.GetSize()
	}
	if size == 0 {
		return nil
	}
	return c.ReserveMemory(min(size, c.Server.MaxLargeBodies))
}

// ArgsOf returns the args of a task, from its record or from a file.
func (a *API) ArgsOf(c *rest.Call, t *fsm.Task) ([]byte, *problem.Problem, error) {
	size := t.ArgsBlob.GetSize()
	switch {
	case t.ArgsBlob == nil:
		return t.Args, nil, nil
	case size > a.Rules.MaxArgs: // the limit was higher when the task was submitted
		return nil, admit.ArgsTooLarge(size, a.Rules.MaxArgs), nil
	}
	ctx, cancel := c.ContextFor(size)
	defer cancel()
	r, err := a.Tasks.Blob(ctx, t.ArgsBlob)
	if err != nil {
		return nil, nil, err
	}
	defer r.Close()
	args := make([]byte, size)
	if _, err := io.ReadFull(r, args); err != nil {
		return nil, nil, fmt.Errorf("read the args of a task: %w", err)
	}
	return args, nil, nil
}
