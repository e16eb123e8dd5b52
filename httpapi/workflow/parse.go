package workflow

import (
	"encoding/json"
	"errors"
	"fmt"
	"regexp"
	"slices"
	"strings"

	"pytasks/fsm/refs"
	"pytasks/httpapi/internal/problem"
	"pytasks/taskpacks"
	"pytasks/taskpacks/rawjson"
)

// Definition is a new workflow.
type Definition struct {
	Name string
	// Steps are sorted, so that each step comes after those that it waits for. If there is a fault,
	// they have the order in which the caller sent them.
	Steps []*Step
}

// Step is one step of a new workflow. JSON values are as the caller sent them, and nil for fields
// that were left out.
type Step struct {
	Name              string // unique in its workflow
	Each              json.RawMessage
	If                json.RawMessage
	ContinueOnFailure bool
	// After are the positions in Definition.Steps of the steps that it waits for, in ascending order.
	After []int
	// Options are the fields that any task can have, such as type, args and timeout.
	Options []Option

	after []string // names
}

// Option is a field of a step that any task can have.
type Option struct{ Name, Value []byte }

// Fault is one thing that is wrong with a workflow.
type Fault struct {
	// Step is the name of the step, or "#3" for the third one if it has no valid name. It is empty
	// if the fault is not about a step.
	Step string `json:"step,omitempty"`
	taskpacks.Fault
}

// The codes of a Fault.
const (
	CodeField     = "field"     // a field of the workflow, or one that only steps have, is invalid
	CodeReference = "reference" // a reference leads nowhere
	CodeCycle     = "cycle"     // some steps wait for each other
)

const (
	maxName = 64 // characters of the name of a step
	// maxTitle is the longest name of a workflow, in bytes.
	maxTitle = 200
	// maxFaults is how many faults Parse reports at most. A request can have millions.
	maxFaults = 100
	// maxRefs is how many references a field of a step may have. Each takes time when the step starts.
	maxRefs = 1000
	// maxWaits is how many dependencies all steps may have together. The leader checks them
	// whenever a step ends.
	maxWaits = 20_000
	// maxStored is how many bytes "each" and "if" may have in all steps together. All nodes keep
	// them in memory.
	maxStored = 4 << 20
)

// Parse reads a workflow from its JSON object. maxSteps limits the number of steps. If there are
// faults, the definition has all steps that Parse could read.
func Parse(object []byte, maxSteps int) (*Definition, []Fault) {
	var list []byte
	d := &Definition{}
	p := &parser{Definition: d}
	for name, value := range rawjson.Members(object) {
		switch string(name) {
		case "name":
			text, ok := rawjson.Text(value)
			if d.Name = string(text); !ok && string(value) != "null" || len(text) > maxTitle {
				p.refuse("", "name", value, fmt.Sprintf("a string of at most %d bytes", maxTitle))
			}
		case "steps":
			list = value
		default:
			p.add("", taskpacks.Fault{Param: string(name), Code: CodeField, Message: fmt.Sprintf(
				`unknown field %.80q: a workflow has "name" and "steps"; options such as timeout belong in each step`, name)})
		}
	}
	n := 0
	for range rawjson.Elements(list) {
		n++
	}
	switch {
	case n == 0:
		p.refuse("", "steps", list, `a list of steps, such as [{"name": "load", "type": "shop.main.load", "args": {}}]`)
		return d, p.faults
	case n > maxSteps:
		p.refuse("", "steps", nil, fmt.Sprintf(
			`a list of at most %d steps; to run one function many times, use one step with "each"`, maxSteps))
		return d, p.faults
	}
	stored := 0
	for value := range rawjson.Elements(list) {
		p.step(value)
		s := p.Steps[len(p.Steps)-1]
		stored += len(s.Each) + len(s.If)
	}
	if stored > maxStored {
		p.add("", taskpacks.Fault{Param: "steps", Code: CodeField, Message: fmt.Sprintf(
			`"each" and "if" have %d bytes in all steps together, but the limit is %d; `+
				`let a step return the large values, and refer to its result with "$from"`, stored, maxStored)})
		return d, p.faults
	}
	p.connect()
	if p.faults == nil {
		p.sort()
	}
	return d, p.faults
}

// parser collects the steps of a workflow, and everything that is wrong with them.
type parser struct {
	*Definition
	faults    []Fault
	positions map[string]int // of the steps, by name
}

func (p *parser) add(step string, f taskpacks.Fault) {
	if len(p.faults) < maxFaults {
		p.faults = append(p.faults, Fault{step, f})
	}
}

// refuse adds a fault for a field with an invalid value. want says what the value must be.
func (p *parser) refuse(step, field string, value []byte, want string) {
	p.add(step, taskpacks.Fault{
		Param: field, Code: CodeField, Got: problem.Clipped(value), Want: want, Message: field + " must be " + want,
	})
}

// step reads one step.
func (p *parser) step(object []byte) {
	s := &Step{}
	label := fmt.Sprintf("#%d", len(p.Steps)+1)
	p.Steps = append(p.Steps, s)
	if object[0] != '{' {
		s.Name = label
		p.refuse(label, "steps", object, "a list of objects")
		return
	}
	var name []byte
	faults := map[string]error{}
	for field, value := range rawjson.Members(object) {
		if string(field) == "name" {
			name = value
		} else if isOwn, err := s.set(string(field), value); !isOwn {
			s.Options = append(s.Options, Option{field, value})
		} else {
			faults[string(field)] = err // if a field occurs twice, the last value counts
		}
	}
	text, _ := rawjson.Text(name)
	isUsed := func(other *Step) bool { return other.Name == string(text) }
	switch {
	case !stepName.Match(text):
		s.Name = label
		p.refuse(label, "name", name, fmt.Sprintf("a string of 1 to %d characters of A-Z a-z 0-9 . _ : -", maxName))
	case slices.ContainsFunc(p.Steps, isUsed):
		s.Name = label
		p.add(label, taskpacks.Fault{
			Param: "name", Code: CodeField, Message: "another step has the name " + string(text) + "; choose another name",
		})
	default:
		s.Name = string(text)
	}
	for _, field := range OwnFields {
		if err := faults[field]; err != nil {
			p.refuse(s.Name, field, nil, err.Error())
		}
	}
}

// OwnFields are the fields that only steps have, apart from the name.
var OwnFields = []string{"after", "each", "if", "on_failure"}

// set stores the value of a field that only steps have. isOwn is false for all other fields. The error
// says what the value must be.
func (s *Step) set(field string, value []byte) (isOwn bool, err error) {
	if string(value) == "null" { // the same as leaving it out
		value = nil
	}
	switch field {
	case "after":
		s.after = nil
		errWant := errors.New(`a list of names of steps, such as ["load"]`)
		if value != nil && value[0] != '[' {
			return true, errWant
		}
		for element := range rawjson.Elements(value) {
			name, ok := rawjson.Text(element)
			if !ok {
				return true, errWant
			}
			s.after = append(s.after, string(name))
		}
	case "each":
		s.Each = value
	case "if":
		s.If = value
	case "on_failure":
		text, _ := rawjson.Text(value)
		s.ContinueOnFailure = string(text) == "continue"
		if value != nil && !s.ContinueOnFailure && string(text) != "stop" {
			return true, errors.New(`"stop" or "continue"`)
		}
	default:
		return false, nil
	}
	return true, nil
}

// option returns the value of an option, nil if the step does not have it.
func (s *Step) option(name string) (value []byte) {
	for _, o := range s.Options {
		if string(o.Name) == name {
			value = o.Value
		}
	}
	return value
}

var stepName = regexp.MustCompile(fmt.Sprintf(`^[A-Za-z0-9._:-]{1,%d}$`, maxName))

// connect finds out which steps each step waits for.
func (p *parser) connect() {
	p.positions = make(map[string]int, len(p.Steps))
	for i, s := range p.Steps {
		p.positions[s.Name] = i
	}
	waits := 0
	for _, s := range p.Steps {
		for _, name := range s.after {
			p.waitFor(s, "after", name)
		}
		if s.Each != nil {
			each, err := refs.ParseEach(s.Each)
			p.follow(s, "each", each, err)
		}
		if args := s.option("args"); args != nil {
			template, err := refs.Parse(args)
			p.follow(s, "args", template, err)
		}
		p.followCondition(s)
		slices.Sort(s.After)
		s.After = slices.Compact(s.After)
		waits += len(s.After)
	}
	if waits > maxWaits {
		p.add("", taskpacks.Fault{Param: "steps", Code: CodeField, Message: fmt.Sprintf(
			"the steps have %d dependencies in total, but the limit is %d; "+
				"add a step that waits for many others, and let the rest wait only for that step", waits, maxWaits)})
	}
}

// followCondition makes s wait for the steps in its "if".
func (p *parser) followCondition(s *Step) {
	condition, err := refs.ParseCondition(s.If)
	if err == nil {
		for _, name := range condition.Steps() {
			p.waitFor(s, "if", name)
		}
		if condition.When == refs.OnFailure && len(s.After) == 0 {
			err = errors.New(`the step would never run, because it waits for no other step that could fail; ` +
				`list some in "after"`)
		}
	}
	if err != nil {
		p.add(s.Name, taskpacks.Fault{Param: "if", Code: CodeField, Message: err.Error()})
	}
}

// follow checks the references in a field of a step, and makes the step wait for those that they
// refer to. err is the reason if the references could not be parsed.
func (p *parser) follow(s *Step, field string, text *refs.Template, err error) {
	fault := ""
	switch {
	case err != nil:
		fault = err.Error()
	case text.Len() > maxRefs:
		fault = fmt.Sprintf("the step has %d references in %s, but the limit is %d; "+
			"refer to a whole result instead of its parts", text.Len(), field, maxRefs)
	case text.HasItem() && field != "args":
		fault = `"$item" works only in "args"`
	case text.HasItem() && s.Each == nil:
		fault = `"$item" needs "each", which runs the step once for each item of a list`
	}
	if fault != "" {
		p.add(s.Name, taskpacks.Fault{Param: field, Code: CodeReference, Message: fault})
		return
	}
	for _, name := range text.Steps() {
		p.waitFor(s, field, name)
	}
}

// waitFor makes s wait for the step with a name.
func (p *parser) waitFor(s *Step, field, name string) {
	if i, ok := p.positions[name]; ok {
		s.After = append(s.After, i)
		return
	}
	if len(p.faults) >= maxFaults {
		return // finding a similar name takes time
	}
	var names []string
	for _, other := range p.Steps {
		if other != s {
			names = append(names, other.Name)
		}
	}
	p.add(s.Name, taskpacks.Fault{Param: field, Code: CodeReference, Message: refs.UnknownStep(name, names).Error()})
}

// sort puts each step after those that it waits for. Apart from that, the order stays the same.
func (p *parser) sort() {
	const (
		isNew = iota
		isOpen
		isDone
	)
	state := make([]int, len(p.Steps))
	var order, path []int
	// visit adds a step to order, after those that it waits for. If it finds a cycle, path leads there.
	var visit func(i int) (isCycle bool)
	visit = func(i int) bool {
		path = append(path, i)
		switch state[i] {
		case isOpen:
			return true
		case isNew:
			state[i] = isOpen
			if slices.ContainsFunc(p.Steps[i].After, visit) {
				return true
			}
			state[i] = isDone
			order = append(order, i)
		}
		path = path[:len(path)-1]
		return false
	}
	for i := range p.Steps {
		if visit(i) {
			p.refuseCycle(path)
			return
		}
	}
	sorted, position := make([]*Step, len(order)), make([]int, len(order))
	for to, from := range order {
		sorted[to], position[from] = p.Steps[from], to
	}
	for _, s := range sorted {
		for i, from := range s.After {
			s.After[i] = position[from]
		}
		slices.Sort(s.After)
	}
	p.Steps = sorted
}

// refuseCycle adds the fault for steps that wait for each other. path leads from any step into the
// cycle, and ends with the first step that it has visited twice.
func (p *parser) refuseCycle(path []int) {
	last := path[len(path)-1]
	var names []string
	for _, i := range path[slices.Index(path, last):] {
		names = append(names, p.Steps[i].Name)
	}
	text := "the step waits for itself"
	if len(names) > 2 {
		text = "these steps wait for each other: " + strings.Join(names, " -> ")
	}
	p.add(names[0], taskpacks.Fault{Code: CodeCycle, Message: text})
}
