package admit

import (
	"bytes"
	"cmp"
	"context"
	"net/url"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"time"

	"pytasks/fsm"
	"pytasks/httpapi/internal/jsonbuf"
	"pytasks/httpapi/internal/problem"
	"pytasks/httpapi/wire"
	"pytasks/taskpacks"
	"pytasks/taskpacks/rawjson"
)

// MaxDepth is how deeply the args of a task may nest.
const MaxDepth = 100

// Request is a task that a caller wants to queue. Each field is the JSON value as it was sent,
// or nil if the caller left it out. Each route that queues tasks builds Requests, and NewTask
// checks them.
type Request struct {
	TaskType, Args []byte
	Options        [wire.OptionKeepWorkers + 1][]byte // one for each row of wire.OptionTable

	// Repeats is the task whose stored args these are, for a retry; otherwise nil.
	Repeats *fsm.Task

	unknown []unknownField // at most maxUnknown
	earlier []*fsm.NewTask // the tasks before it in its batch

	// isOpen reports whether a value in args is only a placeholder, such as a reference to the
	// result of another step. nil means that there are none.
	isOpen  func(value []byte) bool
	hasEach bool // the task belongs to a step with parts

	cacheRule *fsm.Cache     // the option cache, without a key; nil if the task always runs
	stepCache *fsm.StepCache // see setCache
}

// isStep reports whether the task belongs to a workflow.
func (r *Request) isStep() bool { return r.isOpen != nil }

// unknownField is a field that tasks do not have, as it was sent.
type unknownField struct{ name, value []byte }

// TaskFields are the names of the fields of a Request.
var TaskFields = func() []string {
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
func (r *Request) field(name string) *[]byte {
	switch name {
	case "type":
		return &r.TaskType
	case "args":
		return &r.Args
	}
	if i := wire.FieldIndex(name); i >= 0 {
		return &r.Options[i]
	}
	return nil
}

// optionsOutside returns the names of the options that the request has, but that do not exist in a place.
func (r *Request) optionsOutside(place wire.Place) (names []string) {
	for i, value := range &r.Options {
		switch o := &wire.OptionTable[i]; {
		case o.In&place != 0 || !jsonbuf.IsSet(value):
		case i == wire.OptionID: // its fault comes first
			names = slices.Insert(names, 0, o.Name)
		default:
			names = append(names, o.Name)
		}
	}
	return names
}

// set stores a member of the task's object. If a field occurs twice, the last value counts.
func (r *Request) set(name, value []byte) {
	if field := r.field(string(name)); field != nil {
		*field = value
	} else if len(r.unknown) < maxUnknown {
		r.unknown = append(r.unknown, unknownField{name, value})
	}
}

// ReadTask reads a task from its JSON object. Other JSON values result in an empty request.
func ReadTask(object []byte) (r Request) {
	for name, value := range rawjson.Members(object) {
		r.set(name, value)
	}
	return r
}

// ReadQueryTask reads the options of a task from query parameters. It converts them to the form
// that they have in JSON, so that NewTask checks both the same way.
func ReadQueryTask(q url.Values) (r Request) {
	for i := range wire.OptionTable {
		o := &wire.OptionTable[i]
		texts := q[o.Param()]
		if o.In&wire.InQuery == 0 || len(texts) == 0 || texts[0] == "" && !o.Repeats() {
			continue
		}
		value := queryValue(o.Kind, texts)
		if parent, name, isPart := strings.Cut(o.Path, "."); isPart {
			object := r.field(parent)
			*object = withMember(*object, name, value)
		} else {
			r.Options[i] = value
		}
	}
	return r
}

// queryValue converts the values of a query parameter to JSON.
func queryValue(kind wire.OptionKind, texts []string) []byte {
	switch kind {
	case wire.KindText:
		return jsonbuf.Quoted(texts[0])
	case wire.KindList, wire.KindFailures:
		return jsonbuf.Strings(nil, texts)
	case wire.KindLabels:
		for _, label := range texts {
			if !strings.Contains(label, "=") {
				return jsonbuf.Quoted(label) // NewTask refuses a string
			}
		}
		return jsonbuf.Labels(nil, texts)
	case wire.KindLimit:
		return wire.LimitObject(texts[0])
	}
	return wire.NumberOrString(RestorePlus(texts[0])) // some may also be strings, such as 10s
}

// withMember adds a member to a JSON object, which may be nil.
func withMember(object []byte, name string, value []byte) []byte {
	if object == nil {
		object = []byte("{")
	} else {
		object[len(object)-1] = ','
	}
	return append(append(jsonbuf.Key(object, name), value...), '}')
}

// NewTask checks a request and fills in n, except for its key. The order of the checks matters: a
// request with several faults gets the same error as from the Python implementation.
func (s *Submitter) NewTask(ctx context.Context, r *Request, n *fsm.NewTask) *problem.Problem {
	if r.TaskType == nil {
		return problem.Missing("type", NeedType).Hint(s.checkUnknown(r))
	}
	name, ok := rawjson.Text(r.TaskType)
	if !ok {
		return problem.Invalid("type",
			NeedType+` as a string, such as "test.main.add": got '`+rawjson.PythonType(r.TaskType)+"'")
	}
	if p := s.rules.checkArgs(r.Args); p != nil {
		return p.Hint(s.checkUnknown(r))
	}
	spec, release, p := s.SpecOf(ctx, string(name), r.Options[wire.OptionRelease])
	if p != nil {
		return p
	}
	if p := s.checkValues(r, spec, release); p != nil {
		return p
	}
	n.Type, n.Release, n.Args, n.Tagged = spec.Name, release, r.Args, s.rules.hasLevel3()
	if n.Files, p = s.filesIn(ctx, r.Args); p != nil {
		return p
	}
	if faults := append(r.readOptions(n, spec), s.checkUnknown(r)...); faults != nil {
		return &problem.Problem{Code: wire.CodeInvalid, Message: faults[0].Message, Faults: faults}
	}
	if p := cmp.Or(s.setLatest(r, n, spec), s.setOnAbort(ctx, r, n, spec)); p != nil {
		return p
	}
	if p := s.rules.checkLevel(r, n); p != nil {
		return p
	}
	if p := cmp.Or(s.setGraph(r, n), s.setFolder(ctx, r, n, spec)); p != nil {
		return p
	}
	if p := s.setCache(ctx, r, n, spec); p != nil {
		return p
	}
	if p := cmp.Or(s.setRun(ctx, r, n, spec), s.setProgram(ctx, r, n, spec), s.setOpen(ctx, r, n, spec)); p != nil {
		return p
	}
	s.setOrigin(r, n)
	s.setStart(r, n, spec)
	if s.Task != nil && spec.Priority == nil && !jsonbuf.IsSet(r.Options[wire.OptionPriority]) {
		// A task often waits for the tasks that it submits, and keeps its memory meanwhile. So these
		// start before other tasks that may wait as well.
		n.Priority = min(s.Task.Priority+1, fsm.MaxPriority)
		if s.Task.Program { // its calls take turns with those of other users
			n.Priority = s.Task.Priority
		}
	}
	return nil
}

// SpecOf returns a task type and the release of its pack that the task will use: the one that the
// caller names, or else the current one. It also checks that the caller may run the task.
func (s *Submitter) SpecOf(
	ctx context.Context, name string, wanted []byte,
) (spec *taskpacks.Spec, release string, p *problem.Problem) {
	spec, release, ok := s.rules.Catalog.Spec(name)
	if ok {
		// This also applies if the caller names another release. Otherwise, they could choose one
		// from before the task was protected.
		if p := s.mayRun(spec, release); p != nil {
			return nil, "", p
		}
	}
	if !jsonbuf.IsSet(wanted) && (!ok || taskpacks.IsScript(release)) {
		wanted = s.ownScript(name)
	}
	if jsonbuf.IsSet(wanted) && namesRelease(valueText(wanted)) {
		text, _ := rawjson.Text(wanted)
		if release = string(text); release == "" {
			return nil, "", problem.Invalid("release", "a release of a pack is a string, such as 1.0+5e40b02c08e6")
		}
		if spec, p = s.specIn(ctx, name, release); p == nil {
			p = s.mayRun(spec, release)
		}
		return spec, release, p
	}
	if !ok {
		p := &problem.Problem{Code: wire.CodeUnknownType, Message: "task type " + name + " doesnt exist"}
		if plain, found := taskpacks.CutCelery(name); found {
			p.Detail = "This is how Celery calls a task. Use the type " + plain + ", and the option delay to start it later."
		} else if jsonbuf.IsSet(wanted) { // Python does not send its script for a call that chooses a release
			p.Message += `. The release "` + valueText(wanted) + `" is only for installed packs: if the task is in a ` +
				"script, leave out the option release, or install the script with `pytasks pack install`"
		}
		return nil, "", p
	}
	return spec, release, nil
}

// ownScript returns the option release for a caller who has sent a script with a task type, if another user's script
// of that name has since become the current one. Otherwise it returns nil. Without it, the caller's schedules would run
// the other user's code.
func (s *Submitter) ownScript(name string) []byte {
	if s.rules.State == nil || s.Caller.Sub == "" {
		return nil
	}
	p := s.rules.State.Pack(taskpacks.PackOf(name))
	hasSent := func(release string) bool { // and not only called it
		users := p.FindRelease(release).GetUsers()
		return len(users) > 0 && users[0] == s.Caller.Sub
	}
	if !taskpacks.IsScript(p.GetCurrent()) || hasSent(p.Current) {
		return nil
	}
	if latest := s.rules.Catalog.NewerScript(name, p.Current, s.Caller.Sub); hasSent(latest) {
		return jsonbuf.Quoted(latest)
	}
	return nil
}

// specIn returns a task type as a certain release of its pack defines it.
func (s *Submitter) specIn(ctx context.Context, name, release string) (*taskpacks.Spec, *problem.Problem) {
	spec, installed := s.rules.Catalog.SpecIn(name, release)
	if !installed && !s.caughtUp { // it may have been installed through another node a moment ago
		s.caughtUp = true
		ctx, cancel := context.WithTimeout(ctx, catchUpLimit)
		_ = s.rules.CatchUp(ctx) // without a leader, the answer depends on what this node knows
		cancel()
		spec, installed = s.rules.Catalog.SpecIn(name, release)
	}
	switch {
	case !installed:
		return nil, unknownRelease(taskpacks.PackOf(name), release)
	case spec == nil:
		return nil, &problem.Problem{
			Code: wire.CodeUnknownType,
			Message: "The release " + release + " of the pack " + taskpacks.PackOf(name) +
				" has no task type " + name + ".",
		}
	}
	return spec, nil
}

// unknownRelease is the answer if a task names a release that the cluster does not have. If the
// release is a script, the client then sends the script again.
func unknownRelease(pack, release string) *problem.Problem {
	message := "The pack " + pack + " has no release " + release + ". `pytasks pack show " + pack + "` lists its releases."
	if taskpacks.IsScript(release) {
		message = "The cluster does not have this version of the script " + pack + ". Run the script again to send it."
	}
	return &problem.Problem{Code: wire.CodeUnknownRelease, Message: message}
}

// checkArgs checks that args is an object within the size limit.
func (t *Rules) checkArgs(args []byte) *problem.Problem {
	switch {
	case args == nil:
		return problem.Missing("args", NeedArgs)
	case int64(len(args)) > t.MaxArgs:
		return ArgsTooLarge(int64(len(args)), t.MaxArgs)
	case args[0] == '{':
		return nil
	}
	switch class := rawjson.PythonType(args); class {
	case "list", "str":
		return problem.Invalid("args", NeedArgs+" '"+class+"' object is not a dict")
	default:
		return problem.Invalid("args", NeedArgs+" '"+class+"' object is not iterable")
	}
}

func ArgsTooLarge(size, limit int64) *problem.Problem {
	return problem.Newf(wire.CodeTooLarge, "The args have %d bytes, but the limit is %d (--max-args).", size, limit)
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
func (s *Submitter) checkUnknown(r *Request) (faults []taskpacks.Fault) {
	for _, f := range r.unknown {
		if meant := r.intendedField(f); meant != "" {
			faults = append(faults, taskpacks.Fault{
				Param: string(f.name), Code: "option", Want: meant, Message: problem.DidYouMean(f.name, meant),
			})
		} else {
			s.Warn("ignored the unknown field " + problem.Clipped(f.name))
		}
	}
	return faults
}

// intendedField returns what a caller probably meant by an unknown field, or "" if the field is not
// a mistake. A name that looks like a typo of a field does not count as one if the task also has
// that field.
func (r *Request) intendedField(f unknownField) string {
	var buffer [problem.MaxTypoLen]byte
	plain := buffer[:0]
	for _, c := range f.name {
		if c == '_' || c == '-' {
			continue
		}
		if len(plain) == problem.MaxTypoLen {
			return ""
		}
		plain = append(plain, problem.Lower(c))
	}
	if meant := misplaced[string(plain)]; meant != "" {
		value := problem.Clipped(f.value)
		if n, err := strconv.Atoi(value); err == nil && bytes.HasSuffix(plain, []byte("retries")) {
			value = strconv.Itoa(n + 1) // the first attempt is not a retry
		}
		return strings.Replace(meant, "VALUE", value, 1)
	}
	if field := problem.Closest(f.name, TaskFields...); field != "" && *r.field(field) == nil {
		return field
	}
	return ""
}

// lostPlus matches a time whose offset has a space instead of its plus sign.
var lostPlus = regexp.MustCompile(`^(\d{4}-\d\d-\d\d[T ]\d\d:\d\d[\d:.]*) (\d\d:?\d\d)$`)

// RestorePlus repairs a time that was pasted into a query, where + means a space.
func RestorePlus(text string) string {
	if !strings.Contains(text, " ") {
		return text
	}
	return lostPlus.ReplaceAllString(text, "$1+$2")
}

// The messages about missing fields begin like those of the Python implementation, which clients
// may compare.
const (
	NeedType = "You need to inform type"
	NeedArgs = "You need to inform args dict"
)

const (
	// maxBatch is how many tasks one POST /tasks/batch may contain.
	maxBatch = 10_000
	// maxFaults is how many faults the answer to a batch lists at most.
	maxFaults = 100
)

// NeedTasks begins like the message of the Python implementation, which clients may compare.
const NeedTasks = "You need to inform tasks list"

// NewBatch checks each task in a list from CheckBatch, and returns them with their keys.
func (s *Submitter) NewBatch(
	ctx context.Context, list []byte, count int, now func() time.Time,
) ([]*fsm.NewTask, *problem.Problem) {
	// A batch may be large, so all records and all keys are one allocation each.
	var (
		records = make([]fsm.NewTask, count)
		keys    = fsm.NewKeys(now(), count)
		tasks   = make([]*fsm.NewTask, 0, count)
		refused []batchProblem
	)
	for value := range rawjson.Elements(list) {
		i := len(tasks)
		request := ReadTask(value)
		request.earlier = tasks
		if p := s.NewTask(ctx, &request, &records[i]); p != nil {
			if p.Err != nil { // no fault of this task: the others would wait for the cluster in vain, too
				return nil, p
			}
			if refused = append(refused, batchProblem{i, p}); len(refused) == maxFaults {
				break
			}
		}
		records[i].Key = keys[i][:]
		tasks = append(tasks, &records[i])
	}
	if refused != nil {
		return nil, refuseBatch(refused)
	}
	return tasks, nil
}

// CheckBatch checks a batch as a whole and returns its list of tasks, and how many these are.
func (s *Submitter) CheckBatch(object []byte) (list []byte, count int, p *problem.Problem) {
	var other Request // fields next to "tasks"
	for name, value := range rawjson.Members(object) {
		if string(name) == "tasks" {
			list = value
		} else {
			other.set(name, value)
		}
	}

	outside := s.checkTopLevel(&other)
	switch {
	case list == nil || list[0] != '[':
		p := problem.Missing("tasks", NeedTasks)
		for _, f := range other.unknown {
			p.HintTypo(f.name, "tasks")
		}
		return nil, 0, p
	case outside != nil:
		return nil, 0, outside
	}
	for range rawjson.Elements(list) {
		count++
	}
	switch {
	case count == 0:
		return nil, 0, problem.Invalid("tasks", NeedTasks+" of at least one task")
	case count > maxBatch:
		return nil, 0, problem.Newf(wire.CodeTooLarge, "The batch has more than %d tasks. Send it in several requests.", maxBatch)
	}
	return list, count, nil
}

// checkTopLevel refuses options next to the list of tasks, because they would have no effect.
func (s *Submitter) checkTopLevel(other *Request) *problem.Problem {
	faults := s.checkUnknown(other)
	for _, name := range TaskFields {
		if jsonbuf.IsSet(*other.field(name)) {
			faults = append(faults, taskpacks.Fault{
				Param: name, Code: "option",
				Message: "the field " + name + ` belongs in each task, not next to "tasks"`,
			})
		}
	}
	if faults == nil {
		return nil
	}
	return &problem.Problem{Code: wire.CodeInvalid, Message: faults[0].Message, Faults: faults}
}

// batchProblem is the reason why one task of a batch is refused.
type batchProblem struct {
	task int // its index
	*problem.Problem
}

// batchFault is one thing that is wrong with a task of a batch.
type batchFault struct {
	Task int `json:"task"` // its index
	taskpacks.Fault
}

// refuseBatch returns a problem with the status and message of the first refused task, and lists the faults
// of all of them.
func refuseBatch(refused []batchProblem) *problem.Problem {
	first := refused[0]
	message := first.Message
	if first.Field != "" {
		message = first.Message + ": " + first.Text
	}
	var faults []batchFault
	for _, p := range refused {
		for _, f := range p.AsFaults() {
			faults = append(faults, batchFault{p.task, f})
		}
	}
	return &problem.Problem{Message: message, Code: first.Code, PartFaults: faults[:min(len(faults), maxFaults)]}
}

// This section reads W3C Trace Context, and links a task to the one that submits it.

// Where the fields of a traceparent end: version-traceid-parentid-flags.
const versionEnd, traceIDEnd, spanIDEnd, flagsEnd = 2, 35, 52, 55

// maxTraceBytes limits the copies of tracestate and baggage in the tasks of one request.
const maxTraceBytes = 1 << 20

// parseTraceparent returns a traceparent in version 00, or false if it is invalid. Later versions begin with
// the same fields.
func parseTraceparent(text string) (string, bool) {
	if len(text) < flagsEnd || len(text) > flagsEnd && (text[flagsEnd] != '-' || strings.HasPrefix(text, "00")) {
		return "", false
	}
	for i := range flagsEnd {
		isHex := isDigit(text[i]) || 'a' <= text[i] && text[i] <= 'f'
		if isEnd := i == versionEnd || i == traceIDEnd || i == spanIDEnd; isEnd && text[i] != '-' || !isEnd && !isHex {
			return "", false
		}
	}
	isZero := func(id string) bool { return strings.Trim(id, "0") == "" }
	if strings.HasPrefix(text, "ff") || isZero(traceID(text)) || isZero(text[traceIDEnd+1:spanIDEnd]) {
		return "", false
	}
	return "00" + text[versionEnd:flagsEnd], true
}

func traceID(traceparent string) string { return traceparent[versionEnd+1 : traceIDEnd] }

// ReadTrace returns the trace context in the headers of a request, or nil if there is none. As the standard
// says, invalid headers are ignored. So are tracestate and baggage if they are too long to store.
func ReadTrace(header map[string][]string) *fsm.Trace {
	values := header["Traceparent"]
	if len(values) != 1 {
		return nil
	}
	traceparent, ok := parseTraceparent(values[0])
	if !ok {
		return nil
	}
	room := fsm.MaxTrace - len(traceparent)
	list := func(name string) string {
		text := strings.Join(header[name], ",")
		if len(text) > room || strings.ContainsFunc(text, func(r rune) bool { return r < ' ' && r != '\t' || r > '~' }) {
			return ""
		}
		room -= len(text)
		return text
	}
	return &fsm.Trace{Traceparent: traceparent, Tracestate: list("Tracestate"), Baggage: list("Baggage")}
}

func (p *optionParser) traceparent(value []byte) *fsm.Trace {
	text, _ := rawjson.Text(value)
	traceparent, ok := parseTraceparent(string(text))
	if !ok {
		p.refuse("traceparent", value, `"00-", 32 hex digits, "-", 16 hex digits, "-" and 2 hex digits, `+
			"in lower case, and with ids that are not zero")
	}
	return &fsm.Trace{Traceparent: traceparent}
}

// setOrigin sets the parent of a task and its trace. Below level 3, tasks have neither: their callers have not
// asked for them, so they must not be refused.
func (s *Submitter) setOrigin(r *Request, n *fsm.NewTask) {
	if !s.rules.hasLevel3() {
		return
	}
	if n.Parent = r.Repeats.GetParent(); n.Parent == "" && s.Task != nil {
		n.Parent = s.Task.ID()
	}
	around := cmp.Or(s.Trace, r.Repeats.GetTrace(), s.Task.GetTrace())
	switch {
	case n.Trace == nil:
		n.Trace = around
	case strings.HasPrefix(around.GetTraceparent(), n.Trace.Traceparent[:traceIDEnd]): // another span of that trace
		n.Trace.Tracestate, n.Trace.Baggage = around.Tracestate, around.Baggage
	}
	s.traceBytes += len(n.Trace.GetTracestate()) + len(n.Trace.GetBaggage())
	if s.traceBytes > maxTraceBytes && n.Trace != nil {
		n.Trace = &fsm.Trace{Traceparent: n.Trace.Traceparent}
		s.Warn("some tasks have no tracestate and baggage, because their copies would take more than 1 MiB")
	}
}
