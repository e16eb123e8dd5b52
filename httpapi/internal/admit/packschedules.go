package admit

import (
	"crypto/sha256"
	"fmt"
	"slices"
	"strings"
	"time"

	"pytasks/fsm"
	"pytasks/httpapi/internal/jsonbuf"
	"pytasks/taskpacks"
	"pytasks/taskpacks/cron"
	"pytasks/taskpacks/rawjson"
)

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
		for _, r := range p.Pack(put.Plan.Pack).GetReleases() {
			if r.Release == release && len(r.Users) > 0 {
				put.Owner = r.Users[0]
			}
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
// and schedules that cannot start. Only admission knows the rules of options, so the installation has not checked them.
func (p *Planner) WarningsFor(pack string, now time.Time) (warnings []string) {
	hasSchedules := false
	for _, spec := range p.Catalog.Specs() {
		if taskpacks.PackOf(spec.Name) != pack {
			continue
		}
		hasSchedules = hasSchedules || len(spec.Schedules) > 0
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
	for _, put := range p.OfPacks() {
		if put.Plan.Pack != pack {
			continue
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
