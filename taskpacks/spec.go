package taskpacks

import (
	"bytes"
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"
	"unicode"
	"unicode/utf8"

	"pytasks/taskpacks/rawjson"
)

// The codes of a Fault.
const (
	CodeMissing = "missing" // a required parameter is missing
	CodeType    = "type"    // a value does not have the declared type
	CodeRange   = "range"   // a number does not fit in the bits of the function's parameter
	CodeUnknown = "unknown" // a parameter is not declared
	CodeArgs    = "args"    // the arguments are not a JSON object
)

// maxUnknown is how many undeclared parameters Check lists. A caller may send a million.
const maxUnknown = 32

// inlineParams is how many parameters Check handles without allocating.
const inlineParams = 12

// Spec is the signature of a task type, and how to run it. Nodes send it to each other as JSON,
// with the timeout in nanoseconds.
type Spec struct {
	Name   string  `json:"name"`   // "<pack>.main.<function>", for example "test.main.add"; see also IsPattern
	Params []Param `json:"params"` // in order of declaration

	// Returns is the type of the results that the author promises. It helps callers, but results are
	// not compared with it. nil means any value.
	Returns *Type `json:"returns,omitempty"`

	Protected   bool          `json:"protected,omitempty"`    // callers need a token that allows this task type
	Timeout     time.Duration `json:"timeout,omitempty"`      // of each attempt; 0 means the node's default
	Expires     time.Duration `json:"expires,omitempty"`      // how long a task may wait for its first attempt; 0 means forever
	Deadline    time.Duration `json:"deadline,omitempty"`     // how long all attempts may take, with the waits; 0 means forever
	Cache       time.Duration `json:"cache,omitempty"`        // how old a result for an equal call may be, or AnyAge; 0 means that each call runs
	Version     string        `json:"version,omitempty"`      // the author's version of the function, which counts as its code for Cache
	MaxAttempts int           `json:"max_attempts,omitempty"` // 0 means the default
	Doc         string        `json:"doc,omitempty"`          // what the function does, for people
	Secrets     []string      `json:"secrets,omitempty"`      // names of the environment variables that it needs
	RetryOn     []string      `json:"retry_on,omitzero"`      // the failures after which it is tried again, see RetryReasons; nil means all

	// RunsCode means that the arguments are code, or can become code, as a pickle or a command line does.
	// Callers need the scope packs:write.
	RunsCode bool `json:"runs_code,omitempty"`

	// AllSecrets means that the task gets every environment variable of its pack, not only those in Secrets.
	AllSecrets bool `json:"all_secrets,omitempty"`

	// Exact means that a Python function returns exact values, instead of converting them to JSON.
	Exact bool `json:"exact,omitempty"`

	// Settings means that the arguments may contain SettingsKey. That is so for Python scripts.
	Settings bool `json:"-"`

	// ReadsNoFiles is the author's promise that no result depends on a file of a node, apart from those in the
	// arguments. A node cannot watch what Go code reads, so the cache uses the results of that only with this promise.
	ReadsNoFiles bool `json:"-"`

	Schedule *Schedule `json:"schedule,omitempty"` // nil if it runs only when called

	Schedules []NamedSchedule `json:"schedules,omitempty"` // more schedules, each with its own arguments

	// Concurrency is how many calls may share one process and one reservation of Resources. Calls of one
	// release share if they have the same Concurrency, Resources and Secrets. 0 and 1 mean that each
	// call has its own.
	Concurrency int `json:"concurrency,omitempty"`

	// KeepWorkers means that its Python workers stay while they are idle, and serve later starts of a script.
	KeepWorkers bool `json:"keep_workers,omitempty"`

	Release  string `json:"release,omitempty"`  // LatestRelease, or "" for the one that was current at submission
	OnAbort  string `json:"on_abort,omitempty"` // a type of the same pack that runs if a task ends without an answer
	Limit    *Limit `json:"limit,omitempty"`    // nil means none
	Priority *int   `json:"priority,omitempty"` // 0 to 9; nil means the default

	// LostAfter is how long an attempt may run while its node has no contact with the cluster. 0 means the default.
	LostAfter time.Duration `json:"lost_after,omitempty"`

	// Meta is any JSON of at most MaxMeta bytes. The cluster only passes it on to the callers of the type.
	Meta json.RawMessage `json:"meta,omitempty"`

	// Code changes whenever code or data changes that may matter to the task. For Python, it is a
	// digest. If the task may see every byte of its pack, and for other kinds of packs, it is the
	// release. For compiled packs, the default is the version of the pack, to which a node adds a
	// digest of its program.
	Code string `json:"code,omitempty"`

	Resources // what a node must have to run it
}

// SettingsKey is the argument with which a script's caller sets its global variables; see Spec.Settings.
const SettingsKey = rawjson.SettingsKey

// AnyAge is Spec.Cache if a result may be of any age.
const AnyAge time.Duration = -1

// RetryReasons returns the reasons of failures that can be in Spec.RetryOn. All other names there are classes of
// exceptions.
func RetryReasons() []string { return []string{"error", "timeout", "memory", "crash", "worker_lost"} }

// Param is one parameter of a function.
type Param struct {
	Name     string          `json:"name"`
	Type     Type            `json:"type"`
	Required bool            `json:"required,omitempty"`
	Default  json.RawMessage `json:"default,omitempty"` // nil means the zero value of the function's Go type

	// Variadic is VariadicArgs, VariadicKwargs or "".
	Variadic string `json:"variadic,omitempty"`
}

// The values of Param.Variadic.
const (
	// VariadicArgs marks Python's *args. Callers send a list under the name of the param.
	VariadicArgs = "args"
	// VariadicKwargs marks Python's **kwargs. The param is a dict of all arguments that are not declared.
	VariadicKwargs = "kwargs"
)

// Kwargs returns the type of the arguments that are not declared, or nil if the function takes none.
func (s *Spec) Kwargs() *Type { return kwargsOf(s.Params) }

func kwargsOf(params []Param) *Type {
	for i := range params {
		if p := &params[i]; p.Variadic == VariadicKwargs {
			return cmp.Or(p.Type.Of, &Type{Kind: KindAny})
		}
	}
	return nil
}

// Fault is one thing that is wrong with the arguments of a call.
type Fault struct {
	Param   string `json:"param,omitempty"` // empty for CodeArgs
	Code    string `json:"code"`            // one of the Code constants
	Message string `json:"message"`         // a sentence for people; clients compare its beginning, so keep that
	Got     string `json:"got,omitempty"`   // the type of the value, and where it is: "<class 'str'> at [2]"
	Want    string `json:"want,omitempty"`  // the declared type
}

// FaultsError lists everything that is wrong with the arguments of a call: first the declared
// parameters in order of declaration, then up to 32 undeclared ones in the order in which the
// caller sent them.
type FaultsError struct{ Faults []Fault }

// Error returns the message of the first fault.
func (e *FaultsError) Error() string { return e.Faults[0].Message }

// Check returns nil if the function accepts args, a JSON object as the caller sent it, and a
// *FaultsError if not. Empty args count as {}. If a key occurs twice, the last value counts. args
// should be valid JSON: if not, Check judges what it can read.
func (s *Spec) Check(args json.RawMessage) error { return s.CheckOpen(args, nil) }

// CheckOpen is Check for args in which some values are still open. It accepts such a value in place of
// any other. isOpen reports whether a JSON value is open.
func (s *Spec) CheckOpen(args json.RawMessage, isOpen func(value []byte) bool) error {
	return s.CheckTagged(rawjson.EscapeMembers(args), isOpen)
}

// CheckTagged is CheckOpen for args that may contain tags; see package rawjson. It checks the value of a tag,
// or only the kind of a stand-in. isOpen may be nil.
func (s *Spec) CheckTagged(args json.RawMessage, isOpen func(value []byte) bool) error {
	if isOpen != nil && isOpen(args) {
		return nil
	}
	var inline [inlineParams][]byte
	values, unknown, ok := match(s.Params, args, inline[:])
	if !ok {
		return notObject()
	}

	var faults []Fault
	for i := range s.Params {
		p := &s.Params[i]
		switch {
		case p.Variadic == VariadicKwargs:
			faults, unknown = append(faults, s.checkKwargs(args, isOpen)...), nil
		case values[i] != nil:
			if m := p.Type.checkOpen(values[i], isOpen); m != nil {
				faults = append(faults, p.fault(m))
			}
		case p.Required:
			faults = append(faults, Fault{
				Param: p.Name, Code: CodeMissing, Want: p.Type.String(),
				Message: "the required param " + p.Name + " was not passed. ",
			})
		}
	}
	for _, name := range unknown {
		if name == SettingsKey && s.Settings {
			continue
		}
		faults = append(faults, Fault{
			Param: name, Code: CodeUnknown,
			Message: "the passed param " + name + " is not required.",
		})
	}
	if faults == nil {
		return nil
	}
	return &FaultsError{Faults: faults}
}

// checkKwargs returns the faults of the arguments that are not declared, at most maxUnknown.
func (s *Spec) checkKwargs(args []byte, isOpen func([]byte) bool) (faults []Fault) {
	typ := s.Kwargs()
	for key, value := range rawjson.Members(args) {
		declares := func(p Param) bool { return p.Name == string(key) && p.Variadic != VariadicKwargs }
		if len(faults) == maxUnknown || slices.ContainsFunc(s.Params, declares) || s.Settings && string(key) == SettingsKey {
			continue
		}
		if name := string(key); name == rawjson.TagKey || name == SettingsKey {
			faults = append(faults, Fault{Param: name, Code: CodeUnknown, Message: "the name " + name + " is reserved."})
		} else if m := typ.checkOpen(value, isOpen); m != nil {
			faults = append(faults, (&Param{Name: string(key), Type: *typ}).fault(m))
		}
	}
	return faults
}

// WithDefaults returns args plus the default of each parameter that is missing there. It keeps the
// values of the caller as they were sent and appends the defaults in order of declaration. If args
// is not a JSON object, it returns a *FaultsError. It does not check the values: Check does.
func (s *Spec) WithDefaults(args json.RawMessage) (json.RawMessage, error) {
	args = bytes.TrimSpace(args)
	if len(args) == 0 {
		args = json.RawMessage("{}")
	}
	values, _, ok := match(s.Params, args, nil)
	if !ok || args[len(args)-1] != '}' {
		return nil, notObject()
	}
	var full []byte // nil while no default is needed
	for i := range s.Params {
		p := &s.Params[i]
		if values[i] != nil || p.Default == nil || p.Variadic == VariadicKwargs {
			continue
		}
		if full == nil {
			full = append(full, bytes.TrimSpace(args[:len(args)-1])...)
		}
		if full[len(full)-1] != '{' {
			full = append(full, ',')
		}
		full = append(full, rawjson.Quote(p.Name)...)
		full = append(append(full, ':'), p.Default...)
	}
	if full == nil {
		return args, nil
	}
	return append(full, '}'), nil
}

func notObject() *FaultsError {
	return &FaultsError{Faults: []Fault{{
		Code: CodeArgs, Message: "the args must be a JSON object.", Want: "<class 'dict'>",
	}}}
}

// match returns the value that args has for each of params, or nil if there is none. It puts them into
// room if that is long enough. match also returns the first names in args that are not declared, and
// false if args is not an object.
func match(params []Param, args []byte, room [][]byte) (values [][]byte, unknown []string, ok bool) {
	if text := bytes.TrimLeft(args, " \t\r\n"); len(args) > 0 && (len(text) == 0 || text[0] != '{') {
		return nil, nil, false
	}
	if values = room; len(params) > len(room) {
		values = make([][]byte, len(params))
	}
	next := 0 // callers mostly keep the order of declaration
	for key, value := range rawjson.Members(args) {
		i := next
		if i >= len(params) || params[i].Name != string(key) {
			i = slices.IndexFunc(params, func(p Param) bool { return p.Name == string(key) })
		}
		if i >= 0 {
			values[i] = value
			next = i + 1
		} else if len(unknown) < maxUnknown && !slices.Contains(unknown, string(key)) {
			unknown = append(unknown, string(key))
		}
	}
	return values, unknown, true
}

func (p *Param) fault(m *mismatch) Fault {
	f := Fault{Param: p.Name, Code: m.code, Got: m.got, Want: p.Type.String()}
	if m.at != "" {
		f.Got += " at " + m.at
	}
	if m.code == CodeRange {
		f.Message = "the passed param " + p.Name + " " + m.why + "."
	} else {
		f.Message = "the passed param " + p.Name + " doesnt match the required type: " + f.Want + "."
	}
	return f
}

// CheckPlain returns a *FaultsError if args have a value that only Python can read, because its plain view is
// a stand-in; see rawjson.Tag. Check the args of all other task types with it.
func CheckPlain(taskType string, args json.RawMessage) error {
	if !rawjson.HasTags(args) {
		return nil
	}
	for key, value := range rawjson.Members(args) {
		if kind, found := rawjson.FindStandIn(value); found {
			return &FaultsError{Faults: []Fault{{
				Param: string(key), Code: CodeType, Got: kind,
				Message: "the passed param " + string(key) + " has a value that JSON cannot represent (" + kind + "), and " +
					taskType + " is not written in Python. Pass plain JSON, or a file.",
			}}}
		}
	}
	return nil
}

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

// maxPatternType limits a task type that a pattern serves, in bytes. Callers choose these types.
const maxPatternType = 255

// IsPattern reports whether the name of the spec ends in ".*". Such a spec serves every task type
// that begins with the text before the star: "job.call.*" serves "job.call.simulate".
func (s *Spec) IsPattern() bool { return strings.HasSuffix(s.Name, ".*") }

// Find returns the entry of byName that serves a task type: the one with that name, or else the
// longest pattern that covers it. A pattern serves only types of at most 255 bytes that consist of
// printable characters other than spaces, * and /.
func Find[T any](byName map[string]T, taskType string) (entry T, ok bool) {
	if strings.HasSuffix(taskType, ".*") {
		return entry, false
	}
	if entry, ok = byName[taskType]; ok || !fitsPattern(taskType) {
		return entry, ok
	}
	for dot := len(taskType) - 2; dot > 0 && !ok; dot-- {
		if taskType[dot] == '.' {
			entry, ok = byName[taskType[:dot+1]+"*"]
		}
	}
	return entry, ok
}

func fitsPattern(taskType string) bool {
	invalid := func(r rune) bool { return r == '*' || r == '/' || r == ' ' || !unicode.IsPrint(r) }
	return len(taskType) <= maxPatternType && utf8.ValidString(taskType) && !strings.ContainsFunc(taskType, invalid)
}

// For returns the spec of one task type that s serves: s itself, or a copy of a pattern with the name
// of that type. It returns nil if s is nil.
func (s *Spec) For(taskType string) *Spec {
	if s == nil || s.Name == taskType {
		return s
	}
	one := *s
	one.Name = taskType
	return &one
}

// NeedsLevel3 reports whether nodes below cluster level 3 would misread the spec. They would not even
// check the permission for RunsCode.
func (s *Spec) NeedsLevel3() bool { return s.RunsCode || s.IsPattern() || s.hasServiceOptions() }

// CallSpec returns the spec with which every release of a Python pack serves calls of its own functions,
// without listing it. A task uses it to spread work over the cluster, because its token cannot send a script.
// The worker checks the arguments.
func CallSpec(pack string) *Spec {
	return &Spec{
		Name: pack + ".call.*", RunsCode: true,
		Params: []Param{{Name: "kwargs", Type: Type{Kind: KindDict}, Variadic: VariadicKwargs}},
	}
}
