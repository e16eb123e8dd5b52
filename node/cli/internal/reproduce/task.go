// Package reproduce prepares a task of a cluster to run on this machine, for `pytasks task debug`.
//
// Find reads only records, and says who besides the caller has chosen what the task runs. Task.Command then downloads
// the code, the files and the folder. The part that runs in Python is taskpacks/python/runner/debug.py.
package reproduce

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strconv"
	"strings"

	"github.com/google/uuid"

	"pytasks/fsm/refs"
	"pytasks/httpapi/auth"
	"pytasks/httpapi/wire"
	"pytasks/node/cli/internal/console"
	"pytasks/node/client"
	"pytasks/taskpacks"
)

// Task is a Python task whose release and files the cluster still has.
type Task struct {
	*client.Task
	Pack *wire.Pack    // as the task's release defines it
	Spec wire.PackTask // of the task's type
	// Others has a sentence for each way in which somebody else may have chosen the code or the arguments. Arguments
	// count, because they may be pickles.
	Others []string

	api *client.Client
}

// Find returns a task, or an error that says why it cannot run here. It makes api read exact values.
func Find(ctx context.Context, api *client.Client, id string) (*Task, error) {
	api.Exact = true
	record, err := api.Task(ctx, id, 0)
	if err != nil {
		return nil, err
	}
	who, err := api.Caller(ctx)
	switch {
	case err != nil:
		return nil, err
	case record.Program:
		return nil, fmt.Errorf("this task is a submitted program, and only its Python calls can run here; "+
			"`pytasks task ls --run %s --status FAILURE` lists the failed tasks of its run", record.Run)
	case record.Release == "":
		return nil, fmt.Errorf("%s is Go code that is compiled into the nodes; only Python tasks can run here", record.Type)
	case !who.Can.Packs:
		return nil, fmt.Errorf("downloading the code of a task needs the scope %s; ask an administrator for it",
			auth.PacksWrite)
	case record.FilesDeleted:
		return nil, fmt.Errorf("the files in the arguments of task %s were deleted, so it cannot run again", id)
	case record.InputCount > 0:
		return nil, errors.New("this task takes results of other tasks, which only the cluster fills in; " +
			"submit a task with those values, and debug that one")
	}
	if template, err := refs.Parse(record.Args); record.Workflow != "" && err == nil && template.Len() > 0 {
		return nil, errors.New("this step refers to items or to results of other steps, which only the cluster fills in; " +
			"submit a task with those values, and debug that one")
	}
	t := &Task{Task: record, api: api}
	t.Pack, err = api.Release(ctx, taskpacks.PackOf(t.Type), t.Release)
	switch {
	case console.IsNotFound(err):
		return nil, fmt.Errorf("the cluster no longer has the code of this task, release %s of %s; "+
			"install or send that version again", t.Release, taskpacks.PackOf(t.Type))
	case err != nil:
		return nil, err
	case t.Pack.Kind != taskpacks.PackPython:
		return nil, fmt.Errorf("%s belongs to a %s pack, and only Python tasks can run here; `pytasks task get %s` "+
			"shows its arguments, and `pytasks task files %[3]s --save FOLDER` downloads its files", t.Type, t.Pack.Kind, id)
	}
	if i := slices.IndexFunc(t.Pack.Tasks, func(s wire.PackTask) bool { return s.Type == t.Type }); i >= 0 {
		t.Spec = t.Pack.Tasks[i]
	} else {
		t.Spec.RunsCode = strings.HasPrefix(t.Type, strings.TrimSuffix(taskpacks.CallSpec(t.Pack.Name).Name, "*"))
	}
	return t, t.findOthers(ctx, who.User)
}

// findOthers sets Others. Owning a task proves little, because another user's code may have submitted it in the owner's
// name. So it looks at all ancestors, too. Anybody can be the user "".
func (t *Task) findOthers(ctx context.Context, caller string) (err error) {
	note := func(text, user string) {
		if user == "" {
			text += " an unknown user."
		} else {
			text += " the user " + strconv.Quote(user) + "."
		}
		if (user == "" || user != caller) && !slices.Contains(t.Others, text) {
			t.Others = append(t.Others, text)
		}
	}
	task, pack, which := t.Task, t.Pack, "This task"
	for seen := map[string]bool{}; !seen[task.ID]; { // users choose ids, so a deleted parent's may have been taken again
		seen[task.ID] = true
		note(which+" belongs to", task.Owner)
		if task.Release != "" {
			note(which+" has code from", releaseIn(pack, task.Release).InstalledBy)
		}
		if id, err := uuid.Parse(task.ID); err == nil && id.Version() == 5 { // see fsm.RetryID
			note(which+" is a retry, so its arguments are from", "")
		}
		if task.Part != nil {
			note(which+" runs for an item of a workflow, which may be from", "")
		}
		if task.Parent == "" {
			return nil
		}
		if task, err = t.api.Task(ctx, task.Parent, 0); err == nil {
			pack, err = t.api.Release(ctx, taskpacks.PackOf(task.Type), task.Release)
		}
		if err != nil {
			break
		}
		which = "It goes back to the task " + task.Type + ", which"
	}
	if err != nil && !console.IsNotFound(err) {
		return err
	}
	note("It goes back to a deleted task or release of", "")
	return nil
}

// releaseIn returns a release of a pack, or the zero value.
func releaseIn(pack *wire.Pack, release string) wire.PackRelease {
	if i := slices.IndexFunc(pack.Releases, func(r wire.PackRelease) bool { return r.Release == release }); i >= 0 {
		return pack.Releases[i]
	}
	return wire.PackRelease{}
}
