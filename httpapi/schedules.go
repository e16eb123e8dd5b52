package httpapi

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"regexp"
	"slices"
	"time"

	"pytasks/fsm"
	"pytasks/httpapi/auth"
	"pytasks/httpapi/wire"
	"pytasks/taskpacks"
	"pytasks/taskpacks/cron"
)

// Schedules are the schedules of the cluster. Errors carry the codes of package fsm.
type Schedules interface {
	// Schedule returns a schedule from this node's data, nil if there is none.
	Schedule(name string) *fsm.Schedule
	// Schedules returns all schedules, sorted by name.
	Schedules() []*fsm.Schedule
	// Do sends a command about schedules.
	Do(ctx context.Context, c *fsm.Command) (*fsm.Outcome, error)
}

const (
	// shownTicks and shownRuns limit the next times and the last runs in an answer about one schedule.
	shownTicks, shownRuns = 5, 10
	// maxPast is how old the time of a schedule with "at" may be, because clocks differ.
	maxPast = time.Minute
	// maxOwnSchedules is how many schedules a user can have, so that one user cannot use up
	// fsm.MaxSchedules. It does not apply to callers who may change the schedules of all users.
	maxOwnSchedules = 1000
)

// scheduleName matches the names that users can choose. Schedules of packs have the names of their
// task types, with dots.
var scheduleName = regexp.MustCompile(`^[A-Za-z0-9_-]{1,64}$`)

// view returns a schedule with up to maxNext of its next runs, and up to maxLast of the last ones.
func (c *call) view(s *fsm.Schedule, maxNext, maxLast int) wire.Schedule {
	zone, err := time.LoadLocation(s.Plan.Timezone)
	if err != nil { // only nodes with a newer release know this time zone
		zone = time.UTC
	}
	v := wire.Schedule{
		Name: s.Name, Cron: s.Plan.Cron, Timezone: zone.String(), Task: s.Plan.Task, Workflow: s.Plan.Workflow,
		Missed: s.Plan.Missed, Overlap: s.Plan.Overlap, Paused: s.Paused, Pack: s.Plan.Pack, Owner: s.Owner,
		Problem: s.Problem(), NextRuns: []time.Time{}, LastRuns: []wire.ScheduleRun{},
	}
	if s.Plan.AtMs != 0 {
		at := time.UnixMilli(s.Plan.AtMs).UTC()
		v.At = &at
	}
	if s.NextMs != 0 && !s.Paused {
		for next := time.UnixMilli(s.NextMs); err == nil && !next.IsZero() && len(v.NextRuns) < maxNext; {
			v.NextRuns = append(v.NextRuns, next.In(zone))
			next, err = c.api.Planner.Next(s.Plan, next)
		}
	}
	for i := len(s.Runs) - 1; i >= 0 && len(v.LastRuns) < maxLast; i-- {
		v.LastRuns = append(v.LastRuns, c.viewRun(s.Runs[i], zone))
	}
	return v
}

func (c *call) viewRun(r *fsm.ScheduleRun, zone *time.Location) wire.ScheduleRun {
	v := wire.ScheduleRun{At: time.UnixMilli(r.TickMs).In(zone), Reason: r.Reason, Error: r.Error}
	if r.SinceMs != 0 {
		since := time.UnixMilli(r.SinceMs).In(zone)
		v.Since = &since
	}
	if r.Task != nil {
		v.Task = fsm.Key(r.Task).String()
		if t, err := c.api.Tasks.Task(c.r.Context(), v.Task, Stale); err == nil {
			v.Status = wire.Status(t.Status.String())
		}
	}
	if r.Workflow != nil {
		v.Workflow = fsm.Key(r.Workflow).String()
		if w, err := c.api.Workflows.Workflow(v.Workflow); err == nil {
			v.Status = wire.Status(w.Status.String())
		}
	}
	return v
}

// schedules is GET /schedules. It returns the caller's schedules, or all if the caller has the scope
// tasks:read.
func (c *call) schedules() (any, error) {
	list := []wire.Schedule{}
	for _, s := range c.api.Schedules.Schedules() {
		if c.maySeeSchedule(s) {
			list = append(list, c.view(s, 1, 1))
		}
	}
	return wire.ScheduleList{Schedules: list}, nil
}

func (c *call) maySeeSchedule(s *fsm.Schedule) bool {
	return c.caller.Owns(s.Owner) || c.caller.May(auth.TasksRead) || c.caller.May(auth.TasksWrite)
}

// schedule is GET /schedules/:name.
func (c *call) schedule() (any, error) {
	s, err := c.findSchedule()
	if err != nil {
		return nil, err
	}
	return c.view(s, shownTicks, shownRuns), nil
}

// findSchedule returns the schedule in the path if the caller may see it.
func (c *call) findSchedule() (s *fsm.Schedule, err error) {
	name := c.params.ByName("name")
	if s = c.api.Schedules.Schedule(name); s != nil && c.maySeeSchedule(s) {
		return s, nil
	}
	return nil, c.failFind(fsm.ErrNotFound, &problem{
		code: wire.CodeNotFound, message: "There is no schedule " + name + ". GET /schedules lists the schedules.",
	})
}

// scheduleToChange is findSchedule for a caller who wants to change the schedule. It first catches
// up, so that it returns the latest version.
func (c *call) scheduleToChange() (s *fsm.Schedule, err error) {
	if c.task != nil {
		return nil, errTaskToken
	}
	c.catchUp()
	if s, err = c.findSchedule(); err != nil {
		return nil, err
	}
	if c.tokenProblem != nil {
		return nil, c.tokenProblem
	}
	if !c.mayChangeSchedule(s) {
		return nil, forbidden("This is another user's schedule. To change it, you need the `" + auth.TasksWrite + "` scope.")
	}
	return s, nil
}

func (c *call) mayChangeSchedule(s *fsm.Schedule) bool {
	return c.caller.Owns(s.Owner) || c.caller.May(auth.TasksWrite)
}

// errTaskToken refuses a request that a running task has sent. The token of a task ends with the task,
// but a schedule would go on acting for the task's owner.
var errTaskToken = forbidden("The token of a running task cannot change schedules.")

// scheduleChange has a name of its own, because errors about the body mention it.
type scheduleChange wire.ScheduleChange

// plan returns the plan that a change describes, or everything that is wrong with it apart from the
// task.
func (s *scheduleChange) plan(now time.Time) (*fsm.SchedulePlan, []taskpacks.Fault) {
	if !isSet(s.Task) {
		s.Task = nil
	}
	if !isSet(s.Workflow) {
		s.Workflow = nil
	}
	s.normalize()
	var p optionParser
	refuse := func(field, message string) {
		p.faults = append(p.faults, taskpacks.Fault{Param: field, Code: "option", Message: field + ": " + message})
	}
	if !scheduleName.MatchString(s.Name) {
		refuse("name", "use 1 to 64 letters, digits, _ and -, such as nightly-report")
	}
	times := &taskpacks.Schedule{Cron: s.Cron, Timezone: s.Timezone, Missed: s.Missed, Overlap: s.Overlap}
	atMs := int64(0)
	switch {
	case isSet(s.At) && s.Cron != "", !isSet(s.At) && s.Cron == "":
		refuse("cron", `use either cron, such as "0 3 * * *", or at, such as "2030-01-02T15:04:05Z"`)
		times.Cron = "@daily" // to check the rest
	case isSet(s.At):
		if atMs = p.time("at", s.At); atMs > 1 && time.UnixMilli(atMs).Before(now.Add(-maxPast)) {
			refuse("at", "this time is in the past; to run the task now, use POST /task")
		} else if time.UnixMilli(atMs).UTC().Year() >= 9999 {
			// In some time zones, the year 10000 begins earlier, and JSON cannot express it.
			refuse("at", "use a time before the year 9999")
		}
		times.Cron = "@daily"
	}
	if field, err := cron.Check(times); err != nil {
		refuse(field, err.Error())
	}
	if (s.Task == nil) == (s.Workflow == nil) || !bytes.HasPrefix(slices.Concat(s.Task, s.Workflow), []byte("{")) {
		refuse("task", `use an object such as {"type": "shop.main.cleanup", "args": {}}, or workflow instead`)
	}
	plan := newPlan(times)
	if plan.Task, plan.Workflow = s.Task, s.Workflow; atMs != 0 {
		plan.Cron, plan.AtMs = "", atMs
	}
	return plan, p.faults
}

// putSchedule is POST /schedules. It creates or replaces a schedule, which then belongs to the caller.
func (c *call) putSchedule() (any, error) {
	if c.tokenProblem != nil { // otherwise the schedule would belong to nobody
		return nil, c.tokenProblem
	}
	if c.task != nil {
		return nil, errTaskToken
	}
	var change scheduleChange
	if err := c.readStruct(&change); err != nil {
		return nil, err
	}
	if err := c.hasAccount(); err != nil {
		return nil, err
	}
	plan, faults := change.plan(c.api.Now())
	if faults != nil {
		return nil, &problem{code: wire.CodeInvalid, message: faults[0].Message, faults: faults}
	}
	if p := c.startPlan(c.r.Context(), plan, new(fsm.ScheduleFire), c.api.Now()); p != nil {
		return nil, p
	}
	put := &fsm.SchedulePut{Name: change.Name, Plan: plan, Owner: c.caller.Sub}
	c.catchUp()
	if old := c.api.Schedules.Schedule(change.Name); old != nil {
		if !c.mayChangeSchedule(old) {
			return nil, &problem{
				code:    "conflict",
				message: "Another user has a schedule with the name " + change.Name + ". Choose another name.",
			}
		}
		put.Version, put.Paused = old.Version, old.Paused
	} else if !c.caller.May(auth.TasksWrite) && c.ownSchedules() >= maxOwnSchedules {
		return nil, &problem{code: wire.CodeInvalid, message: fmt.Sprintf(
			"You already have %d schedules. Remove those that you do not need. With the scope `%s`, you can have more.",
			maxOwnSchedules, auth.TasksWrite)}
	}
	return c.sendSchedulePut(put)
}

// ownSchedules returns how many schedules the caller has, except for those in packs.
func (c *call) ownSchedules() (n int) {
	for _, s := range c.api.Schedules.Schedules() {
		if s.Owner == c.caller.Sub && s.Plan.Pack == "" {
			n++
		}
	}
	return n
}

// hasAccount checks that the caller can own a schedule: each run checks what its owner may do
// at that time, so the owner must be a user of the cluster, or anonymous.
func (c *call) hasAccount() error {
	ctx, cancel := c.context()
	defer cancel()
	if c.caller.Sub == "" {
		return nil // each run checks what anonymous callers may do
	}
	u, err := c.api.Users.Find(ctx, c.caller.Sub)
	if err == nil && u == nil {
		return forbidden("There is no user " + c.caller.Sub + " in this cluster. A schedule must belong to a user, " +
			"because each run checks the permissions of its owner.")
	}
	return err
}

// sendSchedulePut changes a schedule and answers with it.
func (c *call) sendSchedulePut(put *fsm.SchedulePut) (any, error) {
	if err := c.doSchedule(put.Name, &fsm.Command{Kind: &fsm.Command_SchedulePut{SchedulePut: put}}); err != nil {
		return nil, err
	}
	s := c.api.Schedules.Schedule(put.Name)
	if s == nil { // another request has just removed it
		return nil, c.failSchedule(fsm.ErrNotFound, put.Name)
	}
	return c.view(s, shownTicks, shownRuns), nil
}

// doSchedule sends a command about a schedule.
func (c *call) doSchedule(name string, cmd *fsm.Command) error {
	ctx, cancel := c.context()
	defer cancel()
	_, err := c.api.Schedules.Do(c.withActor(ctx), cmd)
	if err != nil {
		return c.failSchedule(err, name)
	}
	return nil
}

func (c *call) failSchedule(err error, name string) error {
	switch code := codeOf(err); code {
	case wire.CodeNotFound:
		return &problem{code: wire.CodeNotFound, message: "There is no schedule " + name + " any more."}
	case fsm.ErrInvalid.Code(): // everything else was checked before
		return &problem{
			code:    wire.CodeInvalid,
			message: fmt.Sprintf("There are already %d schedules.", fsm.MaxSchedules),
		}
	case "conflict", fsm.ErrStale.Code():
		return &problem{code: "conflict", message: "The schedule " + name + " was changed during this request. Try again."}
	default:
		return ofChange(err, "GET /schedules/"+name+" shows the schedule.")
	}
}

// removeSchedule is DELETE /schedules/:name.
func (c *call) removeSchedule() (any, error) {
	s, err := c.scheduleToChange()
	if err != nil {
		return nil, err
	}
	if s.Plan.Pack != "" {
		return nil, &problem{code: "conflict", message: "This schedule is part of the code of the pack " + s.Plan.Pack +
			". You can pause it, or remove it from the code and install the pack again."}
	}
	remove := &fsm.ScheduleRemove{Name: s.Name, Version: s.Version}
	if err := c.doSchedule(s.Name, &fsm.Command{Kind: &fsm.Command_ScheduleRemove{ScheduleRemove: remove}}); err != nil {
		return nil, err
	}
	return wire.Done{Name: s.Name, Status: "removed"}, nil
}

// pauseSchedule is POST /schedules/:name/pause.
func (c *call) pauseSchedule() (any, error) {
	return c.setPaused(true)
}

// resumeSchedule is POST /schedules/:name/resume.
func (c *call) resumeSchedule() (any, error) {
	return c.setPaused(false)
}

func (c *call) setPaused(paused bool) (any, error) {
	s, err := c.scheduleToChange()
	if err != nil {
		return nil, err
	}
	return c.sendSchedulePut(&fsm.SchedulePut{
		Name: s.Name, Plan: s.Plan, Owner: s.Owner, Paused: paused, Version: s.Version,
	})
}

// runSchedule is POST /schedules/:name/run. The task is the same as at the next time of the schedule.
func (c *call) runSchedule() (any, error) {
	wait, err := parseWait(c.query)
	if err != nil {
		return nil, err
	}
	s, err := c.scheduleToChange()
	if err != nil {
		return nil, err
	}
	fire := &fsm.ScheduleFire{Name: s.Name, Version: s.Version}
	if err := c.api.Planner.Start(s, fire, c.api.Now()); err != nil {
		return nil, &problem{code: wire.CodeInvalid, message: "The schedule cannot run: " + err.Error()}
	}
	// The owner may run these tasks, but perhaps not the caller: another user, or a token with
	// fewer rights.
	for _, n := range fire.NewTasks() {
		var release []byte
		if n.Release != "" {
			release = quoted(n.Release)
		}
		if _, _, p := c.specOf(c.r.Context(), n.Type, release); p != nil {
			return nil, p
		}
	}
	ctx, cancel := c.context()
	defer cancel()
	out, err := c.api.Schedules.Do(c.withActor(ctx), &fsm.Command{Kind: &fsm.Command_ScheduleFire{ScheduleFire: fire}})
	switch {
	case errors.Is(err, fsm.ErrConflict) && len(out.GetIds()) > 0:
		return nil, &problem{
			message: "The schedule allows one task at a time, and this one is unfinished. Wait for it, or cancel it.",
			code:    "conflict", ids: []string{out.Ids[0]},
		}
	case err != nil:
		return nil, c.failSchedule(err, s.Name)
	case fire.Workflow != nil:
		return c.sendStarted(out.Ids[0], out.Status, wait)
	default:
		return c.sendQueued(out, fire.Task.Type, wait)
	}
}
