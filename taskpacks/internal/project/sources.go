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
	"pytasks/taskpacks/textfile"
)

// This file finds out where the project's own tool takes each package from.

// normalized returns a table with normalized keys.
func normalized(value any) map[string]any {
	table, result := at[map[string]any](value), map[string]any{}
	for _, name := range slices.Sorted(maps.Keys(table)) {
		result[pep508.Normalize(name)] = table[name]
	}
	return result
}

// findWorkspace returns the top of the uv workspace that the project is a member of, and the relative path to it.
// Without one, that is the project.
func (p *project) findWorkspace() (top *pyproject, up string, err error) {
	dir := filepath.Dir(p.root)
	for dir != filepath.Dir(dir) && !exists(filepath.Join(dir, pyprojectFile)) { // uv looks no further
		dir = filepath.Dir(dir)
	}
	if !p.options.Local || p.file.Tool.UV["workspace"] != nil {
		return p.file, ".", nil
	}
	if top, _, err = readPyproject(dir); errors.Is(err, textfile.ErrLimit) {
		return nil, "", fmt.Errorf("in %s: %w", dir, err)
	}
	member, _ := filepath.Rel(dir, p.root)
	lists := func(key string) bool {
		return slices.ContainsFunc(listOf(at[any](top.Tool.UV, "workspace", key)), func(item any) bool {
			above, _, isDeep := strings.Cut(path.Clean(at[string](item)), "**")
			ok, _ := path.Match(path.Clean(at[string](item)), member)
			return ok || isDeep && strings.HasPrefix(member, above)
		})
	}
	if err != nil || !lists("members") || lists("exclude") {
		return p.file, ".", nil
	}
	up, err = filepath.Rel(p.root, dir)
	return top, up, err
}

// withSource applies the source that the project has for a requirement, if any.
func (d *dependencies) withSource(r *pep508.Requirement) error {
	if inside, ok := strings.CutPrefix(r.URL, "file:///${PROJECT_ROOT}/"); ok { // PDM
		return d.locate(r, map[string]any{"path": inside}, ".")
	}
	sources, dir := d.sourcesOf(r.Name)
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

// sourcesOf returns the tables that may say where a package comes from, and the folder that their paths start in.
func (d *dependencies) sourcesOf(name string) (sources []any, dir string) {
	switch {
	case d.sources[name] != nil:
		return listOf(d.sources[name]), "."
	case d.topSources[name] != nil:
		return listOf(d.topSources[name]), d.up
	}
	return listOf(d.poetry[name]), "."
}

// locate applies a table that may say where a requirement comes from, as uv, Poetry and Pipenv have it. Its paths are
// relative to dir.
func (d *dependencies) locate(r *pep508.Requirement, source any, dir string) error {
	text := func(key string) string { return at[string](source, key) }
	switch name, place := r.Name, cmp.Or(text("url"), text("path"), text("file")); {
	case isClient(name), name == d.name:
		return nil
	case text("git") != "":
		r.URL = gitURL(text("git"), cmp.Or(text("rev"), text("tag"), text("branch"), text("ref")))
	case strings.Contains(place, "://"):
		r.URL = place
	case place != "":
		inside := path.Join(dir, place)
		if path.IsAbs(place) || d.find(inside) == nil {
			return fmt.Errorf("the dependency %s is at %s, which is not among the files of the pack; install the folder "+
				"that has both, with path under [tool.pytasks]", name, place)
		}
		d.roots, d.located[name] = append(d.roots, *r), true
		r.Name, r.Versions, r.URL = "./"+inside, "", ""
		return d.checkLibrary(name, inside)
	case at[bool](source, "workspace"):
		if members := d.lock.packages[name]; members != nil && members[0].source["path"] != nil {
			return d.locate(r, members[0].source, d.up)
		}
		return fmt.Errorf("the dependency %s is a member of a workspace, which nodes follow only through uv.lock; run "+
			"`uv lock`, and install the top folder of the workspace", name)
	default:
		d.notePrivate(name, source)
		return nil
	}
	if text("subdirectory") != "" {
		r.URL += "#subdirectory=" + text("subdirectory")
	}
	return nil
}

var hasSources = regexp.MustCompile(`(?m)^\s*\[+tool\.(uv\.sources|poetry\.source)\b|^\s*(uv\.)?sources\s*[.=]`)

// checkLibrary refuses a folder whose own sources no lock file has resolved. An installer would use its index instead.
func (d *dependencies) checkLibrary(name, dir string) error {
	if isNew, err := d.begin("library " + dir); !isNew || d.lock.packages[name] != nil {
		return err
	}
	text, err := d.readOptional(dir + "/" + pyprojectFile)
	if hasSources.Match(textfile.DecodeASCII(text)) {
		return fmt.Errorf("the dependency %s has sources of its own, which nodes follow only through a lock file; run "+
			"`uv lock` or `poetry lock`", name)
	}
	return err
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

// readIndexes fills d.indexes and d.hasOwnIndex from the settings of all tools.
func (d *dependencies) readIndexes(uvFile map[string]any) {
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
}

// notePrivate notes a package if one of its sources names another index than PyPI.
func (d *dependencies) notePrivate(name string, sources ...any) {
	for _, source := range sources {
		if index := cmp.Or(at[string](source, "index"), at[string](source, "source")); index != "" && !d.isPublic(index) {
			d.private[name] = true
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
