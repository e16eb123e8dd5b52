// Package admit checks the tasks, workflows and schedules that somebody submits, and turns their JSON into
// commands of package fsm. It knows nothing of HTTP. Start reading with Submitter.NewTask.
package admit

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"time"

	"pytasks/fsm"
	"pytasks/fsm/results"
	"pytasks/httpapi/auth"
	"pytasks/httpapi/internal/access"
	"pytasks/httpapi/internal/problem"
	"pytasks/httpapi/wire"
	"pytasks/taskpacks"
	"pytasks/taskpacks/rawjson"
)

// Submitter checks the tasks that somebody submits: the caller of a request, or the owner of a
// schedule. Start reading with NewTask, in request.go.
type Submitter struct {
	*access.Sender
	Trace *fsm.Trace // from the headers of the request; nil if there is none
	Start uint64     // see ReadStart
	rules *Rules

	// files has the sizes of files that the caller may use, by SHA-256. nil if none are known.
	files map[[32]byte]int64

	caughtUp     bool // specIn has already waited for the node to catch up
	traceBytes   int  // of the tracestate and baggage of all tasks so far
	hasLatestEnv bool // awaitVariables has already waited

	lastRun string // the last valid value of the option run
}

// For returns a submitter for the tasks of one request.
func (r *Rules) For(who *access.Sender) *Submitter { return &Submitter{Sender: who, rules: r} }

// Rules are what the checks of new tasks depend on.
type Rules struct {
	Catalog    Catalog
	Files      fileFinder
	State      State                       // may be nil, see httpapi.Options
	CatchUp    func(context.Context) error // see Cluster.CatchUp
	CatchUpEnv func(context.Context) error // see httpapi.Options
	MaxArgs    int64                       // see httpapi.Options
	Timeout    time.Duration               // of requests to other nodes
}

// fileFinder is the part of httpapi.Files that the checks need.
type fileFinder interface {
	FindFile(ctx context.Context, digest [32]byte, user string, mayUse func(owner string) bool) (int64, error)
}

// catchUpLimit is how long a check waits for a release that this node does not know yet.
const catchUpLimit = time.Second

// mayRun returns nil if the caller may run tasks of a type on a release, otherwise the reason.
func (s *Submitter) mayRun(spec *taskpacks.Spec, release string) *problem.Problem {
	if spec.RunsCode {
		if p := s.mayRunCode(spec.Name, release); p != nil {
			return p
		}
	}
	switch {
	case !spec.Protected && s.Caller.MaySubmit(spec.Name), spec.Protected && s.Caller.MayRun(spec.Name):
		return nil
	case s.Claims.FromIssuer():
		return &problem.Problem{
			Code: wire.CodeForbidden, Message: "This token cannot submit " + spec.Name + ".", Detail: access.HowToGetGrant,
		}
	case !spec.Protected:
		return problem.Forbidden("This token cannot submit " + spec.Name + ". Ask an administrator to allow this task " +
			"(`pytasks user allow NAME " + spec.Name + "`) or all tasks (the scope `" + auth.TasksWrite + "`). " +
			"Then get a new token.")
	case s.TokenProblem != nil:
		return s.TokenProblem
	case s.Caller.Sub == "" && s.Claims == nil:
		return access.Unauthorized(auth.ErrMissing)
	}
	message := "You don't have permission to use this tasktype."
	if s.Claims != nil && !slices.Contains(s.Claims.Denied, spec.Name) &&
		!slices.Contains(s.Claims.Allowed, spec.Name) {
		message = "The payload in your JWT is not valid."
	}
	p := problem.Forbidden(message)
	p.Detail = fmt.Sprintf("%s is protected, and %s is not allowed to run it. "+
		"An administrator can change that with `pytasks user allow`.", spec.Name, s.Caller.Sub)
	return p
}

// FindFile returns the size of a file if the caller may use it, because they have uploaded it, or
// may read a task that refers to it. It is not enough to know the digest, which may have leaked.
func (s *Submitter) FindFile(ctx context.Context, digest [32]byte) (size int64, p *problem.Problem) {
	if size, ok := s.files[digest]; ok {
		return size, nil
	}
	ctx, cancel := context.WithTimeout(ctx, s.rules.Timeout)
	defer cancel()
	who := s.Caller // if the function below used s, each request would allocate it
	size, err := s.rules.Files.FindFile(ctx, digest, who.Sub, func(owner string) bool {
		return who.Owns(owner) || who.May(auth.TasksRead)
	})
	switch {
	case problem.CodeOf(err) == wire.CodeNotFound:
		return 0, problem.Newf(wire.CodeNoFile,
			"There is no file %x that you may use. Upload it with POST /files; unused files are deleted after an hour.",
			digest)
	case err != nil:
		return 0, &problem.Problem{Err: err}
	}
	if s.files == nil {
		s.files = map[[32]byte]int64{}
	}
	s.files[digest] = size
	return size, nil
}

// filesIn returns the files that args refer to, each once.
func (s *Submitter) filesIn(ctx context.Context, args []byte) (files []*fsm.File, p *problem.Problem) {
	if !taskpacks.HasFiles(args) {
		return nil, nil
	}
	var refs []taskpacks.File
	_, _ = taskpacks.ReplaceFiles(args, func(ref taskpacks.File) (json.RawMessage, error) {
		refs = append(refs, ref)
		return nil, nil
	})
	for _, ref := range refs {
		digest, ok := ref.SHA256()
		if !ok {
			continue // an object that has the key "$file", but is no file
		}
		size, p := s.FindFile(ctx, digest)
		if p != nil {
			return nil, p
		}
		f := &fsm.File{Blob: &fsm.Blob{Digest: digest[:], Size: size}, Name: taskpacks.CleanFileName(ref.Name)}
		f.Type = taskpacks.CleanMediaType(ref.Type, f.Name)
		same := func(other *fsm.File) bool { return other.Name == f.Name && [32]byte(other.Blob.Digest) == digest }
		if !slices.ContainsFunc(files, same) {
			files = append(files, f)
		}
		if len(files) > fsm.MaxFiles {
			return nil, problem.Newf(wire.CodeInvalid,
				"The args refer to more than %d files. Put them into an archive.", fsm.MaxFiles)
		}
	}
	return files, nil
}

// RememberFiles lets the caller refer to the files of a task that they may see.
func (s *Submitter) RememberFiles(t *fsm.Task) {
	if len(t.Files) > 0 && s.files == nil {
		s.files = map[[32]byte]int64{}
	}
	for _, f := range t.Files {
		s.files[[32]byte(f.Blob.Digest)] = f.Blob.Size
	}
}

// State is what the API reads directly from fsm.State.
type State interface {
	results.State
	Level() uint32
	Pack(name string) *fsm.Pack
	EnvVariable(pack, name string) *fsm.EnvVariable
	DeleteWorkflow(
		ctx context.Context, w *fsm.Workflow, do func(context.Context, *fsm.Command) (*fsm.Outcome, error),
	) error
}

// Catalog lists the task types that the cluster can run: those in the current releases of installed
// packs, and those that are compiled into the nodes' program.
type Catalog interface {
	// Spec returns a task type and the release of its pack that new tasks run on. The release is ""
	// if the pack is compiled in.
	Spec(name string) (spec *taskpacks.Spec, release string, ok bool)
	// SpecIn returns a task type as a certain release of its pack defines it, or nil if that release
	// does not have it. installed is false if the cluster does not have the release.
	SpecIn(name, release string) (spec *taskpacks.Spec, installed bool)
	// NewerScript returns the newest version of a script that contains the task type and that the
	// user has run or sent. It returns "" if there is none that is newer than release. An empty
	// user stands for the one who sent release.
	NewerScript(name, release, user string) string
	// Specs returns all task types, sorted by name.
	Specs() []*taskpacks.Spec
	// Version returns a different number whenever the specs have changed.
	Version() uint64
	// Installed returns the log index of the latest installation of a pack. All nodes return the same.
	Installed() uint64
}

// This section checks arguments that are more than plain JSON: tags, the settings of a script, and code.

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
	err := spec.CheckTagged(args, r.placeholders())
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
	return r.State.Pack(fsm.PackOf(spec.Name)).FindRelease(release).GetKind()
}

// exceeds reports whether a value is larger than a limit, which applies to its plain view.
func exceeds(value []byte, limit int) bool {
	return len(value) > limit && (len(value) > rawjson.MaxGrowth*limit || len(rawjson.Plain(value)) > limit)
}
