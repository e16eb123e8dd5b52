package executor

import (
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"fmt"
	"io"
	"regexp"
	"slices"
	"strings"
	"sync"

	"pytasks/fsm"
	"pytasks/node/internal/loops"
	"pytasks/taskpacks"
	"pytasks/taskpacks/rawjson"
	"pytasks/taskpacks/transcript"
)

const (
	// logHalf is how many bytes of a log to keep from its beginning, and how many from its end.
	logHalf = 32<<10 - 64
	// maxRecentLogs is how many logs of finished attempts stay in memory, for clients that follow
	// them.
	maxRecentLogs = 64
	// keepItems is how many bytes of the items of a failed attempt stay in memory with its log.
	keepItems = 64 << 10
	// omitted replaces the middle of a long log. It must not change, because StoredLog parses it in
	// logs that older versions have stored.
	omitted = "\n... %d bytes are left out here ...\n"
)

// TaskLog is the output of an attempt. It keeps the beginning and the end of a long log. Positions
// count all printed bytes, including those that were not kept. TaskLog is safe for concurrent use.
type TaskLog struct {
	mu      sync.Mutex
	head    []byte        // the first logHalf bytes
	tail    []byte        // the end of what follows head; only its last logHalf bytes are returned
	total   int64         // bytes printed
	ended   bool          // the code has returned
	changed chan struct{} // closed at the next change; nil if nobody waits for it
}

// Write appends to the log. It never fails and never blocks.
func (l *TaskLog) Write(p []byte) (int, error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	n := len(p)
	l.total += int64(n)
	room := min(logHalf-len(l.head), n)
	l.head = append(l.head, p[:room]...)
	p = p[room:]
	if len(p) > logHalf {
		p, l.tail = p[len(p)-logHalf:], l.tail[:0]
	}
	if len(l.tail)+len(p) > 2*logHalf {
		l.tail = l.tail[:copy(l.tail, l.tail[len(l.tail)-logHalf:])]
	}
	l.tail = append(l.tail, p...)
	l.wakeReaders()
	return n, nil
}

// end marks the log as complete.
func (l *TaskLog) end() {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.ended = true
	l.wakeReaders()
}

// wakeReaders is called with mu held.
func (l *TaskLog) wakeReaders() {
	if l.changed != nil {
		close(l.changed)
		l.changed = nil
	}
}

func (l *TaskLog) empty() bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.total == 0
}

// stored returns the text that is stored with the task, at most 64 KiB. It is nil if nothing was
// printed.
func (l *TaskLog) stored() []byte {
	l.mu.Lock()
	defer l.mu.Unlock()
	text, _ := l.from(0)
	return text
}

// StoredLog returns the log of a finished attempt from the text that is stored with its task.
func StoredLog(text []byte) *TaskLog {
	l := &TaskLog{head: text[:min(logHalf, len(text))], total: int64(len(text)), ended: true}
	l.tail = text[len(l.head):]
	if len(l.tail) > logHalf {
		var missing int64
		_, _ = fmt.Sscanf(string(l.tail[:len(l.tail)-logHalf]), omitted, &missing)
		l.total = 2*logHalf + missing
	}
	return l
}

// from returns the log from a position on, and the position after it. mu is held.
func (l *TaskLog) from(at int64) (part []byte, next int64) {
	tail := l.tail[max(0, len(l.tail)-logHalf):]
	tailStart := l.total - int64(len(tail))
	if at < int64(len(l.head)) {
		part = append(part, l.head[at:]...)
		at = int64(len(l.head))
	}
	if at < tailStart {
		part = fmt.Appendf(part, omitted, tailStart-at)
		at = tailStart
	}
	if at < l.total {
		part = append(part, tail[at-tailStart:]...)
	}
	return part, l.total
}

// Read returns the log from a position on, the position after that part, and whether the log is
// complete. If there is nothing to return yet, it waits until ctx ends.
func (l *TaskLog) Read(ctx context.Context, at int64) (part []byte, next int64, ended bool) {
	for {
		l.mu.Lock()
		part, next = l.from(at)
		ended = l.ended
		if l.changed == nil {
			l.changed = make(chan struct{})
		}
		changed := l.changed
		l.mu.Unlock()
		if len(part) > 0 || ended || ctx.Err() != nil {
			return part, next, ended
		}
		loops.Wait(ctx, changed)
	}
}

// keepLog adds an attempt to recentLogs if its code has printed anything, or has failed after
// yielding items. mu is held.
func (e *Executor) keepLog(a *attempt) {
	if a.log.empty() && a.items.Empty() {
		return
	}
	if len(e.recentLogs) == maxRecentLogs {
		e.recentLogs = append(e.recentLogs[:0], e.recentLogs[1:]...)
	}
	e.recentLogs = append(e.recentLogs, a)
}

// recentAttempt returns an attempt that is on this node or in recentLogs, or nil.
func (e *Executor) recentAttempt(key fsm.Key, number uint32) *attempt {
	e.mu.Lock()
	defer e.mu.Unlock()
	if a := e.attempts[key]; a != nil && a.task.Attempt == number {
		return a
	}
	for _, a := range e.recentLogs {
		if fsm.Key(a.task.Key) == key && a.task.Attempt == number {
			return a
		}
	}
	return nil
}

// Items returns what an attempt on this node has yielded so far. If the attempt has failed recently, only
// the last items are left. Items returns nil if there is no such attempt.
func (e *Executor) Items(key fsm.Key, number uint32) *taskpacks.Items {
	if a := e.recentAttempt(key, number); a != nil {
		return a.items
	}
	return nil
}

// Log returns the log of an attempt that runs on this node or finished recently, or nil if there is
// none.
func (e *Executor) Log(key fsm.Key, number uint32) *TaskLog {
	if a := e.recentAttempt(key, number); a != nil {
		return &a.log
	}
	return nil
}

// Output returns the transcript of a program that runs on this node, or nil.
func (e *Executor) Output(key fsm.Key, number uint32) *transcript.Transcript {
	e.mu.Lock()
	defer e.mu.Unlock()
	if a := e.attempts[key]; a != nil && a.task.Attempt == number {
		return a.output
	}
	return nil
}

// masked replaces a secret in what a task prints.
const masked = "***"

// mask hides the secrets of an attempt in its output and its errors. The longest secret comes
// first, because it may contain another one.
type mask [][]byte

// newMask returns a mask for the secrets in env, which has the form "KEY=value", and for other
// values. It leaves out values that are so short that other text contains them by chance: hiding
// every 1 would make a log useless.
func newMask(env, values []string) mask {
	var m mask
	add := func(value string) {
		if len(value) >= taskpacks.MinMaskedSecret {
			m = append(m, []byte(value))
		}
	}
	for _, secret := range env {
		_, value, _ := strings.Cut(secret, "=")
		add(value)
	}
	for _, value := range values {
		add(value)
	}
	slices.SortFunc(m, func(a, b []byte) int { return cmp.Or(cmp.Compare(len(b), len(a)), bytes.Compare(a, b)) })
	return slices.CompactFunc(m, bytes.Equal)
}

// hide returns a text without secrets. The text may have been shortened before, so hide also looks
// for parts of secrets where something may be missing: at both ends, and around "...".
func (m mask) hide(text string) string {
	if len(m) == 0 {
		return text
	}
	out, _ := m.replace([]byte(text), true)
	parts := strings.Split(string(out), "...")
	for i, part := range parts {
		// Next to the gap, there may be a line break, a quote, or what is left of a character.
		inner := strings.Trim(part, "\n\"\ufffd")
		parts[i] = strings.Replace(part, inner, m.hideParts(inner), 1)
	}
	return strings.Join(parts, "...")
}

// hideParts hides the end of a secret at the beginning of text, and the beginning of one at its
// end.
func (m mask) hideParts(text string) string {
	longest := 0
	for _, secret := range m {
		for n := min(len(secret), len(text)); n > longest && n >= taskpacks.MinMaskedSecret; n-- {
			if bytes.HasSuffix(secret, []byte(text[:n])) {
				longest = n
			}
		}
	}
	out, _ := m.replace([]byte(text[longest:]), true)
	if longest > 0 {
		return masked + string(out)
	}
	return string(out)
}

// replace returns text without secrets. If more text will follow, rest is the part at the end that
// may be the beginning of a secret. Otherwise, replace hides that part, too, unless it is short:
// the code may have been stopped while it printed a secret.
func (m mask) replace(text []byte, complete bool) (out, rest []byte) {
	if len(m) == 0 {
		return text, nil
	}
	var first [256]bool // the first bytes of the secrets; most bytes of a text are none of them
	for _, secret := range m {
		first[secret[0]] = true
	}
	copied := 0 // how much of text is in out
next:
	for i := 0; i < len(text); i++ {
		if !first[text[i]] {
			continue
		}
		for _, secret := range m {
			switch {
			case bytes.HasPrefix(text[i:], secret):
				out = append(append(out, text[copied:i]...), masked...)
				copied = i + len(secret)
				i = copied - 1
				continue next
			case !bytes.HasPrefix(secret, text[i:]):
			case !complete:
				return append(out, text[copied:i]...), bytes.Clone(text[i:])
			case len(text)-i >= taskpacks.MinMaskedSecret:
				return append(append(out, text[copied:i]...), masked...), nil
			}
		}
	}
	if copied == 0 {
		return text, nil
	}
	return append(out, text[copied:]...), nil
}

// maskedLog hides secrets in what a task prints. A task may print a secret in several parts, so
// maskedLog keeps back what may be the beginning of one.
type maskedLog struct {
	mask mask
	log  io.Writer

	mu   sync.Mutex
	rest []byte // guarded by mu; not written to log yet
}

// Write never fails.
func (l *maskedLog) Write(p []byte) (int, error) {
	l.write(p, false)
	return len(p), nil
}

// end writes what was kept back.
func (l *maskedLog) end() { l.write(nil, true) }

func (l *maskedLog) write(p []byte, complete bool) {
	l.mu.Lock()
	defer l.mu.Unlock()
	text := p
	if len(l.rest) > 0 {
		text = append(l.rest, p...)
	}
	text, l.rest = l.mask.replace(text, complete)
	if len(text) > 0 {
		_, _ = l.log.Write(text)
	}
}

// jsonString matches a string in JSON.
var jsonString = regexp.MustCompile(`"(?:[^"\\]|\\.)*"`)

// hideInJSON returns a JSON value without secrets. It looks into each string, because JSON escapes some
// characters of a secret. If a secret is elsewhere, for example in a number, it returns "".
func (m mask) hideInJSON(value json.RawMessage) string {
	if len(m) == 0 {
		return string(value)
	}
	hidden := jsonString.ReplaceAllFunc(value, func(quoted []byte) []byte {
		var text string
		if json.Unmarshal(quoted, &text) == nil && m.hide(text) == text {
			return quoted
		}
		quoted, _ = json.Marshal(m.hide(text)) // cannot fail for a string
		return quoted
	})
	if m.hide(string(hidden)) != string(hidden) {
		return ""
	}
	return string(hidden)
}

// hideInException is hideInJSON for a value with tags. If a secret resembles the key of a tag, hiding it would
// turn the tag into an ordinary dict. Then it returns "", and the caller gets only the message.
func (m mask) hideInException(exception json.RawMessage) string {
	hidden := m.hideInJSON(exception)
	if strings.Count(hidden, rawjson.TagKey) != bytes.Count(exception, []byte(rawjson.TagKey)) {
		return ""
	}
	return hidden
}
