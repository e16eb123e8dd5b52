package project

import (
	"cmp"
	"fmt"
	"maps"
	"path"
	"regexp"
	"slices"
	"strings"

	"pytasks/taskpacks"
	"pytasks/taskpacks/archive"
	"pytasks/taskpacks/internal/pep508"
	"pytasks/taskpacks/textfile"
	"pytasks/taskpacks/typo"
)

const (
	requirementsFile = "requirements.txt"
	pipfileName      = "Pipfile"
)

// dependencies collects the lines of one requirements file for the whole project. Nodes can then share an environment
// between releases, and check whether their Python has everything.
type dependencies struct {
	*project
	name    string     // of the project, normalized
	top     *pyproject // of the project's workspace, or its own
	up      string     // the relative path to the folder of top
	pipfile map[string]any
	lock    lock

	// These are by normalized name.
	sources, topSources, poetry map[string]any // [tool.uv.sources] here and at the top, and Poetry's dependencies
	extras                      map[string]any // the requirements, or for Poetry the names of packages
	groups                      map[string][]any

	lines, constraints []string
	hasHashes          bool
	isListed           map[listed]bool
	lineOf             map[string][]int     // the indexes in lines, by package
	roots              []pep508.Requirement // what lines ask for, and the folders among them
	located, private   map[string]bool      // the packages with a URL or a path, and those from an index of the project
	indexes            map[string]string    // URLs by name
	hasOwnIndex        bool                 // any package may come from another index than PyPI

	done                    map[string]bool // the files, extras, groups and libraries that have been added
	budget                  pep508.Budget
	lineBytes, declarations int
}

// listed is a line in one of the two lists.
type listed struct {
	in   *[]string
	line string
}

// addDependencies adds the requirements and constraints to the archive.
func (p *project) addDependencies() (err error) {
	d := &dependencies{
		project: p, name: pep508.Normalize(p.file.about().Name), isListed: map[listed]bool{}, lineOf: map[string][]int{},
		located: map[string]bool{}, private: map[string]bool{}, indexes: map[string]string{}, done: map[string]bool{},
	}
	if d.top, d.up, err = p.findWorkspace(); err != nil {
		return err
	}
	var uvFile map[string]any
	if err := cmp.Or(d.readBeside(".", pipfileName, &d.pipfile), d.readBeside(d.up, "uv.toml", &uvFile)); err != nil {
		return err
	}
	d.readTables()
	d.readIndexes(uvFile)
	if err := d.readLock(); err != nil {
		return fmt.Errorf("%w; to ignore it, set lock = false under [tool.pytasks]", err)
	}
	pins, err := d.addLines()
	if err == nil && len(d.lines) > 0 {
		err = d.followTool(pins)
	}
	if err != nil {
		return err
	}
	if p.settings.requirements == nil && len(d.lines) == 0 {
		d.reportUnread()
	}
	p.addGenerated(taskpacks.ApplicationRequirements, strings.Join(d.lines, "\n"))
	p.addGenerated(taskpacks.ApplicationConstraints, strings.Join(d.constraints, "\n"))
	return nil
}

// addLines adds what the project asks for, and returns the exact versions in its requirements files. Without the
// option requirements, both pyproject.toml and requirements.txt count, because either may be the one with all
// packages or the exact versions.
func (d *dependencies) addLines() (pins map[string]string, err error) {
	files, isChosen := d.settings.requirements, d.settings.requirements != nil
	if !isChosen && d.has(requirementsFile) {
		files = []string{requirementsFile}
	} else if nested := path.Join(d.app.Path[0], requirementsFile); !isChosen && d.has(nested) { // beside manage.py
		files = []string{nested}
	}
	for _, file := range files {
		if err := d.addFile(path.Clean(file), "the option requirements", &d.lines); err != nil {
			return nil, err
		}
	}
	pins = map[string]string{}
	for _, r := range d.roots {
		if version, ok := strings.CutPrefix(r.Versions, "=="); ok {
			pins[r.Name] = strings.TrimSpace(version)
		}
	}
	// Installers refuse packages without a hash next to those with one.
	d.hasHashes = slices.ContainsFunc(d.lines, func(line string) bool { return strings.Contains(line, "--hash") })
	if !isChosen && !d.hasHashes || d.settings.extras != nil {
		if err := d.addProject(d.settings.extras); err != nil {
			return nil, err
		}
	}
	if !isChosen && len(d.lines) == 0 {
		if err := d.addTable(normalized(d.pipfile["packages"]), nil); err != nil {
			return nil, fmt.Errorf("%s: %w", pipfileName, err)
		}
	}
	for _, group := range d.settings.groups {
		if err := d.addGroup(pep508.Normalize(group)); err != nil {
			return nil, fmt.Errorf("%s: %w", pyprojectFile, err)
		}
	}
	return pins, nil
}

// followTool makes nodes choose the packages that the project's own tool would, or returns an error. Requirements
// files that the user has named, or that contradict the lock file, decide the versions instead.
func (d *dependencies) followTool(pins map[string]string) (err error) {
	l := &d.lock
	needed, ofGit := l.needed(d.roots)
	var differ []string
	for _, name := range needed {
		all := l.packages[name]
		if !d.located[name] && slices.ContainsFunc(all, func(p locked) bool { return p.isPrivate }) {
			d.private[name] = true
		}
		if sources, _ := d.sourcesOf(name); !d.located[name] && d.lineOf[name] != nil { // exports lack the index
			d.notePrivate(name, sources...)
		}
		if all != nil && pins[name] != "" && !slices.ContainsFunc(all, func(p locked) bool { return p.version == pins[name] }) {
			differ = append(differ, name)
		}
	}
	isLocked := d.covers(l)
	switch {
	case len(d.settings.requirements) > 0:
	case differ != nil:
		d.warn("nodes follow %s, although %s has other versions of %s; export it again, or list it in %s",
			requirementsFile, l.file, someOf(differ), archive.IgnoreFile)
	case !d.hasHashes:
		err = cmp.Or(d.addLock(l, needed, ofGit), d.applyResolverSettings(isLocked || len(pins) > 0))
	}
	return cmp.Or(d.checkIndexes(isLocked && l.file != "pdm.lock"), err) // PDM does not note the index
}

// count is called for each requirement and each source that is looked at, because entries can refer to each other.
func (d *dependencies) count() error {
	if d.declarations++; d.declarations > 3*pep508.MaxRequirements {
		return textfile.Limitf("the project has more than %d requirements", pep508.MaxRequirements)
	}
	return nil
}

// begin reports whether a file, an extra, a group or a library is new, and notes it.
func (d *dependencies) begin(key string) (isNew bool, err error) {
	if d.done[key] {
		return false, nil
	}
	if d.done[key] = true; len(d.done) > maxListed {
		return false, textfile.Limitf("the project needs more than %d extras, groups and libraries", maxListed)
	}
	return true, nil
}

// reportUnread warns about files that may list the dependencies of a project that seems to have none.
func (d *dependencies) reportUnread() {
	if len(d.groups) > 0 && d.file.about().Dependencies == nil && len(d.poetry) == 0 {
		d.warn("no packages are installed, because %s has only dependency groups (%s); name those that tasks need "+
			"with --groups", pyprojectFile, someOf(slices.Sorted(maps.Keys(d.groups))))
	}
	var found []string
	for _, f := range d.files {
		isList := path.Ext(f.Path) == ".txt" && strings.HasPrefix(f.Path, "requirements")
		if isList && f.Path != requirementsFile ||
			slices.Contains([]string{pipenvLock, "setup.py", "setup.cfg", "environment.yml"}, f.Path) {
			found = append(found, f.Path)
		}
	}
	if found != nil && d.pipfile["packages"] == nil {
		d.warn("no packages are installed, because pytasks has not read %s; name a requirements file with "+
			"--requirements, or list the dependencies in pyproject.toml", someOf(found))
	}
}

// readTables fills the tables by normalized name. Groups are those of PEP 735, and those in the tools' own tables.
func (d *dependencies) readTables() {
	tools := &d.file.Tool
	d.sources, d.topSources = normalized(tools.UV["sources"]), normalized(d.top.Tool.UV["sources"])
	d.poetry, d.extras = normalized(tools.Poetry["dependencies"]), normalized(tools.Poetry["extras"])
	for name, lines := range d.file.about().Extras {
		d.extras[pep508.Normalize(name)] = lines
	}
	d.groups = map[string][]any{}
	for _, table := range []any{
		d.file.Groups, tools.Poetry["group"], tools.PDM["dev-dependencies"], map[string]any{"dev": tools.UV["dev-dependencies"]},
	} {
		for name, items := range normalized(table) {
			if items != nil {
				d.groups[name] = append(d.groups[name], listOf(items)...)
			}
		}
	}
	for _, table := range []any{tools.Poetry["dev-dependencies"], d.pipfile["dev-packages"]} {
		if len(at[map[string]any](table)) > 0 {
			d.groups["dev"] = append(d.groups["dev"], map[string]any{"dependencies": table})
		}
	}
}

func (d *dependencies) addGroup(group string) error {
	if isNew, err := d.begin("group " + group); !isNew {
		return err
	}
	items, ok := d.groups[group]
	if !ok && group == "main" && d.file.Tool.Poetry != nil {
		return d.addProject(nil)
	} else if !ok {
		return fmt.Errorf("the project has no dependency group %q%s", group, typo.Hint(group, slices.Sorted(maps.Keys(d.groups))))
	}
	for _, item := range items {
		err := d.addTable(normalized(at[any](item, "dependencies")), nil)
		if line, ok := item.(string); ok {
			err = d.addDeclared(line)
		}
		for _, other := range slices.Concat(listOf(at[any](item, "include-group")), listOf(at[any](item, "include-groups"))) {
			if err == nil {
				err = d.addGroup(pep508.Normalize(at[string](other)))
			}
		}
		if err != nil {
			return err
		}
	}
	return nil
}

// addDeclared adds a requirement in pyproject.toml.
func (d *dependencies) addDeclared(line string) error {
	if err := cmp.Or(d.count(), pep508.CheckSize(line)); err != nil {
		return err
	}
	r, ok := pep508.Parse(line)
	if !ok {
		return fmt.Errorf("the dependency %.200q is not valid; write one like \"django>=4.2\"", line)
	}
	before := r.String()
	if err := cmp.Or(d.addPoetryVersions(r.Name), d.withSource(&r)); err != nil {
		return err
	}
	if r.String() != before {
		line = r.String()
	}
	return d.add(strings.TrimSpace(line), &d.lines)
}

// ownFolder matches a line that installs the project itself, such as "-e .[postgres]".
var ownFolder = regexp.MustCompile(`^(?:(?:-e|--editable)[\s=]*)?(?:file:)?\./?\s*(?:\[([^\]]*)\])?$`)

// addFile adds the lines of a requirements file to a list, with those of the files that it includes. from names it.
func (d *dependencies) addFile(file, from string, to *[]string) error {
	key := fmt.Sprint("file ", file, to == &d.lines)
	if d.done[key] {
		return nil
	}
	d.done[key] = true
	if !d.has(file) {
		return fmt.Errorf("%s names %s, which is not among the files of the pack", from, file)
	}
	data, err := d.readOptional(file)
	if err != nil {
		return err
	}
	lines, err := d.budget.Split(data)
	if err != nil {
		return fmt.Errorf("%s: %w", file, err)
	}
	for _, line := range lines {
		included, isConstraints := pep508.Included(line.Text)
		switch own := ownFolder.FindStringSubmatch(line.Text); {
		case included != "" && !strings.Contains(included, "://") && !path.IsAbs(included):
			list := &d.lines
			if isConstraints {
				list = &d.constraints
			}
			err = d.addFile(path.Join(path.Dir(file), included), fmt.Sprintf("line %d of %s", line.Number, file), list)
		case own != nil:
			err = d.addProject(pep508.SplitExtras(own[1]))
		case strings.HasPrefix(line.Above, "# Editable") && strings.HasPrefix(line.Text, "-e"):
			*to = append(*to, line.Above, line.Text) // pip freeze says there which package it is
		default:
			err = d.add(line.Text, to)
		}
		if err != nil {
			return err
		}
	}
	return nil
}

// add adds a line to a list. A requirement on the project itself stands for its dependencies.
func (d *dependencies) add(line string, to *[]string) error {
	if d.isListed[listed{to, line}] {
		return nil
	}
	if d.lineBytes += len(line); d.lineBytes > pep508.MaxSize || len(*to) >= pep508.MaxRequirements {
		return textfile.Limitf("the project has more than %d requirements, or %d MiB of them", pep508.MaxRequirements,
			pep508.MaxSize>>20)
	}
	text, _, _ := strings.Cut(line, "--hash")
	if r, ok := pep508.Parse(text); ok && to == &d.lines {
		if r.Name == d.name {
			return d.addProject(r.Extras)
		}
		d.roots, d.lineOf[r.Name] = append(d.roots, r), append(d.lineOf[r.Name], len(d.lines))
		d.located[r.Name] = d.located[r.Name] || r.URL != ""
	}
	d.isListed[listed{to, line}], *to = true, append(*to, line)
	return nil
}

// addProject adds the dependencies in pyproject.toml, with some extras.
func (d *dependencies) addProject(extras []string) error {
	for _, extra := range append([]string{""}, extras...) {
		extra = pep508.Normalize(extra)
		var lines []string
		isNew, err := d.begin("extra " + extra)
		if isNew {
			lines, err = d.declared(extra)
		}
		for _, line := range lines {
			if err == nil {
				err = d.addDeclared(line)
			}
		}
		if err != nil && !strings.HasPrefix(err.Error(), pyprojectFile) {
			err = fmt.Errorf("%s: %w", pyprojectFile, err)
		}
		if err != nil {
			return err
		}
	}
	return nil
}

// declared returns the requirements of an extra, or for "" those that the project always has. Those in other
// forms, it adds itself.
func (d *dependencies) declared(extra string) ([]string, error) {
	about, poetry := d.file.about(), d.file.Tool.Poetry
	if extra == "" {
		if len(about.Dependencies) == 0 && poetry["dependencies"] != nil {
			return nil, d.addTable(d.poetry, nil)
		}
		if !slices.Contains(about.Dynamic, "dependencies") {
			return about.Dependencies, nil
		}
		files, _ := textsOf(at[any](d.file.Tool.Setuptools, "dynamic", "dependencies", "file"))
		if files == nil && len(d.lines) == 0 {
			d.warn("%s says that the dependencies are dynamic, and pytasks does not run build tools; name a "+
				"requirements file with --requirements", pyprojectFile)
		}
		for _, file := range files {
			if err := d.addFile(path.Clean(file), "[tool.setuptools.dynamic]", &d.lines); err != nil {
				return nil, err
			}
		}
		return nil, nil
	}
	if lines, ok := d.extras[extra].([]string); ok {
		return lines, nil
	}
	if packages, _ := textsOf(d.extras[extra]); packages != nil {
		return nil, d.addTable(d.poetry, packages)
	}
	return nil, fmt.Errorf("the project has no extra %q%s", extra, typo.Hint(extra, slices.Sorted(maps.Keys(d.extras))))
}
