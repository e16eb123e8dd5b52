package python

import (
	"context"
	"encoding/json"
	"fmt"
	"io"
	"io/fs"
	"maps"
	"path/filepath"
	"slices"
	"strings"

	"pytasks/taskpacks"
	"pytasks/taskpacks/archive"
	"pytasks/taskpacks/internal/pep440"
	"pytasks/taskpacks/internal/pep508"
	"pytasks/taskpacks/process"
)

// An application needs no virtual environment, and no network, if the node's Python has all its dependencies. This
// file finds that out. It does not ask pip, because such a Python often has none.

// listInstalled prints what type installed contains.
const listInstalled = `
import json, os, platform, sys
from importlib.metadata import distributions
packages = []
for d in distributions():
    try:
        packages.append({"Name": d.metadata["Name"] or "", "Version": d.version or "", "Requires": d.requires})
    except Exception:
        pass  # its metadata is damaged
print(json.dumps({"Packages": packages, "Markers": {
    "os_name": os.name, "sys_platform": sys.platform, "platform_machine": platform.machine(),
    "platform_system": platform.system(), "platform_release": platform.release(),
    "platform_python_implementation": platform.python_implementation(), "implementation_name": sys.implementation.name,
    "python_version": "%d.%d" % sys.version_info[:2], "python_full_version": platform.python_version(),
}}))
`

// installed is what a Python has.
type installed struct {
	Packages []installedPackage // in the order of sys.path
	Markers  map[string]string

	used map[string]string // the versions of the packages that an application needs, by name
	seen map[string]bool   // "name[extra]"
}

type installedPackage struct {
	Name, Version string
	Requires      []string
}

// openApplication reads the constraints of an application. ok is true if it needs no virtual environment. Then
// env has no path.
func (r *recipe) openApplication(ctx context.Context) (env environment, ok bool, err error) {
	listed, err := readRequirements(r.dir, r.file(), nil)
	if err != nil {
		return env, false, err
	}
	if r.constraints, err = requirements(filepath.Join(r.dir, taskpacks.ApplicationConstraints)); err != nil {
		return env, false, err
	}
	r.constraints = slices.DeleteFunc(r.constraints, isClient)
	for _, required := range listed.client {
		required.source = r.shownSource(required.source)
		env.client = append(env.client, required)
	}
	if len(listed.others) == 0 {
		return env, true, nil
	}
	out, err := r.host.RunOnce(ctx, process.Program{
		Argv: []string{r.base.Executable, "-I", "-B", "-c", listInstalled}, Stdout: true, Read: r.base.Folders,
	}, nil)
	if ctx.Err() != nil {
		return env, false, fmt.Errorf("list the packages of the node's Python: %w", ctx.Err())
	}
	have := &installed{}
	if err != nil || json.Unmarshal(out.Stdout, have) != nil {
		return env, false, nil // a virtual environment may work all the same
	}
	env.packages, r.lacking = have.satisfy(listed.others, slices.Concat(r.constraints, r.packages))
	return env, r.lacking == "", nil
}

// satisfy returns the packages that the requirements need, or says why they are not all there.
func (in *installed) satisfy(requirements, constraints []string) (packages []string, lacking string) {
	in.used, in.seen = map[string]string{}, map[string]bool{}
	for i := range in.Packages {
		in.Packages[i].Name = pep508.Normalize(in.Packages[i].Name)
	}
	for _, line := range requirements {
		if lacking := in.require(line, "", true); lacking != "" {
			return nil, lacking
		}
	}
	for _, line := range constraints {
		if r, _ := pep508.Parse(line); in.used[r.Name] != "" {
			if lacking := in.require(line, "", true); lacking != "" {
				return nil, lacking
			}
		}
	}
	for _, name := range slices.Sorted(maps.Keys(in.used)) {
		packages = append(packages, name+"=="+in.used[name])
	}
	return packages, ""
}

// require checks a requirement that is listed for an extra, or for "". Unless isStrict is set, it only notes what is
// there: whoever installed a package has chosen its dependencies, and distributions often change them.
func (in *installed) require(line, extra string, isStrict bool) (lacking string) {
	r, ok := pep508.Parse(line)
	applies, understood := in.applies(r.Marker, extra)
	i := slices.IndexFunc(in.Packages, func(p installedPackage) bool { return p.Name == r.Name })
	switch {
	case ok && understood && !applies, isClient(line), !isStrict && (i < 0 || !understood):
		return ""
	case isStrict && (!ok || !understood || r.URL != ""):
		return "only an installer can follow one of the requirements" // it may contain a password
	case i < 0:
		return "it lacks " + r.Name
	}
	p := in.Packages[i]
	if matches, _ := pep440.Matches(p.Version, r.Versions); isStrict && !matches && r.Versions != "" {
		return fmt.Sprintf("it has %s %s instead of %s", r.Name, p.Version, r.Versions)
	}
	in.used[r.Name] = p.Version
	for _, extra := range append([]string{""}, r.Extras...) {
		key := r.Name + "[" + extra + "]"
		if in.seen[key] {
			continue
		}
		in.seen[key] = true
		for _, line := range p.Requires {
			needed, _ := pep508.Parse(line)
			always, _ := in.applies(needed.Marker, "")
			if lacking := in.require(line, extra, isStrict && !always); lacking != "" {
				return lacking
			}
		}
	}
	return ""
}

func (in *installed) applies(marker, extra string) (applies, ok bool) {
	variables := map[string]string{}
	maps.Copy(variables, in.Markers)
	variables["extra"] = extra
	return (&pep508.Machine{Variables: variables, Matches: pep440.Matches}).Applies(marker)
}

// file returns the path of the requirements file in the pack.
func (r *recipe) file() string {
	if r.isApplication {
		return taskpacks.ApplicationRequirements
	}
	return requirementsFile
}

// shownSource returns what messages call a requirements file.
func (r *recipe) shownSource(file string) string {
	if r.isApplication {
		return "the project"
	}
	return file
}

// namesFile is like the function namesFile, but knows that the requirements of an application include no files.
func (r *recipe) namesFile(line string) bool {
	if required, ok := pep508.Parse(line); ok && r.isApplication && required.Versions != "" {
		return false
	}
	return namesFile(line)
}

// hashPack writes something that changes with each file of the pack.
func (r *recipe) hashPack(to io.Writer) error {
	if !r.isApplication {
		return archive.Pack(to, r.dir)
	}
	// It may have more files than archive.Pack allows.
	return filepath.WalkDir(r.dir, func(path string, d fs.DirEntry, err error) error {
		if err != nil || d.IsDir() {
			return err
		}
		fmt.Fprintln(to, strings.TrimPrefix(path, r.dir))
		return hashFile(to, path)
	})
}
