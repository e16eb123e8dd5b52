package python

import (
	"cmp"
	"context"
	"crypto/sha256"
	_ "embed"
	"encoding/hex"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"maps"
	"math/rand/v2"
	"os"
	"path/filepath"
	"runtime"
	"slices"
	"strings"
	"sync"

	"golang.org/x/sync/errgroup"

	"pytasks/taskpacks"
	"pytasks/taskpacks/internal/pep440"
	"pytasks/taskpacks/internal/project"
	"pytasks/taskpacks/process"
	"pytasks/taskpacks/python/client"
	"pytasks/taskpacks/python/internal/published"
	"pytasks/taskpacks/python/internal/relocation"
	"pytasks/taskpacks/python/internal/trees"
)

// This file builds the virtual environment of a pack that has a taskpacks.Environment. pythons.go chooses its
// interpreter. For a caller on another platform, platform.go takes what that has fetched for this node, and substitute.go
// installs the packages that still do not fit.

//go:embed shipped.py
var shippedSource string

// unpacking is how many parts a pack fetches and unpacks at the same time.
const unpacking = 4

// Parts are the parts of a pack's taskpacks.Environment in the cluster.
type Parts interface {
	// Has reports whether the pack may use a part. The cluster does not store those for other platforms.
	Has(p *taskpacks.Part) bool
	// Open returns the tar file of such a part. It fetches it if necessary.
	Open(p *taskpacks.Part) (io.ReadCloser, error)
}

// shipment is the environment of one pack.
type shipment struct {
	*taskpacks.Environment // with the content of build

	sent  *taskpacks.Environment // as the caller has it
	build taskpacks.Build        // what the caller has fetched for this node, if anything
	o     *Options
	lease *trees.Lease

	base         interpreter
	pythonLayers []layer             // of base, if the caller has sent it
	lacking      map[string][]string // the shared libraries that this node lacks, by package
	layers       []layer             // of the environment
	unusable     []*taskpacks.Part   // optional packages that this node cannot have
	activated    map[string]string   // the variables that conda's scripts have set on this node
	unmet        []string            // packages that others require only on this node, and that it cannot have

	stop      context.CancelFunc // ends the compiler
	compilers sync.WaitGroup
}

// layer is a folder with the files of a package, as in a taskpacks.Part.
type layer struct {
	*taskpacks.Part
	dir      string
	prefixes []string // that the files of an archive name
}

// openShipment returns nil if the pack has no taskpacks.Environment. Otherwise, the caller must close it.
func openShipment(ctx context.Context, o *Options) (*shipment, error) {
	listed, err := taskpacks.ReadEnvironment(o.Dir)
	if listed == nil {
		return nil, err
	}
	if o.Parts == nil || o.Shipments == nil {
		return nil, fmt.Errorf("only a node can open a pack with the file %s; remove it", taskpacks.EnvironmentFile)
	}
	s := &shipment{Environment: listed, sent: listed, o: o, lease: o.Shipments.store.Lease(), stop: func() {}}
	s.takeBuild(ctx)
	return s, nil
}

// close does nothing if s is nil.
func (s *shipment) close() {
	if s != nil {
		s.stop()
		s.compilers.Wait()
		s.lease.Close()
	}
}

// hasPackages reports whether tasks get the caller's packages. s may be nil.
func (s *shipment) hasPackages() bool { return s != nil && !s.OnlyPython }

// isConda reports whether the environment has its own interpreter, instead of being a virtual one.
func (s *shipment) isConda() bool { return s.Conda && s.base.Prefix != "" }

// open builds the environment for s.base. If the pack cannot import a package because this node lacks a library, it
// tries again with a wheel from an index, which brings its libraries.
func (s *shipment) open(ctx context.Context) (env environment, err error) {
	broken := map[string]string{} // why, by package
	for tried := 0; env.path == "" || len(broken) > tried; {
		tried = len(broken)
		if err := s.gather(ctx, broken); err != nil {
			return environment{}, err
		}
		if env.path, err = s.assemble(ctx); err != nil {
			return environment{}, err
		}
		if err := s.runActivation(ctx, env.path); err != nil {
			return environment{}, err
		}
		if err := s.findBroken(ctx, env.path, broken); err != nil {
			return environment{}, err
		}
	}
	for _, p := range s.Parts {
		if p.Kind == taskpacks.PartPackage {
			env.packages = append(env.packages, p.Name+"=="+p.Version)
		}
	}
	slices.Sort(env.packages)
	if err := s.completeEditable(); err != nil {
		return environment{}, err
	}
	s.compileSoon(env.path)
	err = env.linkPrograms()
	return env, err
}

// misfit says why this node cannot use the files of a part, or returns "".
func (s *shipment) misfit(p *taskpacks.Part) string {
	isAllowed, _ := pep440.Matches(s.base.Version, p.RequiresPython)
	isCallers, _ := pep440.Matches(s.sent.Python.Version, p.RequiresPython)
	switch {
	case p.Fits != taskpacks.FitsAll && s.isForeign() && !s.isFetched(p):
		return fmt.Sprintf("it is compiled for %s, and this node is %s%s", s.sent.Python.Platform, Platform, s.whyLacking(p.Name))
	case p.Fits == taskpacks.FitsPython && s.Python.ABI != s.base.ABI:
		return fmt.Sprintf("it is compiled for Python %s (%s), and this node has Python %s (%s)",
			s.Python.Version, s.Python.ABI, s.base.Version, s.base.ABI)
	case isCallers && !isAllowed && p.RequiresPython != "":
		return fmt.Sprintf("it requires Python %s, and this node has %s", p.RequiresPython, s.base.Version)
	case !s.o.Parts.Has(p):
		return "the cluster does not have its files, because a node of another platform has received the pack"
	}
	return ""
}

// gather sets s.layers.
func (s *shipment) gather(ctx context.Context, broken map[string]string) error {
	var fitting []*taskpacks.Part
	substitutes := substitutes{shipment: s}
	s.unusable, s.unmet = nil, nil
	for i := range s.Parts {
		p := &s.Parts[i]
		switch why := cmp.Or(s.misfit(p), broken[p.Name]); {
		case p.Kind == taskpacks.PartPython:
		case why == "":
			fitting = append(fitting, p)
		case p.Kind == taskpacks.PartPackage:
			if err := substitutes.add(ctx, p, why); err != nil {
				return err
			}
		}
	}
	layers, err := s.unpack(ctx, fitting)
	if err == nil && (s.isForeign() || minorOf(s.Python.Version) != minorOf(s.base.Version)) {
		for _, l := range layers {
			if l.Format == taskpacks.FormatTar { // conda has its own idea of what a package requires
				substitutes.complete(ctx, l)
			}
		}
	}
	s.layers = append(layers, substitutes.layers...)
	return err
}

// unpack returns the layers of some parts. The large files of each are a layer of their own.
func (s *shipment) unpack(ctx context.Context, parts []*taskpacks.Part) ([]layer, error) {
	layers := make([][]layer, len(parts))
	group, ctx := errgroup.WithContext(ctx)
	group.SetLimit(unpacking)
	for _, i := range rand.Perm(len(parts)) { // so nodes that start together can fetch from each other
		group.Go(func() error {
			p := parts[i]
			open := func() (io.ReadCloser, error) { return s.o.Parts.Open(p) }
			dir, err := s.o.Shipments.unpack(ctx, s.lease, part{p.SHA256, p.Size, p.Format, open})
			l := layer{Part: p, dir: dir}
			if err == nil && p.Format != taskpacks.FormatTar {
				l.Part = new(*p)
				l.Moved, l.prefixes, err = published.Moved(dir)
			}
			if layers[i] = []layer{l}; err == nil && len(p.Files) > 0 {
				dir, err = s.o.Shipments.addFiles(ctx, s.lease, s.o.Parts, p.Files)
				layers[i] = append(layers[i], layer{Part: p, dir: dir})
			}
			if err != nil {
				return fmt.Errorf("unpack the package %s: %w", p.Name, err)
			}
			return nil
		})
	}
	err := group.Wait()
	return slices.Concat(layers...), err
}

// site returns the path of site-packages in the environment.
func (s *shipment) site() string { return filepath.Join("lib", s.base.Library, "site-packages") }

// assemble returns a virtual environment with s.layers, and sets s.lacking.
func (s *shipment) assemble(ctx context.Context) (path string, err error) {
	key := append([]string{"env", s.base.Real, s.base.Runner, fmt.Sprint(s.Conda)}, keyOf(s.layers, s.Prefixes)...)
	path, s.lacking, err = trees.Get(ctx, s.lease, key, func(dir string) (map[string][]string, error) {
		if err := s.link(dir); err != nil {
			return nil, fmt.Errorf("build the environment: %w", err)
		}
		var native []string
		for _, l := range s.layers {
			if l.Fits != taskpacks.FitsAll && l.Kind == taskpacks.PartPackage {
				native = append(native, l.Name+"="+filepath.Join(l.dir, "site")+"="+s.site())
			}
		}
		return s.lackingLibraries(ctx, s.base, dir, native)
	})
	return path, err
}

// keyOf returns all that decides the result of join.
func keyOf(layers []layer, prefixes []string) []string {
	key := []string{fmt.Sprintf("%q", prefixes)}
	for _, l := range layers {
		key = append(key, l.Name, l.dir, fmt.Sprintf("%q", l.Moved))
	}
	return key
}

// join links some layers into dir, and makes their files name that folder instead of the caller's prefixes. site is the
// path of site-packages in it.
func (s *shipment) join(layers []layer, prefixes []string, dir, site string) error {
	moved := map[string][]string{} // the further prefixes, by file
	for _, l := range layers {
		for top, at := range map[string]string{"site": site, "prefix": "."} {
			if err := trees.Link(filepath.Join(l.dir, top), dir, at, s.o.Shipments.checkSpace); err != nil {
				return fmt.Errorf("add the package %s: %w", l.Name, err)
			}
			for _, name := range l.Moved {
				if name, ok := strings.CutPrefix(name, top+"/"); ok {
					name = filepath.Join(at, name)
					moved[name] = append(moved[name], l.prefixes...)
				}
			}
		}
	}
	root, err := os.OpenRoot(dir)
	if err != nil {
		return err
	}
	defer root.Close()
	for name, more := range moved {
		if err := (relocation.Move{From: slices.Concat(prefixes, more), To: dir}).File(root, name, s.o.Shipments.CheckSpace); err != nil {
			return err
		}
	}
	return nil
}

// link writes a conda environment, or a virtual one as PEP 405 describes it. The module venv would run code outside of
// our control.
func (s *shipment) link(dir string) error {
	root, err := os.OpenRoot(dir)
	if err != nil {
		return err
	}
	defer root.Close()
	err = errors.Join(root.MkdirAll(s.site(), 0o755), root.Mkdir("bin", 0o755),
		root.Symlink(filepath.Join(filepath.Dir(s.base.Runner), "pytasks"), filepath.Join(s.site(), "pytasks")))
	err = errors.Join(err, root.WriteFile(filepath.Join(s.site(), "pytasks-laptop.pth"), []byte(laptopHook), 0o444))
	hook := fmt.Appendf(nil, spreadHook, filepath.Join(filepath.Dir(s.base.Runner), client.SpreadSite))
	err = errors.Join(err, root.WriteFile(filepath.Join(s.site(), "pytasks-spread.pth"), hook, 0o444))
	layers, python := s.layers, s.base.Real
	if s.isConda() {
		layers, python = slices.Concat(s.pythonLayers, layers), filepath.Base(python)
	} else {
		config := fmt.Sprintf("home = %s\ninclude-system-site-packages = false\nversion = %s\n",
			filepath.Dir(python), s.base.Version)
		err = errors.Join(err, root.WriteFile("pyvenv.cfg", []byte(config), 0o444))
	}
	for _, name := range []string{"python", "python3", "python" + minorOf(s.base.Version)} {
		if name != python {
			err = errors.Join(err, root.Symlink(python, filepath.Join("bin", name)))
		}
	}
	for _, name := range clientNames {
		info := filepath.Join(s.site(), strings.ReplaceAll(name, "-", "_")+"-"+client.PackageVersion()+".dist-info")
		metadata := fmt.Appendf(nil, "Metadata-Version: 2.1\nName: %s\nVersion: %s\n", name, client.PackageVersion())
		err = errors.Join(err, root.Mkdir(info, 0o755), root.WriteFile(filepath.Join(info, "METADATA"), metadata, 0o444))
	}
	return cmp.Or(err, s.join(layers, s.Prefixes, dir, s.site()), s.o.Shipments.share(dir))
}

// laptopHook gives the Python of a command the paths and text files of a caller on a Mac or on Windows.
const laptopHook = `import os; os.environ.get("_PYTASKS_CONVENTIONS") and ` +
	`__import__("pytasks._program.laptop", fromlist=["_"]).at_start()` + "\n"

// spreadHook does for the Python of `pytasks submit --spread` what PYTHONPATH does for that of `pytasks spread`.
const spreadHook = `import os, sys; "_PYTASKS_SPREAD" in os.environ and sys.path.insert(0, %+q)` + "\n"

// step runs a step of shipped.py. p has its further options.
func (s *shipment) step(ctx context.Context, base interpreter, p process.Program, args ...string) ([]byte, error) {
	if p.Argv == nil {
		p.Argv = []string{base.Real, "-S"}
	}
	p.Argv = slices.Concat(p.Argv, []string{"-I", "-B", "-c", shippedSource}, args)
	p.Read, p.Stdout, p.Threads = slices.Concat(p.Read, base.Folders), true, 1
	out, err := s.o.Host.RunOnce(ctx, p, nil)
	if err == nil && out.Exit != 0 {
		err = fmt.Errorf("exit status %d: %s", out.Exit, end(out.Stderr))
	}
	return out.Stdout, err
}

// lackingLibraries returns the libraries that this node lacks, by package. The arguments are those in shipped.py.
func (s *shipment) lackingLibraries(
	ctx context.Context, base interpreter, dir string, packages []string,
) (lacking map[string][]string, err error) {
	if len(packages) == 0 || runtime.GOOS != "linux" {
		return nil, nil
	}
	read := []string{dir}
	for _, l := range s.layers {
		read = append(read, l.dir)
	}
	out, err := s.step(ctx, base, process.Program{Read: read}, append([]string{"libraries", dir}, packages...)...)
	if err == nil {
		err = json.Unmarshal(out, &lacking)
	}
	if err != nil {
		return nil, fmt.Errorf("look for shared libraries: %w", err)
	}
	return lacking, nil
}

// findBroken adds the packages to broken that the pack's imports cannot load. Many packages have modules that need a
// library which few machines have, so a missing one alone means nothing.
func (s *shipment) findBroken(ctx context.Context, env string, broken map[string]string) error {
	if len(s.lacking)+len(s.base.Lacking) == 0 || len(s.Imports) == 0 {
		return nil
	}
	program := activate(s.o.Host, s.base, environment{path: env}, s)
	program.Argv = []string{pythonOf(env)}
	args := append([]string{"imports"}, s.Imports...)
	var failures []byte
	// The store remembers a success for the next script. After a failure, somebody may install the library.
	_, _, _ = trees.Get(ctx, s.lease, slices.Concat(args, program.Env), func(string) (_ any, err error) {
		if failures, err = s.step(ctx, s.base, program, args...); len(failures) > 0 { // describe reports a crash
			err = errors.New(string(failures))
		}
		return nil, err
	})
	failed := func(libraries []string) string {
		return strings.Join(slices.DeleteFunc(slices.Clone(libraries), func(name string) bool {
			return !strings.Contains(string(failures), name)
		}), ", ")
	}
	if names := failed(s.base.Lacking); names != "" {
		return fmt.Errorf("this node lacks %s, which your Python needs; install that or Python %s on the node",
			names, minorOf(s.Python.Version))
	}
	for _, name := range slices.Sorted(maps.Keys(s.lacking)) {
		if names := failed(s.lacking[name]); names != "" && broken[name] == "" {
			broken[name] = "it needs " + names + ", which this node lacks"
		} else if names != "" {
			return fmt.Errorf("the package %s needs %s; install that on this node", name, names)
		}
	}
	return ctx.Err()
}

// warnings says how the environment differs from the caller's.
func (s *shipment) warnings() (texts []string) {
	list := func(names []string) string {
		return project.SomeOf(slices.Compact(slices.Sorted(slices.Values(names))))
	}
	if minorOf(s.base.Version) != minorOf(s.sent.Python.Version) {
		texts = append(texts, fmt.Sprintf("tasks run with Python %s, because the node cannot run your %s%s",
			s.base.Version, s.sent.Python.Version, s.whyLacking("python")))
	}
	var unusable, withoutWheel []string
	for _, p := range s.unusable {
		if s.build.Lacking[p.Name] == noWheel {
			withoutWheel = append(withoutWheel, p.Name)
		} else {
			unusable = append(unusable, p.Name)
		}
	}
	if len(withoutWheel) > 0 {
		texts = append(texts, "your index has no wheel of your "+list(withoutWheel)+" for "+Platform+"; if tasks do not "+
			"need that, add it to exclude-packages under [tool.pytasks]")
	}
	if len(unusable) > 0 {
		texts = append(texts, "the node can neither use nor install your "+list(unusable)+"; if tasks do not need "+
			"that, add it to exclude-packages under [tool.pytasks], or else import it in your program to see why")
	}
	if s.lacksConda() {
		texts = append(texts, "tasks have only the Python packages of your conda environment, because its other programs "+
			"are for "+s.sent.Python.Platform+s.whyLacking("conda")+"; install those that tasks start on the node")
	}
	if len(s.unmet) > 0 {
		texts = append(texts, "the node could not install "+list(s.unmet)+", which your packages require there")
	}
	return texts
}

// completeEditable adds the other files of editable packages to a pack, whose copy hides the one in the environment. A
// script has their modules only as far as it imports them, and an application lacks those that are compiled.
func (s *shipment) completeEditable() (err error) {
	folders := []string{"."}
	if app := s.o.Manifest.Application; app != nil {
		folders = app.Path
	}
	for _, l := range s.layers {
		// In a part, site may be a link, which must not lead this process to other files.
		if site, _ := os.Lstat(filepath.Join(l.dir, "site")); !l.Editable || site == nil || !site.IsDir() {
			continue
		}
		for _, module := range l.Modules {
			for _, folder := range folders {
				at := filepath.Join(folder, module)
				if !strings.ContainsAny(module, "./") && module != "" && isDir(filepath.Join(s.o.Dir, at)) {
					err = errors.Join(err, trees.Link(filepath.Join(l.dir, "site", module), s.o.Dir, at, s.o.Shipments.checkSpace))
				}
			}
		}
	}
	return cmp.Or(err, s.o.Host.Share(s.o.Dir))
}

// info returns nil unless s has packages.
func (s *shipment) info() *taskpacks.EnvironmentInfo {
	if !s.hasPackages() {
		return nil
	}
	info := &taskpacks.EnvironmentInfo{Python: s.sent.Python.Version, Platform: s.sent.Python.Platform}
	sum := sha256.New()
	fmt.Fprintln(sum, s.sent.Python)
	sizes, parts := map[string]int64{}, s.sent.Parts
	for _, b := range s.sent.Builds {
		parts = slices.Concat(parts, b.Parts)
	}
	for _, p := range parts {
		fmt.Fprintln(sum, p.SHA256)
		sizes[p.SHA256] = p.Size
		for _, f := range p.Files {
			fmt.Fprintln(sum, f)
			sizes[f.SHA256] = f.Size
		}
	}
	for _, size := range sizes {
		info.Size += size
	}
	if len(s.sent.Variables) > 0 {
		fmt.Fprintf(sum, "%q", s.sent.Variables)
	}
	info.ID = hex.EncodeToString(sum.Sum(nil)[:16])
	return info
}
