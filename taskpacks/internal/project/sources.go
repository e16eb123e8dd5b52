package project

import (
	"cmp"
	"errors"
	"fmt"
	"maps"
	"net/url"
	"path"
	"path/filepath"
	"regexp"
	"slices"
	"strings"

	"pytasks/taskpacks/internal/pep508"
	"pytasks/taskpacks/internal/tomlfile"
	"pytasks/taskpacks/textfile"
)

// This file finds out where the project's own tool takes each package from.

// library is the project, or a folder in it that it depends on.
type library struct {
	*pyproject
	dir             string
	sources, poetry map[string]any // [tool.uv.sources] and [tool.poetry.dependencies], by normalized name
}

func newLibrary(file *pyproject, dir string) *library {
	return &library{file, dir, normalized(file.Tool.UV["sources"]), normalized(file.Tool.Poetry["dependencies"])}
}

// normalized returns a table with normalized keys.
func normalized(value any) map[string]any {
	table, result := at[map[string]any](value), map[string]any{}
	for _, name := range slices.Sorted(maps.Keys(table)) {
		result[pep508.Normalize(name)] = table[name]
	}
	return result
}

// findWorkspace sets d.top to the uv workspace that the project is a member of, or else to the project.
func (d *dependencies) findWorkspace() error {
	d.top = d.self
	if !d.options.Local || d.file.Tool.UV["workspace"] != nil {
		return nil
	}
	for dir, below := filepath.Dir(d.root), d.root; dir != below; dir, below = filepath.Dir(dir), dir {
		file, _, err := readPyproject(dir)
		if errors.Is(err, textfile.ErrLimit) {
			return fmt.Errorf("in %s: %w", dir, err)
		}
		if member, _ := filepath.Rel(dir, d.root); err == nil && isMember(file, member) {
			up, _ := filepath.Rel(d.root, dir)
			d.top = newLibrary(file, up)
		}
		if exists(filepath.Join(dir, pyprojectFile)) { // uv looks no further
			break
		}
	}
	return nil
}

// isMember reports whether a folder, relative to a pyproject.toml, is a member of its workspace.
func isMember(file *pyproject, dir string) bool {
	lists := func(key string) bool {
		patterns, _ := textsOf(at[any](file.Tool.UV, "workspace", key))
		return slices.ContainsFunc(patterns, func(pattern string) bool {
			above, _, isDeep := strings.Cut(path.Clean(pattern), "**")
			ok, _ := path.Match(path.Clean(pattern), dir)
			return ok || isDeep && strings.HasPrefix(dir, above)
		})
	}
	return lists("members") && !lists("exclude")
}

// member returns the folder in the pack of a member of the workspace, or "".
func (d *dependencies) member(name string) (dir string, err error) {
	if d.members == nil {
		d.members = map[string]string{}
		for _, f := range d.files {
			if dir := path.Dir(f.Path); path.Base(f.Path) == pyprojectFile && isMember(d.file, dir) {
				lib, err := d.readLibrary(dir)
				if err != nil {
					return "", err
				}
				d.members[pep508.Normalize(lib.about().Name)] = dir
			}
		}
	}
	return d.members[name], nil
}

func (d *dependencies) readLibrary(dir string) (*library, error) {
	text, err := d.readOptional(dir + "/" + pyprojectFile)
	if d.libraryBytes += len(text); d.libraryBytes > maxRead {
		err = textfile.Limitf("these files of all libraries together have more than %d MiB", maxRead>>20)
	}
	file := &pyproject{}
	if err == nil {
		err = tomlfile.Decode(text, file)
	}
	if err != nil {
		return nil, fmt.Errorf("%s/%s: %w", dir, pyprojectFile, err)
	}
	return newLibrary(file, dir), nil
}

// withSource applies the source that a library has for a requirement, if any.
func (d *dependencies) withSource(r *pep508.Requirement, lib *library) error {
	if inside, ok := strings.CutPrefix(r.URL, "file:///${PROJECT_ROOT}/"); ok { // PDM
		return d.locate(r, map[string]any{"path": inside}, lib.dir)
	}
	sources, dir := listOf(lib.sources[r.Name]), lib.dir
	if sources == nil {
		sources, dir = listOf(d.top.sources[r.Name]), d.top.dir
	}
	if sources == nil {
		sources, dir = listOf(lib.poetry[r.Name]), lib.dir
	}
	for _, source := range sources {
		before := r.String()
		if err := cmp.Or(d.count(), d.locate(r, source, dir)); err != nil {
			return err
		}
		if r.String() != before && (len(sources) > 1 || at[string](source, "marker") != "") {
			return fmt.Errorf("the dependency %s has sources that depend on the platform, which nodes cannot follow; "+
				"export a requirements file, and name it with --requirements", before)
		}
	}
	return nil
}

// locate applies a table that may say where a requirement comes from, as uv, Poetry and Pipenv have it. Its paths are
// relative to dir.
func (d *dependencies) locate(r *pep508.Requirement, source any, dir string) (err error) {
	text := func(key string) string { return at[string](source, key) }
	inside := ""
	switch {
	case isClient(r.Name), r.Name == d.name:
		return nil
	case text("git") != "":
		r.URL = gitURL(text("git"), cmp.Or(text("rev"), text("tag"), text("branch"), text("ref")))
	case text("url") != "" || strings.Contains(text("file"), "://"):
		r.URL = cmp.Or(text("url"), text("file"))
	case text("path") != "" || text("file") != "":
		written := cmp.Or(text("path"), text("file"))
		if inside = path.Join(dir, written); path.IsAbs(written) || inside != "." && d.find(inside) == nil {
			return fmt.Errorf("the dependency %s is at %s, which is not among the files of the pack; install a folder "+
				"that has both, or copy its wheel into the project and name that as its path", r.Name, written)
		}
	case at[bool](source, "workspace"):
		if inside, err = d.member(r.Name); err == nil && inside == "" {
			err = fmt.Errorf("the dependency %s is a member of a workspace, and not among the files of the pack; "+
				"install the top folder of the workspace, with path under [tool.pytasks]", r.Name)
		}
	default:
		d.notePrivate(r.Name, source)
		return nil
	}
	if d.located[r.Name] = true; r.URL != "" && text("subdirectory") != "" {
		r.URL += "#subdirectory=" + text("subdirectory")
	}
	if inside == "" {
		return err
	}
	d.roots = append(d.roots, *r)
	if r.Name, r.Versions, r.URL = "./"+inside, "", ""; inside == "." {
		r.Name = d.name
	}
	return d.addLibrary(inside, r.Extras)
}

// isClient reports whether a package is pytasks, of which nodes use their own.
func isClient(name string) bool { return name == "pytasks" || name == "pytasks-cluster" }

func gitURL(repository, revision string) string {
	repository = strings.TrimPrefix(repository, "git+")
	if host, rest, ok := strings.Cut(repository, ":"); ok && !strings.HasPrefix(rest, "//") {
		repository = "ssh://" + host + "/" + rest
	}
	return "git+" + strings.TrimSuffix(repository+"@"+revision, "@")
}

// addLibrary adds those dependencies of a folder that have a source. An installer would look for them on its index.
func (d *dependencies) addLibrary(dir string, extras []string) error {
	extras = slices.Sorted(slices.Values(extras))
	if isNew, err := d.begin(fmt.Sprint("library ", dir, extras)); !isNew || !d.has(dir+"/"+pyprojectFile) {
		return err
	}
	lib, err := d.readLibrary(dir)
	if err != nil {
		return err
	}
	d.located[pep508.Normalize(lib.about().Name)] = true
	lines := lib.about().Dependencies
	for _, extra := range slices.Sorted(maps.Keys(lib.about().Extras)) {
		if _, isNamed := slices.BinarySearch(extras, pep508.Normalize(extra)); isNamed {
			lines = append(lines, lib.about().Extras[extra]...)
		}
	}
	for _, line := range lines {
		r, _ := pep508.Parse(line)
		d.roots, err = append(d.roots, r), d.count()
		if err == nil && (lib.sources[r.Name] != nil || d.top.sources[r.Name] != nil) {
			err = d.addDeclared(line, lib)
		}
		if err != nil {
			return err
		}
	}
	for name, entry := range lib.poetry { // Poetry writes all other sources into the library's metadata
		if !at[bool](entry, "optional") {
			d.notePrivate(name, entry)
		}
	}
	return nil
}

// readIndexes fills d.indexes and d.hasOwnIndex from the settings of all tools.
func (d *dependencies) readIndexes() error {
	var uvFile map[string]any
	if _, err := d.readBeside(d.top.dir, "uv.toml", &uvFile); err != nil {
		return err
	}
	all := slices.Concat(listOf(d.file.Tool.Poetry["source"]), listOf(d.file.Tool.PDM["source"]), listOf(d.pipfile["source"]))
	for _, uv := range []map[string]any{d.top.Tool.UV, d.file.Tool.UV, uvFile} {
		all = slices.Concat(all, listOf(uv["index"]), listOf(uv["index-url"]), listOf(uv["extra-index-url"]))
		for _, place := range listOf(uv["find-links"]) {
			if path.Clean(at[string](place)) != "wheels" { // nodes use that folder
				all = append(all, place)
			}
		}
	}
	for _, index := range all {
		address := cmp.Or(at[string](index), at[string](index, "url"))
		d.indexes[strings.ToLower(at[string](index, "name"))] = address
		isExplicit := at[bool](index, "explicit") || at[string](index, "priority") == "explicit"
		d.hasOwnIndex = d.hasOwnIndex || !isExplicit && address != "" && !isPyPI(address)
	}
	return nil
}

// notePrivate notes a package if one of its sources, or of its lists of sources, names another index than PyPI.
func (d *dependencies) notePrivate(name string, sources ...any) {
	for _, list := range sources {
		for _, source := range listOf(list) {
			index := cmp.Or(at[string](source, "index"), at[string](source, "source"))
			if index != "" && !d.isPublic(index) && !isClient(name) {
				d.private[name] = true
			}
		}
	}
}

// isPublic reports whether the index with a name is PyPI.
func (d *dependencies) isPublic(index string) bool {
	if address := d.indexes[strings.ToLower(index)]; address != "" {
		return isPyPI(address)
	}
	return strings.EqualFold(index, "pypi")
}

func isPyPI(address string) bool {
	u, err := url.Parse(address)
	return err == nil && slices.Contains([]string{"pypi.org", "pypi.python.org", "files.pythonhosted.org"}, u.Hostname())
}

var namesIndex = regexp.MustCompile(`^(-[if]|--(index-url|extra-index-url|find-links|no-index))`)

// checkIndexes refuses packages from another index than PyPI, because the nodes' index may have others with the same
// names. isLocked means that a lock file has said where each package comes from.
func (d *dependencies) checkIndexes(isLocked bool) error {
	if d.settings.noIndexes || d.hasHashes || slices.ContainsFunc(d.lines, namesIndex.MatchString) {
		return nil
	}
	const remedy = "and nodes could install other packages with the same names; name a requirements file that has " +
		"--index-url with --requirements, or, if the nodes' own index or the folder wheels has the right packages, " +
		"set indexes = false under [tool.pytasks]"
	if len(d.private) > 0 {
		return fmt.Errorf("the project takes %s from an index of its own, %s", someOf(slices.Sorted(maps.Keys(d.private))), remedy)
	}
	usesIndex := func(r pep508.Requirement) bool { return !isClient(r.Name) }
	if d.hasOwnIndex && !isLocked && slices.ContainsFunc(d.roots, usesIndex) {
		return errors.New("the project takes packages from an index of its own, " + remedy)
	}
	return nil
}

// applyResolverSettings follows the settings that change which versions uv and PDM choose, or refuses them.
func (d *dependencies) applyResolverSettings(isLocked bool) error {
	uv, pdm := d.top.Tool.UV, at[map[string]any](d.file.Tool.PDM, "resolution")
	constraints, _ := textsOf(uv["constraint-dependencies"])
	for _, line := range constraints {
		if r, ok := pep508.Parse(line); ok && !isLocked {
			r.Extras = nil // which pip refuses in constraints
			if err := d.add(r.String(), &d.constraints); err != nil {
				return err
			}
		}
	}
	overrides, _ := textsOf(uv["override-dependencies"])
	removes := slices.ContainsFunc(overrides, func(line string) bool { return strings.Contains(line, ";") })
	hasOverrides := len(listOf(uv["override-dependencies"]))+len(at[map[string]any](pdm, "overrides")) > 0
	choosesOlder := cmp.Or(at[string](uv, "resolution"), "highest") != "highest" ||
		uv["exclude-newer"] != nil || uv["exclude-newer-package"] != nil || pdm["exclude-newer"] != nil
	switch {
	case d.settings.noLock:
	case removes || len(listOf(uv["exclude-dependencies"]))+len(listOf(pdm["excludes"])) > 0:
		return errors.New("the project excludes dependencies of other packages, or overrides them with a marker, which " +
			"nodes cannot follow; to install these packages too, export a requirements file, and name it with --requirements")
	case !isLocked && (hasOverrides || choosesOlder):
		return errors.New("nodes follow overrides, exclude-newer and resolution only through an up-to-date lock file; " +
			"run `uv lock` or `pdm lock`, or set lock = false under [tool.pytasks] to ignore them")
	case hasOverrides:
		d.warn("nodes install the locked versions, but cannot override what packages require; if the install fails " +
			"with a conflict, install the packages on the nodes, and set requirements = [] under [tool.pytasks]")
	}
	return nil
}
