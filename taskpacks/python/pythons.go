package python

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"pytasks/taskpacks"
	"pytasks/taskpacks/internal/project"
	"pytasks/taskpacks/process"
	"pytasks/taskpacks/python/internal/trees"
)

// This file chooses among the Pythons of a node, and the one that a caller has sent.

// The minor versions of Python 3 to look for.
const oldestMinor, newestMinor = 8, 30

// minorOf returns "3.11" for "3.11.7".
func minorOf(version string) string { return version[:max(0, strings.LastIndex(version, "."))] }

// installedPythons returns the programs on this machine that may be a Python with a minor version: those on the PATH,
// and those of pyenv, uv and conda.
func installedPythons(minor string) (paths []string) {
	find := func(dir, pattern string) {
		found, _ := fs.Glob(os.DirFS(dir), pattern+"python"+minor)
		for _, name := range found {
			// A shim of pyenv takes long to say that its version is not selected.
			if filepath.IsAbs(dir) && filepath.Base(dir) != "shims" {
				paths = append(paths, filepath.Join(dir, name))
			}
		}
	}
	for _, dir := range filepath.SplitList(os.Getenv("PATH")) {
		find(dir, "")
	}
	home := os.Getenv("HOME")
	data := cmp.Or(os.Getenv("XDG_DATA_HOME"), home+"/.local/share")
	find(cmp.Or(os.Getenv("PYENV_ROOT"), home+"/.pyenv"), "versions/*/bin/")
	find(cmp.Or(os.Getenv("UV_PYTHON_INSTALL_DIR"), data+"/uv/python"), "*/bin/")
	find(home, "*conda3/bin/")
	find(home, "miniforge3/bin/")
	return paths
}

// findOther returns the first Python of this machine with a minor version that accept allows.
func (o *Options) findOther(ctx context.Context, minor string, accept func(interpreter) bool) (interpreter, bool) {
	for _, path := range append([]string{o.Python}, installedPythons(minor)...) {
		found, err := o.Interpreters.find(ctx, path, o.Envs, o.Host.Env()...)
		if err == nil && minorOf(found.Version) == minor && accept(found) {
			return found, true
		}
	}
	return interpreter{}, false
}

// findMatching returns the node's default Python, or its newest one that has some versions if the default does not.
func (o *Options) findMatching(ctx context.Context, versions string) (interpreter, error) {
	isAllowed := func(i interpreter) bool { return i.satisfies("", versions) == nil }
	base, err := o.Interpreters.find(ctx, o.Python, o.Envs, o.Host.Env()...)
	for n := newestMinor; err == nil && !isAllowed(base) && n >= oldestMinor; n-- {
		if other, ok := o.findOther(ctx, fmt.Sprint("3.", n), isAllowed); ok {
			return other, nil
		}
	}
	return base, err
}

// choosePython returns the interpreter for a pack. s may be nil. Programs that get no packages from their caller rely on
// those of the node's default Python, so they get another one only if their requires-python rules that out.
func (o *Options) choosePython(ctx context.Context, s *shipment) (interpreter, error) {
	if s.hasPackages() {
		err := s.choosePython(ctx)
		return s.base, err
	}
	who, versions := cmp.Or(o.Manifest.Script, "the project"), requiredPython(o.Dir, o.Manifest)
	if o.Manifest.Application == nil && o.Manifest.Script == "" {
		versions = project.RequiresPython(o.Dir)
	}
	base, err := o.findMatching(ctx, versions)
	if err = cmp.Or(err, base.satisfies(who, versions)); s == nil || !errors.Is(err, taskpacks.ErrNotEligible) {
		return base, err
	}
	if err = s.choosePython(ctx); err == nil {
		s.compileSoon("")
	}
	return s.base, cmp.Or(err, s.base.satisfies(who, versions))
}

// choosePython sets s.base to the Python that is most like the caller's.
func (s *shipment) choosePython(ctx context.Context) (err error) {
	minor, isSamePlatform := minorOf(s.Python.Version), s.Python.Platform == Platform
	fits := func(i interpreter) bool { return i.ABI == s.Python.ABI || !isSamePlatform }
	isSame := func(i interpreter) bool { return fits(i) && i.Version == s.Python.Version }
	if same, ok := s.o.findOther(ctx, minor, isSame); ok && !(s.Conda && isSamePlatform) {
		s.base = same
		return nil
	}
	sent, err := s.sentPython(ctx)
	if err != nil {
		return err
	}
	similar, hasSimilar := s.o.findOther(ctx, minor, fits)
	switch {
	case sent.problem == "" && (len(sent.Lacking) == 0 || !hasSimilar || s.Conda):
		s.base, s.pythonLayers = sent.interpreter, sent.layers
	case hasSimilar:
		s.base = similar
	default:
		if s.base, err = s.o.findMatching(ctx, ">="+minor); err != nil {
			return fmt.Errorf("%w. Your own Python cannot run here: %s", err, sent.problem)
		}
	}
	return nil
}

// sentPython is the caller's interpreter on this node.
type sentPython struct {
	interpreter
	layers  []layer
	problem string // why it does not run here
}

// sentPython unpacks the caller's interpreter. Its error is for problems that may pass, such as a full disk.
func (s *shipment) sentPython(ctx context.Context) (sentPython, error) {
	if s.isForeign() && !hasPython(s.build) {
		return sentPython{problem: fmt.Sprintf("it is for %s, and this node is %s%s", s.sent.Python.Platform, Platform,
			s.whyLacking("python"))}, nil
	}
	var parts []*taskpacks.Part
	for i := range s.Parts {
		if p := &s.Parts[i]; p.Kind == taskpacks.PartPython {
			if !s.o.Parts.Has(p) {
				return sentPython{problem: "the cluster had no node of this platform when you sent it; send it again"}, nil
			}
			parts = append(parts, p)
		}
	}
	if len(parts) == 0 || s.Python.Executable == "" {
		return sentPython{problem: "it cannot be moved"}, nil
	}
	layers, err := s.unpack(ctx, parts)
	if err != nil {
		return sentPython{}, err
	}
	key := append([]string{"python", s.Python.Executable, s.Python.Version, s.Python.ABI}, keyOf(layers, s.BasePrefixes)...)
	_, sent, err := trees.Get(ctx, s.lease, key, func(dir string) (sent sentPython, err error) {
		sent.Prefix = filepath.Join(dir, "prefix")
		sent.Real = filepath.Join(sent.Prefix, s.Python.Executable)
		sent.Executable, sent.Folders = sent.Real, []string{dir}
		sent.layers = layers
		err = cmp.Or(os.Mkdir(sent.Prefix, 0o755), s.join(layers, s.BasePrefixes, sent.Prefix, "site"))
		if err := cmp.Or(err, s.o.Host.Share(dir)); err != nil {
			return sent, fmt.Errorf("unpack your Python: %w", err)
		}
		if err := s.startPython(ctx, &sent.interpreter, filepath.Join(dir, "runner")); err != nil {
			sent.problem = strings.TrimSuffix(err.Error()+"; "+libraryHint(err.Error()), "; ")
		}
		if sent.problem != "" {
			return sent, cmp.Or(ctx.Err(), s.o.Shipments.checkSpace(0))
		}
		return sent, s.o.Host.Share(dir)
	})
	return sent, err
}

// startPython completes the description of an interpreter that a caller has sent. It compiles a runner of its own in
// dir, and does so in the sandbox. Nothing that it prints becomes a path that tasks may read.
func (s *shipment) startPython(ctx context.Context, i *interpreter, dir string) error {
	source, err := writeRunner(s.o.Envs)
	program := process.Program{User: s.o.Host.NewUser(), Read: []string{source}, Write: []string{dir}}
	if err := cmp.Or(err, s.o.Host.Share(source), process.MakeFolder(dir, program.User)); err != nil {
		return err
	}
	if _, err := s.step(ctx, *i, program, "copy", source, dir); err != nil {
		return err
	}
	program.Argv = []string{i.Real, "-I", "-S", "-B", "-c", probe, dir, "", "all"}
	program.Read, program.Stdout = i.Folders, true
	out, err := s.o.Host.RunOnce(ctx, program, nil)
	var said interpreter
	if err != nil || json.Unmarshal(out.Stdout, &said) != nil || said.Version != s.Python.Version {
		return cmp.Or(err, fmt.Errorf("it is not Python %s: %s", s.Python.Version, end(out.Stderr)))
	}
	i.Version, i.Platform, i.ABI, i.Markers = said.Version, said.Platform, said.ABI, said.Markers
	i.Library, i.Runner = filepath.Base(i.Real), filepath.Join(dir, filepath.Base(said.Runner))
	if filepath.Dir(i.Runner) != dir {
		return fmt.Errorf("it has written the runner to %.200q", said.Runner)
	}
	lacking, err := s.lackingLibraries(ctx, *i, i.Prefix, []string{"python=" + i.Prefix + "=."})
	// Few machines have Tk, and a task has no screen.
	i.Lacking = slices.DeleteFunc(lacking["python"], func(name string) bool {
		return strings.HasPrefix(name, "libtk") || strings.HasPrefix(name, "libtcl") || strings.HasPrefix(name, "libBLT")
	})
	return err
}
