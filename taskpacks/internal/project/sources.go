package project

import (
	"cmp"
	"errors"
	"fmt"
	"path"
	"regexp"
	"slices"
	"strings"

	"pytasks/taskpacks/internal/pep508"
	"pytasks/taskpacks/textfile"
)

// This file has the rule for all Python packs: nodes install what the author's own tool would, or the install refuses.

const (
	useExport  = "export a requirements file, and name it with --requirements"
	oneIndex   = "--index-url and no --extra-index-url"
	ignoreLock = "set lock = false under [tool.pytasks]"
)

// CheckPack applies the rule to a pack that is no application, and returns an error if its pyproject.toml is beyond a
// limit. Nodes install its requirements as they are. header is the table in the script that lists them, or nil.
func CheckPack(dir, script string, requirements []string, header map[string]any) error {
	file, _, err := readPyproject(dir)
	if errors.Is(err, textfile.ErrLimit) {
		return err
	} else if err != nil || header != nil { // the pack does not depend on the file
		file = &pyproject{}
		file.Tool.UV = at[map[string]any](header, "tool", "uv")
		file.Tool.Pytasks = at[map[string]any](header, "tool", "pytasks")
	}
	if weight(file.Tool.UV) > maxWeight {
		return textfile.Limitf("[tool.uv] has more than %d values", maxWeight)
	}
	s := settings{noLock: file.Tool.Pytasks["lock"] == false, noIndexes: file.Tool.Pytasks["indexes"] == false}
	d, err := newDependencies(&project{tree: &tree{root: dir, options: &Options{}}, file: file, settings: s})
	if err = cmp.Or(err, each(requirements, func(line string) error { return d.add(line, &d.lines) })); err != nil {
		return err
	}
	if d.indexAdvice = "give " + requirementsFile + " " + oneIndex; header == nil {
		return d.followTool(true, true)
	}
	d.advice = `replace that source with "name @ URL" in the dependencies`
	d.indexAdvice = `write "name @ URL" in the dependencies`
	for _, name := range d.needed(lockFile{}) {
		if d.isLocatedBy(&d.direct[name][0].Requirement, listOf(d.sources[name])...) {
			return d.refuse(name, "a source under [tool.uv.sources]")
		}
	}
	d.advice, d.locks = "pin all packages in the dependencies", []string{script + ".lock"}
	if err := d.followTool(false, false); err != nil {
		return err
	}
	isOpen := func(constraint string) bool {
		r := requirementOf(constraint)
		return !slices.ContainsFunc(d.direct[r.Name], func(own listed) bool { return own.Versions == r.Versions })
	}
	if open := slices.IndexFunc(d.constraints, isOpen); open >= 0 {
		return fmt.Errorf("nodes cannot follow constraints or a lock file of a script, such as %s; %s, or %s to ignore them",
			d.constraints[open], d.advice, ignoreLock)
	}
	return nil
}

// followTool applies the project's lock file and settings. Requirements files that the author has chosen replace both,
// and one with pins may have been exported with the settings. Indexes count in any case.
func (d *dependencies) followTool(isChosen, hasPins bool) error {
	if len(d.lines) == 0 {
		return nil
	}
	lock, err := d.readLock()
	if err != nil {
		return fmt.Errorf("%w; to ignore it, %s", err, ignoreLock)
	}
	if err := d.checkIndexes(lock); err != nil || isChosen {
		return err
	}
	for _, name := range d.needed(lock) {
		if err := d.pin(name, lock); err != nil {
			return fmt.Errorf("%w; update the lock file, or %s, or %s to ignore it", err, d.advice, ignoreLock)
		}
	}
	if hasPins {
		return nil
	}
	return d.addResolution(d.isLocked(lock))
}

// addResolution applies the settings of uv and PDM that change which versions they choose.
func (d *dependencies) addResolution(isLocked bool) error {
	if d.settings.noLock {
		return nil
	}
	uv, pdm := d.top.Tool.UV, at[map[string]any](d.file.Tool.PDM, "resolution")
	overrides := len(listOf(uv["override-dependencies"]))+len(listOf(uv["exclude-dependencies"])) > 0 ||
		pdm["overrides"] != nil || pdm["excludes"] != nil
	if overrides || !isLocked && (uv["exclude-newer"] != nil || uv["resolution"] != nil) {
		return fmt.Errorf("nodes cannot override or exclude dependencies, and follow exclude-newer and resolution only "+
			"through a project's lock file; %s, or %s to ignore these settings", d.advice, ignoreLock)
	}
	if constraints, _ := textsOf(uv["constraint-dependencies"]); !isLocked {
		d.constraints = append(d.constraints, constraints...)
	}
	return nil
}

// isLocked reports whether a lock file has all the packages that the requirements name.
func (d *dependencies) isLocked(lock lockFile) bool {
	isMissing := func(name string) bool { return lock.packages[name] == nil }
	return lock.name != "" && !slices.ContainsFunc(d.needed(lockFile{}), isMissing)
}

// plainKeys are the keys of a source that leave a package on an index. Any other key may take it from elsewhere.
var plainKeys = strings.Fields("version extras optional python python-versions platform markers marker extra group " +
	"allow-prereleases allows-prereleases develop editable index source")

// isLocatedBy reports whether one of some sources, as uv, Poetry and Pipenv have them, takes a package from no index.
func (d *dependencies) isLocatedBy(r *pep508.Requirement, sources ...any) bool {
	for _, source := range sources {
		for key := range at[map[string]any](source) {
			if !slices.Contains(plainKeys, key) {
				return r.URL == "" && !isClient(r.Name) && r.Name != pep508.Normalize(d.file.about().Name)
			}
		}
	}
	return false
}

// addFrom adds a requirement with its source.
func (d *dependencies) addFrom(r *pep508.Requirement, source any) error {
	text := func(key string) string { return at[string](source, key) }
	switch {
	case !d.isLocatedBy(r, source):
	case text("git") != "":
		r.URL = "git+" + strings.TrimPrefix(text("git"), "git+")
		if host, repository, ok := strings.Cut(text("git"), ":"); ok && !strings.HasPrefix(repository, "//") {
			r.URL = "git+ssh://" + host + "/" + repository
		}
		if revision := cmp.Or(text("rev"), text("tag"), text("branch"), text("ref")); revision != "" {
			r.URL += "@" + revision
		}
		if text("subdirectory") != "" {
			r.URL += "#subdirectory=" + text("subdirectory")
		}
	case text("url") != "":
		r.URL = text("url")
	case text("path") != "":
		if d.find(path.Clean(text("path"))) == nil || d.up != "" && normalized(d.file.Tool.UV["sources"])[r.Name] == nil {
			return fmt.Errorf("the dependency %s is at %s, which is not among the files of the pack; %s",
				r.Name, text("path"), d.advice)
		}
		own, _ := d.readOptional(path.Join(text("path"), pyprojectFile))
		if hasSources.Match(own) { // an installer would use its index instead
			return d.refuse(r.Name, "sources of its own")
		}
		d.direct[r.Name] = append(d.direct[r.Name], listed{Requirement: pep508.Requirement{URL: text("path")}})
		r.Name, r.Versions = "./"+path.Clean(text("path")), ""
	case at[bool](source, "workspace"):
		return d.refuse(r.Name, "a member of a workspace as its source")
	default:
		return d.refuse(r.Name, "a source or a condition of an unknown kind")
	}
	return d.add(r.String(), &d.lines)
}

var hasSources = regexp.MustCompile(`(?m)^\s*\[+tool\.(uv\.sources|poetry\.source)\b|^\s*(uv\.)?sources\s*[.=]`)

// isClient reports whether a package is pytasks, of which nodes use their own.
func isClient(name string) bool { return name == "pytasks" || name == "pytasks-cluster" }

// refuse returns an error, because the nodes' index may have another package with the same name.
func (d *dependencies) refuse(name, what string) error {
	return fmt.Errorf("the dependency %s has %s, which nodes cannot follow; %s", name, what, d.advice)
}

var (
	// onPyPI also matches the folder wheels, which nodes use.
	onPyPI     = regexp.MustCompile(`^$|^https://(pypi\.(python\.)?org|files\.pythonhosted\.org)(/|$)|^(\./)?wheels/?$`)
	namesIndex = regexp.MustCompile(`^(-i|--index-url|--no-index)`)
	addsIndex  = regexp.MustCompile(`^--extra-index-url`) // installers then take the highest version of all indexes
)

// checkIndexes refuses packages from another index than PyPI, because the nodes' index may have others with the same
// names.
func (d *dependencies) checkIndexes(lock lockFile) error {
	_, uvFile, err := d.readBeside("uv.toml")
	_, pdmFile, pdmErr := d.readBeside("pdm.toml")
	isSaid := slices.ContainsFunc(d.lines, namesIndex.MatchString) && !slices.ContainsFunc(d.lines, addsIndex.MatchString)
	hasHashes := slices.ContainsFunc(d.lines, func(line string) bool { return strings.Contains(line, "--hash") })
	if err = cmp.Or(err, pdmErr); err != nil || d.settings.noIndexes || isSaid || hasHashes {
		return err
	}
	indexes := slices.Concat(listOf(d.file.Tool.Poetry["source"]), listOf(d.file.Tool.PDM["source"]),
		listOf(d.pipfile["source"]), listOf(pdmFile["pypi"]))
	for _, named := range at[map[string]any](pdmFile["pypi"]) { // as in [pypi.own]
		indexes = append(indexes, at[any](named, "url"))
	}
	for _, uv := range []map[string]any{d.top.Tool.UV, d.file.Tool.UV, uvFile} {
		for _, key := range []string{"index", "index-url", "extra-index-url", "find-links"} {
			indexes = append(indexes, listOf(uv[key])...)
		}
	}
	isKnown := d.isLocked(lock) && lock.name != "pdm.lock" && lock.name != pipenvLock // these do not note the index
	isPublic, anyMayBe := map[string]bool{"": true, "pypi": true}, false
	for _, index := range indexes {
		name, public := strings.ToLower(at[string](index, "name")), onPyPI.MatchString(at[string](index)+at[string](index, "url"))
		isPublic[name] = public || name == ""
		anyMayBe = anyMayBe || !public && !isKnown && !at[bool](index, "explicit") && at[string](index, "priority") != "explicit"
	}
	isPrivate := func(source any) bool {
		return !isPublic[strings.ToLower(at[string](source, "index")+at[string](source, "source"))]
	}
	private := slices.DeleteFunc(d.needed(lock), func(name string) bool {
		return !anyMayBe && !slices.ContainsFunc(listOf(d.sources[name]), isPrivate) &&
			!slices.ContainsFunc(lock.packages[name], func(p locked) bool { return !onPyPI.MatchString(p.index) })
	})
	if len(private) == 0 {
		return nil
	}
	return fmt.Errorf("the project may take %s from an index of its own, and nodes could install other packages with "+
		"these names; %s, or, if the nodes' own index or the folder wheels has the right packages, set indexes = false "+
		"under [tool.pytasks]", someOf(private), d.indexAdvice)
}
