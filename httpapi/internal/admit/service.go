package admit

import (
	"context"
	"crypto/sha256"
	"encoding/hex"
	"fmt"
	"slices"
	"strings"

	"pytasks/fsm"
	"pytasks/httpapi/internal/jsonbuf"
	"pytasks/httpapi/internal/problem"
	"pytasks/httpapi/wire"
	"pytasks/taskpacks"
	"pytasks/taskpacks/rawjson"
)

// This file has the options that need cluster level 3: after, on_abort, the release "latest" and concurrency.

// after reads the ids of the tasks to wait for, and drops duplicates. own is the id of the task itself, if the
// caller has chosen one.
func (p *optionParser) after(value []byte, own string) (ids []string) {
	want := fmt.Sprintf("a list of at most %d ids of tasks", wire.MaxAfter)
	if value[0] != '[' {
		p.refuse("after", value, want)
		return nil
	}
	seen, n := map[string]bool{}, 0
	for v := range rawjson.Elements(value) {
		text, ok := rawjson.Text(v)
		id := string(text)
		switch n++; {
		case !ok || !ValidID(id) || n > wire.MaxAfter:
			p.refuse("after", v, want)
			return nil
		case id == own:
			p.refuse("after", v, "a list without the task's own id, or the task never starts")
			return nil
		case !seen[id]:
			seen[id], ids = true, append(ids, id)
		}
	}
	return ids
}

// namesRelease reports whether a value of the option release is the name of a release.
func namesRelease(text string) bool { return text != wire.ReleaseLatest && text != wire.ReleaseCurrent }

// refuseOption returns the problem of an option that is well-formed, but cannot work for this task.
func refuseOption(option, message string) *problem.Problem {
	fault := taskpacks.Fault{Param: option, Code: "option", Message: message}
	return &problem.Problem{Code: wire.CodeInvalid, Message: message, Faults: []taskpacks.Fault{fault}}
}

// setLatest decides whether a task follows the releases of its pack.
func (s *Submitter) setLatest(r *Request, n *fsm.NewTask, spec *taskpacks.Spec) *problem.Problem {
	value := r.Options[wire.OptionRelease]
	isChosen := jsonbuf.IsSet(value)
	latest := spec.Release == taskpacks.LatestRelease || r.Repeats.GetLatest()
	if isChosen {
		latest = valueText(value) == wire.ReleaseLatest
	}
	switch {
	case !latest || n.Release == "": // a compiled pack has no releases
	case taskpacks.IsScript(n.Release) && isChosen:
		return refuseOption("release", `the release "latest" is only for installed packs, but `+taskpacks.PackOf(n.Type)+
			" is a script, which other users may replace. Install it with `pytasks pack install`.")
	case taskpacks.IsScript(n.Release):
	case r.isStep() && isChosen:
		return refuseOption("release", `a step cannot have the release "latest": a workflow runs on the releases `+
			"that are current when it starts.")
	case r.isStep():
		s.Warn("steps of " + n.Type + ` run on the release that is current now, although its default is "latest"`)
	case r.cacheRule != nil:
		return refuseOption("release", `the release "latest" cannot be used with the cache, which must know the code `+
			`that computes a result. Use the release "current".`)
	default:
		// What the caller was checked for. A later release that needs more does not run the task.
		n.Latest, n.RunsCode, n.Protected = true, spec.RunsCode, spec.Protected
	}
	return nil
}

// onAbortOf returns the handler that a request asks for, or "" for none.
func (s *Submitter) onAbortOf(r *Request, spec *taskpacks.Spec) (name string, p *problem.Problem) {
	if value := r.Options[wire.OptionOnAbort]; jsonbuf.IsSet(value) {
		text, _ := rawjson.Text(value)
		switch name = string(text); {
		case name == wire.NoOnAbort:
			return "", nil
		case name == "" || taskpacks.PackOf(name) != taskpacks.PackOf(spec.Name):
			return "", refuseOption("on_abort",
				"the option on_abort must be a task type of the pack "+taskpacks.PackOf(spec.Name)+`, or "none".`)
		}
		return name, nil
	}
	if old := r.Repeats; old != nil {
		// A retry keeps what the caller chose. If that was the default, it gets today's default.
		before, _ := s.rules.Catalog.SpecIn(old.Type, old.Release)
		if name = old.OnAbort.GetType(); before != nil && before.OnAbort != name || before == nil && name != "" {
			return name, nil
		}
	}
	return spec.OnAbort, nil
}

// setOnAbort sets the handler of a task. It must exist in the same release, and accept the same arguments.
func (s *Submitter) setOnAbort(ctx context.Context, r *Request, n *fsm.NewTask, spec *taskpacks.Spec) *problem.Problem {
	name, p := s.onAbortOf(r, spec)
	if name == "" {
		return p
	}
	if r.isStep() {
		s.Warn("steps of " + n.Type + ` do not run its on_abort; add a step with "if": "failure" instead`)
		return nil
	}
	handler, _, _ := s.rules.Catalog.Spec(name)
	if n.Release != "" {
		handler, _ = s.rules.Catalog.SpecIn(name, n.Release)
	}
	if handler == nil {
		return refuseOption("on_abort",
			"on_abort names "+problem.Clipped([]byte(name))+", but the pack has no such task type.")
	}
	// Whoever may run a type may run the handler that its author chose, unless that would let them send code.
	if name != spec.OnAbort || handler.RunsCode && !spec.RunsCode {
		if _, _, p := s.SpecOf(ctx, name, ReleaseOption(n.Release)); p != nil {
			return p
		}
	}
	if err := handler.CheckTagged(r.Args, nil); err != nil {
		return refuseOption("on_abort", "the arguments do not fit "+name+", which gets them on_abort: "+err.Error())
	}
	var defaults fsm.NewTask
	if faults := new(Request).readOptions(&defaults, handler); faults != nil {
		return refuseOption("on_abort", "on_abort names "+name+", which cannot run: "+faults[0].Message)
	}
	n.OnAbort = &fsm.OnAbort{
		Type: handler.Name, TimeoutMs: defaults.TimeoutMs, Retry: defaults.Retry, Where: defaults.Where,
		Resources: defaults.Resources, RunsCode: handler.RunsCode, Protected: handler.Protected,
		LostAfterMs: defaults.LostAfterMs,
	}
	return nil
}

// ReleaseOption returns the value of the option release for a release, or nil for that of a compiled pack.
func ReleaseOption(release string) []byte {
	if release == "" {
		return nil
	}
	return jsonbuf.Quoted(release)
}

// groupOf returns a text that is equal for task types that get the same variables. Only those may share a process.
func groupOf(spec *taskpacks.Spec) string {
	if spec.AllSecrets {
		return "*"
	}
	if len(spec.Secrets) == 0 {
		return ""
	}
	names := slices.Compact(slices.Sorted(slices.Values(spec.Secrets)))
	sum := sha256.Sum256([]byte(strings.Join(names, " ")))
	return hex.EncodeToString(sum[:12])
}

// shared returns a copy of the amounts in r, which so many attempts of a group share. nil stands for one CPU
// that is not shared.
func shared(r *fsm.Resources, concurrency uint32, group string) *fsm.Resources {
	if concurrency <= 1 && r.GetConcurrency() <= 1 {
		return r
	}
	amounts := &fsm.Resources{CpuMilli: 1000}
	if r != nil {
		amounts.CpuMilli, amounts.Memory, amounts.Gpus, amounts.GpuShare = r.CpuMilli, r.Memory, r.Gpus, r.GpuShare
	}
	if concurrency > 1 {
		amounts.Concurrency, amounts.Group = concurrency, group
	}
	return amounts
}

// checkLevel refuses a task that older nodes would run in another way.
func (r *Rules) checkLevel(request *Request, n *fsm.NewTask) *problem.Problem {
	if n.Resources.GetGpuShare() > 0 && r.State != nil && r.State.Level() < fsm.Level5 {
		return needsUpgrade("A share of a GPU needs")
	}
	if r.hasLevel3() {
		return nil
	}
	var what string
	switch {
	case len(n.After) > 0:
		what = "The option after"
	case n.OnAbort != nil:
		what = "The option on_abort"
	case n.LostAfterMs > 0:
		what = "The option lost_after"
	case n.Latest:
		what = `The release "latest"`
	case n.Resources.GetConcurrency() > 1:
		what = "The option concurrency"
	case jsonbuf.IsSet(request.Options[wire.OptionTraceparent]):
		what = "The option traceparent"
	default:
		return nil
	}
	return needsUpgrade(what + " of " + n.Type + " needs")
}
