package httpapi

import (
	"bytes"
	"fmt"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"time"
	"unicode/utf8"

	"pytasks/fsm"
	"pytasks/taskpacks"
	"pytasks/taskpacks/rawjson"
	"pytasks/taskpacks/typo"
)

// Limits of the options of a task.
const (
	maxDuration = 87_600 * time.Hour // ten years
	maxTags     = 16
	maxTagLen   = 64  // characters
	maxIDLen    = 128 // characters
	maxAttempts = 100
	maxFactor   = 1000
)

// defaultAttempts is max_attempts of a retry option without it.
const defaultAttempts = 3

// optionParser parses the options of a task and collects everything that is wrong with them.
type optionParser struct{ faults []taskpacks.Fault }

// refuse adds a fault for an option with an invalid value. want says what the value must be.
func (p *optionParser) refuse(option string, value []byte, want string) {
	p.faults = append(p.faults, taskpacks.Fault{
		Param: option, Code: "option", Got: clipped(value), Want: want,
		Message: "the option " + option + " must be " + want + ".",
	})
}

// clipped shortens a long value for a message.
func clipped(value []byte) string {
	const most = 80
	if len(value) <= most {
		return string(value)
	}
	return strings.ToValidUTF8(string(value[:most]), "") + "..."
}

// readOptions parses the options of a task into n. The defaults for the timeout, the number of
// attempts, the resources and the labels come from the task type.
func (r *taskRequest) readOptions(n *fsm.NewTask, spec *taskpacks.Spec) []taskpacks.Fault {
	var p optionParser
	n.TimeoutMs = spec.Timeout.Milliseconds()
	n.Expires, n.Deadline = inFuture(spec.Expires), inFuture(spec.Deadline)
	n.Priority = fsm.DefaultPriority
	if spec.MaxAttempts > 0 || spec.RetryOn != nil {
		n.Retry = newRetry(max(1, spec.MaxAttempts))
		n.Retry.On = retryOn(spec.RetryOn)
	}

	if isSet(r.priority) {
		if len(r.priority) == 1 && isDigit(r.priority[0]) {
			n.Priority = uint32(r.priority[0] - '0')
		} else {
			p.refuse("priority", r.priority, "a whole number from 0 to 9")
		}
	}
	if isSet(r.delay) {
		n.DelayMs = p.duration("delay", r.delay, 0)
	}
	if isSet(r.eta) {
		n.EtaMs = p.time("eta", r.eta)
		if isSet(r.delay) {
			p.refuse("eta", r.eta, "left out when delay is given")
		}
	}
	if isSet(r.timeout) {
		n.TimeoutMs = p.duration("timeout", r.timeout, time.Millisecond)
	}
	if isSet(r.expires) {
		n.Expires = p.moment("expires", r.expires)
	}
	if isSet(r.deadline) {
		n.Deadline = p.moment("deadline", r.deadline)
	}
	p.checkEnd("expires", r.expires, n.Expires, n)
	p.checkEnd("deadline", r.deadline, n.Deadline, n)
	if isSet(r.retry) {
		n.Retry = p.retry(r.retry, spec)
	}
	if isSet(r.id) {
		id, ok := rawjson.Text(r.id)
		if n.CustomId = string(id); !ok || !validID(n.CustomId) {
			p.refuse("id", r.id, fmt.Sprintf("1 to %d characters of A-Z a-z 0-9 . _ : -, and not . or ..", maxIDLen))
		}
	}
	if isSet(r.tags) {
		n.Tags = p.tags(r.tags)
	}
	n.Where = formatWhere(spec.Where)
	if isSet(r.where) {
		n.Where = p.where(r.where)
	}
	n.Resources = p.resources(r, &spec.Resources)
	r.readCache(&p, spec)
	if isSet(r.limit) {
		n.Limit = p.limit(r.limit)
	}
	return p.faults
}

var null = []byte("null")

// isSet reports whether a field has a value. null means the same as leaving the field out.
func isSet(value []byte) bool { return value != nil && !bytes.Equal(value, null) }

func newRetry(attempts int) *fsm.Retry {
	return fsm.NewRetry(uint32(min(attempts, maxAttempts)))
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
	r := newRetry(defaultAttempts)
	if spec.MaxAttempts > 0 {
		r = newRetry(spec.MaxAttempts)
	}
	r.On = retryOn(spec.RetryOn)
	if value[0] != '{' {
		p.refuse("retry", value, `an object, such as {"max_attempts": 3}`)
		return r
	}
	maxGiven, attemptsGiven := false, false
	for key, v := range rawjson.Members(value) {
		if !isSet(v) {
			continue
		}
		switch string(key) {
		case "max_attempts":
			n, err := strconv.ParseUint(string(v), 10, 32)
			if err != nil || n < 1 || n > maxAttempts {
				p.refuse("retry.max_attempts", v, fmt.Sprintf("a whole number from 1 to %d", maxAttempts))
			}
			r.MaxAttempts, attemptsGiven = uint32(n), true
		case "on":
			r.On = p.retryOn(v)
		case "initial":
			r.InitialMs = p.duration("retry.initial", v, 0)
		case "max":
			r.MaxMs = p.duration("retry.max", v, 0)
			maxGiven = true
		case "factor":
			r.Factor = p.number("retry.factor", v, 1, maxFactor)
		case "jitter":
			r.Jitter = p.number("retry.jitter", v, 0, 1)
		default:
			p.refuse("retry."+clipped(key), v, "left out: retry has max_attempts, on, initial, factor, max and jitter")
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

// maxRetryOn limits how many failures the option retry.on can have.
const maxRetryOn = 32

// exceptionName matches the name of an exception's class, maybe with its module.
var exceptionName = regexp.MustCompile(`^[\pL_][\pL\pN_.]{0,199}$`)

// retryOn reads the failures after which a task is tried again.
func (p *optionParser) retryOn(value []byte) *fsm.RetryOn {
	reasons := taskpacks.RetryReasons()
	want := fmt.Sprintf(`a list of at most %d exceptions, such as "ConnectionError", or of %s`,
		maxRetryOn, strings.Join(reasons, ", "))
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
		if !ok || !exceptionName.MatchString(name) || len(names) == maxRetryOn {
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

func (p *optionParser) number(option string, value []byte, least, most float64) float64 {
	v, err := strconv.ParseFloat(string(value), 64)
	if err != nil || v < least || v > most {
		p.refuse(option, value, fmt.Sprintf("a number from %v to %v", least, most))
	}
	return v
}

// tags reads the list of tags and drops duplicates.
func (p *optionParser) tags(value []byte) []string {
	want := fmt.Sprintf("a list of at most %d strings of 1 to %d characters", maxTags, maxTagLen)
	if value[0] != '[' {
		p.refuse("tags", value, want)
		return nil
	}
	var tags []string
	n := 0
	for v := range rawjson.Elements(value) {
		tag, ok := rawjson.Text(v)
		if n++; !ok || len(tag) == 0 || utf8.RuneCount(tag) > maxTagLen || n > maxTags {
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

func validID(id string) bool {
	if len(id) < 1 || len(id) > maxIDLen || id == "." || id == ".." { // clients remove these two from paths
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
