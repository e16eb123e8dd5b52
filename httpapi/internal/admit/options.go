package admit

import (
	"cmp"
	"errors"
	"fmt"
	"math"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"time"
	"unicode/utf8"

	"pytasks/fsm"
	"pytasks/httpapi/internal/jsonbuf"
	"pytasks/httpapi/internal/problem"
	"pytasks/httpapi/wire"
	"pytasks/taskpacks"
	"pytasks/taskpacks/forms"
	"pytasks/taskpacks/rawjson"
	"pytasks/taskpacks/typo"
)

// MaxDuration limits the options that are durations to ten years.
const MaxDuration = wire.MaxDuration

// optionParser parses the options of a task and collects everything that is wrong with them.
type optionParser struct{ faults []taskpacks.Fault }

// refuse adds a fault for an option with an invalid value. want says what the value must be.
func (p *optionParser) refuse(option string, value []byte, want string) {
	p.faults = append(p.faults, taskpacks.Fault{
		Param: option, Code: "option", Got: problem.Clipped(value), Want: want,
		Message: "the option " + option + " must be " + want + ".",
	})
}

// readOptions parses the options of a task into n. Their defaults come from the task type. The order here
// is the order of the faults.
func (r *Request) readOptions(n *fsm.NewTask, spec *taskpacks.Spec) []taskpacks.Fault {
	var p optionParser
	n.Priority = fsm.DefaultPriority
	if v := r.Options[wire.OptionPriority]; jsonbuf.IsSet(v) {
		n.Priority = p.priority(v)
	} else if spec.Priority != nil {
		n.Priority = uint32(*spec.Priority)
	}
	delay := r.Options[wire.OptionDelay]
	if jsonbuf.IsSet(delay) {
		n.DelayMs = p.duration("delay", delay, 0)
	}
	if v := r.Options[wire.OptionETA]; jsonbuf.IsSet(v) {
		n.EtaMs = p.time("eta", v)
		if jsonbuf.IsSet(delay) {
			p.refuse("eta", v, "left out when delay is given")
		}
	}
	n.TimeoutMs = spec.Timeout.Milliseconds()
	if v := r.Options[wire.OptionTimeout]; jsonbuf.IsSet(v) {
		n.TimeoutMs = p.duration("timeout", v, time.Millisecond)
	}
	expires, deadline := r.Options[wire.OptionExpires], r.Options[wire.OptionDeadline]
	n.Expires, n.Deadline = inFuture(spec.Expires), inFuture(spec.Deadline)
	if jsonbuf.IsSet(expires) {
		n.Expires = p.moment("expires", expires)
	}
	if jsonbuf.IsSet(deadline) {
		n.Deadline = p.moment("deadline", deadline)
	}
	p.checkEnd("expires", expires, n.Expires, n)
	p.checkEnd("deadline", deadline, n.Deadline, n)
	if v := r.Options[wire.OptionRetry]; jsonbuf.IsSet(v) {
		n.Retry = p.retry(v, spec)
	} else if spec.MaxAttempts > 0 || spec.RetryOn != nil {
		n.Retry = NewRetry(max(1, spec.MaxAttempts))
		n.Retry.On = retryOn(spec.RetryOn)
	}
	if v := r.Options[wire.OptionID]; jsonbuf.IsSet(v) {
		n.CustomId = p.id(v)
	}
	if v := r.Options[wire.OptionTags]; jsonbuf.IsSet(v) {
		n.Tags = p.tags(v)
	}
	if v := r.Options[wire.OptionWhere]; jsonbuf.IsSet(v) {
		n.Where = p.where(v)
	} else if len(spec.Where) > 0 { // most have none, and sorting allocates
		n.Where = fsm.FormatWhere(spec.Where)
	}
	n.Resources = p.resources(r, &spec.Resources)
	if spec.Concurrency > 1 {
		n.Resources = shared(n.Resources, uint32(spec.Concurrency), groupOf(spec))
	}
	r.readCache(&p, spec)
	if v := r.Options[wire.OptionLimit]; jsonbuf.IsSet(v) {
		n.Limit = p.limit(v)
	} else if spec.Limit != nil {
		n.Limit = p.defaultLimit(spec.Limit)
	}
	if v := r.Options[wire.OptionAfter]; jsonbuf.IsSet(v) {
		n.After = p.after(v, n.CustomId)
	}
	if v := r.Options[wire.OptionTraceparent]; jsonbuf.IsSet(v) {
		n.Trace = p.traceparent(v)
	}
	n.LostAfterMs = spec.LostAfter.Milliseconds()
	if v := r.Options[wire.OptionLostAfter]; jsonbuf.IsSet(v) {
		n.LostAfterMs = p.lostAfter(v)
	}
	return p.faults
}

// KeepOptions gives the retry n of a task the options that have wire.InRetry. Its expiry and its deadline
// begin again at nowMs. NewTask has already set on_abort and the trace, which depend on the caller.
func KeepOptions(n *fsm.NewTask, old *fsm.Task, nowMs int64) {
	n.Priority, n.TimeoutMs, n.Retry, n.Tags = old.Priority, old.TimeoutMs, old.Retry, old.Tags
	n.Where, n.Limit = old.Where, cmp.Or(old.Limit, n.Limit) // a call cannot switch off the limit of its type
	n.LostAfterMs = cmp.Or(old.LostAfterMs, n.LostAfterMs)
	// Whether calls may share a process depends on the code that runs now.
	n.Resources = shared(old.Resources, n.Resources.GetConcurrency(), n.Resources.GetGroup())
	n.Expires, n.Deadline = old.Expires.Again(nowMs), old.Deadline.Again(nowMs)
	if n.Cache != nil {
		n.Cache.Renew = true // the caller wants a new run
	}
}

func (p *optionParser) priority(value []byte) uint32 {
	if len(value) != 1 || !isDigit(value[0]) {
		p.refuse("priority", value, "a whole number from 0 to 9")
		return fsm.DefaultPriority
	}
	return uint32(value[0] - '0')
}

func (p *optionParser) id(value []byte) string {
	text, ok := rawjson.Text(value)
	id := string(text)
	if !ok || !ValidID(id) {
		p.refuse("id", value, fmt.Sprintf("1 to %d characters of A-Z a-z 0-9 . _ : -, and not . or ..", wire.MaxIDLen))
	}
	return id
}

func NewRetry(attempts int) *fsm.Retry {
	return fsm.NewRetry(uint32(min(attempts, wire.MaxAttempts)))
}

// inFuture returns the moment when a duration has passed, or nil if the duration is 0.
func inFuture(d time.Duration) *fsm.Moment {
	if d == 0 {
		return nil
	}
	return &fsm.Moment{AfterMs: max(1, d.Milliseconds())}
}

// checkEnd refuses the option expires or deadline if the task would end before it may start. value
// is nil if the option comes from the task type.
func (p *optionParser) checkEnd(option string, value []byte, end *fsm.Moment, n *fsm.NewTask) {
	isPoint := end.GetAtMs() != 0
	if isPoint && end.AtMs <= n.EtaMs || !isPoint && end != nil && end.AfterMs <= n.DelayMs {
		p.refuse(option, value, "later than delay and eta, or the task never starts")
	}
}

func (p *optionParser) retry(value []byte, spec *taskpacks.Spec) *fsm.Retry {
	r := NewRetry(wire.DefaultAttempts)
	if spec.MaxAttempts > 0 {
		r = NewRetry(spec.MaxAttempts)
	}
	r.On = retryOn(spec.RetryOn)
	if value[0] != '{' {
		p.refuse("retry", value, `an object, such as {"max_attempts": 3}`)
		return r
	}
	maxGiven, attemptsGiven := false, false
	for key, v := range rawjson.Members(value) {
		if !jsonbuf.IsSet(v) {
			continue
		}
		switch string(key) {
		case "max_attempts":
			r.MaxAttempts, attemptsGiven = p.count("retry.max_attempts", v, wire.MaxAttempts), true
		case "on":
			r.On = p.retryOn(v)
		case "initial":
			r.InitialMs = p.duration("retry.initial", v, 0)
		case "max":
			r.MaxMs = p.duration("retry.max", v, 0)
			maxGiven = true
		case "factor":
			r.Factor = p.number("retry.factor", v, 1, wire.MaxFactor)
		case "jitter":
			r.Jitter = p.number("retry.jitter", v, 0, 1)
		default:
			p.refuse("retry."+problem.Clipped(key), v, "left out: retry has max_attempts, on, initial, factor, max and jitter")
		}
	}
	if r.On != nil && len(r.On.Failures) == 0 && !attemptsGiven {
		r.MaxAttempts = 1
	}
	if !maxGiven { // the default maximum must not shorten a longer first wait
		r.MaxMs = max(r.MaxMs, r.InitialMs)
	}
	return r
}

// maxExceptionName is the longest name of an exception, in characters. In exceptionName, it would take 7 MB.
const maxExceptionName = 200

// exceptionName matches the name of an exception's class, maybe with its module.
var exceptionName = regexp.MustCompile(`^[\pL_][\pL\pN_.]*$`)

// retryOn reads the failures after which a task is tried again.
func (p *optionParser) retryOn(value []byte) *fsm.RetryOn {
	reasons := taskpacks.RetryReasons()
	want := fmt.Sprintf(`a list of at most %d exceptions, such as "ConnectionError", or of %s`,
		wire.MaxRetryOn, strings.Join(reasons, ", "))
	names := []string{}
	if value[0] != '[' {
		p.refuse("retry.on", value, want)
		return nil
	}
	for v := range rawjson.Elements(value) {
		text, ok := rawjson.Text(v)
		name := string(text)
		if meant := typo.Closest(name, reasons); meant != "" && name != meant && strings.ToLower(name) == name {
			p.refuse("retry.on", v, meant)
			return nil
		}
		isName := ok && utf8.RuneCountInString(name) <= maxExceptionName && exceptionName.MatchString(name)
		if !isName || len(names) == wire.MaxRetryOn {
			p.refuse("retry.on", value, want)
			return nil
		}
		names = append(names, name)
	}
	return retryOn(names)
}

// retryOn returns the policy that retries a task only after these failures. nil means after every
// failure. A list that has only exceptions says nothing about processes and nodes that die, so the
// task is also retried after those.
func retryOn(names []string) *fsm.RetryOn {
	if names == nil {
		return nil
	}
	isReason := func(name string) bool { return slices.Contains(taskpacks.RetryReasons(), name) }
	if len(names) > 0 && !slices.ContainsFunc(names, isReason) {
		names = append(slices.Clip(names), fsm.ReasonCrash, fsm.ReasonWorkerLost)
	}
	return &fsm.RetryOn{Failures: names}
}

// count reads a whole number from 1 to most.
func (p *optionParser) count(option string, value []byte, most uint64) uint32 {
	n, err := strconv.ParseUint(string(value), 10, 32)
	if err != nil || n < 1 || n > most {
		p.refuse(option, value, fmt.Sprintf("a whole number from 1 to %d", most))
	}
	return uint32(n)
}

func (p *optionParser) number(option string, value []byte, least, most float64) float64 {
	v, err := strconv.ParseFloat(string(value), 64)
	if err != nil || v < least || v > most {
		p.refuse(option, value, fmt.Sprintf("a number from %v to %v", least, most))
	}
	return v
}

// resources reads how many CPUs, GPUs and how much memory a task needs. The defaults come from the
// task type. It returns nil for a task that needs only one CPU.
func (p *optionParser) resources(r *Request, defaults *taskpacks.Resources) *fsm.Resources {
	cpus, size, gpus := r.Options[wire.OptionCPU], r.Options[wire.OptionMemory], r.Options[wire.OptionGPU]
	wantedGPUs := cmp.Or(defaults.GPUShare, float64(defaults.GPU))
	if defaults.CPU == 0 && defaults.Memory == 0 && wantedGPUs == 0 && cpus == nil && size == nil && gpus == nil {
		return nil // most tasks
	}
	cpu, memory := int64(math.Round(1000*defaults.CPU)), int64(defaults.Memory)
	if jsonbuf.IsSet(cpus) {
		n, err := forms.CPU(valueText(cpus))
		cpu = int64(math.Round(1000 * n))
		if err != nil || cpu < 1 || cpu > fsm.MaxCPU {
			p.refuse("cpu", cpus, fmt.Sprintf("a number of CPUs from 0.001 to %d", fsm.MaxCPU/1000))
		}
	}
	if jsonbuf.IsSet(size) {
		var err error
		if memory, err = forms.Size(valueText(size)); err != nil || memory < 0 || memory > fsm.MaxMemory {
			p.refuse("memory", size, `a size, such as "4GB", "512MiB" or a number of bytes; at most 1 PiB`)
		}
	}
	if err := forms.CheckMemory(memory); err != nil { // also that of the task type
		p.refuseForm("memory", strconv.AppendInt(nil, memory, 10), "at least 64 KiB", err)
	}
	if jsonbuf.IsSet(gpus) {
		var err error
		if wantedGPUs, err = strconv.ParseFloat(string(gpus), 64); err != nil {
			wantedGPUs = -1
		}
	}
	gpu, share, ok := forms.GPUs(wantedGPUs)
	if !ok {
		p.refuse("gpu", gpus, forms.GPUForms)
	}
	if cpu = cmp.Or(cpu, 1000); cpu == 1000 && memory == 0 && wantedGPUs == 0 {
		return nil
	}
	return &fsm.Resources{CpuMilli: uint32(cpu), Memory: memory, Gpus: uint32(gpu), GpuShare: uint32(share)}
}

// tags reads the list of tags and drops duplicates.
func (p *optionParser) tags(value []byte) []string {
	want := fmt.Sprintf("a list of at most %d strings of 1 to %d characters", wire.MaxTags, wire.MaxTagLen)
	if value[0] != '[' {
		p.refuse("tags", value, want)
		return nil
	}
	var tags []string
	n := 0
	for v := range rawjson.Elements(value) {
		tag, ok := rawjson.Text(v)
		if n++; !ok || len(tag) == 0 || utf8.RuneCount(tag) > wire.MaxTagLen || n > wire.MaxTags {
			p.refuse("tags", value, want)
			return nil
		}
		if !slices.Contains(tags, string(tag)) {
			tags = append(tags, string(tag))
		}
	}
	return tags
}

// where reads the labels that a node must have to run the task.
func (p *optionParser) where(value []byte) string {
	want := fmt.Sprintf(
		`an object of at most %d node labels, such as {"zone": "eu"}: `+
			`keys and values have 1 to 63 characters of A-Z a-z 0-9 . _ / -`,
		fsm.MaxWhere)
	if value[0] != '{' {
		p.refuse("where", value, want)
		return ""
	}
	labels := map[string]string{}
	for key, v := range rawjson.Members(value) {
		text, ok := rawjson.Text(v)
		name, label := string(key), string(text)
		if labels[name] = label; !ok || !fsm.ValidLabel(name) || !fsm.ValidLabel(label) || len(labels) > fsm.MaxWhere {
			p.refuse("where", value, want)
			return ""
		}
	}
	return fsm.FormatWhere(labels)
}

func ValidID(id string) bool {
	if len(id) < 1 || len(id) > wire.MaxIDLen || id == "." || id == ".." { // clients remove these two from paths
		return false
	}
	for i := 0; i < len(id); i++ {
		switch c := id[i]; {
		case isDigit(c), 'a' <= c|0x20 && c|0x20 <= 'z', c == '.', c == '_', c == ':', c == '-':
		default:
			return false
		}
	}
	return true
}

func isDigit(c byte) bool { return '0' <= c && c <= '9' }

// This section reads the options that are durations and times. Package forms has their grammars.

// valueText returns the text of a JSON string, and any other value as it is written.
func valueText(value []byte) string {
	if text, ok := rawjson.Text(value); ok {
		return string(text)
	}
	return string(value)
}

// refuseForm is refuse for a value that package forms has parsed. If its error says more than want
// does, the message ends with it.
func (p *optionParser) refuseForm(option string, value []byte, want string, err error) {
	p.refuse(option, value, want)
	if err != nil && !errors.Is(err, forms.ErrNotDuration) && !errors.Is(err, forms.ErrNotTime) {
		p.faults[len(p.faults)-1].Message += fmt.Sprintf(" %s %v.", problem.Clipped(value), err)
	}
}

// duration reads a duration and returns milliseconds.
func (p *optionParser) duration(option string, value []byte, least time.Duration) int64 {
	d, err := forms.Duration(valueText(value))
	if err != nil || d < least || d > MaxDuration {
		p.refuseForm(option, value, fmt.Sprintf(
			`a time from %v to %dh, in seconds (1.5) or with a unit ("1.5s")`, least, MaxDuration/time.Hour), err)
		return 0
	}
	return d.Round(time.Millisecond).Milliseconds()
}

// lostAfter reads the option lost_after, and returns milliseconds.
func (p *optionParser) lostAfter(value []byte) int64 {
	d, err := forms.Duration(valueText(value))
	if err != nil || d < fsm.MinLostAfter || d > fsm.MaxLostAfter {
		p.refuseForm("lost_after", value, fmt.Sprintf(
			`a time from %v to %dh, in seconds (300) or with a unit ("5m")`, fsm.MinLostAfter, fsm.MaxLostAfter/time.Hour), err)
		return 0
	}
	return d.Milliseconds()
}

// time reads a time or seconds since 1970, and returns milliseconds since 1970.
func (p *optionParser) time(option string, value []byte) int64 {
	const lastMs = 253_402_300_799_000 // the end of the year 9999
	ms := int64(-1)
	t, err := forms.Time(valueText(value), nil)
	if s, notNumber := strconv.ParseFloat(string(value), 64); notNumber == nil && s >= 0 && s <= lastMs/1000 {
		ms = int64(s*1000 + 0.5)
	} else if err == nil {
		ms = t.UnixMilli()
	}
	if ms < 0 || ms > lastMs {
		p.refuseForm(option, value,
			`a time of the years 1970 to 9999, as "2030-01-02T15:04:05Z" or in seconds since 1970`, err)
		return 0
	}
	return max(ms, 1) // 0 means that the task has no eta
}

// moment reads a duration or a time.
func (p *optionParser) moment(option string, value []byte) *fsm.Moment {
	m, err := forms.ParseMoment(valueText(value), nil)
	if err == nil && m.IsTime && m.Time.UnixMilli() > 0 {
		return &fsm.Moment{AtMs: m.Time.UnixMilli()}
	}
	if err != nil || m.Duration < time.Millisecond || m.Duration > MaxDuration {
		p.refuseForm(option, value, `a time from now, in seconds (90) or with a unit ("1h30m"), `+
			`or a point in time, such as "2030-01-02T15:04:05Z"`, err)
	}
	return inFuture(m.Duration)
}
