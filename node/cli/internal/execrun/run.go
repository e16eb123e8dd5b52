package execrun

import (
	"cmp"
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"sync"

	"golang.org/x/sync/errgroup"

	"pytasks/httpapi/wire"
	"pytasks/node/cli/internal/cmdline"
	"pytasks/node/cli/internal/livecopy"
	"pytasks/node/cli/internal/localenv"
	"pytasks/node/cli/internal/localfolder"
	"pytasks/node/cli/internal/runview"
	"pytasks/node/cli/internal/term"
	"pytasks/node/cli/internal/userpython"
	"pytasks/node/client"
	"pytasks/node/internal/localfile"
	"pytasks/taskpacks"
	"pytasks/taskpacks/ids"
	"pytasks/taskpacks/shelljob"
)

// Config describes a run.
type Config struct {
	API      *client.Client
	Template *cmdline.Template
	Rows     *cmdline.Rows
	Single   bool              // there is one command without arguments, whose exit status is that of the run
	Task     client.Submission // the options of all tasks; with Run, the run can be resumed
	Jobs     int               // how many commands may run at once; 0 means no limit
	MaxArgs  int               // how many rows a command takes, if they fit; 0 means one
	Halt     Halt
	Tag      bool // start each line of output with the arguments
	DryRun   bool // only print the commands

	Dir        string              // the working directory, without links, as localfile.Portable writes it
	Inputs     []*cmdline.Template // more files that go along
	OnlyInputs bool                // do not look for files in the commands
	Shared     []string            // absolute paths that are meant to be those of the nodes
	Stdin      io.Reader           // for a single command; nil means none
	Env        []string            // KEY=value
	Locale     []string            // KEY=value, for nodes that have the locale
	Umask      fs.FileMode
	Getenv     func(string) string
	Environ    []string // all variables here, as KEY=value; they are not sent

	Folder      localfolder.Option // replaces Inputs, OnlyInputs, Target and Overwrite
	Environment string             // the value of --environment, or ""
	Python      userpython.Python  // if the command names an environment
	Command     string             // the text of Template

	Target    string // the folder that files come back to; created if missing
	Overwrite bool   // replace existing files

	JobLog       string // "" means one in CacheDir
	AppendLog    bool   // keep the lines that JobLog has
	CacheDir     string // "" means that there is none
	Resume       bool   // leave out the commands in the log
	ResumeFailed bool   // leave out those that have succeeded

	Stdout, Stderr io.Writer
	Say            func(line string)        // prints a line about the run
	ShowsLog       bool                     // the bar may use more lines, for the log of a running command
	Bar            *term.Bar                // shows the progress; may be nil
	PageHint       func(link string) string // says how to open a page of the dashboard
}

// job is one command.
type job struct {
	number    int // from 1
	command   string
	program   string
	tag       string // for Config.Tag
	inputs    []*input
	functions []string // exported by the user's shell, as KEY=value
	// appenders has the files of the command and of each of its scripts, if that appends to any.
	appenders [][]cmdline.Mention

	id         string             // of its task
	isAdopted  bool               // an earlier start has queued the task
	wasDone    bool               // it had succeeded before this start
	hasChanged bool               // an earlier start has a result for it with other inputs
	earlier    wire.ResumableTask // the task of an earlier start that it may take
	halts      bool               // its end has halted the run
	isDropped  bool               // Config.Halt has ended it, so it counts as not run
	finished   chan struct{}      // closed when task or err is set
	task       *client.Task
	err        error // why there is no task or no outcome

	fetched  chan struct{}     // closed when outcome and contents are set
	outcome  *shelljob.Outcome // nil if the command did not run to an end
	contents map[string][]byte // of small files, by SHA-256
}

func (j *job) add(in *input) { j.inputs = append(j.inputs, in) }

// isCancelledWithRun reports whether a finished job has ended because somebody has cancelled the whole run.
func (j *job) isCancelledWithRun() bool {
	return j.err == nil && j.task.Reason == ids.ReasonRunCancelled
}

var errCancelled = errors.New("was cancelled")

// run is the state of Run.
type run struct {
	*Config
	jobs     []*job
	name     string // in the cluster; "" if that is too old to have runs
	tag      string // of its tasks
	release  string
	python   string                // the user's; "" until adviseEnvironment needs it
	packages *localenv.Environment // nil if the commands get those of the nodes
	stdin    *taskpacks.File
	uploader *uploader
	hasTasks bool // the cluster may have some
	target   *target
	replacer replacer
	log      *jobLog
	report   report
	meter    *runview.Meter
	halter

	folder    *localfolder.Folder // nil without Config.Folder
	version   string              // of folder, for the batch that submit is sending
	folderKey string              // stands for version in the keys of a named run
	delivered chan struct{}       // gets a value after each job if the next one must see its files; otherwise nil

	// Only for a submitted program:
	wasFetched bool             // some machine has got the files of the run's last one
	live       *livecopy.Copy   // may be nil
	bringing   *sync.Mutex      // lets one of several programs bring its files at a time
	journals   []shelljob.Entry // see takeOver

	// Only for a named run:
	earlier     map[string]wire.ResumableTask // by their keys
	commands    map[string]bool               // the commandID of each job, also of those that Resume leaves out
	createdList string                        // see noteCreated; "" if there is no place for it

	mu               sync.Mutex
	warned           map[string]bool // guarded by mu
	finished, failed int             // tasks; guarded by mu
	queued           int             // tasks of this start; guarded by mu

	adoptedDone, adoptedFailed int // tasks of earlier starts; guarded by mu
}

// Run runs the commands and returns the exit status. If it returns an error, it has cancelled those that had not
// ended, unless the run has a name.
func Run(ctx context.Context, cfg Config) (status int, err error) {
	r := &run{Config: &cfg, tag: "exec-" + strings.ToLower(rand.Text()[:10]), warned: map[string]bool{}}
	if r.Folder.Path != "" {
		if err := r.openFolder(ctx); err != nil {
			return 0, err
		}
		defer r.folder.Close()
	}
	if err := r.openEnvironment(ctx, false); err != nil {
		return 0, err
	}
	defer r.packages.Close()
	earlierFailures, err := r.plan(ctx)
	if err != nil {
		return 0, err
	}
	if r.DryRun {
		for _, j := range r.jobs {
			if _, err := fmt.Fprintln(&output{w: r.Stdout}, j.command); err != nil {
				return 0, err
			}
		}
		return 0, nil
	}
	if len(r.jobs) == 0 {
		r.warn("there is no command to run")
		return 0, nil
	}
	if err := r.prepare(ctx); err != nil {
		return 0, err
	}
	r.tellNoFolder()
	defer r.target.root.Close()
	defer r.replacer.close()
	stopReports, err := r.startReports(ctx)
	if err != nil {
		r.log.close(false)
		return 0, err
	}
	err = r.runAll(ctx)
	if err != nil && r.hasTasks && !r.isNamed() {
		r.meter.Cancelling()
		if failed := r.cancel(ctx, false); failed != nil {
			r.Say("pytasks: " + failed.Error())
		}
	}
	r.Bar.Close()
	stopReports()
	r.log.close(err == nil && r.report.failures == 0 && !earlierFailures && r.report.delivered == len(r.jobs))
	if !errors.Is(err, ErrOutputClosed) {
		r.summarize(err != nil)
	}
	if err != nil && r.isNamed() && !errors.Is(err, errCancelled) {
		r.Say("pytasks: the commands that were sent go on; start the same command line again to resume, " +
			"or stop them with `pytasks runs cancel " + cmdline.Quote(r.name) + "`")
	}
	if r.Single {
		return r.report.lastStatus, err
	}
	return r.exitStatus(), err
}

// plan builds the jobs. It finds every mistake in them before one runs. earlierFailures reports whether it has
// left out commands that have failed.
func (r *run) plan(ctx context.Context) (earlierFailures bool, err error) {
	f := &finder{
		Config: r.Config, scanner: cmdline.NewScanner(r.Dir, r.Env), warn: r.warn, packages: r.packages,
		inputs: map[inputKey]*input{}, scripts: map[scriptKey]*script{}, checked: map[string]bool{},
	}
	if r.folder != nil {
		f.root, f.data = localfile.Portable(r.folder.Root), r.folder.Data
	}
	var arguments [][]string // of each job
	hasWarned := false
	for row := 0; row < r.Rows.Len(); {
		j := &job{number: len(r.jobs) + 1}
		args, rows, err := r.fill(j, row)
		if err != nil {
			return false, err
		}
		if text := r.Template.CodeWarning(j.number, args); text != "" && !hasWarned {
			hasWarned = true // all other arguments may be of the same kind
			r.warn(text)
		}
		if r.Tag {
			j.tag = strings.Join(args, " ") + "\t"
		}
		r.jobs, arguments, row = append(r.jobs, j), append(arguments, args), row+rows
	}
	r.total, r.commands = len(r.jobs), map[string]bool{}
	for i := 0; i < len(r.jobs) && r.isNamed(); i++ {
		r.commands[commandID(r.jobs[i].command)] = true
	}
	r.log = newJobLog(r.Config, r.jobs)
	if earlierFailures, err = r.leaveOutLogged(); err != nil {
		return false, err
	}
	for _, j := range r.jobs {
		if err := cmp.Or(context.Cause(ctx), f.find(j, arguments[j.number-1])); err != nil {
			return false, err
		}
		seen := make(map[*input]bool, len(j.inputs))
		j.inputs = slices.DeleteFunc(j.inputs, func(in *input) (repeated bool) {
			repeated, seen[in] = seen[in], true
			return repeated
		})
	}
	r.checkConventions()
	return earlierFailures, nil
}

// fill sets the command of a job that starts at a row, and returns its arguments and how many rows it has taken.
func (r *run) fill(j *job, first int) (args []string, rows int, err error) {
	rows = max(1, min(r.MaxArgs, r.Rows.Len()-first, shelljob.MaxCommand))
	for ; ; rows = max(1, rows*shelljob.MaxCommand/len(j.command)) {
		args = nil
		for i := range rows {
			args = append(args, r.Rows.At(first+i)...)
		}
		if j.command, err = r.Template.Command(j.number, args); err != nil || len(j.command) <= shelljob.MaxCommand {
			return args, rows, err
		}
		if rows == 1 {
			return nil, 0, fmt.Errorf("command %d has %d bytes, but the limit is %d; put the text into a file",
				j.number, len(j.command), shelljob.MaxCommand)
		}
	}
}

// leaveOutLogged removes the jobs that a resumed run does not repeat. Then Resume says whether the log continues.
func (r *run) leaveOutLogged() (earlierFailures bool, err error) {
	r.Resume = r.Resume || r.ResumeFailed
	if info, err := os.Stat(r.JobLog); err == nil && !info.Mode().IsRegular() && !r.Resume {
		return false, nil // such as /dev/stderr
	}
	earlier, err := r.log.read()
	switch {
	case err != nil && (r.Resume || !r.log.isOwn):
		return false, err
	case r.Resume && earlier == nil && r.log.isOwn:
		return false, errors.New("there is nothing to resume: in this folder, no run of the same commands has failed " +
			"or was stopped. To resume with other commands, use --joblog")
	case !r.Resume || earlier == nil:
		r.Resume = false
		return false, nil
	}
	r.jobs = slices.DeleteFunc(r.jobs, func(j *job) bool {
		last, ran := earlier[j.number]
		skip := ran && !(last.failed && r.ResumeFailed)
		if skip && last.command != oneLine(j.command) {
			r.warn("the job log has other commands under the same numbers; those numbers do not run again")
		}
		earlierFailures = earlierFailures || skip && last.failed
		return skip
	})
	return earlierFailures, nil
}

// prepare opens everything that the run needs.
func (r *run) prepare(ctx context.Context) error {
	_, r.release = r.pack()
	hasRuns, err := r.connect(ctx)
	if err != nil {
		return err
	}
	r.chooseName(hasRuns)
	if err := r.openUploader(ctx); err != nil {
		return err
	}
	if err := os.MkdirAll(r.Target, 0o777); err != nil {
		return fmt.Errorf("create the target folder: %w", err)
	}
	if err := r.log.open(r.Resume || r.AppendLog); err != nil {
		return fmt.Errorf("--joblog: %w", err)
	}
	root, err := os.OpenRoot(r.Target)
	if err != nil {
		r.log.close(false)
		return fmt.Errorf("open the target folder: %w", err)
	}
	r.target = &target{
		root: root, overwrite: r.Overwrite, keptDir: "pytasks-kept-" + strings.ToLower(rand.Text()[:10]),
		written: map[localfile.ID]int{}, created: map[string]string{},
		names: localfile.Names{Dir: r.Target, Changed: func(remote, local string) { r.report.renamed.add("%q is %s", remote, local) }},
	}
	r.target.replace = func(name, from string) (string, error) { return r.replace(context.WithoutCancel(ctx), name, from) }
	if r.Resume {
		r.target.leftovers = r.log.readLeftovers()
	}
	if r.isNamed() && r.CacheDir != "" {
		r.leaveOutCreated()
	}
	return nil
}

// openUploader also sends the standard input.
func (r *run) openUploader(ctx context.Context) error {
	if r.uploader = (&uploader{api: r.API, meter: r.meter, dir: r.Dir}); r.Stdin == nil {
		return nil
	}
	file, err := r.uploader.generated(ctx, "stdin", func(w io.Writer) error {
		_, err := io.Copy(w, r.Stdin)
		return err
	})
	r.stdin = &file
	return err
}

func (r *run) runAll(ctx context.Context) error {
	g, ctx := errgroup.WithContext(ctx)
	queued, next := make(chan *job, maxAhead), make(chan *job, transfers)
	g.Go(func() error { return r.submit(ctx, g, queued) })
	g.Go(func() error { return r.fetchAhead(ctx, g, queued, next) })
	g.Go(func() error {
		for j := range next {
			if r.awaitFetched(ctx, j); ctx.Err() != nil {
				break
			}
			switch {
			case j.isDropped:
			case j.isCancelledWithRun():
				return fmt.Errorf("the run %s %w", r.name, errCancelled)
			default:
				if err := r.deliver(ctx, j); err != nil {
					return err
				}
			}
			if r.delivered != nil {
				r.delivered <- struct{}{}
			}
		}
		return context.Cause(ctx)
	})
	return g.Wait()
}

// warn prints a warning, unless it has done so.
func (r *run) warn(text string) {
	key := text
	if strings.HasPrefix(text, shelljob.LostPrefix) { // each command may name other files
		key = shelljob.LostPrefix
	}
	r.mu.Lock()
	isNew, count := !r.warned[key], len(r.warned)
	if count <= maxWarnings {
		r.warned[key] = true
	}
	r.mu.Unlock()
	switch {
	case isNew && count < maxWarnings:
		r.Say("warning: " + text)
	case isNew && count == maxWarnings:
		r.Say("warning: there are more warnings, which are not shown")
	}
}

func (r *run) countFinished(j *job) {
	r.mu.Lock()
	defer r.mu.Unlock()
	j.isDropped = r.cause != nil && (r.Halt.now || j.err == nil && j.task.Status == "REVOKED")
	if j.isDropped || j.isCancelledWithRun() {
		return
	}
	failed := j.err != nil || j.task.Status != "SUCCESS"
	if r.finished++; failed {
		r.failed++
	}
	if j.isAdopted && failed {
		r.adoptedFailed++
	} else if j.isAdopted {
		r.adoptedDone++
	}
	r.meter.Count(failed, j.wasDone)
	if r.slots != nil {
		r.countForHalt(j)
		<-r.slots
	}
}

// Halt says when a run ends early, as --halt of GNU parallel does. The zero value never does.
type Halt struct {
	now     bool   // stop the running commands, too
	counts  string // "fail", "success" or "done"
	limit   int
	percent bool
}

var haltText = regexp.MustCompile(`^(now|soon),(fail|success|done)=([1-9]\d{0,8})(%?)$`)

// ParseHalt reads a text such as now,fail=1 or soon,done=10%.
func ParseHalt(text string) (Halt, error) {
	m := haltText.FindStringSubmatch(cmp.Or(map[string]string{"1": "soon,fail=1", "2": "now,fail=1"}[text], text))
	switch {
	case text == "never" || text == "0":
		return Halt{}, nil
	case m == nil:
		return Halt{}, errors.New("write now or soon, and fail, success or done with a number above 0, " +
			"such as now,fail=1 or soon,done=10%")
	}
	limit, _ := strconv.Atoi(m[3])
	return Halt{now: m[1] == "now", counts: m[2], limit: limit, percent: m[4] != ""}, nil
}

// halter is the state of a run with Config.Halt. The cluster would start the next command before the run has heard
// of a failure, so such a run queues only as many as can run.
type halter struct {
	slots  chan struct{} // has a value for each unfinished task; nil if the run never halts
	halted chan struct{} // closed when cause is set
	total  int           // commands, with those of earlier runs

	cause       *job // whose end has halted the run; guarded by run.mu
	failedThen  int  // how many had failed by then
	causeStatus int
}

// openSlots sets how many commands are queued at once. view is empty if the user may not see the nodes.
func (r *run) openSlots(view *client.Cluster) {
	fit, cpu := 0, cmp.Or(*cmp.Or(r.Task.CPU, new(float64)), 1)
	for _, n := range view.Nodes {
		if n.Status == "alive" {
			fit += int(float64(n.Slots) / cpu)
		}
	}
	if r.Halt.limit > 0 {
		r.slots, r.halted = make(chan struct{}, max(1, cmp.Or(r.Jobs, fit, transfers))), make(chan struct{})
	}
}

// freeSlots waits until a command may start, and returns how many may, up to most. After a halt, that is 0.
func (r *run) freeSlots(ctx context.Context, most int) int {
	if r.slots == nil {
		return most
	}
	select {
	case r.slots <- struct{}{}:
		<-r.slots
	case <-r.halted:
	case <-ctx.Done():
	}
	if r.isHalted() || ctx.Err() != nil {
		return 0
	}
	return min(most, cap(r.slots)-len(r.slots))
}

func (r *run) isHalted() bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.cause != nil
}

// countForHalt notes the end of a job that countFinished has counted. The caller holds r.mu.
func (r *run) countForHalt(j *job) {
	count := map[string]int{"fail": r.failed, "success": r.finished - r.failed, "done": r.finished}[r.Halt.counts]
	switch {
	case r.cause != nil:
	case r.Halt.percent && count*100 >= r.Halt.limit*r.total, !r.Halt.percent && count >= r.Halt.limit:
		r.cause, r.failedThen, j.halts = j, r.failed, true
		close(r.halted)
	}
}

// exitStatus returns the exit status of a run with several commands.
func (r *run) exitStatus() int {
	h, failures, total := r.Halt, r.report.failures, r.report.delivered
	if r.cause != nil {
		failures, total = r.failedThen, r.total
	}
	status := min(failures, maxFailures)
	switch {
	case r.cause != nil && h.counts == "success":
		status = 0
	case r.cause != nil && (h.percent && h.limit*total == 100 || !h.percent && h.limit == 1):
		status = r.causeStatus
	case h.percent && total > 0:
		status = (failures*100 + total - 1) / total
	}
	return cmp.Or(status, min(r.report.misplaced.count, 1))
}
