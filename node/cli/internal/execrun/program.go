package execrun

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"path"
	"regexp"
	"strings"

	"golang.org/x/sync/errgroup"

	"pytasks/httpapi/wire"
	"pytasks/node/cli/internal/cmdline"
	"pytasks/node/cli/internal/runview"
)

// Submit queues the single command of cfg as the program of a run. Unless detach is set, it then does what Attach does.
func Submit(ctx context.Context, cfg Config, detach bool) (status int, err error) {
	r := &run{Config: &cfg, tag: "submit", warned: map[string]bool{}}
	r.name = cmp.Or(cfg.Task.Run, newName(labelOf(cfg.Command)))
	r.Task.Run, r.Task.Program = "", true // the program resumes its calls, and is not resumed itself
	r.meter = runview.NewMeter(r.name, 1)
	defer func() {
		if r.packages.Close(); r.folder != nil {
			r.folder.Close()
		}
	}()
	if err := r.sendProgram(ctx); err != nil {
		if r.hasTasks {
			r.Say("pytasks: the program may have been submitted; `pytasks runs` shows whether " + r.name + " runs")
		} else if ctx.Err() != nil {
			r.Say("pytasks: stopped before the cluster had everything, so the program will not run")
		}
		return 0, err
	}
	r.Say(fmt.Sprintf("pytasks: %s is submitted, and this machine may go offline now. %s", r.name, r.howToAttach()))
	r.Say("pytasks: " + r.PageHint(r.API.RunPage("", r.name)))
	if detach {
		_, err := fmt.Fprintln(r.Stdout, r.name)
		return 0, err
	}
	r.packages.Close()
	return r.attach(ctx, r.jobs[0])
}

var scriptName = regexp.MustCompile(`([^/\s]+)\.(?:py|sh|R|jl|ipynb)\b`)

// labelOf returns what a user would call a command: study for `python study.py`.
func labelOf(command string) string {
	if m := scriptName.FindStringSubmatch(command); m != nil {
		return typeName(m[1])
	}
	return typeName(path.Base(strings.Fields(command)[0]))
}

// sendProgram does at the same time what can be, because the user waits for it to leave.
func (r *run) sendProgram(ctx context.Context) error {
	g, opening := errgroup.WithContext(ctx)
	g.Go(func() error { return r.openFolder(opening) })
	g.Go(func() error { return r.openEnvironment(opening) })
	g.Go(func() error { return r.checkIdle(opening) })
	if err := g.Wait(); err != nil {
		return err
	}
	if _, err := r.plan(ctx); err != nil {
		return err
	}
	_, r.release = r.pack()
	if err := r.install(ctx); err != nil {
		return err
	}
	if err := r.openUploader(ctx); err != nil {
		return err
	}
	r.Bar.Show(r.meter, "")
	defer r.Bar.Show(nil, "")
	return r.submitBatch(ctx, r.jobs)
}

// checkIdle returns an error if the run has a program that has not ended. Attach could find only one of the two.
func (r *run) checkIdle(ctx context.Context) error {
	earlier, err := r.API.Run(ctx, "", r.name)
	if err == nil && earlier.Program != "" && earlier.Status == wire.RunRunning {
		task, failed := r.API.Task(ctx, earlier.Program, 0)
		if err = failed; err == nil && !task.Finished() {
			return errors.New("the program of " + r.name + " has not ended; follow it with `pytasks runs attach " +
				cmdline.Quote(r.name) + "`, stop it with `pytasks runs cancel " + cmdline.Quote(r.name) + "`, or use another name")
		}
	}
	if hasCode(err, wire.CodeNotFound) {
		return nil
	}
	return err
}
