package execrun

import (
	"cmp"
	"context"
	"fmt"
	"os"
	"os/exec"
	"path"
	"regexp"
	"strings"
	"sync"
	"time"

	"golang.org/x/sync/errgroup"

	"pytasks/httpapi/wire"
	"pytasks/node/cli/internal/cmdline"
	"pytasks/node/cli/internal/localfolder"
	"pytasks/node/cli/internal/runview"
	"pytasks/node/cli/internal/term"
	"pytasks/node/client"
	"pytasks/node/internal/localfile"
	"pytasks/taskpacks/shelljob"
)

// Submit queues the single command of cfg as the program of a run. Unless detach is set, it then does what Attach does.
func Submit(ctx context.Context, cfg Config, detach bool) (status int, err error) {
	r := &run{Config: &cfg, tag: "submit", bringing: new(sync.Mutex), warned: map[string]bool{}}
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
	var earlier *client.Task
	g, opening := errgroup.WithContext(ctx)
	g.Go(func() error { return r.openFolder(opening) })
	g.Go(func() error { return r.openEnvironment(opening, true) })
	commit := ""
	g.Go(func() error { commit = commitOf(opening, r.Dir); return nil })
	g.Go(func() (err error) {
		earlier, err = r.earlierProgram(opening)
		return err
	})
	if err := g.Wait(); err != nil {
		return err
	}
	if r.Bar.Update(term.Unknown, r.name); commit != "" {
		r.Env = append(r.Env, wire.CommitVariable+"="+commit)
	}
	if err := r.takeOver(ctx, earlier); err != nil {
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
	if r.stdin != nil && r.stdin.Size > 0 {
		r.Say("pytasks: the program gets all of standard input; to leave that alone, add <" + os.DevNull)
	}
	r.Bar.Show(r.meter, "")
	defer r.Bar.Show(nil, "")
	return r.submitBatch(ctx, r.jobs)
}

// commitOf returns wire.Run.Commit for a folder, or "" if git does not know one.
func commitOf(ctx context.Context, dir string) (commit string) {
	ctx, cancel := context.WithTimeout(ctx, 5*time.Second)
	defer cancel()
	git := exec.CommandContext(ctx, "git", "--no-optional-locks", "status", "--porcelain=v2", "--branch", "-unormal")
	git.Dir, git.WaitDelay = localfile.Native(dir), time.Second
	out, err := git.Output()
	if _, _ = fmt.Sscanf(string(out), "# branch.oid %s", &commit); err != nil || commit == "(initial)" {
		return ""
	} else if regexp.MustCompile(`\n[^#]`).Match(out) {
		return commit + "-dirty"
	}
	return commit
}

// earlierProgram returns the run's last program, or nil. It must have ended, because Attach finds only the latest.
func (r *run) earlierProgram(ctx context.Context) (task *client.Task, err error) {
	earlier, err := r.API.Run(ctx, "", r.name)
	if r.wasFetched = earlier.Fetched; err == nil && earlier.Program != "" {
		if task, err = r.API.Task(ctx, earlier.Program, 0); err == nil && !task.Finished() {
			return nil, fmt.Errorf("the program of %s has not ended; follow it with `pytasks runs attach %s`, stop it with "+
				"`pytasks runs cancel %[2]s`, or use another name", r.name, cmdline.Quote(r.name))
		}
	}
	if hasCode(err, wire.CodeNotFound) {
		return nil, nil
	}
	return task, err
}

// takeOver lets the new program find what a second start on this machine would: the files of the earlier one, which may
// be nil, and the journal of what its calls have written.
func (r *run) takeOver(ctx context.Context, earlier *client.Task) error {
	if earlier == nil {
		return nil
	}
	if !r.wasFetched {
		if err := r.bringEarlier(ctx, earlier, localfolder.BeforeNext); err != nil {
			return err
		}
	}
	isAside, err := r.folder.ReceiveProgram(ctx, earlier, localfolder.BeforeNext, r.wasFetched)
	if err != nil || isAside { // then the folder lacks what the journal describes
		return err
	}
	files, _, err := r.API.Files(ctx, earlier.ID)
	for _, f := range files {
		if f.In == "result" && strings.HasPrefix(f.Name, "journal-") {
			r.journals = append(r.journals, shelljob.Entry{Path: shelljob.Text(f.Name), Mode: 0o600, Content: &f.File})
		}
	}
	return err
}
