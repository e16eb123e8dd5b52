package httpapi

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"strings"
	"time"

	"pytasks/fsm"
	"pytasks/httpapi/wire"
	"pytasks/taskpacks"
)

// retry is POST /task/:id/retry. It queues a finished task again under a new id, as if the caller
// had submitted it. So the args must be valid for the release that releaseFor chooses. The retry
// has the same options as the old task, but its expiry and its deadline begin again, and it does
// not use a cached result. If the task was already retried, the answer is the earlier retry.
func (c *call) retry() (any, error) {
	wait, err := parseWait(c.query)
	if err != nil {
		return nil, err
	}
	if c.tokenProblem != nil {
		return nil, c.tokenProblem
	}
	old, err := c.finishedTask(c.params.ByName("id"), "retried")
	if err != nil {
		return nil, err
	}
	if p := c.refuseStep(old); p != nil {
		return nil, p
	}
	if p := c.reserveArgs(old); p != nil {
		return nil, p
	}
	if c.query.Get("release") == latestRelease {
		c.catchUp() // the newest version may have been sent through another node
	}
	k, err := c.idempotencyKey()
	if err != nil {
		return nil, err
	}
	n, p, err := c.retryOf(old)
	switch {
	case err != nil:
		return nil, err
	case p != nil:
		out, err := c.repeated(k, p, p)
		if err != nil {
			return nil, err
		}
		return c.sendQueued(out, old.Type, wait)
	}

	s := &fsm.Submit{Tasks: []*fsm.NewTask{n}, IdempotencyKey: k.key, BodyHash: k.hash, KeepKeyMs: k.keepMs}
	out, err := c.commit(s)
	switch {
	case errors.Is(err, fsm.ErrIDTaken):
		return c.sendEarlierRetry(n, wait)
	case err != nil:
		return nil, c.failSubmit(s, out, err)
	default:
		return c.sendRetry(out, n, wait)
	}
}

// retryOf returns a new task that runs an old one again, or the reason why the caller may not
// submit it. The error is set if the args cannot be read.
func (c *call) retryOf(old *fsm.Task) (*fsm.NewTask, *problem, error) {
	args, p, err := c.argsOf(old)
	if p != nil || err != nil {
		return nil, p, err
	}
	request := taskRequest{taskType: quoted(old.Type), args: args}
	release := c.releaseFor(old)
	if release != "" {
		request.options[wire.OptionRelease] = quoted(release)
	}
	c.rememberFiles(old)
	n := new(fsm.NewTask)
	if p := c.newTask(c.r.Context(), &request, n); p != nil {
		if p.code == codeInvalid && release != "" && release != old.Release {
			p.message = "The arguments do not fit this version of the code: " + strings.TrimRight(p.message, ". ") +
				". Submit a new task, or retry with the same code."
		}
		return nil, p, nil
	}
	key := fsm.NewKey(c.api.Now())
	n.Key, n.CustomId = key[:], fsm.RetryID(old.ID())
	keepOptions(n, old, c.api.Now().UnixMilli())
	return n, nil, nil
}

// latestRelease is the value of ?release= for the newest code.
const latestRelease = "latest"

// releaseFor returns the release for the retry of a task, or "" for the current release of its
// pack. Without ?release=, a script runs in the same version again. "latest" means the version
// that the owner of the task has run last, because other users may have scripts with the same
// name.
func (c *call) releaseFor(old *fsm.Task) string {
	wanted := c.query.Get("release")
	if wanted != "" && wanted != latestRelease {
		return wanted
	}
	if !taskpacks.IsScript(old.Release) {
		return ""
	}
	newer := c.api.newerScript(old)
	switch {
	case newer == "":
		return old.Release
	case wanted == latestRelease:
		return newer
	}
	c.warn("the script has changed, but this runs the same version again; " +
		`to run the newest one, choose the release "latest"`)
	return old.Release
}

// newerScript returns the newest version of a task's script that its owner has run. It returns ""
// if the task already ran on that version, or if its code is not a script.
func (a *api) newerScript(t *fsm.Task) string {
	if !taskpacks.IsScript(t.Release) {
		return ""
	}
	return a.Catalog.NewerScript(t.Type, t.Release, t.Owner)
}

const retriedByOther = "Another user has already retried this task. To run it again, submit a new task."

// sendEarlierRetry answers if there already is a task with the id of the retry n. Callers can
// choose ids, so that task is not necessarily a retry.
func (c *call) sendEarlierRetry(n *fsm.NewTask, wait time.Duration) (any, error) {
	ctx, cancel := c.context()
	defer cancel()
	t, err := c.api.Tasks.Task(ctx, n.CustomId, Default)
	same := err == nil && t.Type == n.Type && bytes.Equal(t.Args, n.Args) &&
		bytes.Equal(t.ArgsBlob.GetDigest(), n.ArgsBlob.GetDigest())
	switch {
	case err != nil && codeOf(err) != codeNotFound:
		return nil, err
	case same && c.maySee(t):
		return c.sendRetry(&fsm.Outcome{Ids: []string{n.CustomId}, Status: t.Status}, n, wait)
	default:
		return nil, &problem{code: "id_taken", message: retriedByOther}
	}
}

// sendRetry answers with the retry of a task. If an earlier request queued the retry, the answer
// can have a warning: that the retry has finished, or that it runs other code than n.
func (c *call) sendRetry(out *fsm.Outcome, n *fsm.NewTask, wait time.Duration) (any, error) {
	id := out.Ids[0]
	if out.Status.Final() {
		c.warnings = []string{fmt.Sprintf("nothing was queued, because the task was already retried: the retry %s is %s; "+
			"to run it once more, retry that one", id, out.Status)}
	} else if c.query.Get("release") != "" {
		if t, err := c.api.Tasks.Task(c.r.Context(), id, Stale); err == nil && t.Release != n.Release {
			c.warnings = []string{fmt.Sprintf("nothing was queued, because the task was already retried: the retry %s "+
				"runs other code; cancel that one, then retry it", id)}
		}
	}
	return c.sendQueued(out, n.Type, wait)
}

// finishedTask returns a finished task that the caller may see. purpose is what the caller wants, such as "retried".
func (c *call) finishedTask(id, purpose string) (t *fsm.Task, err error) {
	if t, err = c.visibleTask(id); err != nil || t.Status.Final() {
		return t, err
	}
	// This node may be behind, so ask the leader before refusing.
	ctx, cancel := c.context()
	defer cancel()
	t, err = c.api.Tasks.Task(ctx, id, Linearizable)
	if err != nil {
		return nil, c.failTask(err, id)
	}
	if t.Status.Final() {
		return t, nil
	}
	return nil, &problem{
		message: fmt.Sprintf("This task is %s. Only finished tasks can be %s; cancel it first with "+
			"POST /task/%s/cancel or `pytasks task cancel`.", t.Status, purpose, id),
		code: codeUnfinished, ids: []string{id}, status: t.Status.String(),
	}
}

// reserveArgs reserves memory for the large args of tasks until releaseBody.
func (c *call) reserveArgs(tasks ...*fsm.Task) *problem {
	size := int64(0)
	for _, t := range tasks {
		size += t.ArgsBlob.GetSize()
	}
	if size == 0 {
		return nil
	}
	return c.reserveMemory(min(size, c.api.MaxLargeBodies))
}

// argsOf returns the args of a task, from its record or from a file.
func (c *call) argsOf(t *fsm.Task) ([]byte, *problem, error) {
	size := t.ArgsBlob.GetSize()
	switch {
	case t.ArgsBlob == nil:
		return t.Args, nil, nil
	case size > c.api.MaxArgs: // the limit was higher when the task was submitted
		return nil, argsTooLarge(size, c.api.MaxArgs), nil
	}
	ctx, cancel := c.contextFor(size)
	defer cancel()
	r, err := c.api.Tasks.Blob(ctx, t.ArgsBlob)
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
