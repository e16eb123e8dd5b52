package execrun

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"regexp"
	"strings"
	"sync"
	"time"

	"pytasks/httpapi/wire"
	"pytasks/node/cli/internal/cmdline"
	"pytasks/node/cli/internal/localfolder"
	"pytasks/node/cli/internal/runview"
	"pytasks/node/cli/internal/term"
	"pytasks/node/client"
	"pytasks/taskpacks/transcript"
)

const (
	// explainAfter is how long a program may wait, or the cluster be silent, before the user hears why.
	explainAfter = 5 * time.Second
	// statusDetached is the exit status after Ctrl-C.
	statusDetached = 130
)

// Attach prints the output of a run's program until that ends. Then it brings the files, and returns the exit status.
// Without Config.Folder, it chooses one.
func Attach(ctx context.Context, cfg Config, of *wire.Run) (status int, err error) {
	r := &run{Config: &cfg, name: of.Name, wasFetched: of.Fetched, warned: map[string]bool{}}
	if r.Folder.Path != "" { // a mistake must not show only at the end
		err = r.openFolder(ctx)
	}
	if err == nil {
		status, err = r.attach(ctx, &job{id: of.Program, number: 1})
	}
	if r.folder != nil {
		r.folder.Close()
	}
	return status, err
}

func (r *run) howToAttach() string {
	return "To get its output and files: pytasks runs attach " + cmdline.Quote(r.name)
}

func (r *run) attach(ctx context.Context, j *job) (status int, err error) {
	v := &viewer{run: r, stdout: &output{w: r.Stdout}, stderr: &output{w: r.Stderr}}
	if err = r.follow(ctx, j, v); err == nil {
		err = r.bringFiles(ctx, j)
	}
	switch {
	case err != nil && ctx.Err() != nil:
		v.say(r.name + " goes on without this machine. " + r.howToAttach())
		return statusDetached, nil
	case hasCode(err, wire.CodeNotFound):
		return 0, fmt.Errorf("the output and the files of %s have been deleted", r.name)
	case err != nil:
		if !errors.Is(err, ErrOutputClosed) && j.task == nil {
			v.say(r.name + " goes on. " + r.howToAttach())
		}
		return 0, err
	}
	if r.fetch(ctx, j); j.outcome != nil {
		for _, note := range j.outcome.Notes {
			r.warn(string(note))
		}
	}
	if r.Task.Program { // the hints are about the machine that has sent it
		r.hintForProgram(ctx, j, v.errorOutput.String())
	}
	status, why := j.status()
	switch {
	case j.task.Status == "REVOKED" && j.task.Reason != "expired":
		v.say(r.name + " was cancelled")
	case strings.Contains(why, "must not run again"):
		v.say(r.name + " has ended, because its node was lost or stopped, and it has --no-restart")
	case why != "" && why != exitText(status):
		v.say(r.name + " has failed: " + why)
	}
	return status, nil
}

func (r *run) hintForProgram(ctx context.Context, j *job, errorOutput string) {
	switch {
	case j.task.Error != nil && strings.HasSuffix(j.program, ".py") && strings.HasPrefix(errorOutput, "bash: "):
		r.warn("to run a Python file, write python before it")
	case strings.Contains(errorOutput, "Permission denied: '../"):
		r.warn("the program has only the folder " + r.folder.Root + "; to send one beside it, add --data ../NAME, or --folder ..")
	default:
		r.hint(ctx, j, errorOutput)
	}
}

var numbers = regexp.MustCompile(`\d+`)

// follow prints the output to its end, and sets the job's task. It waits for a cluster that is away for any time.
func (r *run) follow(ctx context.Context, j *job, v *viewer) error {
	counting, stop := context.WithCancel(ctx)
	var counter sync.WaitGroup
	defer r.Bar.Close()
	defer counter.Wait()
	defer stop()
	counter.Go(func() { r.showCounts(counting) })
	said, since, refusals := "", time.Now(), 0
	for after := ""; ; {
		out, err := r.API.Output(ctx, j.id, after)
		if err == nil && out.End {
			if j.task, err = r.API.Task(ctx, j.id, client.RequestWait); err == nil {
				return v.flush()
			}
		}
		why := out.Pending
		switch {
		case err == nil:
			after, refusals, err = out.After, 0, v.show(out)
		case hasCode(err, wire.CodeToken) && refusals < 5: // a node on this machine makes a new token when it starts
			refusals, err = refusals+1, client.Pause(ctx, time.Second)
		case isTemporary(err):
			why, err = "the cluster does not answer; the program does not need this machine", client.Pause(ctx, time.Second)
		}
		if err != nil {
			return err
		}
		if reason := numbers.ReplaceAllString(why, ""); reason == "" {
			said, since = "", time.Now()
		} else if reason != said && time.Since(since) > explainAfter {
			said = reason
			v.say("waiting: " + why)
		}
	}
}

// showCounts shows on a terminal how far the program's calls are, until ctx ends.
func (r *run) showCounts(ctx context.Context) {
	for r.Bar.Update(term.Unknown, r.name); r.Bar != nil && client.Pause(ctx, time.Second) == nil; {
		if now, err := r.API.Run(ctx, "", r.name); err == nil && now.Calls.Total > 0 {
			r.Bar.Update(float64(now.Calls.Done)/float64(now.Calls.Total), r.name+" "+runview.Counts(now.Calls))
		}
	}
}

// bringFiles puts what a program has written into the folder, and tells the cluster that the user has everything.
func (r *run) bringFiles(ctx context.Context, j *job) error {
	if len(j.task.Changes) > 0 && r.folder == nil {
		if err := r.openFolder(ctx); err != nil {
			return err
		}
	}
	if _, err := r.folder.ReceiveProgram(ctx, j.task, localfolder.Attach, r.wasFetched); err != nil {
		return err
	}
	marking, stop := context.WithTimeout(ctx, reportTime)
	defer stop()
	_ = r.API.ReportFetched(marking, r.name, j.id) // without it, the results only stay longer
	return nil
}

// viewer prints the output of a program. A program that has restarted usually prints the same again, and standard output
// must have that only once.
type viewer struct {
	*run
	stdout, stderr io.Writer
	errorOutput    excerpt
	isMidline      bool // standard error is

	printed  []byte // standard output since the last checkpoint, as far as the cluster would keep it
	expected []byte // what earlier attempts have printed of that
	matched  int    // how much of expected this attempt has repeated
}

func (v *viewer) show(out *wire.Output) (err error) {
	if out.LeftOut > 0 {
		v.say(fmt.Sprintf("about %d MiB of output are left out here; to keep all of it, write it to a file", max(1, out.LeftOut>>20)))
	}
	for i := 0; i < len(out.Parts) && err == nil; i++ {
		switch part := out.Parts[i]; part.Stream {
		case wire.OutputStdout:
			err = v.print(part.Data)
		case wire.OutputCheckpoint:
			v.printed = nil
		case wire.OutputRestart:
			v.expected, v.printed, v.matched = append(v.printed, v.expected[v.matched:]...), nil, 0
			fallthrough
		case wire.OutputNotice:
			v.say(string(part.Data))
		default:
			v.isMidline = !bytes.HasSuffix(part.Data, []byte("\n"))
			_, err = io.MultiWriter(v.stderr, &v.errorOutput).Write(part.Data)
		}
	}
	return err
}

// print writes standard output, except for what repeats an earlier attempt.
func (v *viewer) print(text []byte) error {
	if len(v.printed) < transcript.HeadSize+transcript.TailSize {
		v.printed = append(v.printed, text...)
	}
	for ; len(text) > 0 && v.matched < len(v.expected) && text[0] == v.expected[v.matched]; text = text[1:] {
		v.matched++
	}
	if len(text) == 0 {
		return nil
	}
	if err := v.flush(); err != nil {
		return err
	}
	_, err := v.stdout.Write(text)
	return err
}

// flush ends the comparison. If a line has turned out to differ, it prints the beginning of that.
func (v *viewer) flush() (err error) {
	if same := v.expected[:v.matched]; len(same) < len(v.expected) {
		v.say("from here on, the output differs from that before the restart; attach again to get only the new one")
		_, err = v.stdout.Write(same[bytes.LastIndexByte(same, '\n')+1:])
	}
	v.expected, v.matched = nil, 0
	return err
}

func (v *viewer) say(text string) {
	if v.isMidline {
		v.Say("")
	}
	v.isMidline = false
	v.Say("pytasks: " + text)
}
