package admit

import (
	"context"

	"pytasks/fsm"
	"pytasks/httpapi/internal/jsonbuf"
	"pytasks/httpapi/internal/problem"
	"pytasks/httpapi/wire"
	"pytasks/taskpacks"
	"pytasks/taskpacks/rawjson"
)

// CheckFolderLevel returns a problem unless the cluster can give tasks a folder.
func (r *Rules) CheckFolderLevel(ctx context.Context) *problem.Problem {
	return r.awaitLevel(ctx, fsm.Level5, "Folders need")
}

// CheckDataLevel returns a problem unless all nodes know data folders. An older one would run a task without them.
func (r *Rules) CheckDataLevel(ctx context.Context) *problem.Problem {
	return r.awaitLevel(ctx, fsm.Level6, "Data folders need")
}

func (r *Rules) awaitLevel(ctx context.Context, level uint32, whatNeeds string) *problem.Problem {
	if r.State == nil || r.State.Level() >= level {
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, catchUpLimit)
	defer cancel()
	if err := r.CatchUp(ctx); err != nil { // a node that has just started does not know the level
		return &problem.Problem{Err: fsm.ErrNoLeader}
	}
	if r.State.Level() < level {
		return needsUpgrade(whatNeeds)
	}
	return nil
}

// setFolder reads the option folder. A folder can have code, so it needs the same permission as that.
func (s *Submitter) setFolder(ctx context.Context, r *Request, n *fsm.NewTask, spec *taskpacks.Spec) *problem.Problem {
	value := r.Options[wire.OptionFolder]
	if n.Folder = r.Repeats.GetFolder(); n.Folder == nil && !jsonbuf.IsSet(value) {
		return nil
	}
	if n.Folder == nil {
		text, _ := rawjson.Text(value)
		id, ok := (&taskpacks.File{Digest: string(text)}).SHA256()
		if n.Folder = id[:]; !ok {
			return refuseValue("folder", value, "the 64 hexadecimal digits of a version from PUT /folders/{version}")
		}
	}
	switch p := s.rules.CheckFolderLevel(ctx); {
	case p != nil:
		return p
	case r.Repeats != nil && r.Repeats.Owner != s.Caller.Sub:
		return problem.Forbidden("This task has a folder of another user, so only that user can run it again.")
	case !spec.Settings && !spec.RunsCode:
		return refuseValue("folder", value, "absent, because "+spec.Name+" belongs to an installed pack. Only the tasks of "+
			"scripts, pools and pytasks exec can have a folder")
	case spec.RunsCode || s.isOwnRelease(spec.Name, n.Release):
		return nil
	}
	return s.needPacksWrite("This call of " + spec.Name + " has a folder")
}

// refuseValue returns the problem of a task with one invalid option: see optionParser.refuse.
func refuseValue(option string, value []byte, want string) *problem.Problem {
	var p optionParser
	p.refuse(option, value, want)
	return &problem.Problem{Code: wire.CodeInvalid, Message: p.faults[0].Message, Faults: p.faults}
}
