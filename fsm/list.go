package fsm

import (
	"bytes"
	"cmp"
	"crypto/sha256"
	"encoding/base64"
	"encoding/binary"
	"encoding/hex"
	"slices"
	"strings"
	"time"
	"unicode/utf8"

	"pytasks/fsm/internal/tables"
	"pytasks/fsm/store"
	"pytasks/taskpacks/forms"
)

const (
	// maxScan limits the records that one List reads. If a filter matches only few of many tasks,
	// pages are short, and Next continues the search.
	maxScan = 50_000
	// maxCountScan is the same for Count. Reading that many takes about 0.1 s.
	maxCountScan = 200_000
)

// Page is one page of a list.
type Page struct {
	Tasks []*Task
	Next  string // Cursor of the next page; "" after the last page
}

// List returns tasks, newest first. A page may have fewer than Limit tasks, even none, and still
// have a Next.
func (s *State) List(f Filter) (Page, error) {
	if s.IsExcerpt() {
		return Page{}, ErrNoLog
	}
	if f.Limit <= 0 {
		f.Limit = 50
	}
	var page Page
	size := int64(0)
	next, err := s.visit(f, maxScan, func(_ *Task, record []byte) (more bool, err error) {
		t, err := tables.DecodeTask(record)
		if err != nil {
			return false, err
		}
		page.Tasks = append(page.Tasks, t)
		t.Log = nil
		if f.Bytes == 0 {
			start := t.Args[:min(len(t.Args), f.Preview)]
			if t.Args, t.Result = nil, nil; len(start) > 0 {
				t.Args = start
			}
		}
		size += storedBytes(t)
		return len(page.Tasks) < f.Limit && (f.Bytes == 0 || size < f.Bytes), nil
	})
	if err != nil {
		return Page{}, err
	}
	page.Next = cursorBelow(next)
	return page, nil
}

// cursorBelow returns the Filter.Cursor that continues below a key, "" for nil.
func cursorBelow(key []byte) string { return base64.RawURLEncoding.EncodeToString(key) }

// CursorAt returns the Filter.Cursor that skips tasks created after a time.
func CursorAt(t time.Time) string {
	key := NewKey(t)
	clear(key[8:]) // the random part
	return cursorBelow(key[:])
}

// StatusCounts are numbers of tasks.
type StatusCounts struct {
	Tasks [Status_REVOKED + 1]int // by status
	More  bool                    // there may be more tasks, because counting all would take too long
}

// Count counts the tasks that match a filter. It ignores Limit, Cursor and Bytes.
func (s *State) Count(f Filter) (StatusCounts, error) {
	f.Limit, f.Cursor, f.Bytes = 0, "", 0
	var counts StatusCounts
	if f.onlyStatuses() {
		for status, n := range s.Counts().Tasks {
			if len(f.Statuses) == 0 || slices.Contains(f.Statuses, Status(status)) {
				counts.Tasks[status] = n
			}
		}
		return counts, nil
	}
	next, err := s.visit(f, maxCountScan, func(t *Task, _ []byte) (more bool, err error) {
		counts.Tasks[t.Status]++
		return true, nil
	})
	counts.More = next != nil
	return counts, err
}

// visit calls found for each task that the filter selects, newest first, until found returns false. It
// reads at most limit records. If there may be more tasks, next is the key of the last record that it
// has read. found must not keep its arguments, because they point into the store.
func (s *State) visit(
	f Filter, limit int, found func(t *Task, record []byte) (more bool, err error),
) (next []byte, err error) {
	var before []byte
	if f.Cursor != "" {
		b, err := base64.RawURLEncoding.DecodeString(f.Cursor)
		if err != nil || len(b) != len(Key{}) {
			return nil, ErrBadCursor
		}
		before = b
	}
	if err := s.prepare(&f); err != nil {
		return nil, err
	}
	if err := s.flush(); err != nil {
		return nil, err
	}
	err = s.viewUnlocked(func(tx store.Tx) (err error) {
		next, err = f.scan(tx, before, limit, found)
		next = bytes.Clone(next)
		return err
	})
	return next, err
}

// walks returns walks that together visit every task that may match and has a key below before. Each of
// them begins with its newest task.
func (f *Filter) walks(tx store.Tx, before []byte) []*walk {
	var walks []*walk
	first, end := f.keys()
	before = lowest(before, end)
	if names := walkNames(tx, f.Prefix, before); names != nil {
		walks = append(walks, names)
		lowestKey, highestKey, ok := keysWith(f.Prefix)
		if !ok {
			return walks
		}
		first = highest(first, lowestKey)
		before = lowest(before, append(highestKey[:], 0))
	}
	for _, name := range f.buckets() {
		if f.Workflow == "" {
			walks = append(walks, newWalk(tx.Bucket(name).Cursor(), first, before))
		}
		for _, r := range f.ranges {
			w := newWalk(tx.Bucket(name).Cursor(), highest(first, r.first), lowest(before, append(r.last[:], 0)))
			w.succeeded = r.succeeded
			walks = append(walks, w)
		}
	}
	return walks
}

func highest(a, b Key) Key {
	if bytes.Compare(a[:], b[:]) < 0 {
		return b
	}
	return a
}

// lowest returns the lower one of two keys. nil is higher than any key.
func lowest(a, b []byte) []byte {
	if a == nil || b != nil && bytes.Compare(b, a) < 0 {
		return b
	}
	return a
}

// scan is visit within a transaction. It begins below the key before.
func (f *Filter) scan(
	tx store.Tx, before []byte, limit int, found func(t *Task, record []byte) (more bool, err error),
) (next []byte, err error) {
	walks := f.walks(tx, before)
	live, done, names := tx.Bucket(tables.BucketLive), tx.Bucket(tables.BucketDone), tx.Bucket(tables.BucketNames)
	named := func(id string) (*Task, error) {
		key, ok := names.Get([]byte(id))
		if !ok {
			return nil, nil
		}
		record, ok := done.Get(key)
		if !ok {
			record, _ = live.Get(key)
		}
		t := new(Task)
		return t, t.UnmarshalVTUnsafe(record)
	}
	t := new(Task)
	for range limit {
		w := newest(walks)
		if w == nil {
			return nil, nil
		}
		if bytes.Equal(w.key, before) { // two walks visited the same task: one by its id, one by its key
			w.next()
			continue
		}
		record := w.val
		if len(record) == 0 {
			var ok bool
			if record, ok = done.Get(w.key); !ok {
				record, _ = live.Get(w.key)
			}
		}
		succeeded := w.succeeded
		before = w.key
		w.next()
		t.Reset()
		if err := t.UnmarshalVTUnsafe(record); err != nil {
			return nil, store.Damaged("decode task record: %w", err)
		}
		if !f.matches(t) || succeeded && t.Status != Status_SUCCESS {
			continue
		}
		if f.Retried != nil {
			_, retry, err := FindRetry(t, named, func(name string) *User { return f.users[name] })
			if err != nil {
				return nil, store.Damaged("decode task record: %w", err)
			}
			// Another user's retry is not in the run, where the task still counts as failed.
			if retried := retry != nil && (f.Run == "" || retry.Owner == t.Owner); retried != *f.Retried {
				continue
			}
		}
		if more, err := found(t, record); err != nil {
			return nil, err
		} else if !more {
			break
		}
	}
	if newest(walks) == nil {
		return nil, nil
	}
	return before, nil
}

// walk visits tasks, newest first. Some walks return only keys, no records.
type walk struct {
	key, val  []byte // nil at the end
	succeeded bool   // skip tasks that have not succeeded
	step      func() (key, val []byte)
}

func (w *walk) next() { w.key, w.val = w.step() }

// newWalk returns a walk through a bucket, from its last key down to first. If before is set, the walk
// begins below that key.
func newWalk(cur store.Cursor, first Key, before []byte) *walk {
	start := cur.Last
	if before != nil {
		if k, _ := cur.Seek(before); k != nil {
			start = cur.Prev
		}
	}
	w := &walk{step: func() (key, val []byte) {
		key, val = start()
		start = cur.Prev
		if bytes.Compare(key, first[:]) < 0 {
			return nil, nil
		}
		return key, val
	}}
	w.next()
	return w
}

// walkNames returns a walk to the tasks whose custom ids begin with prefix. Other tasks have their key
// as id, so the walks through the buckets visit them. It returns nil if all tasks must be visited,
// because there is no prefix, or too many ids begin with it.
func walkNames(tx store.Tx, prefix string, before []byte) *walk {
	if prefix == "" {
		return nil
	}
	var keys [][]byte
	names, seen := tx.Bucket(tables.BucketNames).Cursor(), 0
	name, key := names.Seek([]byte(prefix))
	for ; bytes.HasPrefix(name, []byte(prefix)); name, key = names.Next() {
		if seen++; seen > maxScan {
			return nil
		}
		if before == nil || bytes.Compare(key, before) < 0 {
			keys = append(keys, key)
		}
	}
	slices.SortFunc(keys, bytes.Compare)
	w := &walk{step: func() (key, val []byte) {
		if len(keys) > 0 {
			key, keys = keys[len(keys)-1], keys[:len(keys)-1]
		}
		return key, nil
	}}
	w.next()
	return w
}

// newest returns the walk whose current key is the highest, nil if all walks have ended.
func newest(walks []*walk) *walk {
	var best *walk
	for _, w := range walks {
		if w.key != nil && (best == nil || bytes.Compare(w.key, best.key) > 0) {
			best = w
		}
	}
	return best
}

// Filter selects tasks. Fields that are zero match all tasks.
type Filter struct {
	Statuses []Status // tasks with any of these
	Type     string   // * stands for any text: "pack.*", "*.train"
	Tag      string
	Owner    string // used if Owned is set
	Owned    bool   // only the tasks of Owner
	Node     string // name of the node of the current or last attempt
	Error    string // a part of the error's text, which is "type: message"; case does not matter
	Cause    string // FailureGroup.Cause; only the failed tasks of that group
	Prefix   string // of the task's id
	SinceMs  int64  // only tasks that were created at this time or later, in ms since 1970
	UntilMs  int64  // only tasks that were created before this time
	Retried  *bool  // if true, only tasks that a user has sent again (see FindRetry); if false, only the others
	Workflow string // id; only the tasks of its steps and their parts, without those that a rerun has replaced
	Step     string // with Workflow: only the tasks of the step with this name
	Parent   string // id; only the tasks that this task has queued, and its handler
	Run      string // name of a run of Owner; needs Owned
	Limit    int    // maximum number of tasks in a page; 0 means 50
	Cursor   string // Page.Next of the previous page
	// If Bytes is 0, the tasks come without their arguments and results. Otherwise, the page ends once
	// its tasks have this many bytes, including blobs.
	Bytes int64
	// Preview is how many bytes of the arguments to return if Bytes is 0, from their beginning.
	Preview int

	nodes    []uint32   // numbers of all nodes that have or had the name Node, ascending
	ranges   []keyRange // keys of the tasks of Workflow
	parentMs int64      // when Parent was created, 0 if that is not known; its children are not older
	run      *Run       // the record of Run, nil if there is none

	users map[string]*User // by name, if Retried is set
}

// prepare sets the fields that matches and walks need.
func (s *State) prepare(f *Filter) (err error) {
	f.Error = strings.ToLower(f.Error)
	s.mu.RLock()
	defer s.mu.RUnlock()
	f.nodes = slices.Clone(s.nodeIndex.byName[f.Node])
	if f.Parent != "" {
		parent, err := s.taskByID(f.Parent)
		if err != nil {
			return err
		}
		if !f.Owned || parent.GetOwner() == f.Owner {
			f.parentMs = parent.GetCreatedMs()
		}
	}
	if f.Run != "" {
		if r := s.runs.Get(f.Owner, f.Run); r != nil && len(r.FirstKey) > 0 {
			f.run = r.Run
		}
	}
	if f.Retried != nil {
		f.users = map[string]*User{}
		for _, u := range s.users.Users() {
			f.users[u.Name] = u
		}
	}
	if f.Workflow != "" {
		f.ranges, err = s.stepRanges(f.Workflow, f.Step)
	}
	return err
}

// matches reports whether the filter selects a task, apart from Retried, Workflow and Step. See scan.
func (f *Filter) matches(t *Task) bool {
	return (len(f.Statuses) == 0 || slices.Contains(f.Statuses, t.Status)) &&
		(!f.Owned || t.Owner == f.Owner) &&
		(f.SinceMs == 0 || t.CreatedMs >= f.SinceMs) &&
		(f.UntilMs == 0 || t.CreatedMs < f.UntilMs) &&
		(f.Type == "" || MatchesType(t.Type, f.Type)) &&
		(f.Tag == "" || slices.Contains(t.Tags, f.Tag)) &&
		(f.Node == "" || t.Attempts() > 0 && f.hasNode(t.NodeBoot.GetNode())) &&
		(f.Prefix == "" || strings.HasPrefix(t.ID(), f.Prefix)) &&
		(f.Parent == "" || t.Parent == f.Parent) &&
		(f.Run == "" || t.Run == f.Run) &&
		(f.Cause == "" || hasCause(t, f.Cause)) &&
		(f.Error == "" || t.Error != nil && errorContains(t.Error, f.Error))
}

func (f *Filter) hasNode(number uint32) bool {
	_, found := slices.BinarySearch(f.nodes, number)
	return found
}

// errorContains reports whether the text of an error contains a part, which must be in lower case.
func errorContains(f *Failure, part string) bool {
	return strings.Contains(strings.ToLower(f.Type+": "+f.Message), part)
}

// MatchesType reports whether a pattern matches a task type. In the pattern, * stands for any text.
func MatchesType(taskType, pattern string) bool { return forms.MatchesType(taskType, pattern) }

// onlyStatuses reports whether the filter depends only on the status.
func (f *Filter) onlyStatuses() bool {
	return !f.Owned && f.Type == "" && f.Tag == "" && f.Node == "" && f.Error == "" && f.Cause == "" &&
		f.Prefix == "" && f.SinceMs == 0 && f.UntilMs == 0 && f.Retried == nil && f.Workflow == "" && f.Parent == "" &&
		f.Run == ""
}

// buckets returns the buckets with the tasks that may match.
func (f *Filter) buckets() [][]byte {
	if f.Error != "" || f.Cause != "" { // no other tasks have an error
		return [][]byte{tables.BucketFailed}
	}
	if len(f.Statuses) == 0 {
		return [][]byte{tables.BucketLive, tables.BucketDone}
	}
	var buckets [][]byte
	if slices.ContainsFunc(f.Statuses, func(s Status) bool { return !s.Final() }) {
		buckets = append(buckets, tables.BucketLive)
	}
	switch {
	case slices.Contains(f.Statuses, Status_SUCCESS):
		buckets = append(buckets, tables.BucketDone)
	case slices.ContainsFunc(f.Statuses, Status.Final):
		buckets = append(buckets, tables.BucketFailed)
	}
	return buckets
}

// keyTolerance is how much the time in a key may differ from Task.CreatedMs, in ms. The node that
// receives a request makes the key, by its own clock, before the task is committed.
const keyTolerance = 10_000

// keys returns the range of keys of the tasks that may match: from first to below end. end is nil
// if there is no upper limit.
func (f *Filter) keys() (first Key, end []byte) {
	if since := max(f.SinceMs, f.parentMs); since > keyTolerance {
		first = firstKey(since - keyTolerance)
	}
	if f.UntilMs > 0 {
		last := firstKey(f.UntilMs + keyTolerance)
		end = last[:]
	}
	if f.run != nil {
		first, end = highest(first, Key(f.run.FirstKey)), lowest(end, append(f.run.LastKey, 0))
	}
	return first, end
}

// firstKey returns the lowest key that can be created at a time, in ms since 1970.
func firstKey(ms int64) (k Key) {
	binary.BigEndian.PutUint64(k[:8], uint64(ms)<<16)
	return k
}

// keysWith returns the first and the last key whose text begins with prefix. ok is false if no key
// can begin with it.
func keysWith(prefix string) (first, last Key, ok bool) {
	digits := strings.ReplaceAll(prefix, "-", "")
	size := 2 * len(first)
	if len(digits) > size {
		return first, last, false
	}
	_, errFirst := hex.Decode(first[:], []byte(digits+strings.Repeat("0", size-len(digits))))
	_, errLast := hex.Decode(last[:], []byte(digits+strings.Repeat("f", size-len(digits))))
	return first, last, errFirst == nil && errLast == nil
}

// Failures are the failed tasks that match a filter, grouped by their cause.
type Failures struct {
	Groups []FailureGroup // the largest first
	More   bool           // there may be more tasks, because reading all would take too long
}

// FailureGroup counts the failed tasks of one type that have the same error. Numbers, ids and quoted texts
// in the message may differ: see appendPattern.
type FailureGroup struct {
	Cause           string // the Filter.Cause that selects this group
	Type            string // of the tasks
	Error           string // Failure.Type
	Message         string // what the messages have in common, with … for the rest
	Count           int
	FirstMs, LastMs int64  // when the first and the last of the tasks failed, by the members' clocks
	Newest          string // id of the task that was created last
	Node            string // name of the node on which all of them failed; "" if there are several
}

// maxGroups limits the groups that Failures returns. It leaves out the tasks of further groups.
const maxGroups = 5000

// Failures groups the failed tasks that match a filter by their cause. Like Count, it reads a limited
// number of tasks, the newest first.
func (s *State) Failures(f Filter) (Failures, error) {
	f.Statuses, f.Cursor, f.Bytes = []Status{Status_FAILURE}, "", 0
	groups, skipped := map[string]*FailureGroup{}, false
	nodes := map[*FailureGroup]uint32{} // 0 if there are several
	var cause []byte                    // reused, because this runs for many tasks
	next, err := s.visit(f, maxCountScan, func(t *Task, _ []byte) (more bool, err error) {
		cause = appendCause(cause[:0], t)
		g := groups[string(cause)]
		if g == nil {
			if len(groups) == maxGroups {
				skipped = true
				return true, nil
			}
			parts := strings.SplitN(string(cause), "\x00", 3)
			g = &FailureGroup{
				Cause: causeID(cause), Type: parts[0], Error: parts[1], Message: parts[2],
				Newest: strings.Clone(t.ID()), FirstMs: t.FinishedMs,
			}
			groups[string(cause)], nodes[g] = g, t.NodeBoot.GetNode()
		} else if nodes[g] != t.NodeBoot.GetNode() {
			nodes[g] = 0
		}
		g.Count++
		g.FirstMs, g.LastMs = min(g.FirstMs, t.FinishedMs), max(g.LastMs, t.FinishedMs)
		return true, nil
	})
	if err != nil {
		return Failures{}, err
	}
	out := Failures{More: next != nil || skipped}
	for _, g := range groups {
		g.Node = s.Node(nodes[g]).GetName()
		out.Groups = append(out.Groups, *g)
	}
	slices.SortFunc(out.Groups, func(a, b FailureGroup) int {
		return cmp.Or(cmp.Compare(b.Count, a.Count), cmp.Compare(b.LastMs, a.LastMs), cmp.Compare(a.Cause, b.Cause))
	})
	return out, nil
}

// hasCause reports whether a task belongs to the group with this FailureGroup.Cause.
func hasCause(t *Task, cause string) bool {
	return t.Status == Status_FAILURE && causeID(appendCause(nil, t)) == cause
}

// appendCause appends what the tasks of a group have in common: their type, the type of the error, and
// the pattern of its message. A zero byte separates them.
func appendCause(b []byte, t *Task) []byte {
	b = append(append(b, t.Type...), 0)
	b = append(append(b, strings.ReplaceAll(t.Error.GetType(), "\x00", "")...), 0)
	return appendPattern(b, t.Error.GetMessage())
}

// causeID returns the FailureGroup.Cause for the result of appendCause.
func causeID(cause []byte) string {
	sum := sha256.Sum256(cause)
	return hex.EncodeToString(sum[:6])
}

// maxPatternText limits how much of a message appendPattern reads, in bytes.
const maxPatternText = 300

// appendPattern appends the first line of an error message. It writes … for what usually differs between
// errors with the same cause: quoted texts, and words with digits, such as numbers, ids, times and
// addresses.
//
//	order 4711 of 'ann' is unknown    order … of '…' is unknown
func appendPattern(out []byte, message string) []byte {
	message, _, _ = strings.Cut(strings.TrimSpace(message), "\n")
	if len(message) > maxPatternText {
		message = strings.ToValidUTF8(message[:maxPatternText], "")
	}
	dotsEnd := 0 // length of out up to the last …, if only separators have followed; otherwise 0
	for i := 0; i < len(message); {
		end, quoted := i+1, quotedLen(message, i)
		switch {
		case quoted > 0:
			end, dotsEnd = i+quoted, 0
			out = append(append(append(out, message[i]), "…"...), message[i])
		case isWordByte(message[i]):
			for end < len(message) && (isWordByte(message[end]) || isJoint(message, end)) {
				end++
			}
			if !strings.ContainsAny(message[i:end], "0123456789") {
				dotsEnd = 0
				out = append(out, message[i:end]...)
				break
			}
			if dotsEnd > 0 { // a list of numbers gets only one …
				out = out[:dotsEnd]
			} else {
				out = append(out, "…"...)
			}
			dotsEnd = len(out)
		default:
			out = append(out, message[i])
		}
		i = end
	}
	return out
}

// isWordByte reports whether c is part of a word: an ASCII letter or digit, _, or a byte of any other
// character.
func isWordByte(c byte) bool {
	return '0' <= c && c <= '9' || 'a' <= c|0x20 && c|0x20 <= 'z' || c == '_' || c >= utf8.RuneSelf
}

// isJoint reports whether the byte at i connects two parts of a word, as in 10.0.0.1:80, 2030-01-02 or 1e-5.
func isJoint(text string, i int) bool {
	return strings.IndexByte(".:-+", text[i]) >= 0 && i+1 < len(text) && isWordByte(text[i+1]) && isWordByte(text[i-1])
}

// quotedLen returns the length of the quoted text that begins at i, with its quotes. It returns 0 if there
// is none. An apostrophe within a word is not a quote.
func quotedLen(text string, i int) int {
	quote := text[i]
	if quote != '\'' && quote != '"' && quote != '`' || i > 0 && isWordByte(text[i-1]) {
		return 0
	}
	for end := i + 1; end < len(text); end++ {
		if text[end] == quote && (end+1 == len(text) || !isWordByte(text[end+1])) {
			return end + 1 - i
		}
	}
	return 0
}
