package fsm

import (
	"encoding/binary"
	"encoding/hex"
	"slices"
	"strings"

	"pytasks/taskpacks/forms"
)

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
	Retried  *bool  // if true, only tasks that a user has sent again (see RetryID); if false, only the others
	Workflow string // id; only the tasks of its steps and their parts, without those that a rerun has replaced
	Step     string // with Workflow: only the tasks of the step with this name
	Parent   string // id; only the tasks that this task has queued, and its handler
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
		(f.Cause == "" || t.hasCause(f.Cause)) &&
		(f.Error == "" || t.Error != nil && t.Error.contains(f.Error))
}

func (f *Filter) hasNode(number uint32) bool {
	_, found := slices.BinarySearch(f.nodes, number)
	return found
}

// contains reports whether the text of an error contains a part, which must be in lower case.
func (f *Failure) contains(part string) bool {
	return strings.Contains(strings.ToLower(f.Type+": "+f.Message), part)
}

// MatchesType reports whether a pattern matches a task type. In the pattern, * stands for any text.
func MatchesType(taskType, pattern string) bool { return forms.MatchesType(taskType, pattern) }

// onlyStatuses reports whether the filter depends only on the status.
func (f *Filter) onlyStatuses() bool {
	return !f.Owned && f.Type == "" && f.Tag == "" && f.Node == "" && f.Error == "" && f.Cause == "" &&
		f.Prefix == "" && f.SinceMs == 0 && f.UntilMs == 0 && f.Retried == nil && f.Workflow == "" && f.Parent == ""
}

// buckets returns the buckets with the tasks that may match.
func (f *Filter) buckets() [][]byte {
	if f.Error != "" || f.Cause != "" { // no other tasks have an error
		return [][]byte{bucketFailed}
	}
	if len(f.Statuses) == 0 {
		return [][]byte{bucketLive, bucketDone}
	}
	var buckets [][]byte
	if slices.ContainsFunc(f.Statuses, func(s Status) bool { return !s.Final() }) {
		buckets = append(buckets, bucketLive)
	}
	switch {
	case slices.Contains(f.Statuses, Status_SUCCESS):
		buckets = append(buckets, bucketDone)
	case slices.ContainsFunc(f.Statuses, Status.Final):
		buckets = append(buckets, bucketFailed)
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
