package runs

import (
	"bytes"
	"cmp"
	"context"
	"encoding/base64"
	"encoding/json"
	"fmt"
	"io"
	"math"
	"path"
	"slices"
	"strconv"
	"strings"
	"time"

	"golang.org/x/sync/errgroup"

	"pytasks/fsm"
	"pytasks/httpapi/auth"
	"pytasks/httpapi/internal/access"
	"pytasks/httpapi/internal/admit"
	"pytasks/httpapi/internal/problem"
	"pytasks/httpapi/internal/rest"
	"pytasks/httpapi/internal/runs/timeline"
	"pytasks/httpapi/internal/tasks"
	"pytasks/httpapi/wire"
	"pytasks/taskpacks"
	"pytasks/taskpacks/shelljob"
)

// silence is how long a run without unfinished tasks still counts as running if its program has more calls.
const silence = 30 * time.Second

// maySee reports whether the caller may read the runs of a user. Runs without an owner need tasks:read, as lists of
// such tasks do: a run shows the ids of its tasks, and an id may be enough to read one.
func maySee(c *rest.Call, owner string) bool {
	return c.Caller.Sub == owner || c.Caller.May(auth.TasksRead)
}

// runName returns the run of a request. All calls of a submitted program join its run, whatever name it gives them.
func runName(c *rest.Call) string {
	if c.Task.GetProgram() {
		return c.Task.Run
	}
	return c.Param("name")
}

// find returns the run that a request names, if the caller may see it.
func (a *API) find(c *rest.Call, consistency rest.Consistency) (*fsm.RunState, error) {
	name, owner := runName(c), c.Caller.Sub
	if c.Query.Has("owner") {
		owner = c.Query.Get("owner")
	}
	if !maySee(c, owner) {
		return nil, access.LacksScope(auth.TasksRead)
	}
	if err := a.checkLevel(c); err != nil {
		return nil, err
	}
	r, err := a.Runs.Run(c.Context(), owner, name, consistency)
	if problem.CodeOf(err) == wire.CodeNotFound {
		return nil, problem.Newf(wire.CodeNotFound, "%s has no run %.200q. `pytasks runs` lists those that are kept.",
			cmp.Or(owner, "The anonymous user"), name)
	}
	return r, err
}

// checkLevel returns an error unless the cluster has runs.
func (a *API) checkLevel(c *rest.Call) error {
	if a.Rules.CheckRunLevel() != nil {
		c.CatchUp() // this node may have just started
	}
	if p := a.Rules.CheckRunLevel(); p != nil {
		return p
	}
	return nil
}

var endsOfPrograms = map[fsm.Status]string{
	fsm.Status_SUCCESS: wire.RunSuccess, fsm.Status_FAILURE: wire.RunFailure, fsm.Status_REVOKED: wire.RunCancelled,
}

// view converts a run.
func view(r *fsm.RunState, now time.Time) wire.Run {
	counts := func(e *fsm.Ended, open fsm.Unfinished) wire.RunCounts {
		return wire.RunCounts{
			Done: int(e.Done), Failed: int(e.Failed), Cancelled: int(e.Cancelled),
			Running: open.Running, Waiting: open.Waiting,
		}
	}
	sum := func(c *wire.RunCounts) int { return c.Done + c.Failed + c.Cancelled + c.Running + c.Waiting }
	v := wire.Run{
		Name: r.Name, Owner: r.Owner, Types: append([]string{}, r.Types...), Starts: int(r.Starts),
		Calls: counts(r.Calls, r.OpenCalls), Subtasks: counts(r.Subtasks, r.OpenSubtasks), Program: r.ProgramTask,
		StartedAt: time.UnixMilli(r.StartedMs).UTC(), Usage: tasks.ViewUsage(r.Used),
	}
	calls, program := &v.Calls, r.Program
	fix := program.GetCorrection()
	calls.Done = max(0, calls.Done+int(fix.GetDone()))
	calls.Failed = max(0, calls.Failed+int(fix.GetFailed()))
	calls.Cancelled = max(0, calls.Cancelled+int(fix.GetCancelled()))
	calls.Running = max(0, calls.Running+int(fix.GetRunning()))
	calls.Reused = int(program.GetReused())
	calls.Done += calls.Reused
	calls.Failed += int(program.GetFailed())
	unsent := max(0, int(program.GetTotal())-sum(calls))
	dropped := min(unsent, int(program.GetDropped()))
	if r.Cancelled {
		dropped = unsent
	}
	calls.Cancelled += dropped
	carried := min(unsent-dropped, r.OpenTasks.Running) // each open task runs one of them
	calls.Running += carried
	calls.Unsent = unsent - dropped - carried
	calls.Waiting += calls.Unsent

	switch {
	case r.OpenCalls != fsm.Unfinished{} || r.OpenSubtasks != fsm.Unfinished{} ||
		unsent > dropped && r.OpenTasks != fsm.Unfinished{}:
		v.Status = wire.RunRunning
	case r.ProgramStatus != 0:
		v.Status = cmp.Or(endsOfPrograms[r.ProgramStatus], wire.RunRunning)
	case r.Cancelled && (calls.Cancelled+v.Subtasks.Cancelled > 0 || sum(calls) == 0): // it may have ended before
		v.Status = wire.RunCancelled
	case calls.Waiting > 0 || program.GetActive() || sum(calls)+sum(&v.Subtasks) == 0:
		if v.Status = wire.RunRunning; now.Sub(time.UnixMilli(r.EndedMs)) > silence {
			v.Status, v.Pending = wire.RunStopped, "its program has ended before it had all results; start it again"
		}
	case calls.Failed > 0:
		v.Status = wire.RunFailure
	case calls.Cancelled > 0:
		v.Status = wire.RunCancelled
	default:
		v.Status = wire.RunSuccess
	}
	endMs := r.EndedMs
	if v.Status == wire.RunRunning {
		endMs = max(endMs, now.UnixMilli())
	} else {
		v.Subtasks.Total = sum(&v.Subtasks)
	}
	v.Seconds = float64(max(0, endMs-r.StartedMs)) / 1000
	if program.GetTotal() > 0 || v.Status != wire.RunRunning {
		calls.Total = sum(calls)
	}
	if ended := calls.Done - calls.Reused + calls.Failed; v.Status == wire.RunRunning && calls.Total > 0 && ended > 0 {
		working := max(0, v.Seconds-float64(program.GetPreparingMs())/1000)
		v.Left = math.Round(working*float64(calls.Running+calls.Waiting)/float64(ended)*10) / 10
	}
	return v
}

// show is view with what is kept of a named run.
func (a *API) show(r *fsm.RunState, now time.Time) wire.Run {
	v := view(r, now)
	v.Fetched, v.DeletedEarly, v.Commit = r.IsFetched(), int(r.DeletedEarly), r.Commit
	v.Waiting = r.ProgramStatus != 0 && r.ProgramStatus != fsm.Status_STARTED && !r.ProgramStatus.Final()
	if r.Starts > 0 && a.Keep > 0 && a.Rules.State.Level() >= fsm.Level5 {
		v.KeptUntil = v.StartedAt.Add(time.Duration(v.Seconds) * time.Second).Add(a.Keep)
	}
	return v
}

// list is GET /runs.
func (a *API) list(c *rest.Call) (any, error) {
	status, limit := strings.ToUpper(c.Query.Get("status")), tasks.DefaultLimit
	statuses := []string{wire.RunRunning, wire.RunWaiting, wire.RunSuccess, wire.RunFailure, wire.RunCancelled, wire.RunStopped}
	if status != "" && !slices.Contains(statuses, status) {
		return nil, problem.BadRequest("status must be one of " + strings.Join(statuses, ", "))
	}
	if text := c.Query.Get("limit"); text != "" {
		if limit, _ = strconv.Atoi(text); limit < 1 || limit > tasks.MaxLimit {
			return nil, problem.Newf(wire.CodeBadRequest, "limit must be a whole number from 1 to %d", tasks.MaxLimit)
		}
	}
	only := c.Query.Get("owner")
	if only != "" && !maySee(c, only) {
		return nil, access.LacksScope(auth.TasksRead)
	}
	found, err := a.all(c, func(owner, name string) bool {
		matches, _ := path.Match(cmp.Or(c.Query.Get("name"), "*"), name) // a wrong pattern matches nothing
		return matches && name != "" && (only == "" || owner == only)
	})
	if err != nil {
		return nil, err
	}
	list, submitted := wire.RunList{Items: []wire.Run{}}, map[string]bool{}
	for _, r := range found {
		if v := a.show(r, c.Server.Now()); status == "" || v.Status == status || v.Waiting && status == wire.RunWaiting {
			list.Items, submitted[r.ProgramTask] = append(list.Items, v), r.ProgramStatus != 0
		}
	}
	rank := func(r *wire.Run) int { return map[bool]int{false: 1}[r.Status == wire.RunRunning] }
	slices.SortFunc(list.Items, func(x, y wire.Run) int {
		return cmp.Or(rank(&x)-rank(&y), y.StartedAt.Compare(x.StartedAt), cmp.Compare(x.Name, y.Name))
	})
	list.Items, list.More = list.Items[:min(limit, len(list.Items))], len(list.Items) > limit
	var programs errgroup.Group
	programs.SetLimit(parallelReads)
	for i := range list.Items {
		if v := &list.Items[i]; submitted[v.Program] {
			programs.Go(func() error { a.addProgram(c.Request.Context(), v); return nil })
		}
	}
	return list, programs.Wait()
}

// all returns the runs that match, and that the caller may see.
func (a *API) all(c *rest.Call, match func(owner, name string) bool) ([]*fsm.RunState, error) {
	if err := a.checkLevel(c); err != nil {
		return nil, err
	}
	seesAll := c.Caller.May(auth.TasksRead)
	return a.Runs.Runs(c.Context(), func(owner, name string) bool {
		return (seesAll || c.Caller.Sub == owner) && match(owner, name)
	}, c.Consistency)
}

// usage is GET /usage.
func (a *API) usage(c *rest.Call) (any, error) {
	found, err := a.all(c, func(_, name string) bool { return name == "" })
	if err != nil {
		return nil, err
	}
	list := wire.UsageList{Users: []wire.UserUsage{}}
	for _, r := range found {
		list.Users = append(list.Users, wire.UserUsage{
			Owner: r.Owner, Since: time.UnixMilli(r.StartedMs).UTC(), Tasks: int(r.Used.Tasks), Usage: tasks.ViewUsage(r.Used),
		})
	}
	slices.SortFunc(list.Users, func(x, y wire.UserUsage) int { return cmp.Compare(x.Owner, y.Owner) })
	return list, nil
}

// get is GET /runs/:name.
func (a *API) get(c *rest.Call) (any, error) {
	r, err := a.find(c, c.Consistency)
	if err != nil {
		return nil, err
	}
	v := a.show(r, c.Server.Now())
	isQuiet := c.Server.Now().Sub(time.UnixMilli(r.EndedMs)) > time.Second
	if r.ProgramStatus != 0 {
		a.addProgram(c.Context(), &v)
	}
	if v.Status == wire.RunRunning && isQuiet && v.Pending == "" {
		v.Pending = a.whyWaiting(c, r)
	}
	return v, nil
}

// addProgram adds what only the task of a run's submitted program has, as far as this node can find that.
func (a *API) addProgram(ctx context.Context, v *wire.Run) {
	ctx, cancel := context.WithTimeout(ctx, programTime)
	defer cancel()
	t, err := a.Tasks.Task(ctx, v.Program, rest.Stale)
	if err != nil {
		return
	}
	args := io.NopCloser(bytes.NewReader(t.Args))
	if t.ArgsBlob != nil {
		if args, err = a.Tasks.Blob(ctx, t.ArgsBlob); err != nil {
			return
		}
	}
	defer args.Close()
	var job shelljob.Job
	_ = json.NewDecoder(args).Decode(&job) // a REST client may have sent anything
	v.Command = fmt.Sprintf("%.1000s", job.Command)
	for _, text := range job.Env {
		if commit, ok := strings.CutPrefix(string(text), wire.CommitVariable+"="); ok {
			v.Commit = fmt.Sprintf("%.100s", commit)
		}
	}
	if !t.Status.Final() { // only the leader knows why it waits, or that its node is silent
		t, _ = a.Tasks.Task(ctx, v.Program, rest.Default)
		v.Pending = t.GetExplanation().GetReason()
	}
}

// whyWaiting says why none of a run's tasks runs. It returns "" if some do, or if it cannot tell.
func (a *API) whyWaiting(c *rest.Call, r *fsm.RunState) string {
	f := filterOf(r)
	f.Limit, f.Statuses = 1, []fsm.Status{fsm.Status_PENDING, fsm.Status_SCHEDULED, fsm.Status_RETRY}
	switch running := r.OpenCalls.Running + r.OpenSubtasks.Running + r.OpenTasks.Running; {
	case running+r.OpenCalls.Waiting+r.OpenSubtasks.Waiting+r.OpenTasks.Waiting == 0 && r.ProgramStatus == 0:
		return "the cluster waits for the program to send calls"
	case running > 0: // the leader explains it if the task's node is silent
		f.Statuses = []fsm.Status{fsm.Status_STARTED}
	}
	page, err := a.Tasks.List(c.Context(), f, rest.Stale)
	if err != nil || len(page.Tasks) == 0 {
		return ""
	}
	t, err := a.Tasks.Task(c.Context(), page.Tasks[0].ID(), rest.Default)
	switch {
	case err != nil:
		return ""
	case t.Explanation != nil:
		return t.Explanation.Reason
	case t.Status == fsm.Status_RETRY:
		return "its tasks have failed, and wait for their next attempts"
	case t.Status == fsm.Status_SCHEDULED:
		return "its tasks wait for their time, or for other tasks"
	}
	return ""
}

func filterOf(r *fsm.RunState) fsm.Filter {
	return fsm.Filter{Run: r.Name, Owner: r.Owner, Owned: true}
}

// timeline is GET /runs/:name/timeline.
func (a *API) timeline(c *rest.Call) (any, error) {
	var window timeline.Window
	for name, to := range map[string]*float64{"from": &window.From, "to": &window.To} {
		var err error
		if *to, err = strconv.ParseFloat(cmp.Or(c.Query.Get(name), "0"), 64); err != nil || !(*to >= 0 && *to < 1e12) {
			return nil, problem.BadRequest(name + " must be a number of seconds, 0 or more")
		}
	}
	width, err := strconv.Atoi(cmp.Or(c.Query.Get("width"), strconv.Itoa(defaultWidth)))
	if window.Width = width; err != nil || width < 0 || width > maxWidth {
		return nil, problem.Newf(wire.CodeBadRequest, "width must be a whole number from 0 to %d", maxWidth)
	}
	r, err := a.find(c, c.Consistency)
	if err != nil {
		return nil, err
	}
	b := timeline.New(r, view(r, c.Server.Now()).Seconds, a.Runs.Nodes())
	next, err := a.Runs.Scan(c.Context(), filterOf(r), rest.Stale, func(t *fsm.Task) bool {
		if !t.Program { // it would be the straggler of each run
			b.Add(t)
		}
		return true
	})
	if err != nil {
		return nil, err
	}
	v := b.Build(window, a.Tasks.NodeName)
	v.More = v.More || next != ""
	return v, nil
}

// resumable is GET /runs/:name/resume.
func (a *API) resumable(c *rest.Call) (any, error) {
	r, err := a.find(c, rest.Linearizable) // a task that this node does not know yet would run twice
	if err != nil {
		return nil, err
	}
	f, page, keys := filterOf(r), wire.ResumableTasks{Items: []wire.ResumableTask{}}, 0
	f.Cursor = c.Query.Get("cursor")
	if f.Cursor == "" && a.Libraries != nil {
		page.Libraries = a.Libraries(c.Context())
	}
	codes := map[[2]string][]byte{} // by type and release
	page.NextCursor, err = a.Runs.Scan(c.Context(), f, rest.Stale, func(t *fsm.Task) bool {
		page.HasSubtasks = page.HasSubtasks || t.Resume == nil && t.Parent != "" && !t.Program
		if t.Resume == nil || t.Status == fsm.Status_REVOKED || t.FilesDeleted || c.Task.GetProgram() && t.RunStart == r.Starts {
			return true
		}
		item := wire.ResumableTask{
			ID: strings.Clone(t.ID()), Type: strings.Clone(t.Type), Release: strings.Clone(t.Release),
			Status: wire.Status(t.Status.String()), Keys: []string{}, FinishedMs: t.FinishedMs,
			AnyRelease: t.Resume.AnyRelease,
		}
		outside, _, _ := strings.Cut(t.Outside(), "\n")
		item.Outside = strings.Clone(outside)
		code, ok := codes[[2]string{item.Type, item.Release}]
		if item.AnyRelease {
			code = a.Rules.ResumeSecrets(item.Type, t.Resume.Secrets)
		} else if !ok {
			code = a.currentCode(item.Type, item.Release)
			codes[[2]string{item.Type, item.Release}] = code
		}
		if code != nil && bytes.Equal(code, t.Resume.Code) {
			for key := range slices.Chunk(t.Resume.Keys, admit.ResumeKeySize) {
				item.Keys = append(item.Keys, base64.RawURLEncoding.EncodeToString(key))
			}
			page.Items, keys = append(page.Items, item), keys+len(item.Keys)+5
		} else {
			page.Outdated++
		}
		return keys < maxResumeKeys
	})
	return page, err
}

// checkOutside is GET /task/:id/outside.
func (a *API) checkOutside(c *rest.Call) (any, error) {
	t, err := tasks.Visible(c, a.Tasks, c.Param("id"))
	if err != nil || a.CheckOutside == nil {
		return wire.OutsideCheck{}, err
	}
	return a.CheckOutside(c.Request.Context(), t, c.Query.Get("record")), nil
}

// currentCode returns the Resume.Code that a task would get now, or nil if its code is gone or replaced. A program
// compares the release of its script itself. For an installed pack, only the current release counts.
func (a *API) currentCode(taskType, release string) []byte {
	spec, current, _ := a.Catalog.Spec(taskType)
	if taskpacks.IsScript(release) {
		spec, _ = a.Catalog.SpecIn(taskType, release)
		current = release
	}
	if spec == nil || release != current { // a task that follows the latest release may have left that of its Resume
		return nil
	}
	return a.Rules.ResumeCode(spec, current)
}
