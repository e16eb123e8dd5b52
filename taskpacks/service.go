package taskpacks

import (
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"slices"
)

// Limits of a Spec.
const (
	MaxConcurrency = 10_000   // of Spec.Concurrency
	MaxMeta        = 16 << 10 // of Spec.Meta, in bytes
	MaxSchedules   = 1000     // of the length of Spec.Schedules

	maxPriority = 9
)

// LatestRelease is Spec.Release if each attempt runs the release that is current when it starts.
const LatestRelease = "latest"

// Limit is the default of the option limit: tasks with the same key share it. The API checks the
// values as it checks those of the option.
type Limit struct {
	Key     string `json:"key"`
	Running int    `json:"running,omitempty"` // how many may run at once; 0 means any number
	Rate    string `json:"rate,omitempty"`    // how often one may start, such as "10/m"; "" means at any rate
}

// NamedSchedule is one of several schedules of a task type. Like a Schedule, it exists as long as its
// pack is installed.
type NamedSchedule struct {
	Name     string `json:"name"` // unique in the pack
	Cron     string `json:"cron"`
	Timezone string `json:"timezone,omitempty"`
	Missed   string `json:"missed,omitempty"`
	Overlap  string `json:"overlap,omitempty"`

	// Args is a JSON object with the arguments of each run. nil means none.
	Args json.RawMessage `json:"args,omitempty"`
	// Options is a JSON object with options of each run, in the form of POST /task: priority,
	// expires, where, timeout and tags. nil means none.
	Options json.RawMessage `json:"options,omitempty"`
}

// Times returns the part of the schedule that says when it runs.
func (n *NamedSchedule) Times() *Schedule {
	return &Schedule{Cron: n.Cron, Timezone: n.Timezone, Missed: n.Missed, Overlap: n.Overlap}
}

// CheckTypeName returns an error unless a name that an application chose freely can be a task type. It
// must fit in a URL path and in the patterns of permissions.
func CheckTypeName(name string) error {
	if name == "" || !fitsPattern(name) {
		return fmt.Errorf("the task name %.80q is invalid: use 1 to %d bytes of printable characters "+
			"other than spaces, * and /", name, maxPatternType)
	}
	return nil
}

// hasServiceOptions reports whether the spec sets any of the fields that validateService checks.
func (s *Spec) hasServiceOptions() bool {
	return s.Concurrency > 1 || s.Release != "" || s.OnAbort != "" || s.Limit != nil || s.Priority != nil ||
		len(s.Schedules) > 0 || len(s.Meta) > 0 || s.LostAfter != 0
}

// validateService describes the first invalid field among those that applications use.
func (s *Spec) validateService() error {
	switch {
	case s.Concurrency < 0 || s.Concurrency > MaxConcurrency:
		return fmt.Errorf("concurrency %d: use a number from 1 to %d", s.Concurrency, MaxConcurrency)
	case s.Release != "" && s.Release != LatestRelease:
		return fmt.Errorf("release %.80q: use %q, or leave it out", s.Release, LatestRelease)
	case s.Release != "" && s.Cache != 0:
		return errors.New(`cache needs to know the code when the task is queued: leave out cache or release "latest"`)
	case s.OnAbort != "" && (PackOf(s.OnAbort) != PackOf(s.Name) || CheckTypeName(s.OnAbort) != nil):
		return fmt.Errorf("on_abort %.80q: use a task type of pack %s", s.OnAbort, PackOf(s.Name))
	case s.Priority != nil && (*s.Priority < 0 || *s.Priority > maxPriority):
		return fmt.Errorf("priority %d: use a number from 0 to %d", *s.Priority, maxPriority)
	case s.Limit != nil && (s.Limit.Key == "" || s.Limit.Running < 0):
		return errors.New(`limit: use a key with a count or a rate, such as {"key": "mail", "rate": "10/m"}`)
	case s.LostAfter != 0 && (s.LostAfter < MinLostAfter || s.LostAfter > MaxLostAfter):
		return fmt.Errorf("lost_after %v: use a time from %v to %.0fh", s.LostAfter, MinLostAfter, MaxLostAfter.Hours())
	case len(s.Meta) > MaxMeta:
		return fmt.Errorf("meta has %d bytes, but the limit is %d", len(s.Meta), MaxMeta)
	case len(s.Meta) > 0 && !json.Valid(s.Meta):
		return errors.New("meta is not JSON")
	case len(s.Schedules) > MaxSchedules:
		return fmt.Errorf("it has %d schedules, but the limit is %d", len(s.Schedules), MaxSchedules)
	}
	for i := range s.Schedules {
		n := &s.Schedules[i]
		if n.Name == "" || slices.ContainsFunc(s.Schedules[:i], func(o NamedSchedule) bool { return o.Name == n.Name }) {
			return fmt.Errorf("schedule %.80q: its name is empty or used twice; give each schedule its own name", n.Name)
		}
		if err := cmp.Or(checkObject("args", n.Args), checkObject("options", n.Options)); err != nil {
			return fmt.Errorf("schedule %.80q: %w", n.Name, err)
		}
	}
	return nil
}

// checkObject returns an error unless value is a JSON object or missing.
func checkObject(name string, value json.RawMessage) error {
	var members map[string]json.RawMessage
	if len(value) > 0 && (json.Unmarshal(value, &members) != nil || members == nil) {
		return fmt.Errorf("%s must be a JSON object, not %.40s", name, value)
	}
	return nil
}
