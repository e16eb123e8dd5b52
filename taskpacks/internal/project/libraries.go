package project

import (
	"cmp"
	"fmt"
	"io/fs"
	"net/url"
	"os"
	"path"
	"path/filepath"
	"regexp"
	"slices"
	"strings"

	"pytasks/taskpacks"
	"pytasks/taskpacks/archive"
	"pytasks/taskpacks/internal/pep508"
	"pytasks/taskpacks/textfile"
)

// This file adds the dependencies that come from paths, including the members of a uv workspace. All
// paths are relative to the project.

const (
	libraryOption = "--library="
	outsideDir    = taskpacks.ApplicationDir + "/path-dependencies" // for those outside of the project
	maxFollowed   = 10_000                                          // requirements of all libraries
)

// CutLibrary splits the line of a library: a folder that nodes install without its dependencies,
// because other lines have those. For other lines, name is "".
func CutLibrary(line string) (name, requirement string) {
	if rest, ok := strings.CutPrefix(line, libraryOption); ok {
		name, requirement, _ = strings.Cut(rest, " ")
	}
	return name, requirement
}

// scope is the project or library whose dependencies are being read.
type scope struct {
	dir     string
	file    *pyproject
	sources map[string]any // uv's, or else Poetry's table, by normalized name
	markers []string       // of the requirements that have led here; sorted, each in parentheses
}

// readFolder returns the pyproject.toml in a folder. It is empty if there is none.
func (d *dependencies) readFolder(dir string) (file *pyproject, err error) {
	if file = d.folders[dir]; file != nil {
		return file, nil
	}
	file = &pyproject{}
	if d.options.Local || d.has(path.Join(dir, pyprojectFile)) {
		if file, _, err = readPyproject(filepath.Join(d.root, dir)); err != nil {
			return nil, fmt.Errorf("in %s: %w", dir, err)
		}
	}
	d.folders[dir] = file
	return file, nil
}

// findMember returns the folder of a member of the workspace, or "".
func (d *dependencies) findMember(name string) string {
	if d.members != nil || d.top.Tool.UV["workspace"] == nil {
		return d.members[name]
	}
	d.members = map[string]string{}
	top := filepath.Join(d.root, d.up)
	_ = filepath.WalkDir(top, func(real string, e fs.DirEntry, err error) error { // callers report a missing member
		if err != nil || !e.IsDir() {
			return nil
		}
		if member, _ := filepath.Rel(top, real); member != "." && (isForeign(real) || e.Name() == "node_modules") {
			return fs.SkipDir
		} else if member == "." || d.top.hasMember(filepath.ToSlash(member)) {
			if file, err := d.readFolder(d.relative(real)); err == nil && file.Project != nil {
				d.members[file.name()] = d.relative(real)
			}
		}
		return nil
	})
	return d.members[name]
}

// relative returns the shortest path from the project to a path, which may be absolute. The result has slashes.
func (d *dependencies) relative(name string) string {
	if !isAbs(name) {
		name = filepath.Join(d.root, name)
	} else if real, err := filepath.EvalSymlinks(name); err == nil && d.options.Local {
		name = real
	}
	if short, err := filepath.Rel(d.root, name); err == nil { // there is none to another drive
		name = short
	}
	return filepath.ToSlash(name)
}

// isAbs reports whether a path is absolute on the nodes or on this machine.
func isAbs(name string) bool { return path.IsAbs(name) || filepath.IsAbs(name) }

// localPath returns the path in a file URL, as "poetry add" writes them. It returns "" unless the pack
// can have that file: nodes may have it.
func (d *dependencies) localPath(address string) string {
	if u, err := url.Parse(address); err == nil && u.Scheme == "file" && u.Fragment == "" && path.IsAbs(u.Path) {
		if filepath.VolumeName(u.Path[1:]) != "" { // file:///C:/lib
			u.Path = u.Path[1:]
		}
		if name := d.relative(u.Path); d.canPack(name) {
			return name
		}
	}
	return ""
}

var packageFile = regexp.MustCompile(`\.(whl|tar\.gz)$`)

// canPack reports whether a path is in the pack, or is a package of the user outside of the project.
func (d *dependencies) canPack(name string) bool {
	if filepath.IsLocal(name) || !d.options.Local {
		return name == "." || d.find(name) != nil
	}
	real := filepath.Join(d.root, name)
	return exists(real+"/"+pyprojectFile) || exists(real+"/setup.py") || packageFile.MatchString(real) && exists(real)
}

// pathLine matches a line with a relative path or a file URL, and with optional extras and a marker.
var pathLine = regexp.MustCompile(`^(?:[\w.-]+\s*@\s*)?(\.\.?/[^;\[]*?|file:[^\s;\[]*)(?:\[(.*?)\])?\s*(?:;\s*(.*))?$`)

// addListed adds a line of a requirements file.
func (d *dependencies) addListed(line string, to *[]string) error {
	m := pathLine.FindStringSubmatch(pep508.WithoutEditable(line))
	if m == nil || to != &d.lines {
		return d.add(line, to)
	}
	dir := cmp.Or(d.localPath(m[1]), d.relative(m[1]))
	if !d.canPack(dir) { // uv exports paths from the top of the workspace
		dir = d.relative(path.Join(d.up, m[1]))
	}
	file, err := d.readFolder(dir)
	if err != nil || !d.canPack(dir) || !file.isStatic() || isClient(file.name()) ||
		dir == path.Clean(m[1]) && !d.isLibrary(dir, file) {
		return d.add(line, to)
	}
	return d.addPath(pep508.Requirement{Name: file.name(), Extras: pep508.SplitExtras(m[2]), Marker: m[3]}, dir, nil)
}

// hasSources reports whether installers would look for the dependencies of a folder in the wrong place.
func (d *dependencies) hasSources(dir string, file *pyproject) bool {
	return d.findMember(file.name()) == dir || file.Tool.UV["sources"] != nil || file.Tool.Poetry["source"] != nil
}

// isLibrary reports whether we list the dependencies of a folder, instead of leaving that to installers.
func (d *dependencies) isLibrary(dir string, file *pyproject) bool {
	about := file.about()
	hasPaths := !filepath.IsLocal(dir) || strings.Contains(fmt.Sprint(about.Dependencies, about.Extras), "file:/")
	return dir == "." || file.isStatic() && (hasPaths || d.hasSources(dir, file))
}

// addPath adds a requirement that comes from a file or folder. source is its entry in a table, or nil.
func (d *dependencies) addPath(r pep508.Requirement, name string, source any) error {
	if !d.canPack(name) {
		return fmt.Errorf("the dependency %s is at %s, which is not among the files of the pack; %s", r.Name, name, d.advice)
	}
	file, err := d.readFolder(name)
	if err != nil {
		return err
	}
	d.direct[r.Name] = append(d.direct[r.Name], listed{Requirement: pep508.Requirement{URL: name}})
	line := pep508.Requirement{Name: "./" + name, Extras: r.Extras, Marker: d.marker(r.Marker)}
	isPackage := at[any](source, "package")
	isBuilt := name != "." && isPackage != false && (isPackage == true || file.Tool.UV["package"] != false)
	if !filepath.IsLocal(name) {
		inside := path.Join(outsideDir, r.Name, filepath.Base(filepath.Join(d.root, name)))
		if line.Name = "./" + inside; d.isNew("outside", inside) {
			err = d.addOutside(name, inside)
		}
	}
	switch isLibrary := d.isLibrary(name, file); {
	case err != nil:
		return fmt.Errorf("in %s: %w", name, err)
	case !isLibrary && d.hasSources(name, file):
		return d.refuse(r.Name, "sources of its own and dynamic dependencies")
	case !isLibrary:
		return d.add(line.String(), &d.lines)
	case isBuilt:
		line.Extras = nil
		err = d.add(libraryOption+r.Name+" "+line.String(), &d.lines)
	}
	return cmp.Or(err, d.addLibrary(r, scope{dir: name, file: file, markers: d.markersWith(r.Marker)}, isBuilt))
}

// addLibrary adds the dependencies of a library.
func (d *dependencies) addLibrary(r pep508.Requirement, library scope, isBuilt bool) error {
	var inherited any
	if d.findMember(r.Name) == library.dir {
		inherited = d.top.Tool.UV["sources"]
	}
	library.sources = normalized(library.file.Tool.Poetry["dependencies"], inherited, library.file.Tool.UV["sources"])
	for _, line := range listOf(at[any](library.file.all, "build-system", "requires")) {
		if tool := requirementOf(at[string](line)); isBuilt && d.isLocatedBy(&tool, listOf(library.sources[tool.Name])...) {
			return fmt.Errorf("nodes cannot follow the source of %s to build %s; depend on a wheel of it", tool.Name, r.Name)
		}
	}
	if d.followed++; d.followed+len(d.lines) > maxFollowed {
		return textfile.Limitf("the libraries of the project have more than %d requirements", maxFollowed)
	}
	defer func(outer scope) { d.scope = outer }(d.scope)
	d.scope, d.libraries[r.Name] = library, library
	return d.addProject(r.Extras)
}

// markersWith returns the markers of the scope, and another one that may be empty.
func (s *scope) markersWith(marker string) []string {
	if marker == "" {
		return s.markers
	}
	return slices.Compact(slices.Sorted(slices.Values(append([]string{"(" + marker + ")"}, s.markers...))))
}

// marker returns the whole condition for a requirement in the scope.
func (s *scope) marker(own string) string {
	if s.markers == nil {
		return own
	}
	return strings.Join(s.markersWith(own), " and ")
}

// addOutside adds a file or folder outside of the project to the archive, with the rules for a project.
func (d *dependencies) addOutside(name, inside string) error {
	real := filepath.Join(d.root, name)
	if info, err := os.Stat(real); err == nil && info.Mode().IsRegular() {
		d.tree.add(archive.File{Path: inside, Mode: info.Mode(), Size: info.Size(), Source: real})
		return nil
	}
	other, err := readTree(real, d.options)
	if err != nil {
		return err
	}
	(&project{tree: other}).reportDifferences()
	for _, text := range other.allWarnings() {
		d.warn("in %s: %s", name, text)
	}
	for _, f := range other.files {
		f.Path = path.Join(inside, f.Path)
		d.tree.add(f)
	}
	return nil
}
