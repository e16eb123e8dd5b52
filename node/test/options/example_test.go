package options

import (
	"cmp"
	"encoding/json"
	"fmt"
	"reflect"
	"strings"
	"time"

	"pytasks/httpapi/wire"
	"pytasks/taskpacks/forms"
)

// example is an option with the value that the test sends.
type example struct {
	*wire.Option
	value        any
	shellRelease string
}

// examples returns the options that exist in all of these places. unique keeps the ids of tasks apart.
func (n *node) examples(places wire.Place, unique string) (list []example) {
	for i := range wire.OptionTable {
		e := example{&wire.OptionTable[i], decode(wire.OptionTable[i].Example), n.shellRelease}
		switch i {
		case wire.OptionID:
			e.value = fmt.Sprint(e.value, "-", unique)
		case wire.OptionRelease:
			if places != wire.InDecorator { // which takes only "latest"
				e.value = n.oldRelease
			}
		case wire.OptionOnAbort:
			if e.value = plain; places == wire.InDecorator {
				e.value = "functions.main.with_timeout"
			}
		}
		if e.In&places == places {
			list = append(list, e)
		}
	}
	return list
}

func (e example) path() string { return cmp.Or(e.Path, e.Name) }

func taskOf(taskType string) map[string]any {
	return map[string]any{"type": taskType, "args": struct{}{}}
}

// task returns the body of POST /task with the example.
func (e example) task() map[string]any {
	task := taskOf(plain)
	if e.Name == "calls" || e.Name == "resume_keys" || e.Name == "program" { // they have no effect without a run
		task["run"] = "with-" + e.Name
	}
	if e.Name == "folder" || e.Name == "program" || e.Name == "open" {
		task["type"], task["release"], task["args"] = shell, e.shellRelease, map[string]any{"command": "true"}
	}
	if e.Name == "open" { // it would be refused while the task of a larger example waits
		task["memory"] = "256MiB"
	}
	if field, part, isPart := strings.Cut(e.path(), "."); isPart {
		task[field] = map[string]any{part: e.value}
	} else {
		task[field] = e.value
	}
	return task
}

// texts returns the example as people write it in a query, a flag or a form.
func (e example) texts() (texts []string) {
	switch value := e.value.(type) {
	case []any:
		for _, item := range value {
			texts = append(texts, fmt.Sprint(item))
		}
	case map[string]any:
		if e.Kind == wire.KindLimit {
			return []string{fmt.Sprint(value["key"], "=", value["running"], ",", value["rate"])}
		}
		for key, label := range value {
			texts = append(texts, fmt.Sprint(key, "=", label))
		}
	default:
		texts = append(texts, fmt.Sprint(value))
	}
	return texts
}

func (e example) flags() (flags []string) {
	for _, text := range e.texts() {
		flags = append(flags, "--"+e.Flag()+"="+text)
	}
	return flags
}

// isStart reports whether a task shows the option only as its due_at.
func (e example) isStart() bool { return e.Name == "delay" || e.Name == "eta" }

// isIn reports whether the JSON of a task has the example. Answers have durations in seconds and sizes in bytes.
func (e example) isIn(task map[string]any) bool {
	timeOf := func(value any) time.Time {
		t, _ := time.Parse(time.RFC3339, fmt.Sprint(value))
		return t
	}
	var got any = task
	for key := range strings.SplitSeq(e.path(), ".") {
		object, _ := got.(map[string]any)
		got = object[key]
	}
	switch e.Name {
	case "delay":
		got = timeOf(task["due_at"]).Sub(timeOf(task["created_at"])).Seconds()
	case "eta":
		got = task["due_at"]
	case "release":
		if task["latest"] == true {
			got = wire.ReleaseLatest
		}
	}
	switch text := fmt.Sprint(e.value); e.Kind {
	case wire.KindDuration, wire.KindMoment, wire.KindAge:
		d, err := forms.Duration(text)
		return err == nil && got == d.Seconds()
	case wire.KindSize:
		size, err := forms.Size(text)
		return err == nil && got == float64(size)
	case wire.KindTime:
		return got != nil && timeOf(got).Equal(timeOf(text))
	case wire.KindObject, wire.KindSchedule: // the answer also has the defaults of other fields
		fields, _ := got.(map[string]any)
		for key, want := range e.value.(map[string]any) {
			if fields[key] != want {
				return false
			}
		}
		return true
	}
	return reflect.DeepEqual(got, e.value)
}

func encode(value any) string {
	text, err := json.Marshal(value)
	if err != nil {
		panic(err)
	}
	return string(text)
}

func decode(text string) (value any) {
	if err := json.Unmarshal([]byte(text), &value); err != nil {
		panic(fmt.Sprintf("%s: %v", text, err))
	}
	return value
}
