package admit

import (
	"cmp"
	"context"
	"crypto/sha256"
	"fmt"
	"slices"
	"time"

	"pytasks/fsm"
	"pytasks/httpapi/internal/jsonbuf"
	"pytasks/httpapi/internal/problem"
	"pytasks/httpapi/wire"
	"pytasks/taskpacks"
	"pytasks/taskpacks/forms"
	"pytasks/taskpacks/rawjson"
)

// cacheOption reads the option cache, and returns how old the result of an equal call may be. 0
// means that the task must run.
func (p *optionParser) cacheOption(value []byte) time.Duration {
	text, _ := forms.PortableAge(valueText(value))
	switch text {
	case "true":
		return taskpacks.AnyAge
	case "false":
		return 0
	}
	age, err := forms.Duration(text)
	if err != nil || age < time.Millisecond || age > MaxDuration {
		p.refuseForm("cache", value, `true, false, or how old a result may be, such as "7d"`, err)
	}
	return age
}

// readCache sets r.cacheRule if the caller or the task type wants equal calls to share a result. With
// the option false, the task runs, and later calls get its result instead of the earlier one.
func (r *Request) readCache(p *optionParser, spec *taskpacks.Spec) {
	age := spec.Cache
	if v := r.Options[wire.OptionCache]; jsonbuf.IsSet(v) {
		age = p.cacheOption(v)
	}
	if age != 0 || spec.Cache != 0 {
		r.cacheRule = &fsm.Cache{MaxAgeMs: max(0, age.Milliseconds()), Renew: age == 0}
	}
}

// setCache sets the cache of a task whose options are valid. The arguments of a step may not be known yet, so
// it gets r.stepCache instead.
func (s *Submitter) setCache(ctx context.Context, r *Request, n *fsm.NewTask, spec *taskpacks.Spec) *problem.Problem {
	if r.cacheRule == nil {
		return nil
	}
	if p := s.awaitVariables(ctx, spec); p != nil {
		return p
	}
	c := s.rules.CacheOf(spec, n.Release, r.cacheRule)
	if n.Folder != nil { // the first half of its id stands for its content, as far as its owner can be trusted
		key := sha256.Sum256(slices.Concat(c.Options.Key, n.Folder[:len(n.Folder)/2], []byte(s.Caller.Sub)))
		c.Options.Key = key[:]
	}
	switch {
	case r.isStep() && s.rules.hasLevel3():
		r.stepCache = c
	case r.isStep() && (r.hasEach || hasRefs(r.Args)):
		s.Warn("steps of " + spec.Name + " with each or with references do not use the cache " +
			"until the upgrade of the cluster is complete")
	default:
		n.Cache = c.ForArgs(r.Args)
	}
	return nil
}

// awaitVariables waits until this node has the current variables of a task type. A key with an old one would find
// an old result.
func (s *Submitter) awaitVariables(ctx context.Context, spec *taskpacks.Spec) *problem.Problem {
	if (len(spec.Secrets) > 0 || spec.AllSecrets) && !s.hasLatestEnv {
		ctx, cancel := context.WithTimeout(ctx, s.rules.Timeout)
		defer cancel()
		if s.rules.CatchUpEnv(ctx) != nil {
			return &problem.Problem{Err: fsm.ErrNoLeader}
		}
		s.hasLatestEnv = true
	}
	return nil
}

// hasRefs reports whether the args of a step refer to results of other steps, or to an item.
func hasRefs(args []byte) bool {
	for range rawjson.ObjectsWithAny(args, "$from", "$item") {
		return true
	}
	return false
}

// CacheOf returns the options with a key that covers all that a call depends on, apart from its arguments:
// the task type, the function's code or instead the version that its author has set, and its variables.
func (r *Rules) CacheOf(spec *taskpacks.Spec, release string, options *fsm.Cache) *fsm.StepCache {
	code := "code " + cmp.Or(spec.Code, release)
	if spec.Version != "" {
		code = "version " + spec.Version
	}
	sum := sha256.New()
	fmt.Fprintf(sum, "%q %q", spec.Name, code)
	if spec.Exact {
		fmt.Fprint(sum, " exact")
	}
	for _, v := range r.VariablesOf(spec) {
		// Unlike its version, this stays the same when the value is encrypted with a new secret.
		fmt.Fprintf(sum, " %q %q %d", v.Name, v.Pack, v.ChangedMs)
	}
	return &fsm.StepCache{
		Options:  &fsm.Cache{Key: sum.Sum(nil), MaxAgeMs: options.MaxAgeMs, Renew: options.Renew},
		AnyOrder: r.passesByName(spec, release) && spec.Kwargs() == nil, // **kwargs shows the order
	}
}

// variableLister is a part of fsm.State that the released interface State lacks.
type variableLister interface{ EnvVariables() []*fsm.EnvVariable }

// VariablesOf returns those of a task type's environment variables that are set.
func (r *Rules) VariablesOf(spec *taskpacks.Spec) (variables []*fsm.EnvVariable) {
	if r.State == nil {
		return nil
	}
	if all, ok := r.State.(variableLister); ok && spec.AllSecrets {
		pack := fsm.PackOf(spec.Name)
		return slices.DeleteFunc(all.EnvVariables(), func(v *fsm.EnvVariable) bool {
			return r.State.EnvVariable(pack, v.Name).GetPack() != v.Pack
		})
	}
	for _, name := range spec.Secrets {
		if v := r.State.EnvVariable(fsm.PackOf(spec.Name), name); v != nil {
			variables = append(variables, v)
		}
	}
	return variables
}

// passesByName reports whether a function gets its arguments as parameters, as in Go and Python. Programs read
// the JSON themselves, and see the order in it.
func (r *Rules) passesByName(spec *taskpacks.Spec, release string) bool {
	return release == "" || r.kindOf(spec, release) == taskpacks.PackPython
}
