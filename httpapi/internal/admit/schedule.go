package admit

import (
	"bytes"
	"regexp"
	"slices"
	"time"

	"pytasks/fsm"
	"pytasks/httpapi/internal/jsonbuf"
	"pytasks/httpapi/wire"
	"pytasks/taskpacks"
	"pytasks/taskpacks/cron"
	"pytasks/taskpacks/forms"
	"pytasks/taskpacks/rawjson"
)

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
	s.Task, s.Workflow = rawjson.Replace(s.Task, portableOption), PortableWorkflow(s.Workflow)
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
