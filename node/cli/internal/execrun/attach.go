package execrun

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"regexp"
	"strings"
	"sync"
	"time"

	"pytasks/httpapi/wire"
	"pytasks/node/cli/internal/cmdline"
	"pytasks/node/cli/internal/livecopy"
	"pytasks/node/cli/internal/localfolder"
	"pytasks/node/cli/internal/runview"
	"pytasks/node/cli/internal/term"
	"pytasks/node/client"
)

const (
	// explainAfter is how long a program may wait, or the cluster be silent, before the user hears why.
	explainAfter = 5 * time.Second
	// statusDetached is the exit status after Ctrl-C.
	statusDetached = 130
)

// Attach prints the output of the programs of some runs until they end, and brings their files. It returns the first exit
// status that is not 0. Without Config.Folder, it chooses one. Unless live is "", it keeps copies of the saves there.
func Attach(ctx context.Context, cfg Config, runs []wire.Run, live string) (status int, err error) {
	if first := (&run{Config: &cfg}); cfg.Folder.Path != "" { // a mistake must not show only at the end
		if err := first.openFolder(ctx); err != nil {
			return 0, err
		}
		first.folder.Close()
	}
	var printing, bringing sync.Mutex
	all := make([]*run, len(runs))
	for i, of := range runs {
		r := &run{Config: new(cfg), name: of.Name, bringing: &bringing, warned: map[string]bool{}}
		if all[i] = r; len(runs) > 1 {
			cfg.Bar.Close()
			defer r.shareOutput(&printing)()
		}
		if live != "" {
			if r.live, err = livecopy.Open(r.API, live, &of, r.warn); err != nil {
				return 0, err
			}
			defer r.live.Close()
		}
	}
	var attached sync.WaitGroup
	statuses, errs := make([]int, len(runs)), make([]error, len(runs))
	for i, r := range all {
		attached.Go(func() {
			if statuses[i], errs[i] = r.attach(ctx, &job{id: runs[i].Program, number: 1}); errs[i] != nil && len(runs) > 1 {
				errs[i] = fmt.Errorf("%s: %w", r.name, errs[i])
			}
		})
	}
	attached.Wait()
	return cmp.Or(statuses...), errors.Join(errs...)
}

func (r *run) howToAttach() string {
	return "To get its output and files: pytasks runs attach " + cmdline.Quote(r.name)
}

func (r *run) attach(ctx context.Context, j *job) (status int, err error) {
	v := &viewer{run: r, stdout: &output{w: r.Stdout}, stderr: &output{w: r.Stderr}}
	ended := make(chan struct{})
	var copying sync.WaitGroup
	if r.live != nil {
		copying.Go(func() { r.live.Follow(ctx, ended) })
	}
	err = r.follow(ctx, j, v)
	close(ended)
	if copying.Wait(); err == nil {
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
	if id := j.task.FailedInput; id != "" {
		if earlier, err := r.API.Task(ctx, id, 0); err == nil {
			id = earlier.Run
		}
		v.say(r.name + " has not started, because " + id + " has not succeeded; when you have mended that, submit both again")
		return StatusError, nil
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
	r.bringing.Lock()
	defer r.bringing.Unlock()
	if len(j.task.Changes)+len(j.task.Inputs) > 0 && r.folder == nil {
		if err := r.openFolder(ctx); err != nil {
			return err
		}
		defer r.folder.Close()
	}
	if err := r.bringEarlier(ctx, j.task, localfolder.Attach); err != nil {
		return err
	}
	return r.receive(ctx, j.task, localfolder.Attach, true)
}

// bringEarlier brings the files with which a program has started, because its own results build on them.
func (r *run) bringEarlier(ctx context.Context, t *client.Task, when localfolder.Occasion) error {
	for i := 0; i < len(t.Inputs) && t.Attempt > 0; i++ {
		earlier, err := r.API.Task(ctx, t.Inputs[i], 0)
		if err == nil && earlier.Program {
			err = r.receive(ctx, earlier, when, false)
		}
		if err != nil && !hasCode(err, wire.CodeNotFound) {
			return err
		}
	}
	return nil
}

// receive brings the files of a program, and marks its run as fetched. Without again, it skips files that the user has.
func (r *run) receive(ctx context.Context, t *client.Task, when localfolder.Occasion, again bool) error {
	var of *wire.Run
	err := patiently(ctx, func() (err error) {
		of, err = r.API.Run(ctx, "", t.Run)
		return err
	})
	if err != nil || !again && (of.Fetched || of.Program != t.ID) {
		return err
	}
	if _, err := r.folder.ReceiveProgram(ctx, t, when, of.Fetched); err != nil {
		return err
	}
	marking, stop := context.WithTimeout(ctx, reportTime)
	defer stop()
	_ = r.API.ReportRun(marking, t.Run, wire.RunReport{Fetched: true, Program: t.ID}) // or the results only stay longer
	return nil
}
