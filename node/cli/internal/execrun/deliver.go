package execrun

import (
	"bytes"
	"context"
	"crypto/sha256"
	"encoding/hex"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"os"
	"path"
	"slices"
	"strings"
	"sync"

	"golang.org/x/sync/errgroup"

	"pytasks/node/cli/internal/cmdline"
	"pytasks/node/client"
	"pytasks/node/internal/localfile"
	"pytasks/taskpacks"
	"pytasks/taskpacks/shelljob"
	"pytasks/taskpacks/transcript"
)

// Exit statuses.
const (
	StatusError   = 255 // pytasks has failed, and not the command
	statusTimeout = 124 // as in timeout(1)
	maxFailures   = 101 // as in GNU parallel: more than 100 commands have failed
)

const (
	maxWarnings = 30
	maxListed   = 10 // lines of each kind in the summary
)

const sendMore = "only the files that a command names go along; send the whole folder with `--folder .`, " +
	"or single files with --input"

// report collects what the summary says.
type report struct {
	delivered, failures int
	lastStatus          int
	causes              list // why commands have failed
	misplaced           list // files that do not have their paths
	deleted, renamed    list
	hasMissedFile       bool // see hint
}

// list keeps its first lines, and counts all.
type list struct {
	lines []string
	count int
}

func (l *list) add(format string, args ...any) {
	if l.count++; l.count <= maxListed {
		l.lines = append(l.lines, fmt.Sprintf(format, args...))
	}
}

// ErrOutputClosed means that the reader of the output has ended, as head does.
var ErrOutputClosed = errors.New("the output was closed")

// outputError means that standard output or error of this program is broken.
type outputError struct{ error }

func (e outputError) Unwrap() error { return e.error }

// deliver prints the output of a job, saves its files and records how it has ended. An error ends the run.
func (r *run) deliver(ctx context.Context, j *job) error {
	status, why := j.status()
	if r.folder != nil && j.err == nil {
		if err := r.folder.Receive(ctx, j.task, j.contents); err != nil {
			return err // later changes may build on these
		}
	}
	if j.outcome != nil {
		for _, note := range j.outcome.Notes {
			r.warn(string(note))
		}
		misplaced := r.report.misplaced.count
		digests, err := r.saveFiles(ctx, j)
		var stderr excerpt
		err = errors.Join(err, r.print(ctx, j, j.outcome.Stdout, r.Stdout, io.Discard),
			r.print(ctx, j, j.outcome.Stderr, r.Stderr, &stderr))
		_, isBroken := errors.AsType[outputError](err)
		_, isGone := errors.AsType[*client.UnreachableError](err)
		switch {
		case err != nil && ctx.Err() != nil:
			return context.Cause(ctx)
		case isBroken || isGone:
			return err
		case err != nil:
			status, why = StatusError, err.Error()
		case status == 0 && r.report.misplaced.count > misplaced:
			status = StatusError
		}
		if status != 0 {
			r.log.addLeftovers(digests)
		}
		r.hint(ctx, j, stderr.String())
	}
	if j.halts {
		r.causeStatus = status
	}
	r.report.delivered++
	if r.report.lastStatus = status; status != 0 {
		r.report.failures++
	}
	switch {
	case why != "" && r.Single && j.task != nil && j.task.Error != nil && why == exitText(status):
	case why != "":
		r.report.causes.add("%d: %.100s: %s (task %s)", j.number, j.command, why, j.id)
	}
	err := r.log.add(j, status)
	j.task, j.outcome, j.contents = nil, nil, nil // a run may have a million jobs
	return err
}

func exitText(status int) string { return fmt.Sprintf("exit status %d", status) }

// status returns the exit status of a job, and why it is not 0.
func (j *job) status() (status int, why string) {
	switch {
	case j.err != nil:
		return StatusError, j.err.Error()
	case j.task.Status == "SUCCESS":
		return 0, ""
	case j.task.Error == nil:
		return StatusError, strings.ToLower(j.task.Status) + ", " + j.task.Reason
	case j.task.Reason == "timeout" || j.task.Reason == "deadline":
		return statusTimeout, j.task.Error.Message
	case j.outcome == nil || j.outcome.Exit < 1 || j.outcome.Exit > 255 || j.task.Error.Type == "FileError":
		return StatusError, j.task.Error.Message
	case j.task.Error.Type == "ExitStatus":
		return j.outcome.Exit, exitText(j.outcome.Exit)
	}
	return j.outcome.Exit, j.task.Error.Message
}

// hint explains failures that the same command would not have on this machine. A pipeline can hide them in a status
// of 0. It names only the first file that was missed, because each command may have its own.
func (r *run) hint(ctx context.Context, j *job, errorOutput string) {
	if r.folder != nil {
		r.hintForData(errorOutput)
	}
	if !r.report.hasMissedFile {
		if name := missedFile(r.Dir, j, errorOutput); name != "" {
			why := sendMore
			if r.folder != nil {
				why = r.folder.WhyMissing(ctx, name)
			}
			if r.report.hasMissedFile = why != ""; why != "" {
				r.warn(fmt.Sprintf("command %d did not find %s: %s", j.number, cmdline.Quote(name), why))
			}
		}
	}
	if j.task.GPU == 0 && transcript.LacksGPU(errorOutput) {
		r.warn("the command found no GPU; ask for one with --gpu 1, or for a share of one with --gpu 0.25")
	}
	if j.task.Error == nil {
		return
	}
	if advice := r.adviseEnvironment(j.task.Error.Traceback); advice != "" {
		r.warn(advice)
		return
	}
	switch stderr := j.task.Error.Traceback; {
	case strings.Contains(stderr, "command not found"):
		r.warn("programs must be installed on the nodes, or named with a relative path such as ./tool; " +
			"of your shell's functions, only those of `export -f` go along")
	case r.folder != nil: // the user has heard what stays here
	case r.report.hasMissedFile || strings.Contains(j.task.Error.Message, "--task-read"): // the node has explained it
	case strings.Contains(stderr, "No such file or directory") || strings.Contains(stderr, "No module named"):
		r.warn(sendMore)
	}
}

// saveFiles stores the files of a job, and returns the digests of those that have their paths.
func (r *run) saveFiles(ctx context.Context, j *job) (digests map[string]string, err error) {
	digests, r.target.isBlind, r.target.isReused = map[string]string{}, j.appendsBlindly(), j.wasDone
	has := sync.OnceValue(j.sent)
	r.target.names.WasSent = func(name string) bool { _, ok := has()[name]; return ok }
	if r.createdList != "" {
		r.target.onCreate = func(name, digest string) { r.noteCreated(j, name, digest) }
	}
	open := func(f taskpacks.File) (io.ReadCloser, error) { return r.open(ctx, j, f), nil }
	return digests, j.outcome.Files.Each(open, func(e shelljob.Entry, content io.Reader) error {
		if e.Kind == shelljob.KindDeleted {
			r.report.deleted.add("%s", e.Path)
			return nil
		}
		same := r.target.same
		s, err := r.target.save(j.number, e, content)
		switch {
		case err != nil:
			return fmt.Errorf("save %s: %w; `pytasks task files` still has it", e.Path, err)
		case s.problem != "":
			r.report.misplaced.add("%d: %s", j.number, s.problem)
		case s.note != "":
			r.warn(s.note)
		case s.digest != "" && r.target.same == same: // a file that was here before is not the command's to replace
			digests[r.target.names.Local(string(e.Path))] = s.digest
		}
		return nil
	})
}

// print writes standard output or error of a job to w, and without tags to plain.
func (r *run) print(ctx context.Context, j *job, s shelljob.Stream, w, plain io.Writer) error {
	content := io.NopCloser(strings.NewReader(string(s.Text)))
	if s.File != nil {
		content = r.open(ctx, j, *s.File)
	}
	defer content.Close()
	_, err := io.Copy(&output{w: w, tag: j.tag}, io.TeeReader(content, plain))
	return err
}

// output starts each line with a tag, and marks the errors of w.
type output struct {
	w       io.Writer
	tag     string
	midline bool
}

func (o *output) Write(p []byte) (int, error) {
	text := p
	if o.tag != "" {
		text = nil
		for line := range bytes.Lines(p) {
			if !o.midline {
				text = append(text, o.tag...)
			}
			text, o.midline = append(text, line...), line[len(line)-1] != '\n'
		}
	}
	if _, err := o.w.Write(text); isBrokenPipe(err) {
		return 0, outputError{ErrOutputClosed}
	} else if err != nil {
		return 0, outputError{err}
	}
	return len(p), nil
}

// summarize says what differs from a local run, and how to go on.
func (r *run) summarize(stopped bool) {
	section := func(title string, l list) {
		if l.count > 0 {
			r.Say(title)
		}
		for _, line := range l.lines {
			r.Say("  " + line)
		}
		if l.count > len(l.lines) {
			r.Say(fmt.Sprintf("  and %d more", l.count-len(l.lines)))
		}
	}
	r.sayReused()
	if r.target.same > 0 {
		r.Say(fmt.Sprintf("pytasks: files that existed with the same content were left alone: %d", r.target.same))
	}
	if r.replacer.count > 0 {
		r.Say(fmt.Sprintf("pytasks: files replaced: %d. To bring the old ones back: pytasks runs undo %s",
			r.replacer.count, cmdline.Quote(r.replacer.run)))
	}
	section("pytasks: commands have deleted these files on the nodes, but yours are still here:", r.report.deleted)
	section("pytasks: this machine cannot store these names, or takes them for those of other files:", r.report.renamed)
	section("pytasks: these files could not get their names:", r.report.misplaced)
	section("pytasks: these commands have failed:", r.report.causes)
	how := "failed"
	if r.report.misplaced.count > 0 {
		how = "failed or could not save a file"
	}
	switch {
	case r.Single || r.log.file == nil || stopped && r.isNamed():
	case r.cause != nil && r.report.delivered < len(r.jobs):
		flag := map[bool]string{false: "--resume", true: "--resume-failed"}[r.report.failures > 0]
		r.Say(fmt.Sprintf("pytasks: halted at command %d, after %d of %d commands; add %s to run the rest",
			r.cause.number, r.report.delivered, len(r.jobs), flag))
	case stopped && r.report.delivered > 0:
		r.Say(fmt.Sprintf("pytasks: stopped after %d of %d commands; add --resume to run the rest",
			r.report.delivered, len(r.jobs)))
	case r.report.failures > 0:
		r.Say(fmt.Sprintf("pytasks: %d of %d commands %s; add --resume-failed to run only those again",
			r.report.failures, len(r.jobs), how))
	}
}

// maxFetchAhead limits the files of one job that are downloaded into memory, in bytes.
const maxFetchAhead = 2 << 20

// fetchAhead passes the jobs on in order. Meanwhile it reads the outcomes of those that are next.
func (r *run) fetchAhead(ctx context.Context, g *errgroup.Group, queued <-chan *job, next chan<- *job) error {
	defer close(next)
	for j := range queued {
		j.fetched = make(chan struct{})
		g.Go(func() error {
			select {
			case <-j.finished:
				r.fetch(ctx, j)
				close(j.fetched)
			case <-ctx.Done():
			}
			return nil
		})
		select {
		case next <- j:
		case <-ctx.Done():
			return context.Cause(ctx)
		}
	}
	return nil
}

// fetch sets the outcome of a finished job, and downloads its small files.
func (r *run) fetch(ctx context.Context, j *job) {
	var text json.RawMessage
	switch {
	case j.err != nil || j.isDropped:
		return
	case j.task.Status == "SUCCESS":
		text = j.task.Result
	case j.task.Error != nil && j.task.Error.Exception != nil:
		text = *j.task.Error.Exception
	default:
		return
	}
	j.outcome, j.contents = &shelljob.Outcome{}, map[string][]byte{}
	if err := json.Unmarshal(text, j.outcome); err != nil {
		j.outcome, j.err = nil, fmt.Errorf("read the result: %w", err)
		return
	}
	if j.task.Program { // its output and files have come in other ways
		return
	}
	room := int64(maxFetchAhead)
	keep := func(f taskpacks.File) (json.RawMessage, error) {
		if f.Size < 0 || f.Size > room || j.contents[f.Digest] != nil {
			return nil, nil
		}
		room -= f.Size
		var content bytes.Buffer
		err := r.download(ctx, j, f, &content)
		if err == nil { // otherwise, open tries again and reports the error
			j.contents[f.Digest] = content.Bytes()
		}
		return nil, err
	}
	for _, f := range j.task.Changes {
		_, _ = keep(taskpacks.File{Digest: f.SHA256, Name: f.Name, Size: f.Size})
	}
	_, _ = taskpacks.ReplaceFiles(text, keep)
}

// open returns the content of a file in the outcome of a job.
func (r *run) open(ctx context.Context, j *job, f taskpacks.File) io.ReadCloser {
	if content, ok := j.contents[f.Digest]; ok {
		return io.NopCloser(bytes.NewReader(content))
	}
	ctx, stop := context.WithCancel(ctx)
	from, to := io.Pipe()
	done := make(chan struct{})
	go func() {
		defer close(done)
		to.CloseWithError(r.download(ctx, j, f, to))
	}()
	return &closer{from, func() {
		stop()
		from.Close()
		<-done
	}}
}

type closer struct {
	io.Reader
	close func()
}

func (c *closer) Close() error {
	c.close()
	return nil
}

// download writes a file to w and checks it. If a node is lost, it continues with another.
func (r *run) download(ctx context.Context, j *job, f taskpacks.File, w io.Writer) error {
	sum, size := sha256.New(), int64(0)
	err := patiently(ctx, func() error {
		if size > 0 && size >= f.Size {
			return nil
		}
		n, err := r.API.CopyFile(ctx, j.id, f.Digest, size, io.MultiWriter(w, sum))
		size += n
		return err
	})
	switch {
	case err != nil:
		return fmt.Errorf("receive %s: %w", f.Name, err)
	case hex.EncodeToString(sum.Sum(nil)) != f.Digest:
		return fmt.Errorf("%s was damaged on its way", f.Name)
	}
	return nil
}

// This section finds the signs that a command has missed a file that did not go along.

// sent has the paths of a job's inputs. The value says whether the paths below one went along, too.
type sent map[string]bool

func (j *job) sent() sent {
	s := sent{}
	for _, in := range j.inputs {
		e := in.entries[0]
		s[string(e.Path)] = s[string(e.Path)] || in.isTree || e.Kind == shelljob.KindLink
	}
	return s
}

// path reports whether a clean, relative path is on the node.
func (s sent) path(name string) bool {
	_, ok := s[name]
	for !ok && name != "." && name != "/" {
		name = path.Dir(name)
		ok = s[name]
	}
	return ok
}

// appendsBlindly returns a function that reports whether a job may have appended to a file that it did not get.
func (j *job) appendsBlindly() func(name string) bool {
	if len(j.appenders) == 0 {
		return nil
	}
	has := j.sent()
	return func(name string) bool {
		isWritten := func(all []cmdline.Mention) bool { return mentions(all, cmdline.Writes, name) }
		return !has.path(name) && !slices.ContainsFunc(j.appenders, isWritten) &&
			slices.ContainsFunc(slices.Concat(j.appenders...), func(m cmdline.Mention) bool {
				return m.Use == cmdline.Appends && m.Matches(name)
			})
	}
}

// excerpt keeps the start and the end of what is written to it.
type excerpt struct{ start, end []byte }

func (e *excerpt) Write(p []byte) (int, error) {
	const size = 16 << 10
	n := min(len(p), size-len(e.start))
	e.start, e.end = append(e.start, p[:n]...), append(e.end, p[n:]...)
	e.end = e.end[max(0, len(e.end)-size):]
	return len(p), nil
}

func (e *excerpt) String() string { return string(e.start) + string(e.end) }

// missedFile returns a file that is here, and that the error output of a job reports as missing; or "".
func missedFile(dir string, j *job, stderr string) string {
	endsName := func(r rune) bool { return strings.ContainsRune(":'\"`‘’()\n", r) }
	var has sent
	for line := range strings.Lines(stderr) {
		before, after, ok := strings.Cut(line, "No such file")
		if !ok {
			continue
		}
		if has == nil {
			has = j.sent()
		}
		if _, rest, _ := strings.Cut(before, ": "); strings.Contains(rest, ":") {
			before = rest // without the name of the program
		}
		for text := range strings.FieldsFuncSeq(before+":"+after, endsName) {
			text = strings.TrimSpace(text)
			for _, name := range []string{text, text[strings.LastIndexByte(text, ' ')+1:]} {
				name = path.Clean(localfile.Portable(name))
				_, err := os.Stat(localfile.Native(dir + "/" + localfile.Legal(name)))
				if err == nil && !path.IsAbs(name) && !isAncestor(name) && !has.path(name) {
					return name
				}
			}
		}
	}
	return ""
}
