package project

import (
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"net/url"
	"path"
	"path/filepath"
	"regexp"
	"slices"
	"strings"

	"pytasks/taskpacks/internal/pep440"
	"pytasks/taskpacks/internal/pep508"
	"pytasks/taskpacks/internal/tomlfile"
	"pytasks/taskpacks/textfile"
)

// This file has the rule for all Python packs: nodes install what the author's own tool would, or the install refuses.

const (
	useExport  = "export a requirements file, and name it with --requirements"
	oneIndex   = "--index-url and no --extra-index-url"
	ignoreLock = "set lock = false under [tool.pytasks]"
)

// Locked is what nodes install for a script, if its lock file says more than its header.
type Locked struct{ Requirements, Constraints []string }

// CheckPack applies the rule to a pack that is no application, and returns an error if its pyproject.toml is beyond a
// limit. If the result is nil, nodes install its requirements as they are. header is the table in the script that lists
// them, or nil.
func CheckPack(dir, script string, requirements []string, header map[string]any) (*Locked, error) {
	file, _, err := readPyproject(dir)
	if errors.Is(err, textfile.ErrLimit) {
		return nil, err
	} else if err != nil || header != nil { // the pack does not depend on the file
		file = &pyproject{}
		file.Tool.UV = at[map[string]any](header, "tool", "uv")
		file.Tool.Pytasks = at[map[string]any](header, "tool", "pytasks")
	}
	if weight(file.Tool.UV) > maxWeight {
		return nil, textfile.Limitf("[tool.uv] has more than %d values", maxWeight)
	}
	d, err := newDependencies(&project{tree: &tree{root: dir, options: &Options{}}, file: file, settings: plainSettings(file)})
	if err = cmp.Or(err, each(requirements, func(line string) error { return d.add(line, &d.lines) })); err != nil {
		return nil, err
	}
	if d.indexAdvice = "give " + requirementsFile + " " + oneIndex; header == nil {
		return nil, d.followTool(true, true)
	}
	d.advice = `replace that source with "name @ URL" in the dependencies`
	d.indexAdvice = `write "name @ URL" in the dependencies`
	for _, name := range d.needed(lockFile{}) {
		if d.isLocatedBy(&d.direct[name][0].Requirement, listOf(d.sources[name])...) {
			return nil, d.refuse(name, "a source under [tool.uv.sources]")
		}
	}
	d.advice, d.locks = "pin all packages in the dependencies", []string{script + ".lock"}
	written := slices.Clone(d.lines)
	if err := d.followTool(false, false); err != nil {
		return nil, err
	}
	isOpen := func(constraint string) bool {
		r := requirementOf(constraint)
		return !slices.ContainsFunc(d.direct[r.Name], func(own listed) bool { return own.Versions == r.Versions })
	}
	open := slices.IndexFunc(d.constraints, isOpen)
	switch {
	case open < 0 && slices.Equal(written, d.lines):
		return nil, nil
	case open >= 0 && !exists(filepath.Join(dir, d.locks[0])):
		return nil, fmt.Errorf("nodes cannot follow constraints of a script without a lock file, such as %s; run "+
			"`uv lock --script`, or %s to ignore them", d.constraints[open], ignoreLock)
	}
	return &Locked{d.lines, d.constraints}, nil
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
			"through a lock file; %s, or %s to ignore these settings", d.advice, ignoreLock)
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
				return r.URL == "" && !isClient(r.Name) && r.Name != d.file.name()
			}
		}
	}
	return false
}

// addFrom adds a requirement with its source.
func (d *dependencies) addFrom(r *pep508.Requirement, source any) error {
	text := func(key string) string { return at[string](source, key) }
	switch {
	case d.exported[r.Name]:
		return nil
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
		name, isInherited := text("path"), normalized(d.file.Tool.UV["sources"])[r.Name] == nil && d.file.Tool.Poetry == nil
		if !isAbs(name) && isInherited {
			name = path.Join(d.up, name)
		} else if !isAbs(name) {
			name = path.Join(d.dir, name)
		}
		return d.addPath(*r, d.relative(name), source)
	case at[bool](source, "workspace") && d.findMember(r.Name) == "":
		return fmt.Errorf("the dependency %s is no member of the project's workspace; install the project from its folder "+
			"in the whole workspace", r.Name)
	case at[bool](source, "workspace"):
		return d.addPath(*r, d.findMember(r.Name), source)
	default:
		return d.refuse(r.Name, "a source or a condition of an unknown kind")
	}
	r.Marker = d.marker(r.Marker)
	return d.add(r.String(), &d.lines)
}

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
	addsIndex  = regexp.MustCompile(`^--extra-index-url`) // installers may then take a package from any of the indexes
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
	indexes := slices.Concat(listOf(d.file.Tool.PDM["source"]), listOf(d.pipfile["source"]), listOf(pdmFile["pypi"]))
	for _, named := range at[map[string]any](pdmFile["pypi"]) { // as in [pypi.own]
		indexes = append(indexes, at[any](named, "url"))
	}
	tables, sources := []map[string]any{d.top.Tool.UV, uvFile}, map[string][]any{}
	for _, s := range append(slices.Collect(maps.Values(d.libraries)), d.scope) {
		tables, indexes = append(tables, s.file.Tool.UV), append(indexes, listOf(s.file.Tool.Poetry["source"])...)
		for name, source := range s.sources {
			sources[name] = append(sources[name], listOf(source)...)
		}
	}
	for _, uv := range tables {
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
		return !anyMayBe && !slices.ContainsFunc(sources[name], isPrivate) &&
			!slices.ContainsFunc(lock.packages[name], func(p locked) bool { return !onPyPI.MatchString(p.index) })
	})
	if len(private) == 0 {
		return nil
	}
	return fmt.Errorf("the project may take %s from an index of its own, and nodes could install other packages with "+
		"these names; %s, or, if the nodes' own index or the folder wheels has the right packages, set indexes = false "+
		"under [tool.pytasks]", SomeOf(private), d.indexAdvice)
}

const (
	pipenvFile    = "Pipfile"
	pipenvLock    = "Pipfile.lock"
	maxPipenvLock = 4 << 20 // bytes
	maxEntries    = 100     // of one package in a lock file
)

// findWorkspace sets d.top and d.up if the project is a member of a uv workspace.
func (d *dependencies) findWorkspace() error {
	dir := filepath.Dir(d.root)
	for dir != filepath.Dir(dir) && !exists(filepath.Join(dir, pyprojectFile)) { // uv looks no further
		dir = filepath.Dir(dir)
	}
	top, _, err := readPyproject(dir)
	member, _ := filepath.Rel(dir, d.root)
	if err == nil && top.hasMember(filepath.ToSlash(member)) {
		d.top = top
		d.up, err = filepath.Rel(d.root, dir)
		d.up = filepath.ToSlash(d.up)
	} else if !errors.Is(err, textfile.ErrLimit) {
		return nil
	}
	return err
}

// hasMember reports whether a folder, given by its path from the file's, belongs to the file's workspace.
func (f *pyproject) hasMember(member string) bool {
	lists := func(key string) bool {
		return slices.ContainsFunc(listOf(at[any](f.Tool.UV, "workspace", key)), func(item any) bool {
			above, _, isDeep := strings.Cut(path.Clean(at[string](item)), "**")
			ok, _ := path.Match(path.Clean(at[string](item)), member)
			return ok || isDeep && strings.HasPrefix(member, above)
		})
	}
	return lists("members") && !lists("exclude")
}

// readBeside decodes the first of some files at the top of the workspace, even if the pack leaves it out.
func (d *dependencies) readBeside(names ...string) (name string, table map[string]any, err error) {
	for _, name := range names {
		file := filepath.Join(d.root, d.up, name)
		if real, err := filepath.EvalSymlinks(file); err == nil && (d.options.Local || d.has(name)) {
			file = real
		}
		data, err := readRegular(file)
		switch {
		case errors.Is(err, fs.ErrNotExist):
			continue
		case err != nil:
		case name != pipenvLock:
			err = tomlfile.Decode(data, &table)
		case len(data) > maxPipenvLock:
			err = textfile.Limitf("the text has more than %d MiB", maxPipenvLock>>20)
		default:
			err = json.Unmarshal(textfile.DecodeASCII(data), &table)
		}
		if err != nil {
			return "", nil, fmt.Errorf("%s: %w", name, err)
		}
		return name, table, nil
	}
	return "", nil, nil
}

// lockFile is the lock file of any tool. The zero value is for a project without one.
type lockFile struct {
	name     string
	packages map[string][]locked // by normalized name
}

// locked is an entry of a lock file.
type locked struct {
	version, marker string
	needs           []string // the names of other packages
	index           string   // its URL, if the file has that
	isLocated       bool     // it comes from a repository, a URL or a path
	path            string   // such as ./lib; ./. is the project itself
	ref, commit     string   // of git: what the project has asked for, and what that was
}

func (d *dependencies) readLock() (lock lockFile, err error) {
	if d.settings.noLock {
		return lock, nil
	}
	name, table, err := d.readBeside(d.locks...)
	entries := slices.Concat(listOf(table["package"]), listOf(table["packages"]))
	requested := normalized(d.pipfile["packages"])
	for name, value := range normalized(table["default"]) { // Pipenv's entries get the form of PDM's
		if entry := at[map[string]any](value); entry != nil {
			entry["name"], entry["revision"], entry["ref"] = name, entry["ref"], at[any](requested[name], "ref")
			delete(entry, "index") // a name, which only some entries have
			entries = append(entries, entry)
		}
	}
	lock = lockFile{name, map[string][]locked{}}
	for _, entry := range entries {
		name := pep508.Normalize(at[string](entry, "name"))
		if lock.packages[name] = append(lock.packages[name], parseLocked(entry)); len(lock.packages[name]) > maxEntries {
			return lock, textfile.Limitf("%s has more than %d entries for one package", lock.name, maxEntries)
		}
	}
	return lock, err
}

// parseLocked reads an entry. Where it tries several keys, they are those of uv, Poetry, PDM and pylock.toml.
func parseLocked(entry any) (p locked) {
	text := func(keys ...string) (first string) {
		for _, key := range keys {
			first = cmp.Or(first, at[string](entry, strings.Split(key, ".")...))
		}
		return first
	}
	p.version, p.marker = strings.TrimPrefix(text("version"), "=="), text("markers", "markers.main", "marker")
	if markers, _ := textsOf(at[any](entry, "resolution-markers")); len(markers) > 0 {
		p.marker = "(" + strings.Join(markers, ") or (") + ")"
	}
	p.ref = text("source.reference", "ref", "vcs.requested-revision")
	p.commit = text("source.resolved_reference", "revision", "vcs.commit-id")
	if git, err := url.Parse(text("source.git")); err == nil && git.Fragment != "" {
		p.ref, p.commit = git.Query().Get("rev")+git.Query().Get("tag")+git.Query().Get("branch"), git.Fragment
	}
	if folder := text("source.editable", "source.directory", "path", "directory.path"); folder != "" {
		p.path = "./" + path.Clean(folder)
	}
	p.isLocated = at[any](entry, "source") != nil && text("source.registry") == "" && text("source.type") != "legacy" ||
		text("git", "hg", "svn", "url", "file", "path", "vcs.type", "directory.path", "archive.url", "archive.path") != ""
	if files := append(listOf(at[any](entry, "wheels")), nil); !p.isLocated {
		p.index = cmp.Or(text("source.registry", "source.url", "index", "sdist.url"), at[string](files[0], "url"))
	}

	p.needs = slices.Collect(maps.Keys(at[map[string]any](entry, "dependencies"))) // Poetry
	items := slices.Clone(listOf(at[any](entry, "dependencies")))
	for _, extra := range at[map[string]any](entry, "optional-dependencies") { // uv lists those in use
		items = append(items, listOf(extra)...)
	}
	for _, item := range items {
		p.needs = append(p.needs, cmp.Or(at[string](item, "name"), requirementOf(at[string](item)).Name))
	}
	return p
}

// needed returns the names of the packages that the requirements lead to, which leaves out the tools of developers.
func (d *dependencies) needed(lock lockFile) []string {
	queue, seen := slices.Collect(maps.Keys(d.direct)), map[string]bool{}
	if lock.name == pipenvLock || lock.name == "pylock.toml" { // these do not say what a package needs
		queue = slices.AppendSeq(queue, maps.Keys(lock.packages))
	}
	for ; len(queue) > 0; queue = queue[1:] {
		isPackage := queue[0] != "" && !strings.HasPrefix(queue[0], "./")
		if name := pep508.Normalize(queue[0]); isPackage && !seen[name] && !isClient(name) {
			seen[name] = true
			for _, p := range lock.packages[name] {
				if d.libraries[name].file == nil { // the lock also has the extras of a library that nobody asks for
					queue = append(queue, p.needs...)
				}
			}
		}
	}
	return slices.Sorted(maps.Keys(seen))
}

// gitURL splits the URL of a requirement around its revision.
var gitURL = regexp.MustCompile(`^(git\+\w+://[^/]*/[^@#]*)(?:@([^#]*))?(.*)$`)

// pin makes installers choose what the lock file has for a package. It returns an error if they cannot.
func (d *dependencies) pin(name string, lock lockFile) error {
	all, lines := lock.packages[name], d.direct[name]
	isOpen := func(r listed) bool { return r.URL == "" && !strings.Contains(r.Versions, "==") }
	pins := slices.DeleteFunc(slices.Clone(lines), isOpen)
	fits := len(pins) == 0 || all == nil
	for _, r := range pins { // some may be for other platforms, so one that fits is enough
		fits = slices.ContainsFunc(all, func(p locked) bool { return d.agree(r, p) }) || fits
	}
	if !fits {
		return fmt.Errorf("the requirements ask for another version or source of %s than %s has", name, lock.name)
	}
	isSplit := slices.ContainsFunc(all, func(p locked) bool { return p.version != all[0].version })
	for _, p := range all {
		r := pep508.Requirement{Name: name, Versions: "==" + p.version}
		// Installers find a URL in the metadata of the package that needs it, unless that has uv's sources.
		isInMetadata := lines == nil && (lock.name == "poetry.lock" || lock.name == "pdm.lock") &&
			(p.commit == "" || p.ref != "" && strings.HasPrefix(p.commit, p.ref))
		switch {
		case p.isLocated && len(pins) == 0 && !isInMetadata && p.path != "./." && d.direct[p.path] == nil:
			return fmt.Errorf("%s has a source for %s that nodes cannot follow", lock.name, name)
		case p.isLocated || p.version == "" || isSplit && len(pins) > 0:
			continue
		case isSplit && (p.marker == "" || strings.Contains(p.marker, "extra") || strings.Contains(p.marker, "groups")):
			return fmt.Errorf("%s has several versions of %s, and nodes cannot tell which one is theirs", lock.name, name)
		case isSplit:
			r.Marker = p.marker
		}
		d.constraints = append(d.constraints, r.String())
	}
	return nil
}

// agree reports whether an entry is what a line with a version or a URL asks for. A line for git then gets the commit.
func (d *dependencies) agree(r listed, p locked) bool {
	if r.URL == "" {
		matches, err := pep440.Matches(p.version, r.Versions)
		return !p.isLocated && (matches || err != nil)
	}
	git := gitURL.FindStringSubmatch(r.URL)
	if git == nil || p.commit == "" {
		return p.isLocated && p.commit == ""
	}
	if git[2] != p.ref && !strings.HasPrefix(p.commit, git[2]) {
		return false
	}
	d.lines[r.line] = strings.Replace(d.lines[r.line], r.URL, git[1]+"@"+p.commit+git[3], 1)
	return true
}
