package admit

import (
	"cmp"
	"context"
	"crypto/sha256"
	"encoding/base64"
	"fmt"
	"strconv"
	"strings"
	"unicode"
	"unicode/utf8"

	"pytasks/fsm"
	"pytasks/httpapi/auth"
	"pytasks/httpapi/internal/jsonbuf"
	"pytasks/httpapi/internal/problem"
	"pytasks/httpapi/wire"
	"pytasks/taskpacks"
	"pytasks/taskpacks/rawjson"
)

// RunNameRule says which names ValidRunName accepts.
var RunNameRule = fmt.Sprintf("1 to %d characters without / and control characters, and not . or ..", wire.MaxRunName)

// ValidRunName reports whether a run may have a name. It must be one segment of a path.
func ValidRunName(name string) bool {
	isRefused := func(r rune) bool { return r == '/' || r == utf8.RuneError || unicode.IsControl(r) }
	return name != "" && name != "." && name != ".." && utf8.RuneCountInString(name) <= wire.MaxRunName &&
		!strings.ContainsFunc(name, isRefused)
}

// CheckRunLevel returns a problem unless the cluster has runs.
func (r *Rules) CheckRunLevel() *problem.Problem {
	if r.State != nil && r.State.Level() < fsm.Level4 {
		return needsUpgrade("Runs need")
	}
	return nil
}

// setRun reads the options run, calls and resume_keys. A retry and a subtask inherit their run.
func (s *Submitter) setRun(ctx context.Context, r *Request, n *fsm.NewTask, spec *taskpacks.Spec) *problem.Problem {
	name, calls, keys := r.Options[wire.OptionRun], r.Options[wire.OptionCalls], r.Options[wire.OptionResumeKeys]
	var p optionParser
	switch old := r.Repeats; {
	case old != nil:
		if old.Run != "" && old.Owner == s.Caller.Sub { // the retry belongs to the caller
			n.Run, n.Calls, n.RetryOf = old.Run, old.Calls, old.Key
			// The keys of a script's calls describe its code, so the results of another version do not belong to them.
			if old.Resume != nil && (n.Release == old.Release || !taskpacks.IsScript(old.Release)) {
				n.Resume = &fsm.Resume{Keys: old.Resume.Keys, AnyRelease: old.Resume.AnyRelease}
			}
		}
	case r.isStep():
	case s.Task.GetRun() != "" && !(s.Task.Program && jsonbuf.IsSet(name)):
		n.Run = s.Task.Run
	case jsonbuf.IsSet(name):
		if p := s.rules.CheckRunLevel(); p != nil {
			return p
		}
		n.Run, n.Calls = cmp.Or(s.Task.GetRun(), s.runName(&p, name)), 1
		if jsonbuf.IsSet(calls) {
			count, err := strconv.ParseUint(string(calls), 10, 32)
			if n.Calls = uint32(count); err != nil || count > wire.MaxCalls {
				p.refuse("calls", calls, fmt.Sprintf("a whole number from 0 to %d", wire.MaxCalls))
			}
		}
		if jsonbuf.IsSet(keys) {
			n.Resume = &fsm.Resume{Keys: p.resumeKeys(keys), AnyRelease: s.trustsKeys(spec, n.Release)}
		}
	case jsonbuf.IsSet(calls) || jsonbuf.IsSet(keys):
		s.Warn("ignored calls and resume_keys, which need the option run")
	}
	if p.faults != nil {
		return &problem.Problem{Code: wire.CodeInvalid, Message: p.faults[0].Message, Faults: p.faults}
	}
	if n.Resume == nil {
		return nil
	}
	if p := s.awaitVariables(ctx, spec); p != nil {
		return p
	}
	if n.Resume.AnyRelease {
		n.Resume.Secrets, n.Resume.Code = spec.Secrets, s.rules.ResumeSecrets(n.Type, spec.Secrets)
	} else {
		n.Resume.Code = s.rules.ResumeCode(spec, n.Release)
	}
	return nil
}

// trustsKeys reports whether other versions of a script may take a task's result on the word of its keys. A caller
// who may not send code could otherwise pass off the result of any function as that of another.
func (s *Submitter) trustsKeys(spec *taskpacks.Spec, release string) bool {
	return taskpacks.IsScript(release) && !spec.AllSecrets && (spec.RunsCode || s.Caller.May(auth.PacksWrite)) &&
		(s.rules.State == nil || s.rules.State.Level() >= fsm.Level5)
}

// ResumeSecrets is ResumeCode for a task with Resume.AnyRelease. It needs nothing of the release.
func (r *Rules) ResumeSecrets(taskType string, secrets []string) []byte {
	return r.ResumeCode(&taskpacks.Spec{Name: taskType, Secrets: secrets}, "")
}

// ReadStart returns the value of wire.StartHeader, or 0 if it is missing or invalid.
func ReadStart(header map[string][]string) uint64 {
	for _, text := range header[wire.StartHeader] {
		if start, err := strconv.ParseUint(text, 16, 64); err == nil {
			return start
		}
	}
	return 0
}

// setStart notes which start of a program a task of a script or a pool belongs to. Retries and subtasks
// inherit that.
func (s *Submitter) setStart(r *Request, n *fsm.NewTask, spec *taskpacks.Spec) {
	if (spec.Settings || spec.RunsCode) && (s.rules.State == nil || s.rules.State.Level() >= fsm.Level5) {
		n.ProgramStart = cmp.Or(s.Start, r.Repeats.GetProgramStart(), s.Task.GetProgramStart())
	}
}

// runName reads the option run. The tasks of a batch usually have the same.
func (s *Submitter) runName(p *optionParser, value []byte) string {
	text, ok := rawjson.Text(value)
	if !ok || string(text) != s.lastRun || s.lastRun == "" {
		if s.lastRun = string(text); !ok || !ValidRunName(s.lastRun) {
			p.refuse("run", value, RunNameRule)
			s.lastRun = ""
		}
	}
	return s.lastRun
}

// ResumeKeySize is the size of a resume key in a record, in bytes.
const ResumeKeySize = 16

func (p *optionParser) resumeKeys(value []byte) (keys []byte) {
	ok := value[0] == '['
	for v := range rawjson.Elements(value) {
		text, _ := rawjson.Text(v)
		before := len(keys)
		keys, _ = base64.RawURLEncoding.Strict().AppendDecode(keys, text)
		if ok = ok && len(text) == wire.ResumeKeyLen && len(keys) == before+ResumeKeySize &&
			len(keys) <= wire.MaxResumeKeys*ResumeKeySize; !ok {
			break
		}
	}
	if !ok {
		p.refuse("resume_keys", value, fmt.Sprintf("a list of at most %d texts, each %d bytes in base64url without padding",
			wire.MaxResumeKeys, ResumeKeySize))
	}
	return keys
}

// ResumeCode returns a digest of what a result depends on, and its caller cannot know: the release, the function's
// code, and its variables. Unlike the key of the cache, it also changes if the function has a version.
func (r *Rules) ResumeCode(spec *taskpacks.Spec, release string) []byte {
	sum := sha256.Sum256(fmt.Appendf(r.CacheOf(spec, release, &fsm.Cache{}).Options.Key, "%q %q", release, spec.Code))
	return sum[:ResumeKeySize]
}
