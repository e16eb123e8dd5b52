package wire

import (
	"cmp"
	"fmt"
	"slices"
	"strings"
)

// Option is one row of TaskOptions.
type Option struct {
	Name     string // in JSON, manifests and Python
	Singular string // the name of the query parameter and the flag, if they take one item of a list
	Path     string // where it is in a body if it is a part of another option, such as "retry.on"
	Kind     OptionKind
	In       Place

	Example string // a value, as JSON; a test sends it through every place
	Default string // as JSON, for OpenAPI and the flag; may be empty
	Rules   string // members of a JSON Schema, in addition to those of the kind
	Doc     string // for OpenAPI, Python and the reference page
	Without string // what applies if nobody sets it, for the reference page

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
	InFlag                        // pytasks run; with InSchedule, also pytasks schedule set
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
// where it is not that of TaskOptions. Other options come after these, so new ones need no entry.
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
		list = append(list, &TaskOptions[slices.IndexFunc(TaskOptions[:], func(o Option) bool { return o.Name == name })])
	}
	for i := range TaskOptions {
		if o := &TaskOptions[i]; o.In&place != 0 && !slices.Contains(list, o) {
			list = append(list, o)
		}
	}
	return list
}

// FieldIndex returns the position in TaskOptions of the option with this name in a body, or -1.
func FieldIndex(name string) int {
	for i := range TaskOptions {
		if o := &TaskOptions[i]; o.Name == name && o.IsField() {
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
	return schemaOf(kinds[o.Kind].schema, o.Rules, o.Default, fmt.Sprintf(`"description":%q`, description))
}

// QuerySchema returns the JSON Schema of the query parameter, or of one of them if it repeats.
func (o *Option) QuerySchema() string {
	switch {
	case o.Kind == KindCPU:
		return `{"type":"number","minimum":0.001}`
	case o.Name == "gpu": // as released: a maximum could make generated clients use another type
		return `{"type":"integer","minimum":0}`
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
