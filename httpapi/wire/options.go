package wire

import (
	"cmp"
	"encoding/json"
	"fmt"
	"slices"
	"strings"
	"time"
)

// Option is one row of OptionTable.
type Option struct {
	Name     string // in JSON, manifests and Python
	Singular string // the name of the query parameter and the flag, if they take one item of a list
	Path     string // where it is in a body if it is a part of another option, such as "retry.on"
	Kind     OptionKind
	In       Place

	Example string // a value, as JSON; a test sends it through every place
	Default string // as JSON, for the flag and the form; may be empty
	Rules   string // members of a JSON Schema, in addition to those of the kind
	Doc     string // for OpenAPI, Python and the reference page
	Without string // what applies if nobody sets it, for the reference page

	Shortest, Longest time.Duration // the range of a duration, which Rules cannot state; zero if it has none
	OnlyRuns          bool          // in @task, it decides when and where the function runs, not what it gets

	Usage       string // of the flag
	Label, Hint string // of the field in the dashboard
}

// Place is a set of places where users can set an option.
type Place uint

// The places.
const (
	InBody      Place = 1 << iota // POST /task, and each task of a batch
	InQuery                       // POST /run/{type}
	InStep                        // the steps of workflows
	InSchedule                    // the task of a schedule
	InRetry                       // the retry of a task keeps the option
	InGo                          // Submission
	InFlag                        // pytasks call; with InSchedule, also pytasks schedule set
	InPython                      // f.options(...)
	InForm                        // the dashboard
	InManifest                    // package.json, as the default of a task type
	InDecorator                   // @task(...), as the default of a task type

	anyCall = InBody | InQuery | InGo | InFlag | InPython | InForm
	anyPlan = InStep | InSchedule
	anyType = InManifest | InDecorator
)

// OptionKind says how the values of an option are written. Each place converts values by their kind.
type OptionKind string

// The kinds of options.
const (
	KindInt      OptionKind = "int"
	KindText     OptionKind = "text"
	KindBool     OptionKind = "bool"
	KindDuration OptionKind = "duration"
	KindTime     OptionKind = "time"
	KindMoment   OptionKind = "moment" // a duration or a time
	KindAge      OptionKind = "age"    // a duration or a boolean
	KindCPU      OptionKind = "cpu"
	KindGPU      OptionKind = "gpu"
	KindSize     OptionKind = "size"
	KindList     OptionKind = "list"
	KindFailures OptionKind = "failures" // a list in which nothing is not the same as no list
	KindLabels   OptionKind = "labels"
	KindLimit    OptionKind = "limit"
	KindObject   OptionKind = "object"
	KindSchedule OptionKind = "schedule"
	KindVersion  OptionKind = "version"
)

const numberOrText = `"anyOf":[{"type":"number"},{"type":"string"}]`

// kinds has the members of each kind's JSON Schema, and says how people write its values in JSON and,
// if that differs, in a query or a flag.
var kinds = map[OptionKind]struct{ schema, format, textFormat string }{
	KindInt:  {schema: `"type":"integer"`},
	KindText: {schema: `"type":"string"`},
	KindBool: {schema: `"type":"boolean"`},
	KindDuration: {
		schema: numberOrText, format: "Seconds (`1.5`), or with a unit (`90s`, `1h30m`, `7d`, `PT90M`, `01:30:00`).",
	},
	KindTime: {schema: numberOrText, format: "ISO 8601 with an offset, or seconds since 1970."},
	KindMoment: {
		schema: numberOrText,
		format: "Seconds from now (`90`), a time with a unit (`1h30m`), or a point in time in RFC 3339 format.",
	},
	KindAge: {schema: `"anyOf":[{"type":"boolean"},{"type":"number"},{"type":"string"}]`},
	KindCPU: {
		schema: `"anyOf":[{"type":"number","minimum":0.001},{"type":"string"}]`,
		format: "A number (`2`, `0.5`), or thousandths (`500m`).",
	},
	KindGPU: {schema: `"type":"number"`},
	KindSize: {
		schema: `"anyOf":[{"type":"integer","minimum":0},{"type":"string"}]`,
		format: "Bytes, or with a unit (`4GB`, `512MiB`).",
	},
	KindList:     {schema: `"type":"array"`},
	KindFailures: {schema: `"type":"array","items":{"type":"string"}`},
	KindLabels: {
		schema: `"type":"object","additionalProperties":{"type":"string"}`, textFormat: "Write each as `KEY=VALUE`.",
	},
	KindLimit: {
		schema: `"type":"object"`,
		textFormat: "`KEY=3` runs three of them at once, `KEY=10/m` starts ten in a minute, " +
			"and `KEY=3,10/m` does both.",
	},
	KindObject: {schema: `"type":"object"`},
	KindSchedule: {
		schema: `"type":["string","object"]`,
		format: "`0 3 * * *`, `@daily` or `@every 10m` in UTC, or an object with cron, timezone, missed and overlap.",
	},
	KindVersion: {schema: `"type":["integer","string"]`, format: "A number or a text."},
}

// firstListed has the order in which error messages, forms and generated clients list the options of a place,
// where it is not that of OptionTable. Other options come after these, so new ones need no entry.
var firstListed = map[Place]string{
	InBody:  "priority delay eta timeout retry id tags where release cpu memory gpu limit",
	InQuery: "priority delay eta timeout expires deadline id tags where cpu memory gpu limit release retry_on max_attempts",
	InForm:  "priority delay expires deadline timeout max_attempts retry_on cache limit tags where cpu memory gpu",
	InDecorator: "timeout max_attempts protected name secrets cpu memory gpu where retry_on expires deadline " +
		"schedule cache version exact",
}

// OptionsIn returns the options that exist in a place.
func OptionsIn(place Place) []*Option {
	var list []*Option
	for _, name := range strings.Fields(firstListed[place]) {
		list = append(list, &OptionTable[slices.IndexFunc(OptionTable, func(o Option) bool { return o.Name == name })])
	}
	for i := range OptionTable {
		if o := &OptionTable[i]; o.In&place != 0 && !slices.Contains(list, o) {
			list = append(list, o)
		}
	}
	return list
}

// FieldIndex returns the position in OptionTable of the option with this name in a body, or -1.
func FieldIndex(name string) int {
	for i := range OptionTable {
		if o := &OptionTable[i]; o.Name == name && o.IsField() {
			return i
		}
	}
	return -1
}

// IsField reports whether the option is a field of a body, under its own name.
func (o *Option) IsField() bool { return o.In&InBody != 0 && o.Path == "" }

// Param returns the name of the query parameter.
func (o *Option) Param() string { return cmp.Or(o.Singular, o.Name) }

// Flag returns the name of the flag, without the dashes in front.
func (o *Option) Flag() string { return strings.ReplaceAll(o.Param(), "_", "-") }

// Repeats reports whether the query parameter and the flag can occur several times.
func (o *Option) Repeats() bool {
	return o.Kind == KindList || o.Kind == KindFailures || o.Kind == KindLabels
}

// Description returns Doc, and how to write a value in JSON.
func (o *Option) Description() string { return strings.TrimSpace(o.Doc + " " + kinds[o.Kind].format) }

// TextDescription returns Doc, and how to write a value in a query or a flag.
func (o *Option) TextDescription() string {
	return strings.TrimSpace(o.Description() + " " + kinds[o.Kind].textFormat)
}

// Schema returns the JSON Schema of the option in a body.
func (o *Option) Schema() string {
	description := o.Description()
	if o.In&anyType != 0 && o.IsField() {
		description += " The task type can have its own default."
	}
	if o.Default != o.FixedDefault() {
		description += " Otherwise, it is " + o.Default + "."
	}
	return schemaOf(kinds[o.Kind].schema, o.Rules, o.FixedDefault(), fmt.Sprintf(`"description":%q`, description))
}

// QuerySchema returns the JSON Schema of the query parameter, or of one of them if it repeats.
func (o *Option) QuerySchema() string {
	switch {
	case o.Kind == KindCPU:
		return `{"type":"number","minimum":0.001}`
	case o.Kind == KindGPU:
		return `{"type":"number","minimum":0}`
	case o.Kind != KindInt && o.Kind != KindText:
		return `{"type":"string"}`
	}
	return schemaOf(kinds[o.Kind].schema, o.Rules, o.FixedDefault(), "")
}

// FixedDefault returns Default, or "" if a task type can have its own. A client that sent the default would
// replace that one.
func (o *Option) FixedDefault() string {
	if o.In&anyType != 0 {
		return ""
	}
	return o.Default
}

func schemaOf(kind, rules, defaultValue, description string) string {
	if defaultValue != "" {
		defaultValue = `"default":` + defaultValue
	}
	members := slices.DeleteFunc([]string{kind, rules, defaultValue, description}, func(s string) bool { return s == "" })
	return "{" + strings.Join(members, ",") + "}"
}

// OptionSchemas returns a JSON object with the schema of each field that is an option in a place.
func OptionSchemas(place Place) string {
	var members []string
	for _, o := range OptionsIn(place) {
		if o.IsField() {
			members = append(members, fmt.Sprintf("%q:%s", o.Name, o.Schema()))
		}
	}
	return "{" + strings.Join(members, ",") + "}"
}

//go:generate go run ../internal/optiongen ../..

// Limits of the options of a task.
const (
	MaxTags     = 16
	MaxTagLen   = 64  // characters
	MaxIDLen    = 128 // characters
	MaxAttempts = 100
	MaxFactor   = 1000
	MaxRetryOn  = 32
	MaxLimitKey = 128 // characters
	MaxRunning  = 1_000_000
	MaxAfter    = 100_000 // ids, together with inputs
	MaxReaders  = 1_000_000

	// MaxDuration limits the options that are durations to ten years.
	MaxDuration = 87_600 * time.Hour

	// DefaultAttempts is max_attempts of a retry option without it.
	DefaultAttempts = 3
)

// Values of options that name no release or task type.
const (
	ReleaseLatest  = "latest"  // each attempt runs the release that is current when it starts
	ReleaseCurrent = "current" // all attempts run the release that is current now
	NoOnAbort      = "none"    // switches off the on_abort of the task type
)

// The positions of the options in OptionTable. They are not stored or sent.
const (
	OptionPriority = iota
	OptionDelay
	OptionETA
	OptionTimeout
	OptionExpires
	OptionDeadline
	OptionCache
	OptionMaxAttempts
	OptionRetryOn
	OptionRetry
	OptionID
	OptionTags
	OptionWhere
	OptionCPU
	OptionMemory
	OptionGPU
	OptionLimit
	OptionRelease
	OptionAfter
	OptionOnAbort
	OptionTraceparent
	OptionLostAfter
	OptionProtected
	OptionName
	OptionSecrets
	OptionSchedule
	OptionVersion
	OptionExact
	OptionConcurrency
	OptionRun
	OptionCalls
	OptionResumeKeys
	OptionInputs
	OptionReaders
	OptionFolder
	OptionProgram
	OptionOpen
	OptionKeepWorkers
)

// OptionTable declares every option of a task. Nodes and the command line read it when they run. The
// other places are generated from it, so run `make generate` after a change. Do not change it at run time.
var OptionTable = []Option{
	OptionPriority: {
		Name: "priority", Kind: KindInt, In: anyCall | anyPlan | InRetry | InDecorator, Example: `7`, Default: `5`,
		Rules: `"minimum":0,"maximum":9`,
		Doc: "0 to 9. Tasks with a higher priority start first. Within a priority, users take turns, and the tasks " +
			"of each start in order. Every 16th task to start is the oldest one, so that none waits forever. " +
			"If another task submits this one, the default is one more than the priority of that task.",
		Without: "5",
		Usage:   "0 to 9; higher priorities run first",
		Label:   "Priority", Hint: "0 to 9. Higher ones start first; the default is 5",
	},
	OptionDelay: {
		Name: "delay", Kind: KindDuration, In: anyCall, Example: `"2h"`,
		Doc:     "Start the task after this time.",
		Without: "at once",
		Usage:   "wait at least this long before the task starts",
		Label:   "Start after", Hint: "such as 90s or 2h",
	},
	OptionETA: {
		Name: "eta", Kind: KindTime, In: anyCall, Example: `"2099-01-31T12:00:00Z"`,
		Doc:     "Start the task at this time. It cannot be used together with `delay`.",
		Without: "at once",
		Usage:   "do not start before this time, such as 2030-01-31T12:00:00Z",
		Label:   "Start at", Hint: "such as 2030-01-31T12:00:00Z",
	},
	OptionTimeout: {
		Name: "timeout", Kind: KindDuration, In: anyCall | anyPlan | InRetry | anyType, Example: `"90s"`,
		Shortest: time.Millisecond, Longest: MaxDuration, OnlyRuns: true,
		Doc:     "Time limit of an attempt.",
		Without: "the node's `--task-timeout`",
		Usage:   "stop an attempt that runs longer than this",
		Label:   "Time limit of an attempt", Hint: "such as 30s or 5m",
	},
	OptionExpires: {
		Name: "expires", Kind: KindMoment, In: anyCall | anyPlan | InRetry | anyType, Example: `"10m"`, OnlyRuns: true,
		Doc:     "Revoke the task, with the reason `expired`, if its first attempt has not started by then.",
		Without: "never",
		Usage:   "revoke the task if it has not started by then: 10m, or a time",
		Label:   "Give up unless it starts within", Hint: "such as 10m, or a time",
	},
	OptionDeadline: {
		Name: "deadline", Kind: KindMoment, In: anyCall | anyPlan | InRetry | anyType, Example: `"1d"`, OnlyRuns: true,
		Doc: "Time limit for the whole task, including all attempts and waiting times. " +
			"After that, the task fails with the reason `deadline`.",
		Without: "no limit",
		Usage:   "time limit for the whole task, with all attempts and waits: 1h, or a time",
		Label:   "Give up unless it ends within", Hint: "such as 2h, or a time",
	},
	OptionCache: {
		Name: "cache", Kind: KindAge, In: anyCall | anyPlan | anyType, Example: `"7d"`, OnlyRuns: true,
		Doc: "With `true`, the task gets the result of an equal call, if there is one, and does not run. " +
			"A time, such as `7d`, is how old that result may be. With `false`, the task always runs.",
		Without: "each call runs",
		Usage:   "use the result of an equal call if it is at most this old: 7d, or true for any age",
		Label:   "Use an earlier result", Hint: "true, false, or how old it may be, such as 7d",
	},
	OptionMaxAttempts: {
		Name: "max_attempts", Path: "retry.max_attempts", Kind: KindInt, In: anyCall | anyPlan | InRetry | anyType,
		Example: `4`, Rules: fmt.Sprintf(`"minimum":1,"maximum":%d`, MaxAttempts), OnlyRuns: true,
		Doc:     "How often to try the task if it fails, including the first attempt.",
		Without: "1; 3 with `retry` or `retry_on`, and for command and WASM packs",
		Usage:   "how many times to try the task",
		Label:   "Attempts", Hint: "how often to try it if it fails",
	},
	OptionRetryOn: {
		Name: "retry_on", Path: "retry.on", Kind: KindFailures, In: anyCall | anyPlan | InRetry | anyType,
		Example: `["timeout","crash"]`, Rules: fmt.Sprintf(`"maxItems":%d`, MaxRetryOn), OnlyRuns: true,
		Doc:     retryOnDoc,
		Without: "all failures",
		Usage:   "try again only after these failures, such as ConnectionError,timeout",
		Label:   "Try again only after", Hint: "such as ConnectionError, timeout; or: nothing",
	},
	OptionRetry: {
		Name: "retry", Kind: KindObject, In: InBody | InPython | anyPlan | InRetry,
		Example: `{"initial":2,"factor":3,"max":60,"jitter":0.5}`, Rules: retryRules,
		Doc: "Retry failed attempts, on another node if one can run the task. The wait starts at `initial`, " +
			"grows by `factor` after each attempt up to `max`, and varies randomly by ±`jitter`.",
		Without: "`initial` 1 s, `factor` 2, `max` 5 min, `jitter` 0.2",
	},
	OptionID: {
		Name: "id", Kind: KindText, In: anyCall, Example: `"order-42"`,
		Rules:   idRule,
		Doc:     "An id of your choice instead of a new UUID. All users share the ids.",
		Without: "a new UUIDv7",
		Usage:   "id for the task (default: a random one)",
		Label:   "Id", Hint: "the default is a random one",
	},
	OptionTags: {
		Name: "tags", Singular: "tag", Kind: KindList, In: anyCall | anyPlan | InRetry, Example: `["night","eu"]`,
		Rules:   fmt.Sprintf(`"items":{"type":"string","minLength":1,"maxLength":%d},"maxItems":%d`, MaxTagLen, MaxTags),
		Doc:     "Tags to find the task by.",
		Without: "none",
		Usage:   "add a tag; can be repeated",
		Label:   "Tags", Hint: "to find the task by, with commas between them",
	},
	OptionWhere: {
		Name: "where", Kind: KindLabels, In: anyCall | anyPlan | InRetry | anyType, Example: `{"zone":"eu"}`,
		Rules: `"maxProperties":8`, OnlyRuns: true,
		Doc:     "Run the task only on a node with these labels. It waits until there is one.",
		Without: "any node",
		Usage:   "run only on nodes with these labels: KEY=VALUE[,...]",
		Label:   "Only on nodes with the labels", Hint: "such as zone=eu",
	},
	OptionCPU: {
		Name: "cpu", Kind: KindCPU, In: anyCall | anyPlan | InRetry | anyType, Example: `0.5`, Default: `1`,
		OnlyRuns: true,
		Doc:      "How many CPUs the task needs.",
		Without:  "1",
		Usage:    "how many CPUs the task needs, such as 2 or 0.5",
		Label:    "CPUs", Hint: "such as 2 or 0.5",
	},
	OptionMemory: {
		Name: "memory", Kind: KindSize, In: anyCall | anyPlan | InRetry | anyType, Example: `"256MiB"`, OnlyRuns: true,
		Doc:     "How much memory the task needs.",
		Without: "no limit",
		Usage:   "how much memory the task needs, such as 4GB",
		Label:   "Memory", Hint: "such as 4GB",
	},
	OptionGPU: {
		Name: "gpu", Kind: KindGPU, In: anyCall | anyPlan | InRetry | anyType, Example: `1`, Default: `0`,
		Rules: `"minimum":0,"maximum":1000`, OnlyRuns: true,
		Doc:     "How many GPUs the task needs: a whole number, or a share of one, such as 0.25.",
		Without: "0",
		Usage:   "how many GPUs the task needs, such as 1, or 0.25 to share one",
		Label:   "GPUs", Hint: "such as 1 or 0.25",
	},
	OptionLimit: {
		Name: "limit", Kind: KindLimit, In: anyCall | anyPlan | InRetry | InDecorator,
		Example: `{"key":"db","running":30,"rate":"1000/s"}`, Rules: limitRules,
		Doc: "Limit the task together with all others that have the same key. " +
			"The task waits until the limit allows it to start. `running` is how many run at once, and `rate` " +
			"how many start in a period of at most a day. Tasks with different keys take turns.",
		Without: "none",
		Usage:   "limit tasks with the same key: KEY=3 runs three at once, KEY=10/m starts ten a minute",
		Label:   "Shared limit", Hint: "such as db=3 or api=10/m",
	},
	OptionRelease: {
		Name: "release", Kind: KindText, In: anyCall&^InForm | anyPlan | InDecorator, Example: `"latest"`,
		Doc: "The release of its pack that the task runs on. With `latest`, each attempt runs the release that is " +
			"current when it starts. A call can also name a release, such as `1.0+5e40b02c08e6`, or `current` for the " +
			"one that is current now.",
		Without: "`current`",
		Usage:   "run on this release of the pack; latest: on the one that is current when an attempt starts",
	},
	OptionAfter: {
		Name: "after", Kind: KindList, In: anyCall &^ InForm, Example: `["order-41","order-40"]`,
		Rules: fmt.Sprintf(`"items":{"type":"string",%s},"maxItems":%d`, idRule, MaxAfter),
		Doc: "Start the task when all your tasks with these ids have finished, in any way. " +
			"They need not exist yet; `expires` ends the wait.",
		Without: "at once",
		Usage:   "wait until your task with this id has finished; can be repeated",
	},
	OptionOnAbort: {
		Name: "on_abort", Kind: KindText, In: anyCall | InSchedule | InRetry | InDecorator, Example: `"shop.main.clean_up"`,
		Doc: "A task type of the same pack. If the task ends without its code having reported the outcome, as after a " +
			"timeout, a crash or a cancellation, a task of this type gets the same arguments. " +
			"In a call, `none` switches the default off.",
		Without: "none",
		Usage:   "run this task type with the same arguments if the task times out, crashes or is revoked",
		Label:   "If it is aborted, run", Hint: "a task type of the same pack",
	},
	OptionTraceparent: {
		Name: "traceparent", Kind: KindText, In: anyCall&^InForm | InRetry,
		Example: `"00-5b8aa5a2d2c872e8321cf37308d69df2-051581bf3cb55c13-01"`,
		Doc:     "The trace that the task and the tasks that it submits belong to, in the format of W3C Trace Context.",
		Without: "the header `traceparent`, or else the trace of the task that submits it",
		Usage:   "the W3C trace context of the task",
	},
	OptionLostAfter: {
		Name: "lost_after", Kind: KindDuration, In: anyCall | anyPlan | InRetry | anyType, Example: `"5m"`,
		Shortest: 15 * time.Second, Longest: 24 * time.Hour, OnlyRuns: true,
		Doc: "How long an attempt runs on while its node has no contact with the cluster, from 15 seconds to 24 hours. " +
			"Then it is stopped, and given to another node. If a machine loses power, its tasks wait that long.",
		Without: "15 s, growing with the time that the attempt has run, up to 10 min",
		Usage:   "how long an attempt runs on without contact with the cluster before it moves: 15s to 24h",
		Label:   "Run on without contact for", Hint: "15s to 24h; then it moves to another node",
	},

	// Only the author of a task can set the others.
	OptionProtected: {
		Name: "protected", Kind: KindBool, In: anyType, Example: `true`, OnlyRuns: true,
		Doc:     "Callers need a token that allows this task.",
		Without: "no such token is needed",
	},
	OptionName: {
		Name: "name", Kind: KindText, In: InDecorator, Example: `"resize"`,
		Doc:     "The name of the task, instead of that of the function.",
		Without: "the function's name",
	},
	OptionSecrets: {
		Name: "secrets", Kind: KindList, In: anyType, Example: `["API_KEY"]`,
		Doc:     "The environment variables that the task needs. Set them with `pytasks var set`.",
		Without: "none",
	},
	OptionSchedule: {
		Name: "schedule", Kind: KindSchedule, In: anyType, Example: `{"cron":"0 3 * * *","timezone":"Europe/Berlin"}`,
		OnlyRuns: true,
		Doc:      "When the task runs by itself, while its pack is installed. All its parameters need defaults.",
		Without:  "only when called",
	},
	OptionVersion: {
		Name: "version", Kind: KindVersion, In: anyType, Example: `"2"`, OnlyRuns: true,
		Doc: "With a version, the cache ignores changes of the code and of the nodes' files: results stay valid " +
			"until you change the version.",
		Without: "each change of the code counts",
	},
	OptionExact: {
		Name: "exact", Kind: KindBool, In: InDecorator, Example: `true`,
		Doc: "With `true`, Python callers get the result with its types, and all arguments keep theirs. " +
			"With `false`, results and arguments without a declared type are converted to JSON.",
		Without: "`exact` under `[tool.pytasks]`, or else `false`",
	},
	OptionConcurrency: {
		Name: "concurrency", Kind: KindInt, In: InDecorator, Example: `200`, Rules: `"minimum":1,"maximum":10000`,
		Doc: "Up to this many calls, at most 10,000, share one process and one reservation of CPUs, memory and GPUs. " +
			"They run in threads, or on one event loop if the function is async.",
		Without: "1",
	},

	// These are for calls again. They come last, because released programs may use the positions of the others.
	OptionRun: {
		Name: "run", Kind: KindText, In: anyCall | InRetry, Example: `"nightly"`,
		Rules: fmt.Sprintf(`"minLength":1,"maxLength":%d`, MaxRunName),
		Doc: "The name of your run that the task belongs to; any text without `/`. The first task creates the run. " +
			"If a task of a run submits another, that one joins the same run.",
		Without: "none; a map, an Executor and `pytasks exec` choose a name",
		Usage:   "add the task to your run with this name",
		Label:   "Run", Hint: "a name for tasks that belong together",
	},
	OptionCalls: {
		Name: "calls", Kind: KindInt, In: InBody | InGo | InRetry, Example: `2`,
		Rules:   fmt.Sprintf(`"minimum":0,"maximum":%d`, MaxCalls),
		Doc:     "With `run`: how many calls the task contains. With 0, it counts as a subtask.",
		Without: "1; 0 if a task of the run submits it",
	},
	OptionResumeKeys: {
		Name: "resume_keys", Kind: KindList, In: InBody | InGo | InRetry, Example: `["AAAAAAAAAAAAAAAAAAAAAA"]`,
		Rules: fmt.Sprintf(`"items":{"type":"string","pattern":"^[A-Za-z0-9_-]{%d}$"},"maxItems":%d`,
			ResumeKeyLen, MaxResumeKeys),
		Doc:     "With `run`: 16 bytes in base64url for each call, which `GET /runs/{name}/resume` returns with the task.",
		Without: "none",
	},
	OptionInputs: {
		Name: "inputs", Kind: KindList, In: InBody | InGo | InRetry, Example: `["order-39"]`,
		Rules: fmt.Sprintf(`"items":{"anyOf":[{"type":"string",%s},{"type":"integer","minimum":0}]},"maxItems":%d`,
			idRule, MaxAfter),
		Doc: "Your tasks whose results this one takes: ids, or positions of earlier tasks in the same batch. " +
			"In the args, `{\"$from\": 0}` stands for the result of the first. The task starts when all have " +
			"succeeded, and ends with the reason `input_failed` as soon as one has not.",
		Without: "none",
	},
	OptionReaders: {
		Name: "readers", Kind: KindInt, In: InBody | InGo | InPython, Example: `2`,
		Rules: fmt.Sprintf(`"minimum":1,"maximum":%d`, MaxReaders),
		Doc: "The result is an intermediate value for this many tasks, and you cannot ask for it. If it is large, it " +
			"stays on its node until they have finished, and is computed again if that node is lost.",
		Without: "the result is stored on a majority of the nodes",
	},
	OptionFolder: {
		Name: "folder", Kind: KindText, In: InBody | InGo | InRetry, Example: `"` + strings.Repeat("5e40", 16) + `"`,
		Rules: `"pattern":"^[0-9a-f]{64}$"`,
		Doc: "A version of your folder, from `PUT /folders/{version}`. The task starts in it, and its field `changes` " +
			"has what it has written. In Python and for `pytasks exec`, the option is the path of the folder.",
		Without: "an empty folder",
	},
	OptionProgram: {
		Name: "program", Kind: KindBool, In: InBody | InGo | InRetry, Example: `true`,
		Doc: "With `run`: the task is the run's program, as `pytasks submit` sends it. It starts the run, and its token " +
			"can send scripts.",
		Without: "an ordinary task",
	},
	OptionOpen: {
		Name: "open", Kind: KindBool, In: InBody | InGo, Example: `true`,
		Doc: "For the calls of pools: instead of its args, the task runs those that you send to " +
			"`POST /task/{id}/requests`, for up to a second.",
		Without: "an ordinary task",
	},

	// This one is for the author of a task again.
	OptionKeepWorkers: {
		Name: "keep_workers", Kind: KindBool, In: InDecorator, Example: `true`,
		Doc: "The next start of the program takes over the idle workers of the last one, with everything that they have " +
			"in memory. Other code, packages, secrets or global variables get new workers, but a changed data file does not.",
		Without: "each start has new workers",
	},
}

// TaskOptions has the options up to OptionConcurrency. Its length is part of its type, so it cannot grow.
//
// Deprecated: Use OptionTable.
var TaskOptions = [OptionConcurrency + 1]Option(OptionTable)

var idRule = fmt.Sprintf(`"pattern":"^[A-Za-z0-9._:-]{1,%d}$"`, MaxIDLen)

const retryOnDoc = "Retry only after these failures: exceptions, such as ConnectionError, which include their " +
	"subclasses, or the reasons error, timeout, memory, crash and worker_lost. If the list has only exceptions, " +
	"the task is also retried after its process or its node has died. With an empty list, it never runs twice."

var retryRules = fmt.Sprintf(`"additionalProperties":false,"properties":{
	"max_attempts":{"type":"integer","minimum":1,"maximum":%d,
		"description":"Including the first attempt. The default is that of the task type, or else %d."},
	"on":{"type":"array","items":{"type":"string"},"maxItems":%d,"description":%q},
	"initial":{%s,"default":"1s","description":"Wait before the second attempt. In seconds, or with a unit."},
	"factor":{"type":"number","minimum":1,"maximum":%d,"default":2},
	"max":{%[5]s,"description":"Longest wait. In seconds, or with a unit. The default is 5m0s, or initial if that is longer."},
	"jitter":{"type":"number","minimum":0,"maximum":1,"default":0.2}}`,
	MaxAttempts, DefaultAttempts, MaxRetryOn, retryOnDoc, numberOrText, MaxFactor)

var limitRules = fmt.Sprintf(`"required":["key"],"additionalProperties":false,"properties":{
	"key":{"type":"string","minLength":1,"maxLength":%d,
		"description":"Any text, such as customer-42. All users share the keys."},
	"running":{"type":"integer","minimum":1,"maximum":%d,"description":"How many tasks with the key may run at once."},
	"rate":{"type":"string",
		"description":"How many tasks with the key may start in a period, such as 10/s, 10/m, 10/h or 10/30s."}}`,
	MaxLimitKey, MaxRunning)

// Submission is the body of POST /task.
type Submission struct {
	Type     string                     `json:"type" required:"true" doc:"A task type from GET /tasks, such as test.main.add."`
	Args     map[string]json.RawMessage `json:"args" required:"true" doc:"The arguments, as POST /run/{type} describes them."`
	ID       string                     `json:"id,omitempty"`
	Priority *int                       `json:"priority,omitempty"`
	Delay    string                     `json:"delay,omitempty"`
	ETA      string                     `json:"eta,omitempty"`
	Timeout  string                     `json:"timeout,omitempty"`
	Expires  string                     `json:"expires,omitempty"`  // a duration or a time
	Deadline string                     `json:"deadline,omitempty"` // a duration or a time
	Cache    string                     `json:"cache,omitempty"`    // "true", "false" or how old a result may be
	Tags     []string                   `json:"tags,omitempty"`
	Retry    *Retry                     `json:"retry,omitempty" jsonschema:"-"`
	Where    map[string]string          `json:"where,omitempty"`
	CPU      *float64                   `json:"cpu,omitempty"`
	Memory   string                     `json:"memory,omitempty"` // such as 4GB
	GPU      *int                       `json:"gpu,omitempty"`
	GPUShare float64                    `json:"-"` // a part of one GPU; unless it is 0, the Go client sends it instead of GPU
	Limit    json.RawMessage            `json:"limit,omitempty"`
	Release  string                     `json:"release,omitempty"` // also ReleaseLatest or ReleaseCurrent

	After       []string `json:"after,omitempty"`    // ids of tasks
	OnAbort     string   `json:"on_abort,omitempty"` // a task type, or NoOnAbort
	Traceparent string   `json:"traceparent,omitempty"`
	LostAfter   string   `json:"lost_after,omitempty"` // such as 5m

	Run        string   `json:"run,omitempty"`
	Calls      *int     `json:"calls,omitempty"`
	ResumeKeys []string `json:"resume_keys,omitempty"`

	Inputs  []any `json:"inputs,omitempty"` // ids of tasks, or positions in the batch
	Readers *int  `json:"readers,omitempty"`

	Folder  string `json:"folder,omitempty"`
	Program bool   `json:"program,omitempty"`
	Open    bool   `json:"open,omitempty"`
}

// SchemaName returns the name of the type in the OpenAPI document.
func (Submission) SchemaName() string { return "NewTask" }

// JSONProperties returns the schemas of the options, which accept more than their fields can hold.
func (Submission) JSONProperties() string { return OptionSchemas(InBody) }

// Retry is the part of a Submission that says how often, and after which failures, to try the task again.
type Retry struct {
	MaxAttempts int      `json:"max_attempts,omitempty"`
	On          []string `json:"on,omitzero"`       // nil means all failures
	Initial     string   `json:"initial,omitempty"` // the wait before the second attempt, such as 5s
}
