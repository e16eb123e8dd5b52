package admit

import (
	"errors"

	"pytasks/fsm"
	"pytasks/httpapi/auth"
	"pytasks/httpapi/internal/access"
	"pytasks/httpapi/internal/problem"
	"pytasks/httpapi/wire"
	"pytasks/taskpacks"
	"pytasks/taskpacks/rawjson"
)

// This file checks arguments that are more than plain JSON: tags, the settings of a script, and code.

func (r *Rules) hasLevel3() bool { return r.State == nil || r.State.Level() >= fsm.Level3 }

func needsUpgrade(what string) *problem.Problem {
	return problem.New(wire.CodeUpgradeNeeded, what+" the new release on all nodes. "+
		"Finish the upgrade of the cluster; `pytasks cluster status` shows what is missing.")
}

// asStored returns a value of the request as the cluster stores it. From level 3 on, that is JSON with tags, so
// plain JSON goes through escape.
func (s *Submitter) asStored(value []byte, hasTags bool, escape func([]byte) []byte) ([]byte, *problem.Problem) {
	switch level3 := s.rules.hasLevel3(); {
	case level3 && !hasTags:
		return escape(value), nil
	case !level3 && hasTags && len(rawjson.Plain(value)) < len(value):
		return nil, needsUpgrade("Values that JSON cannot represent need")
	}
	return value, nil
}

// checkValues checks the args of a request against a spec, and puts them into the form in which they are stored.
func (s *Submitter) checkValues(r *Request, spec *taskpacks.Spec, release string) (p *problem.Problem) {
	hasTags := s.SendsTags
	if r.Repeats != nil {
		hasTags = r.Repeats.Tagged
	}
	if r.Args, p = s.asStored(r.Args, hasTags, rawjson.EscapeMembers); p != nil {
		return p
	}
	args := r.Args
	if !s.rules.hasLevel3() { // nothing in them is a tag
		args = rawjson.EscapeMembers(args)
	}
	err := spec.CheckTagged(args, r.isOpen)
	if err == nil && rawjson.HasTags(args) && s.rules.kindOf(spec, release) != taskpacks.PackPython {
		err = taskpacks.CheckPlain(spec.Name, args)
	}
	if err != nil {
		p := &problem.Problem{Code: wire.CodeInvalid, Message: err.Error()}
		if faults, ok := errors.AsType[*taskpacks.FaultsError](err); ok {
			p.Faults = faults.Faults
		}
		return p
	}
	isRepeated := r.Repeats != nil && r.Repeats.Release == release
	if spec.Settings && !isRepeated && rawjson.MayNeedEscape(args) && rawjson.HasKey(args, taskpacks.SettingsKey) {
		return s.maySendSettings(spec.Name, release)
	}
	return nil
}

// maySendSettings returns nil if the caller may set the global variables of a script, otherwise the reason.
func (s *Submitter) maySendSettings(taskType, release string) *problem.Problem {
	switch {
	case !s.rules.hasLevel3():
		return needsUpgrade("Settings that a script has changed need")
	case s.isOwnRelease(taskType, release):
		return nil
	}
	return s.needPacksWrite("This call of " + taskType + " sets variables of the script")
}

// mayRunCode returns nil if the caller may send code in the arguments of a task, otherwise the reason.
func (s *Submitter) mayRunCode(taskType, release string) *problem.Problem {
	switch {
	case !s.rules.hasLevel3():
		return needsUpgrade(taskType + " needs")
	case s.Task != nil && s.OwnerSendsCode &&
		(s.isOwnRelease(taskType, release) || s.rules.RunsCode(s.Task.Type, s.Task.Release)):
		// Otherwise, the token of a task has no scopes: any pack could run code wherever the task's owner can.
		return nil
	}
	return s.needPacksWrite(taskType + " runs code that its caller sends")
}

// isOwnRelease reports whether the caller is a running task that calls the code of its own release.
func (s *Submitter) isOwnRelease(taskType, release string) bool {
	return s.Task != nil && fsm.PackKey(s.Task.Type, s.Task.Release) == fsm.PackKey(taskType, release)
}

// needPacksWrite returns nil if the caller may send code. Otherwise, its message begins with because.
func (s *Submitter) needPacksWrite(because string) *problem.Problem {
	why := because + ", so it needs the scope `" + auth.PacksWrite + "`. "
	switch {
	case s.Caller.May(auth.PacksWrite):
		return nil
	case s.Task != nil:
		return problem.Forbidden(why + "A running task may send code only to its own release, if its owner has the scope.")
	case s.TokenProblem != nil:
		return s.TokenProblem
	case s.Caller.Sub == "" && s.Claims == nil:
		p := access.Unauthorized(auth.ErrMissing)
		p.Message = why + p.Message
		return p
	}
	p := problem.Forbidden(why + "Ask an administrator for it, then get a new token.")
	p.Scope = auth.PacksWrite
	return p
}

// RunsCode reports whether the arguments of a task are code; see taskpacks.Spec.RunsCode.
func (r *Rules) RunsCode(taskType, release string) bool {
	spec, _, _ := r.Catalog.Spec(taskType)
	if release != "" && namesRelease(release) {
		spec, _ = r.Catalog.SpecIn(taskType, release)
	}
	return spec != nil && spec.RunsCode
}

// kindOf returns the kind of the pack that has a task type, or "" if it is compiled in.
func (r *Rules) kindOf(spec *taskpacks.Spec, release string) string {
	if release == "" || r.State == nil {
		return ""
	}
	for _, installed := range r.State.Pack(fsm.PackOf(spec.Name)).GetReleases() {
		if installed.Release == release {
			return installed.Kind
		}
	}
	return ""
}

// exceeds reports whether a value is larger than a limit, which applies to its plain view.
func exceeds(value []byte, limit int) bool {
	return len(value) > limit && (len(value) > rawjson.MaxGrowth*limit || len(rawjson.Plain(value)) > limit)
}
