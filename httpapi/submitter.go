package httpapi

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"time"

	"pytasks/fsm"
	"pytasks/httpapi/auth"
	"pytasks/httpapi/wire"
	"pytasks/taskpacks"
)

// submitter checks the tasks that somebody submits: the caller of a request, or the owner of a
// schedule. Start reading with newTask, in request.go.
type submitter struct {
	rules *taskRules

	caller       *auth.Principal
	claims       *auth.Claims // of the caller's token; nil if there is none
	tokenProblem *problem     // why the caller's token was ignored; nil if it was not
	task         *fsm.Task    // the running task that sent the request with its own token, or nil

	// files has the sizes of files that the caller may use, by SHA-256. nil if none are known.
	files        map[[32]byte]int64
	warnings     []string // for the answer
	caughtUp     bool     // specIn has already waited for the node to catch up
	hasLatestEnv bool     // setCache has already waited for the variables
}

// taskRules are what the checks of new tasks depend on.
type taskRules struct {
	catalog    Catalog
	files      Files
	state      State                       // may be nil, see Options
	catchUp    func(context.Context) error // see Cluster.CatchUp
	catchUpEnv func(context.Context) error // see Options
	maxArgs    int64                       // see Options
	timeout    time.Duration               // of requests to other nodes
}

// mayRun returns nil if the caller may run tasks of a type, otherwise the reason.
func (s *submitter) mayRun(spec *taskpacks.Spec) *problem {
	switch {
	case !spec.Protected && s.caller.MaySubmit(spec.Name), spec.Protected && s.caller.MayRun(spec.Name):
		return nil
	case !spec.Protected:
		return forbidden("This token cannot submit " + spec.Name + ". Ask an administrator to allow this task " +
			"(`pytasks user allow NAME " + spec.Name + "`) or all tasks (the scope `" + auth.TasksWrite + "`). " +
			"Then get a new token.")
	case s.tokenProblem != nil:
		return s.tokenProblem
	case s.caller.Sub == "" && s.claims == nil:
		return unauthorized(auth.ErrMissing)
	}
	message := "You don't have permission to use this tasktype."
	if s.claims != nil && !slices.Contains(s.claims.Denied, spec.Name) &&
		!slices.Contains(s.claims.Allowed, spec.Name) {
		message = "The payload in your JWT is not valid."
	}
	p := forbidden(message)
	p.detail = fmt.Sprintf("%s is protected, and %s is not allowed to run it. "+
		"An administrator can change that with `pytasks user allow`.", spec.Name, s.caller.Sub)
	return p
}

// warn adds a warning to the answer of a submission.
func (s *submitter) warn(text string) {
	if len(s.warnings) < maxWarnings && !slices.Contains(s.warnings, text) {
		s.warnings = append(s.warnings, text)
	}
}

// findFile returns the size of a file if the caller may use it, because they have uploaded it, or
// may read a task that refers to it. It is not enough to know the digest, which may have leaked.
func (s *submitter) findFile(ctx context.Context, digest [32]byte) (size int64, p *problem) {
	if size, ok := s.files[digest]; ok {
		return size, nil
	}
	ctx, cancel := context.WithTimeout(ctx, s.rules.timeout)
	defer cancel()
	size, err := s.rules.files.FindFile(ctx, digest, s.caller.Sub, func(owner string) bool {
		return s.caller.Owns(owner) || s.caller.May(auth.TasksRead)
	})
	switch {
	case codeOf(err) == wire.CodeNotFound:
		return 0, &problem{code: wire.CodeNoFile, message: fmt.Sprintf(
			"There is no file %x that you may use. Upload it with POST /files; unused files are deleted after an hour.",
			digest)}
	case err != nil:
		return 0, &problem{err: err}
	}
	if s.files == nil {
		s.files = map[[32]byte]int64{}
	}
	s.files[digest] = size
	return size, nil
}

// filesIn returns the files that args refer to, each once.
func (s *submitter) filesIn(ctx context.Context, args []byte) (files []*fsm.File, p *problem) {
	_, _ = taskpacks.ReplaceFiles(args, func(ref taskpacks.File) (json.RawMessage, error) {
		digest, ok := ref.SHA256()
		if !ok {
			return nil, nil // an object that has the key "$file", but is no file
		}
		var size int64
		if size, p = s.findFile(ctx, digest); p != nil {
			return nil, errRefused
		}
		f := &fsm.File{Blob: &fsm.Blob{Digest: digest[:], Size: size}, Name: taskpacks.CleanFileName(ref.Name)}
		f.Type = taskpacks.CleanMediaType(ref.Type, f.Name)
		same := func(other *fsm.File) bool {
			return other.Name == f.Name && string(other.Blob.Digest) == string(digest[:])
		}
		if slices.ContainsFunc(files, same) {
			return nil, nil
		}
		if files = append(files, f); len(files) > fsm.MaxFiles {
			p = &problem{code: wire.CodeInvalid, message: fmt.Sprintf(
				"The args refer to more than %d files. Put them into an archive.", fsm.MaxFiles)}
			return nil, errRefused
		}
		return nil, nil
	})
	return files, p
}

// errRefused ends the search for further files in args.
var errRefused = errors.New("the args refer to a file that the task cannot have")

// rememberFiles lets the caller refer to the files of a task that they may see.
func (s *submitter) rememberFiles(t *fsm.Task) {
	if len(t.Files) > 0 && s.files == nil {
		s.files = map[[32]byte]int64{}
	}
	for _, f := range t.Files {
		s.files[[32]byte(f.Blob.Digest)] = f.Blob.Size
	}
}
