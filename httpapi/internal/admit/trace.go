package admit

import (
	"cmp"
	"strings"

	"pytasks/fsm"
	"pytasks/taskpacks/rawjson"
)

// This file reads W3C Trace Context, and links a task to the one that submits it.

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
