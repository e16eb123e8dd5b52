package command

import (
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"sync/atomic"
	"syscall"
	"time"

	"pytasks/taskpacks"
	"pytasks/taskpacks/process"
	"pytasks/taskpacks/program"
	"pytasks/taskpacks/shelljob"
	"pytasks/taskpacks/transcript"
)

// This file has the shell that runs a job of pytasks exec.

// These are the types of package shelljob, which a client can import without the code that runs programs.
type (
	Job     = shelljob.Job
	Outcome = shelljob.Outcome
	Stream  = shelljob.Stream
	Text    = shelljob.Text
	Entry   = shelljob.Entry
	Tree    = shelljob.Tree
)

// These are the constants of package shelljob.
const (
	MaxCommand  = shelljob.MaxCommand
	MaxEntries  = shelljob.MaxEntries
	KindFile    = shelljob.KindFile
	KindFolder  = shelljob.KindFolder
	KindLink    = shelljob.KindLink
	KindDeleted = shelljob.KindDeleted
)

// NewEntry calls shelljob.NewEntry.
func NewEntry(path string, info fs.FileInfo) Entry { return shelljob.NewEntry(path, info) }

// Split calls shelljob.Split.
func Split(entries []Entry) (listed []Entry, archives [][]Entry) { return shelljob.Split(entries) }

// WriteArchive calls shelljob.WriteArchive.
func WriteArchive(w io.Writer, entries []Entry, open func(Entry) (io.ReadCloser, error)) error {
	return shelljob.WriteArchive(w, entries, open)
}

// linger is how long a job waits for processes that outlive bash. In `tee >(gzip >a.gz)`, gzip usually does.
const linger = 5 * time.Second

// shell runs each Job with bash. Other shells read the same command differently, so there is no fallback.
type shell struct {
	host *process.Host
	bash string // an absolute path
	base process.Program

	locales atomic.Pointer[[]string] // those of this machine, as plainLocale writes them; nil until known
}

// OpenShell returns a pack that runs the commands of its callers. A task's type ends in the name of its program.
// Each command gets the Env, the Read and the Cache of base.
func OpenShell(m *taskpacks.Manifest, h *process.Host, base process.Program) (taskpacks.Pack, error) {
	bash, err := findProgram(nil, "bash")
	if err != nil {
		return taskpacks.Pack{}, fmt.Errorf("pack %s: %w", m.Name, err)
	}
	spec := taskpacks.Spec{
		Name: m.Name + ".call.*", RunsCode: true, Doc: "Run a shell command for pytasks exec.",
		Params: []taskpacks.Param{{Name: "command", Type: taskpacks.Type{Kind: taskpacks.KindAny}, Required: true}},
	}
	for _, name := range []string{"dir", "files", "stdin", "env", "locale", "umask"} {
		spec.Params = append(spec.Params, taskpacks.Param{Name: name, Type: taskpacks.Type{Kind: taskpacks.KindAny}})
	}
	s := &shell{host: h, bash: bash, base: base}
	return taskpacks.Pack{Name: m.Name, Version: m.Version, Funcs: []taskpacks.Func{taskpacks.NewFunc(spec, s.run)}}, nil
}

var umaskText = regexp.MustCompile(`^[0-7]{0,4}$`)

func readJob(args json.RawMessage) (*Job, error) {
	job := &Job{}
	if err := json.Unmarshal(args, job); err != nil {
		return nil, fmt.Errorf("read the arguments: %w", err)
	}
	isWrong := func(v Text) bool { return strings.Index(string(v), "=") < 1 || strings.Contains(string(v), "\x00") }
	switch {
	case len(job.Command) > MaxCommand:
		return nil, fmt.Errorf("the command has %d bytes, but the limit is %d", len(job.Command), MaxCommand)
	case strings.Contains(string(job.Command), "\x00"):
		return nil, errors.New("a command cannot contain the character NUL")
	case job.Dir != "" && !filepath.IsLocal(string(job.Dir)):
		return nil, fmt.Errorf("dir %q: use a relative path that stays inside its folder", job.Dir)
	case slices.ContainsFunc(job.Env, isWrong) || slices.ContainsFunc(job.Locale, isWrong):
		return nil, errors.New("write environment variables as KEY=value")
	case !umaskText.MatchString(job.Umask):
		return nil, fmt.Errorf("umask %q: use an octal number, such as 022", job.Umask)
	}
	return job, nil
}

// run implements taskpacks.Run.
func (s *shell) run(ctx context.Context, args json.RawMessage) (json.RawMessage, error) {
	job, err := readJob(args)
	if err != nil {
		return nil, taskpacks.Permanent(err)
	}
	w, err := newWorkdir(ctx, s.host, string(job.Dir))
	if err != nil {
		return nil, err
	}
	defer w.Remove()
	call, _ := taskpacks.CallFrom(ctx)
	if call.Output == nil {
		if err := w.fill(ctx, &job.Files); err != nil {
			return nil, err
		}
	}
	p, notes := s.program(ctx, job)
	stdout, stderr := &spool{store: w.store, name: "stdout"}, &spool{store: w.store, name: "stderr"}
	defer stdout.discard()
	defer stderr.discard()
	streams := process.Streams{Stdout: io.MultiWriter(stdout, textOnly{taskpacks.Log(ctx)}), Stderr: stderr}
	if job.Stdin != nil {
		stdin, err := w.store.Open(*job.Stdin)
		if err != nil {
			return nil, err
		}
		defer stdin.Close()
		streams.Stdin = stdin
	}
	r := &resumable{host: s.host, work: w, returnsFiles: true, stdout: stdout, stderr: stderr}
	if call.Output != nil {
		saver, _ := w.Saver().(taskpacks.WholeSaver)
		r.submitted = &submitted{call: call, folder: saver, state: programState{Client: job.Files}}
		streams.Stdout = io.MultiWriter(printer{call, transcript.Stdout}, textOnly{taskpacks.Log(ctx)})
		streams.Stderr = printer{call, transcript.Stderr}
	}
	out, err := r.run(ctx, p, streams)
	if _, notPrepared := errors.AsType[*prepareError](err); notPrepared || errors.Is(err, taskpacks.ErrMove) {
		return nil, err
	}
	if _, notStarted := errors.AsType[*process.StartError](err); notStarted || errors.Is(err, taskpacks.ErrClosed) ||
		errors.Is(ctx.Err(), context.Canceled) {
		return nil, cmp.Or(err, ctx.Err())
	}
	if err == nil && out.Exit != 0 {
		err = exitError(out)
	}
	o := &Outcome{Exit: out.Exit, Signal: out.Signal}
	if whole := r.submitted; whole != nil {
		if o.Output, o.Client = whole.state.Output, whole.state.Client; whole.lost != nil {
			err = fileError(whole.lost)
		}
	} else if w.Saver() != nil && isSignalStatus(out.Exit) {
		notes = append(notes, "a signal has killed a process of the command, so its changes to the folder are dropped")
	} else if lost := w.SaveChanges(ctx, err); lost != nil {
		return nil, lost
	}
	if out.CutShort {
		notes = append(notes, Text(fmt.Sprintf("processes in the background were killed %v after their command had "+
			"ended, so their output may be incomplete; end the command with wait, or stop them", linger)))
	}
	if len(out.Lost) > 0 {
		notes = append(notes, shelljob.LostNote(out.Lost))
	}
	if hint := s.host.Sandbox().Hint(string(out.Stderr)); hint != "" { // a pipeline can hide the error in a status of 0
		notes = append(notes, Text(strings.ToLower(hint[:1])+hint[1:]))
	}
	if o.Notes = notes; o.Signal != 0 {
		o.Exit = 128 + o.Signal
	}
	// The node hides secrets in the texts of an error, so a failure has its exact output only in files.
	if lost := collect(o, w, stdout, stderr, err == nil); lost != nil {
		err = fileError(lost)
	}
	result, _ := json.Marshal(o) // cannot fail
	if err != nil {
		return nil, withOutcome(err, result)
	}
	return result, nil
}

// program returns the process for a job, and how it differs from what the caller has asked for.
func (s *shell) program(ctx context.Context, job *Job) (p process.Program, notes []Text) {
	script := string(job.Command)
	if job.Umask != "" {
		script = "umask " + job.Umask + "; " + script
	}
	p.Argv = []string{s.bash, "--norc", "-c", "--", script, "bash"}
	p.Linger, p.Env, p.Read = linger, slices.Clip(s.base.Env), slices.Clip(s.base.Read)
	p.Cache, p.NamesLost = s.base.Cache, true
	call, _ := taskpacks.CallFrom(ctx)
	for _, v := range job.Locale {
		if _, name, _ := strings.Cut(string(v), "="); s.hasLocale(ctx, name) {
			p.Env = append(p.Env, string(v))
		} else {
			notes = append(notes, Text(fmt.Sprintf("node %s does not have the locale of %s, so commands may sort and "+
				"format text differently; install it there, or set LC_ALL=C.UTF-8 here", call.Node, v)))
		}
	}
	for _, v := range job.Env {
		p.Env = append(p.Env, string(v))
	}
	p.Env = append(p.Env, callEnv(call)...)
	return p, notes
}

// hasLocale reports whether programs on this machine can use a locale.
func (s *shell) hasLocale(ctx context.Context, name string) bool {
	if name = plainLocale(name); name == "c" || name == "posix" || name == "c.utf8" {
		return true
	}
	if s.locales.Load() == nil {
		path, err := exec.LookPath("locale")
		if err != nil {
			return false
		}
		out, err := s.host.RunOnce(ctx, process.Program{Argv: []string{path, "-a"}, Stdout: true}, nil)
		if err != nil {
			return false
		}
		s.locales.Store(new(strings.Fields(plainLocale(string(out.Stdout)))))
	}
	return slices.Contains(*s.locales.Load(), name)
}

// plainLocale returns the same text for en_US.UTF-8 and en_US.utf8.
func plainLocale(name string) string { return strings.ToLower(strings.ReplaceAll(name, "-", "")) }

// collect stores the output and the files of a command. It keeps what it can, even if it returns an error.
func collect(o *Outcome, w *workdir, stdout, stderr *spool, allowText bool) error {
	entries, special, err := w.changes()
	for _, path := range special[:min(len(special), shelljob.MaxListed)] {
		o.Notes = append(o.Notes, Text(path+" is a socket or a named pipe, so it does not come back"))
	}
	var filesErr, stdoutErr, stderrErr error
	o.Files, filesErr = w.saveTree(entries)
	allowText = allowText && err == nil && filesErr == nil
	o.Stdout, stdoutErr = stdout.stream(allowText)
	o.Stderr, stderrErr = stderr.stream(allowText && stdoutErr == nil)
	return errors.Join(err, filesErr, stdoutErr, stderrErr)
}

// isSignalStatus reports whether bash exits with this status after a signal has killed one of its commands. SIGPIPE
// does not count, because it is how a pipeline usually ends early.
func isSignalStatus(exit int) bool {
	return exit > 128 && exit <= 128+64 && exit != 128+int(syscall.SIGPIPE)
}

// exitError describes a command that has failed. Unlike in a pack, no status has a special meaning: the
// task's options decide whether it runs again.
func exitError(out process.Output) error {
	failure, _ := errors.AsType[*taskpacks.Error](program.ExitError("the command", out.Exit, string(out.Stderr)))
	return failure
}

// withOutcome returns err with an Outcome as its exception.
func withOutcome(err error, outcome json.RawMessage) error {
	if failure, ok := errors.AsType[*taskpacks.Error](err); ok {
		failure.Exception = outcome
		return err
	}
	return &taskpacks.Error{Reason: taskpacks.ReasonError, Type: "ExitStatus", Message: err.Error(), Exception: outcome}
}

// textOnly keeps binary output out of a log.
type textOnly struct{ log io.Writer }

func (w textOnly) Write(p []byte) (int, error) {
	if bytes.IndexByte(p, 0) < 0 {
		_, _ = w.log.Write(p) // the command does not depend on its log
	}
	return len(p), nil
}
