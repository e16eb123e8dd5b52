package python

import (
	"cmp"
	"context"
	"maps"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"

	"pytasks/taskpacks"
	"pytasks/taskpacks/process"
	"pytasks/taskpacks/python/internal/relocation"
)

// This file activates an environment for the processes of tasks.

// maxLeftOut limits the names of modules that a worker gets in one variable, in bytes.
const maxLeftOut = 100 << 10

// nodeVariable matches the variables that a caller's environment cannot set.
var nodeVariable = regexp.MustCompile(`^(HOME|TMPDIR|CUDA_VISIBLE_DEVICES|PYTHONHOME|_?PYTASKS_.*)$`)

// activate returns the variables and the folders that a process needs for an environment. s may be nil.
func activate(host *process.Host, base interpreter, env environment, s *shipment) (p process.Program) {
	p.Read = slices.DeleteFunc(append([]string{filepath.Dir(base.Runner), env.path, env.outside.path}, base.Folders...),
		func(path string) bool { return path == "" })
	if env.path == "" {
		return p
	}
	variables := map[string]string{"VIRTUAL_ENV": env.path}
	if s.hasPackages() {
		variables = s.variables(env.path)
	}
	nodes := append([]string{"PATH=" + os.Getenv("PATH")}, host.Env()...)
	if !slices.Contains(filepath.SplitList(variables["PATH"]), env.programs()) {
		variables["PATH"] = strings.TrimSuffix(env.programs()+":"+variables["PATH"], ":")
	}
	for _, name := range slices.Sorted(maps.Keys(variables)) {
		if own := lookup(nodes, name); own != "" && (name == "PATH" || name == "LD_LIBRARY_PATH") {
			variables[name] += ":" + own
		}
		p.Env = append(p.Env, name+"="+variables[name])
	}
	return p
}

// variables returns those of the environment in a folder, and those for runner/base/left_out.py.
func (s *shipment) variables(dir string) map[string]string {
	list := func(names []string) string {
		text := strings.ReplaceAll(strings.Join(names, ","), "\x00", "")
		return text[:min(len(text), maxLeftOut)]
	}
	var unusable []string
	for _, p := range s.unusable {
		unusable = append(unusable, p.Modules...)
	}
	lacking := slices.Concat(append(slices.Collect(maps.Values(s.lacking)), s.base.Lacking)...)
	all := map[string]string{
		"_PYTASKS_UNSENT": list(s.LeftOut), "_PYTASKS_UNUSABLE": list(unusable), "_PYTASKS_EXCLUDED": list(s.Excluded),
		"_PYTASKS_LACKING": list(slices.Sorted(slices.Values(lacking))),
	}
	if !s.isConda() {
		all["VIRTUAL_ENV"] = dir
	}
	for name, value := range s.Variables {
		moved := relocation.Move{From: s.Prefixes, To: dir}.Text(value)
		// On another platform, wheels replace conda's packages, and these have their data elsewhere.
		if !nodeVariable.MatchString(name) && (moved == value || !s.lacksConda()) {
			all[name] = moved
		}
	}
	maps.Copy(all, s.activated)
	return all
}

// Activated is the taskpacks.Environment of a pack that runs shell commands.
type Activated struct {
	Program  process.Program // has the variables and the folders that each process needs
	Packages []string        // such as "numpy==2.1.0"
	Warnings []string
	Info     *taskpacks.EnvironmentInfo
	Close    func() error // lets the node remove the files; safe to call twice
}

// Activate builds the taskpacks.Environment of a pack, and imports nothing. It returns nil if the pack has none.
func Activate(ctx context.Context, o Options) (*Activated, error) {
	if err := o.fill(); err != nil {
		return nil, err
	}
	s, err := openShipment(ctx, &o)
	if s == nil {
		return nil, err
	}
	var env environment
	if err = s.choosePython(ctx); err == nil {
		env, err = s.open(ctx)
		err = cmp.Or(err, o.Host.Share(filepath.Dir(s.base.Runner)))
	}
	release := func() error {
		env.release()
		s.close()
		return nil
	}
	if err != nil {
		return nil, cmp.Or(release(), err)
	}
	a := &Activated{Program: activate(o.Host, s.base, env, s), Packages: env.packages, Info: s.info(), Close: release}
	for _, text := range s.warnings() {
		a.Warnings = append(a.Warnings, RequirementsWarning+text)
	}
	return a, nil
}
