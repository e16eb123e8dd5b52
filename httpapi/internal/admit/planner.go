package admit

import (
	"bytes"
	"cmp"
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"regexp"
	"slices"
	"strings"
	"sync"
	"time"

	"pytasks/fsm"
	"pytasks/httpapi/auth"
	"pytasks/httpapi/internal/access"
	"pytasks/httpapi/internal/jsonbuf"
	"pytasks/httpapi/internal/problem"
	"pytasks/httpapi/wire"
	"pytasks/httpapi/workflow"
	"pytasks/taskpacks"
	"pytasks/taskpacks/cron"
	"pytasks/taskpacks/forms"
	"pytasks/taskpacks/rawjson"
)

// PlannerOptions configure a Planner. All are required, except for Anonymous.
type PlannerOptions struct {
	Catalog   Catalog
	User      func(name string) *fsm.User // nil if there is none
	Pack      func(name string) *fsm.Pack // nil if it is not installed
	Anonymous access.Anonymous            // see httpapi.Options
	State     State                       // see httpapi.Options
}

// Planner knows when schedules are due, and which tasks they queue. It implements
// scheduler.Schedules, and the API uses it for its answers. It only reads the data of this node.
type Planner struct {
	PlannerOptions
	rules Rules

	mu    sync.Mutex
	times map[[2]string]*cron.Times // by expression and time zone; guarded by mu
}

// NewPlanner returns a planner.
func NewPlanner(o PlannerOptions) *Planner {
	noCatchUp := func(context.Context) error { return nil } // a Planner only reads the data of this node
	return &Planner{
		PlannerOptions: o,
		rules: Rules{
			Catalog: o.Catalog, State: o.State, MaxArgs: rawjson.MaxGrowth * fsm.MaxScheduleTask,
			CatchUp: noCatchUp, CatchUpEnv: noCatchUp,
		},
		times: map[[2]string]*cron.Times{},
	}
}

// timesOf returns the times of a cron expression. It remembers them, because reading a time zone takes
// longer than all the rest of a tick.
func (p *Planner) timesOf(expression, timezone string) (*cron.Times, error) {
	key := [2]string{expression, timezone}
	p.mu.Lock()
	defer p.mu.Unlock()
	if t := p.times[key]; t != nil {
		return t, nil
	}
	t, err := cron.Parse(expression, timezone)
	if err != nil {
		return nil, err
	}
	if len(p.times) >= fsm.MaxSchedules {
		clear(p.times)
	}
	p.times[key] = t
	return t, nil
}

// Next returns the first time after a given one at which a schedule is due, or the zero time if
// there is none.
func (p *Planner) Next(plan *fsm.SchedulePlan, after time.Time) (time.Time, error) {
	if plan.Cron == "" {
		if at := time.UnixMilli(plan.AtMs); at.After(after) {
			return at, nil
		}
		return time.Time{}, nil
	}
	t, err := p.timesOf(plan.Cron, plan.Timezone)
	if err != nil {
		return time.Time{}, err
	}
	return t.Next(after), nil
}

// Start sets f.Task or f.Workflow to what a schedule starts now. It makes the same checks as if the
// owner of the schedule sent the request at this moment.
func (p *Planner) Start(s *fsm.Schedule, f *fsm.ScheduleFire, now time.Time) error {
	user := p.User(s.Owner)
	caller := &auth.Principal{Sub: s.Owner, Submits: true}
	switch {
	case s.Plan.Pack != "": // the code of a pack may run its own tasks
		caller.Rights = []auth.Rights{{Scopes: []string{auth.Admin}}}
	case user != nil:
		caller.Submits, caller.Rights = p.Anonymous.Principal().Submits, []auth.Rights{access.RightsOf(user)}
	case s.Owner != "":
		return fmt.Errorf("the owner of this schedule, %s, was removed; create it again as another user", s.Owner)
	default:
		caller = p.Anonymous.Principal()
	}
	by := p.rules.For(&access.Sender{Caller: caller, SendsTags: s.Plan.Tagged})
	refused := by.StartPlan(context.Background(), s.Plan, f, now)
	switch {
	case refused == nil:
		return nil
	case refused.Scope != "" && s.Owner != "":
		return fmt.Errorf("%s does not have the scope %s any more, which this schedule needs", s.Owner, refused.Scope)
	case refused.Code == wire.CodeForbidden && f.Task != nil:
		return fmt.Errorf("%s may not run %s any more; to change that, run `pytasks user allow %[1]s %[2]s`",
			s.Owner, f.Task.Type)
	}
	return errors.New(refused.Error())
}

// StartPlan sets f.Task or f.Workflow to what a plan starts now, after the same checks as for a
// request of the submitter. If there is a problem, f.Task has only its type, or not even that.
func (s *Submitter) StartPlan(
	ctx context.Context, plan *fsm.SchedulePlan, f *fsm.ScheduleFire, now time.Time,
) (p *problem.Problem) {
	if taskpacks.HasFiles(plan.Task) || taskpacks.HasFiles(plan.Workflow) {
		return &problem.Problem{Code: wire.CodeInvalid,
			Message: "A schedule cannot send files, because uploads are deleted after an hour. Put them into the pack."}
	}
	if cron.NeedsLevel3(plan.Cron) && !s.rules.hasLevel3() {
		return needsUpgrade("A cron expression with & needs")
	}
	if len(plan.Workflow) > 0 {
		if f.Workflow, p = s.NewWorkflow(ctx, plan.Workflow); p == nil {
			key := fsm.NewKeyRange(now)
			f.Workflow.Key = key[:]
		}
		return p
	}
	r, key := ReadTask(plan.Task), fsm.NewKey(now)
	f.Task = &fsm.NewTask{Key: key[:]}
	if name, ok := rawjson.Text(r.TaskType); ok {
		f.Task.Type = string(name)
	}
	if r.Args == nil {
		r.Args = []byte("{}")
	}
	if names := r.optionsOutside(wire.InSchedule); names != nil {
		return &problem.Problem{Code: wire.CodeInvalid, Message: "The task of a schedule cannot have the option " + names[0] + "."}
	}
	return s.NewTask(ctx, &r, f.Task)
}

// requestsOf returns the task of a stored plan, or the steps of its workflow.
func requestsOf(plan *fsm.SchedulePlan) (requests []Request) {
	if len(plan.Workflow) == 0 {
		return []Request{ReadTask(plan.Task)}
	}
	definition, _ := workflow.Parse(plan.Workflow, fsm.MaxSteps) // it was valid when it was stored
	for _, step := range definition.Steps {
		requests = append(requests, stepRequest(step))
	}
	return requests
}

// CheckCoversPlan is Sender.CheckCovers for all tasks of a stored plan.
func CheckCoversPlan(s *access.Sender, plan *fsm.SchedulePlan) *problem.Problem {
	for _, r := range requestsOf(plan) {
		name, _ := rawjson.Text(r.TaskType)
		if p := s.CheckCovers(string(name)); p != nil {
			return p
		}
	}
	return nil
}

// MayRunCodeOf returns nil unless a plan has tasks whose arguments are code, which the caller may not send.
func (s *Submitter) MayRunCodeOf(plan *fsm.SchedulePlan) *problem.Problem {
	for _, r := range requestsOf(plan) {
		name, _ := rawjson.Text(r.TaskType)
		release, _ := rawjson.Text(r.Options[wire.OptionRelease])
		if s.rules.RunsCode(string(name), string(release)) {
			return s.mayRunCode(string(name), string(release))
		}
	}
	return nil
}

// newPlan returns a plan without a task.
func newPlan(s *taskpacks.Schedule) *fsm.SchedulePlan {
	return &fsm.SchedulePlan{
		Cron: cron.Clean(s.Cron), Timezone: s.Timezone,
		Missed: cmp.Or(s.Missed, fsm.MissedOne), Overlap: cmp.Or(s.Overlap, fsm.OverlapAllow),
	}
}

// normalize rewrites a schedule in the spellings that every release reads, because the leader parses it
// again for each run. It leaves invalid values to the checks of plan.
func (s *ScheduleChange) normalize() {
	times := &taskpacks.Schedule{Cron: s.Cron, Timezone: s.Timezone}
	cron.Normalize(times)
	s.Cron, s.Timezone = times.Cron, times.Timezone
	if zone, err := time.LoadLocation(s.Timezone); err == nil && s.Timezone != "" && forms.StartsWithDate(valueText(s.At)) {
		if at, err := forms.PortableTime(valueText(s.At), zone); err == nil {
			s.At = jsonbuf.Quoted(at)
		}
	}
	s.Task, s.Workflow = rawjson.Replace(s.Task, wire.PortableOption), wire.PortableWorkflow(s.Workflow)
}

// maxPast is how old the time of a schedule with "at" may be, because clocks differ.
const maxPast = time.Minute

// scheduleName matches the names that users can choose. Schedules of packs have the names of their
// task types, with dots.
var scheduleName = regexp.MustCompile(`^[A-Za-z0-9_-]{1,64}$`)

// ScheduleChange is the body of POST /schedules.
type ScheduleChange wire.ScheduleChange

// Plan returns the plan that a change describes, or everything that is wrong with it apart from the
// task.
func (s *ScheduleChange) Plan(now time.Time) (*fsm.SchedulePlan, []taskpacks.Fault) {
	if !jsonbuf.IsSet(s.Task) {
		s.Task = nil
	}
	if !jsonbuf.IsSet(s.Workflow) {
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
	case jsonbuf.IsSet(s.At) && s.Cron != "", !jsonbuf.IsSet(s.At) && s.Cron == "":
		refuse("cron", `use either cron, such as "0 3 * * *", or at, such as "2030-01-02T15:04:05Z"`)
		times.Cron = "@daily" // to check the rest
	case jsonbuf.IsSet(s.At):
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

// maxPackScheduleName is the longest name of a pack's schedule that stays as it is, in bytes.
const maxPackScheduleName = 200

// OfPacks returns the schedules that the code of installed packs contains. Each belongs to the user who
// installed the current release. Spec.Schedule has the name of its task type, and the others are called PACK.NAME.
func (p *Planner) OfPacks() []*fsm.SchedulePut {
	var puts []*fsm.SchedulePut
	taken := map[string]bool{}
	add := func(spec *taskpacks.Spec, name string, times *taskpacks.Schedule, task []byte) {
		_, release, _ := p.Catalog.Spec(spec.Name)
		if _, err := cron.Check(times); err != nil || taskpacks.IsScript(release) {
			return // only nodes with a newer release understand these times
		}
		put := &fsm.SchedulePut{Name: name, Plan: newPlan(times)}
		put.Plan.Task, put.Plan.Pack = task, taskpacks.PackOf(spec.Name)
		if users := p.Pack(put.Plan.Pack).FindRelease(release).GetUsers(); len(users) > 0 {
			put.Owner = users[0]
		}
		puts, taken[name] = append(puts, put), true
	}
	specs := p.Catalog.Specs()
	for _, spec := range specs {
		if spec.Schedule != nil {
			add(spec, spec.Name, spec.Schedule, scheduledTask(spec, &taskpacks.NamedSchedule{}))
		}
	}
	for _, spec := range specs {
		for i := range spec.Schedules {
			s := &spec.Schedules[i]
			add(spec, packScheduleName(spec, s.Name, taken), s.Times(), scheduledTask(spec, s))
		}
	}
	return puts
}

// WarningsFor returns what cannot work in the current release of a pack: defaults with which every call is refused,
// and schedules that cannot start or run twice. Only admission knows the rules of options, so the installation has not
// checked them.
func (p *Planner) WarningsFor(pack string, now time.Time) (warnings []string) {
	hasSchedules := false
	for _, spec := range p.Catalog.Specs() {
		if taskpacks.PackOf(spec.Name) != pack {
			continue
		}
		hasSchedules = hasSchedules || spec.Schedule != nil || len(spec.Schedules) > 0
		if faults := new(Request).readOptions(new(fsm.NewTask), spec); faults != nil {
			warnings = append(warnings, "calls of "+spec.Name+" will be refused: "+faults[0].Message)
		}
		if _, _, exists := p.Catalog.Spec(spec.OnAbort); spec.OnAbort != "" && !exists {
			warnings = append(warnings,
				"calls of "+spec.Name+" will be refused: its on_abort, "+spec.OnAbort+", does not exist")
		}
	}
	if !hasSchedules {
		return warnings
	}
	puts, twins := p.OfPacks(), map[string]string{}
	for _, put := range puts {
		if put.Plan.Pack != pack {
			twins[withoutPack(put)] = put.Plan.Pack
		}
	}
	for _, put := range puts {
		if put.Plan.Pack != pack {
			continue
		}
		if twin := twins[withoutPack(put)]; twin != "" {
			warnings = append(warnings, fmt.Sprintf("the pack %s also has the schedule %s, and both will run; if it is "+
				"the same application, run `pytasks pack rm %[1]s`", twin, strings.TrimPrefix(put.Name, pack+".")))
		}
		err := p.Start(&fsm.Schedule{Plan: put.Plan}, new(fsm.ScheduleFire), now)
		if len(put.Plan.Task) > put.Plan.MaxSize() {
			err = fmt.Errorf("its task has %d bytes, but the limit is %d", len(put.Plan.Task), put.Plan.MaxSize())
		}
		if err != nil {
			warnings = append(warnings, "the schedule "+put.Name+" cannot run: "+err.Error())
		}
	}
	return warnings
}

// withoutPack returns the name and the task of a pack's schedule. They are equal if a project is installed under two names.
func withoutPack(put *fsm.SchedulePut) string {
	prefix := put.Plan.Pack + "."
	return strings.TrimPrefix(put.Name, prefix) + strings.Replace(string(put.Plan.Task), `:"`+prefix, `:"`, 1)
}

// packScheduleName returns the name in the cluster for one of Spec.Schedules. Applications choose any text. If
// that does not fit into a path or is taken, a digest keeps the schedule apart from others.
func packScheduleName(spec *taskpacks.Spec, chosen string, taken map[string]bool) string {
	name := taskpacks.PackOf(spec.Name) + "." + chosen
	if len(name) <= maxPackScheduleName && !strings.Contains(name, "/") && !taken[name] {
		return name
	}
	sum := sha256.Sum256([]byte(spec.Name + " " + chosen))
	name = strings.ToValidUTF8(name[:min(len(name), maxPackScheduleName)], "")
	return fmt.Sprintf("%s-%x", strings.ReplaceAll(name, "/", "-"), sum[:4])
}

// scheduledTask returns the task of a pack's schedule, written like the body of POST /task.
func scheduledTask(spec *taskpacks.Spec, s *taskpacks.NamedSchedule) []byte {
	task := slices.Concat([]byte(`{"type":`), jsonbuf.Quoted(spec.Name), []byte("}"))
	if len(s.Args) > 0 {
		task = withMember(task, "args", s.Args)
	}
	for name, value := range rawjson.Members(s.Options) {
		// The code of a pack may run its own tasks without a check, so it must not name another type here.
		if option := string(name); option != "type" && option != "args" {
			task = append(jsonbuf.String(append(task[:len(task)-1], ','), option), ':')
			task = append(append(task, value...), '}')
		}
	}
	return task
}
