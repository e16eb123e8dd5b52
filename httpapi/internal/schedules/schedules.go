package schedules

import (
	"context"
	"errors"
	"slices"
	"time"

	"pytasks/fsm"
	"pytasks/httpapi/auth"
	"pytasks/httpapi/internal/admit"
	"pytasks/httpapi/internal/problem"
	"pytasks/httpapi/internal/rest"
	"pytasks/httpapi/wire"
	"pytasks/taskpacks/rawjson"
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
	// maxOwnSchedules is how many schedules a user can have, so that one user cannot use up
	// fsm.MaxSchedules. It does not apply to callers who may change the schedules of all users.
	maxOwnSchedules = 1000
)

// view returns a schedule with up to maxNext of its next runs, and up to maxLast of the last ones.
func (a *API) view(c *rest.Call, s *fsm.Schedule, maxNext, maxLast int) wire.Schedule {
	zone, err := time.LoadLocation(s.Plan.Timezone)
	if err != nil { // only nodes with a newer release know this time zone
		zone = time.UTC
	}
	v := wire.Schedule{
		Name: s.Name, Cron: s.Plan.Cron, Timezone: zone.String(),
		Task: c.Values(s.Plan.Task, s.Plan.Tagged), Workflow: c.Values(s.Plan.Workflow, s.Plan.Tagged),
		Missed: s.Plan.Missed, Overlap: s.Plan.Overlap, Paused: s.Paused, Pack: s.Plan.Pack, Owner: s.Owner,
		Problem: s.Problem(), NextRuns: []time.Time{}, LastRuns: []wire.ScheduleRun{},
	}
	if s.Plan.AtMs != 0 {
		v.At = new(time.UnixMilli(s.Plan.AtMs).UTC())
	}
	if s.NextMs != 0 && !s.Paused {
		for next := time.UnixMilli(s.NextMs); err == nil && !next.IsZero() && len(v.NextRuns) < maxNext; {
			v.NextRuns = append(v.NextRuns, next.In(zone))
			next, err = a.Planner.Next(s.Plan, next)
		}
	}
	for i := len(s.Runs) - 1; i >= 0 && len(v.LastRuns) < maxLast; i-- {
		v.LastRuns = append(v.LastRuns, a.viewRun(c, s.Runs[i], zone))
	}
	return v
}

func (a *API) viewRun(c *rest.Call, r *fsm.ScheduleRun, zone *time.Location) wire.ScheduleRun {
	v := wire.ScheduleRun{At: time.UnixMilli(r.TickMs).In(zone), Reason: r.Reason, Error: r.Error}
	if r.SinceMs != 0 {
		v.Since = new(time.UnixMilli(r.SinceMs).In(zone))
	}
	if r.Task != nil {
		v.Task = fsm.Key(r.Task).String()
		if t, err := a.Tasks.Task(c.Request.Context(), v.Task, rest.Stale); err == nil {
			v.Status = wire.Status(t.Status.String())
		}
	}
	if r.Workflow != nil {
		v.Workflow = fsm.Key(r.Workflow).String()
		if w, err := a.Workflows.Workflow(v.Workflow); err == nil {
			v.Status = wire.Status(w.Status.String())
		}
	}
	return v
}

// schedules is GET /schedules. It returns the caller's schedules, or all if the caller has the scope
// tasks:read.
func (a *API) schedules(c *rest.Call) (any, error) {
	list := []wire.Schedule{}
	for _, s := range a.Schedules.Schedules() {
		if maySeeSchedule(c, s) {
			list = append(list, a.view(c, s, 1, 1))
		}
	}
	return wire.ScheduleList{Schedules: list}, nil
}

func maySeeSchedule(c *rest.Call, s *fsm.Schedule) bool {
	return c.Caller.Owns(s.Owner) || c.Caller.May(auth.TasksRead) || c.Caller.May(auth.TasksWrite)
}

// schedule is GET /schedules/:name.
func (a *API) schedule(c *rest.Call) (any, error) {
	s, err := a.findSchedule(c)
	if err != nil {
		return nil, err
	}
	return a.view(c, s, shownTicks, shownRuns), nil
}

// findSchedule returns the schedule in the path if the caller may see it.
func (a *API) findSchedule(c *rest.Call) (s *fsm.Schedule, err error) {
	name := c.Param("name")
	if s = a.Schedules.Schedule(name); s != nil && maySeeSchedule(c, s) {
		return s, nil
	}
	return nil, c.FailFind(fsm.ErrNotFound, problem.New(wire.CodeNotFound,
		"There is no schedule "+name+". GET /schedules lists the schedules."))
}

// scheduleToChange is findSchedule for a caller who wants to change the schedule. It first catches
// up, so that it returns the latest version.
func (a *API) scheduleToChange(c *rest.Call) (s *fsm.Schedule, err error) {
	if c.Task != nil {
		return nil, errTaskToken
	}
	c.CatchUp()
	if s, err = a.findSchedule(c); err != nil {
		return nil, err
	}
	if c.TokenProblem != nil {
		return nil, c.TokenProblem
	}
	if p := c.CheckOwner(s.Owner, "schedule", "change"); p != nil {
		return nil, p
	}
	if p := admit.CheckCoversPlan(&c.Sender, s.Plan); p != nil {
		return nil, p
	}
	return s, nil
}

// errTaskToken refuses a request that a running task has sent. The token of a task ends with the task,
// but a schedule would go on acting for the task's owner.
var errTaskToken = problem.Forbidden("The token of a running task cannot change schedules.")

// putSchedule is POST /schedules. It creates or replaces a schedule, which then belongs to the caller.
func (a *API) putSchedule(c *rest.Call) (any, error) {
	if c.TokenProblem != nil { // otherwise the schedule would belong to nobody
		return nil, c.TokenProblem
	}
	if c.Task != nil {
		return nil, errTaskToken
	}
	type scheduleChange admit.ScheduleChange // the name appears in the messages of encoding/json
	var change admit.ScheduleChange
	if c.Exact {
		c.BodyLimit = rawjson.MaxGrowth * rest.MaxAdminBody
	}
	if err := c.ReadStruct((*scheduleChange)(&change)); err != nil {
		return nil, err
	}
	if err := hasAccount(c); err != nil {
		return nil, err
	}
	plan, faults := change.Plan(c.Server.Now())
	if faults != nil {
		return nil, &problem.Problem{Code: wire.CodeInvalid, Message: faults[0].Message, Faults: faults}
	}
	text := slices.Concat(plan.Task, plan.Workflow)
	plan.Tagged = c.Exact && rawjson.HasTags(text)
	if size := len(rawjson.Plain(text)); c.Exact && size > fsm.MaxScheduleTask {
		return nil, problem.Newf(wire.CodeTooLarge,
			"The task or workflow of a schedule has %d bytes, but the limit is %d.", size, fsm.MaxScheduleTask)
	}
	if p := a.RulesOf(c).For(&c.Sender).StartPlan(c.Request.Context(), plan, new(fsm.ScheduleFire), c.Server.Now()); p != nil {
		return nil, p
	}
	put := &fsm.SchedulePut{Name: change.Name, Plan: plan, Owner: c.Caller.Sub}
	c.CatchUp()
	if old := a.Schedules.Schedule(change.Name); old != nil {
		if c.CheckOwner(old.Owner, "schedule", "change") != nil {
			who := "Another user"
			if maySeeSchedule(c, old) && old.Owner != "" {
				who = "The user " + old.Owner
			}
			return nil, problem.New("conflict", who+" has a schedule with the name "+change.Name+". Choose another name.")
		}
		if p := admit.CheckCoversPlan(&c.Sender, old.Plan); p != nil {
			return nil, p
		}
		put.Version, put.Paused = old.Version, old.Paused
	} else if !c.Caller.May(auth.TasksWrite) && a.ownSchedules(c) >= maxOwnSchedules {
		return nil, problem.Newf(wire.CodeInvalid,
			"You already have %d schedules. Remove those that you do not need. With the scope `%s`, you can have more.",
			maxOwnSchedules, auth.TasksWrite)
	}
	return a.sendSchedulePut(c, put)
}

// ownSchedules returns how many schedules the caller has, except for those in packs.
func (a *API) ownSchedules(c *rest.Call) (n int) {
	for _, s := range a.Schedules.Schedules() {
		if s.Owner == c.Caller.Sub && s.Plan.Pack == "" {
			n++
		}
	}
	return n
}

// hasAccount checks that the caller can own a schedule: each run checks what its owner may do
// at that time, so the owner must be a user of the cluster, or anonymous.
func hasAccount(c *rest.Call) error {
	ctx := c.Context()
	if c.Caller.Sub == "" {
		return nil // each run checks what anonymous callers may do
	}
	u, err := c.Server.Users.Find(ctx, c.Caller.Sub)
	if err == nil && u == nil {
		return problem.Forbidden("There is no user " + c.Caller.Sub + " in this cluster. A schedule must belong to a user, " +
			"because each firing checks the permissions of its owner.")
	}
	return err
}

// sendSchedulePut changes a schedule and answers with it.
func (a *API) sendSchedulePut(c *rest.Call, put *fsm.SchedulePut) (any, error) {
	if err := a.doSchedule(c, put.Name, &fsm.Command{Kind: &fsm.Command_SchedulePut{SchedulePut: put}}); err != nil {
		return nil, err
	}
	s := a.Schedules.Schedule(put.Name)
	if s == nil { // another request has just removed it
		return nil, failSchedule(fsm.ErrNotFound, put.Name)
	}
	return a.view(c, s, shownTicks, shownRuns), nil
}

// doSchedule sends a command about a schedule.
func (a *API) doSchedule(c *rest.Call, name string, cmd *fsm.Command) error {
	_, err := a.Schedules.Do(c.WriteContext(), cmd)
	if err != nil {
		return failSchedule(err, name)
	}
	return nil
}

func failSchedule(err error, name string) error {
	switch code := problem.CodeOf(err); code {
	case wire.CodeNotFound:
		return problem.New(wire.CodeNotFound, "There is no schedule "+name+" any more.")
	case fsm.ErrInvalid.Code(): // everything else was checked before
		return problem.Newf(wire.CodeInvalid, "There are already %d schedules.", fsm.MaxSchedules)
	case "conflict", fsm.ErrStale.Code():
		return problem.New("conflict", "The schedule "+name+" was changed during this request. Try again.")
	default:
		return problem.OfChange(err, "GET /schedules/"+name+" shows the schedule.")
	}
}

// removeSchedule is DELETE /schedules/:name.
func (a *API) removeSchedule(c *rest.Call) (any, error) {
	s, err := a.scheduleToChange(c)
	if err != nil {
		return nil, err
	}
	if s.Plan.Pack != "" {
		return nil, problem.New("conflict", "This schedule is part of the code of the pack "+s.Plan.Pack+
			". You can pause it, or remove it from the code and install the pack again.")
	}
	remove := &fsm.ScheduleRemove{Name: s.Name, Version: s.Version}
	if err := a.doSchedule(c, s.Name, &fsm.Command{Kind: &fsm.Command_ScheduleRemove{ScheduleRemove: remove}}); err != nil {
		return nil, err
	}
	return wire.Done{Name: s.Name, Status: "removed"}, nil
}

// pauseSchedule is POST /schedules/:name/pause.
func (a *API) pauseSchedule(c *rest.Call) (any, error) { return a.setPaused(c, true) }

// resumeSchedule is POST /schedules/:name/resume.
func (a *API) resumeSchedule(c *rest.Call) (any, error) { return a.setPaused(c, false) }

func (a *API) setPaused(c *rest.Call, paused bool) (any, error) {
	s, err := a.scheduleToChange(c)
	if err != nil {
		return nil, err
	}
	if !paused && s.Plan.Pack == "" {
		if p := a.Rules.For(&c.Sender).MayRunCodeOf(s.Plan); p != nil {
			return nil, p
		}
	}
	return a.sendSchedulePut(c, &fsm.SchedulePut{
		Name: s.Name, Plan: s.Plan, Owner: s.Owner, Paused: paused, Version: s.Version,
	})
}

// runSchedule is POST /schedules/:name/run. The task is the same as at the next time of the schedule.
func (a *API) runSchedule(c *rest.Call) (any, error) {
	s, err := a.scheduleToChange(c)
	if err != nil {
		return nil, err
	}
	fire := &fsm.ScheduleFire{Name: s.Name, Version: s.Version}
	if err := a.Planner.Start(s, fire, c.Server.Now()); err != nil {
		return nil, problem.New(wire.CodeInvalid, "The schedule cannot run: "+err.Error())
	}
	// The owner may run these tasks, but perhaps not the caller: another user, or a token with
	// fewer rights.
	by := a.Rules.For(&c.Sender)
	for _, n := range fire.NewTasks() {
		if _, _, p := by.SpecOf(c.Request.Context(), n.Type, admit.ReleaseOption(n.Release)); p != nil {
			return nil, p
		}
	}
	out, err := a.Schedules.Do(c.WriteContext(), &fsm.Command{Kind: &fsm.Command_ScheduleFire{ScheduleFire: fire}})
	switch {
	case errors.Is(err, fsm.ErrConflict) && len(out.GetIds()) > 0:
		return nil, &problem.Problem{
			Message: "The schedule allows one task at a time, and this one is unfinished. Wait for it, or cancel it.",
			Code:    "conflict", IDs: []string{out.Ids[0]},
		}
	case err != nil:
		return nil, failSchedule(err, s.Name)
	case fire.Workflow != nil:
		return a.SendStarted(c, out.Ids[0], out.Status)
	default:
		return a.SendQueued(c, out, fire.Task.Type)
	}
}
