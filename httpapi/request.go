package httpapi

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net/url"
	"slices"
	"strconv"
	"strings"

	"pytasks/fsm"
	"pytasks/httpapi/wire"
	"pytasks/taskpacks"
	"pytasks/taskpacks/rawjson"
)

// maxDepth is how deeply the args of a task may nest.
const maxDepth = 100

// taskRequest is a task that a caller wants to queue. Each field is the JSON value as it was sent,
// or nil if the caller left it out. Each route that queues tasks builds taskRequests, and newTask
// checks them.
type taskRequest struct {
	taskType, args []byte
	options        [len(wire.TaskOptions)][]byte

	unknown []unknownField // at most maxUnknown

	// isOpen reports whether a value in args is only a placeholder, such as a reference to the
	// result of another step. nil means that there are none.
	isOpen  func(value []byte) bool
	hasEach bool // the task belongs to a step with parts

	cacheRule *fsm.Cache     // the option cache, without a key; nil if the task always runs
	stepCache *fsm.StepCache // see setCache
}

// unknownField is a field that tasks do not have, as it was sent.
type unknownField struct{ name, value []byte }

// taskFields are the names of the fields of a taskRequest.
var taskFields = func() []string {
	names := []string{"type", "args"}
	for _, o := range wire.OptionsIn(wire.InBody) {
		if o.IsField() {
			names = append(names, o.Name)
		}
	}
	return names
}()

// maxUnknown limits how many unknown fields of a task are checked, because a body may have any
// number.
const maxUnknown = 8

// field returns a field by its name in JSON, or nil if tasks have no such field.
func (r *taskRequest) field(name string) *[]byte {
	switch name {
	case "type":
		return &r.taskType
	case "args":
		return &r.args
	}
	if i := wire.FieldIndex(name); i >= 0 {
		return &r.options[i]
	}
	return nil
}

// optionsOutside returns the names of the options that the request has, but that do not exist in a place.
func (r *taskRequest) optionsOutside(place wire.Place) (names []string) {
	for i, value := range &r.options {
		switch o := &wire.TaskOptions[i]; {
		case o.In&place != 0 || !isSet(value):
		case i == wire.OptionID: // its fault comes first
			names = slices.Insert(names, 0, o.Name)
		default:
			names = append(names, o.Name)
		}
	}
	return names
}

// set stores a member of the task's object. If a field occurs twice, the last value counts.
func (r *taskRequest) set(name, value []byte) {
	if field := r.field(string(name)); field != nil {
		*field = value
	} else if len(r.unknown) < maxUnknown {
		r.unknown = append(r.unknown, unknownField{name, value})
	}
}

// readTask reads a task from its JSON object. Other JSON values result in an empty request.
func readTask(object []byte) (r taskRequest) {
	for name, value := range rawjson.Members(object) {
		r.set(name, value)
	}
	return r
}

// readQueryTask reads the options of a task from query parameters. It converts them to the form
// that they have in JSON, so that newTask checks both the same way.
func readQueryTask(q url.Values) (r taskRequest) {
	for i := range wire.TaskOptions {
		o := &wire.TaskOptions[i]
		texts := q[o.Param()]
		if o.In&wire.InQuery == 0 || len(texts) == 0 || texts[0] == "" && !o.Repeats() {
			continue
		}
		value := queryValue(o.Kind, texts)
		if parent, name, isPart := strings.Cut(o.Path, "."); isPart {
			object := r.field(parent)
			*object = withMember(*object, name, value)
		} else {
			r.options[i] = value
		}
	}
	return r
}

// queryValue converts the values of a query parameter to JSON.
func queryValue(kind wire.OptionKind, texts []string) []byte {
	switch kind {
	case wire.KindText:
		return quoted(texts[0])
	case wire.KindList, wire.KindFailures:
		return appendStrings(nil, texts)
	case wire.KindLabels:
		return labelObject(texts)
	case wire.KindLimit:
		return LimitObject(texts[0])
	}
	return numberOrString(restorePlus(texts[0])) // some may also be strings, such as 10s
}

// withMember adds a member to a JSON object, which may be nil.
func withMember(object []byte, name string, value []byte) []byte {
	if object == nil {
		object = []byte("{")
	} else {
		object[len(object)-1] = ','
	}
	return append(append(appendKey(object, name), value...), '}')
}

// labelObject converts KEY=VALUE labels to a JSON object. It returns an invalid label as a string,
// which newTask refuses.
func labelObject(labels []string) []byte {
	b := []byte("{")
	for i, label := range labels {
		key, value, ok := strings.Cut(label, "=")
		if !ok {
			return quoted(label)
		}
		if i > 0 {
			b = append(b, ',')
		}
		b = appendString(b, key)
		b = append(b, ':')
		b = appendString(b, value)
	}
	return append(b, '}')
}

// newTask checks a request and fills in n, except for its key. The order of the checks matters: a
// request with several faults gets the same error as from the Python implementation.
func (s *submitter) newTask(ctx context.Context, r *taskRequest, n *fsm.NewTask) *problem {
	if r.taskType == nil {
		return missing("type", needType).hint(s.checkUnknown(r))
	}
	name, ok := rawjson.Text(r.taskType)
	if !ok {
		return invalid("type",
			needType+` as a string, such as "test.main.add": got '`+rawjson.PythonType(r.taskType)+"'")
	}
	if p := s.rules.checkArgs(r.args); p != nil {
		return p.hint(s.checkUnknown(r))
	}
	spec, release, p := s.specOf(ctx, string(name), r.options[wire.OptionRelease])
	if p != nil {
		return p
	}
	if err := spec.CheckOpen(r.args, r.isOpen); err != nil {
		p := &problem{code: codeInvalid, message: err.Error()}
		var faults *taskpacks.FaultsError
		if errors.As(err, &faults) {
			p.faults = faults.Faults
		}
		return p
	}
	n.Type, n.Release, n.Args = spec.Name, release, r.args
	if n.Files, p = s.filesIn(ctx, r.args); p != nil {
		return p
	}
	if faults := append(r.readOptions(n, spec), s.checkUnknown(r)...); faults != nil {
		return &problem{code: codeInvalid, message: faults[0].Message, faults: faults}
	}
	if p := s.setCache(ctx, r, n, spec); p != nil {
		return p
	}
	if s.task != nil && !isSet(r.options[wire.OptionPriority]) {
		// A task often waits for the tasks that it submits, and keeps its memory meanwhile. So these
		// start before other tasks that may wait as well.
		n.Priority = min(s.task.Priority+1, fsm.MaxPriority)
	}
	return nil
}

// specOf returns a task type and the release of its pack that the task will use: the one that the
// caller names, or else the current one. It also checks that the caller may run the task.
func (s *submitter) specOf(
	ctx context.Context, name string, wanted []byte,
) (spec *taskpacks.Spec, release string, p *problem) {
	spec, release, ok := s.rules.catalog.Spec(name)
	if ok {
		// This also applies if the caller names another release. Otherwise, they could choose one
		// from before the task was protected.
		if p := s.mayRun(spec); p != nil {
			return nil, "", p
		}
	}
	if isSet(wanted) {
		text, _ := rawjson.Text(wanted)
		if release = string(text); release == "" {
			return nil, "", invalid("release", "a release of a pack is a string, such as 1.0+5e40b02c08e6")
		}
		if spec, p = s.specIn(ctx, name, release); p == nil {
			p = s.mayRun(spec)
		}
		return spec, release, p
	}
	if !ok {
		p := &problem{code: codeUnknownType, message: "task type " + name + " doesnt exist"}
		if plain, found := taskpacks.CutCelery(name); found {
			p.detail = "This is how Celery calls a task. Use the type " + plain + ", and the option delay to start it later."
		}
		return nil, "", p
	}
	return spec, release, nil
}

// specIn returns a task type as a certain release of its pack defines it.
func (s *submitter) specIn(ctx context.Context, name, release string) (*taskpacks.Spec, *problem) {
	spec, installed := s.rules.catalog.SpecIn(name, release)
	if !installed && !s.caughtUp { // it may have been installed through another node a moment ago
		s.caughtUp = true
		ctx, cancel := context.WithTimeout(ctx, catchUpTimeout)
		_ = s.rules.catchUp(ctx) // without a leader, the answer depends on what this node knows
		cancel()
		spec, installed = s.rules.catalog.SpecIn(name, release)
	}
	switch {
	case !installed:
		return nil, unknownRelease(taskpacks.PackOf(name), release)
	case spec == nil:
		return nil, &problem{
			code: codeUnknownType,
			message: "The release " + release + " of the pack " + taskpacks.PackOf(name) +
				" has no task type " + name + ".",
		}
	}
	return spec, nil
}

// unknownRelease is the answer if a task names a release that the cluster does not have. If the
// release is a script, the client then sends the script again.
func unknownRelease(pack, release string) *problem {
	message := "The pack " + pack + " has no release " + release + ". `pytasks pack show " + pack + "` lists its releases."
	if taskpacks.IsScript(release) {
		message = "The cluster does not have this version of the script " + pack + ". Run the script again to send it."
	}
	return &problem{code: codeUnknownRelease, message: message}
}

// checkArgs checks that args is an object within the size limit.
func (t *taskRules) checkArgs(args []byte) *problem {
	switch {
	case args == nil:
		return missing("args", needArgs)
	case int64(len(args)) > t.maxArgs:
		return argsTooLarge(int64(len(args)), t.maxArgs)
	case args[0] == '{':
		return nil
	}
	switch class := rawjson.PythonType(args); class {
	case "list", "str":
		return invalid("args", needArgs+" '"+class+"' object is not a dict")
	default:
		return invalid("args", needArgs+" '"+class+"' object is not iterable")
	}
}

func argsTooLarge(size, limit int64) *problem {
	return &problem{
		code:    codeTooLarge,
		message: fmt.Sprintf("The args have %d bytes, but the limit is %d.", size, limit),
	}
}

// misplaced maps fields that callers often write by mistake to the right ones: parts of retry at
// the top level, and Celery's names for our options. The keys are in lower case and without _ and
// -, so that they also match countDown and task-id. VALUE stands for the value that was sent.
var misplaced = map[string]string{
	"maxattempts":    `"retry": {"max_attempts": VALUE}`,
	"maxretries":     `"retry": {"max_attempts": VALUE}`,
	"retries":        `"retry": {"max_attempts": VALUE}`,
	"initial":        `"retry": {"initial": VALUE}`,
	"factor":         `"retry": {"factor": VALUE}`,
	"max":            `"retry": {"max": VALUE}`,
	"jitter":         `"retry": {"jitter": VALUE}`,
	"retrypolicy":    "retry",
	"countdown":      "delay",
	"taskid":         "id",
	"timelimit":      "timeout",
	"softtimelimit":  "timeout",
	"retryon":        `"retry": {"on": VALUE}`,
	"kwargs":         "args",
	"cpus":           "cpu",
	"numcpus":        "cpu",
	"gpus":           "gpu",
	"numgpus":        "gpu",
	"wait":           "the query parameter wait",
	"idempotencykey": "the header Idempotency-Key",
}

// checkUnknown returns a fault for each unknown field that is probably a mistake. For any other
// unknown field it only adds a warning, because the Python implementation ignores them.
func (s *submitter) checkUnknown(r *taskRequest) (faults []taskpacks.Fault) {
	for _, f := range r.unknown {
		if meant := r.intendedField(f); meant != "" {
			faults = append(faults, taskpacks.Fault{
				Param: string(f.name), Code: "option", Want: meant, Message: didYouMean(f.name, meant),
			})
		} else {
			s.warn("ignored the unknown field " + clipped(f.name))
		}
	}
	return faults
}

// intendedField returns what a caller probably meant by an unknown field, or "" if the field is not
// a mistake. A name that looks like a typo of a field does not count as one if the task also has
// that field.
func (r *taskRequest) intendedField(f unknownField) string {
	var buffer [maxTypoLen]byte
	plain := buffer[:0]
	for _, c := range f.name {
		if c == '_' || c == '-' {
			continue
		}
		if len(plain) == maxTypoLen {
			return ""
		}
		plain = append(plain, lower(c))
	}
	if meant := misplaced[string(plain)]; meant != "" {
		value := clipped(f.value)
		if n, err := strconv.Atoi(value); err == nil && bytes.HasSuffix(plain, []byte("retries")) {
			value = strconv.Itoa(n + 1) // the first attempt is not a retry
		}
		return strings.Replace(meant, "VALUE", value, 1)
	}
	if field := closest(f.name, taskFields...); field != "" && *r.field(field) == nil {
		return field
	}
	return ""
}

// numberOrString converts the text of a query parameter to JSON: to a number if it is one,
// otherwise to a string.
func numberOrString(text string) []byte {
	if json.Valid([]byte(text)) && (text[0] == '-' || isDigit(text[0])) {
		return []byte(text)
	}
	return quoted(text)
}
