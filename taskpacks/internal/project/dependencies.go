package project

import (
	"cmp"
	"fmt"
	"maps"
	"path"
	"regexp"
	"slices"
	"strconv"
	"strings"

	"pytasks/taskpacks"
	"pytasks/taskpacks/internal/pep508"
	"pytasks/taskpacks/typo"
)

const requirementsFile = "requirements.txt"

// dependencies collects the lines of one requirements file for the whole project. Nodes can then share an environment
// between releases, and check whether their Python has everything.
type dependencies struct {
	*tree
	scope
	settings           settings
	lines, constraints []string
	direct             map[string][]listed // the packages in lines, by name
	done               map[string]bool     // see isNew
	budget             pep508.Budget

	top     *pyproject     // of the project's workspace, or its own
	up      string         // the relative path to the folder of top
	pipfile map[string]any // nil if there is none

	folders   map[string]*pyproject // see readFolder
	members   map[string]string     // see findMember
	libraries map[string]scope      // by name
	followed  int                   // how often addLibrary has run
	exported  map[string]bool       // while addFile reads an exported file, the packages in it

	groups, poetryGroups map[string]any // by normalized name; the former are lists

	locks               []string // the files that may be the lock, of which the first counts
	advice, indexAdvice string   // what to do about a refusal
}

// listed is a requirement with its index in dependencies.lines. Its URL may be a path.
type listed struct {
	pep508.Requirement
	line int
}

func newDependencies(p *project) (d *dependencies, err error) {
	d = &dependencies{
		tree: p.tree, scope: scope{dir: ".", file: p.file}, settings: p.settings,
		folders: map[string]*pyproject{".": p.file}, libraries: map[string]scope{},
		direct: map[string][]listed{}, done: map[string]bool{}, top: p.file,
		groups:       normalized(p.file.Tool.PDM["dev-dependencies"], p.file.Groups),
		poetryGroups: normalized(p.file.Tool.Poetry["group"]),
		locks:        []string{"uv.lock", "poetry.lock", "pdm.lock", "pylock.toml", pipenvLock},
		advice:       useExport, indexAdvice: "name a requirements file with --requirements, and give it " + oneIndex,
	}
	if p.options.Local && p.file.Tool.UV["workspace"] == nil {
		err = d.findWorkspace()
	}
	d.sources = normalized(p.file.Tool.Poetry["dependencies"], d.top.Tool.UV["sources"], p.file.Tool.UV["sources"])
	_, pipfile, pipErr := d.readBeside(pipenvFile)
	d.pipfile = pipfile
	return d, cmp.Or(err, pipErr)
}

// isNew reports whether a file, a line, an extra or a group comes up for the first time.
func (d *dependencies) isNew(key ...any) bool {
	text := fmt.Sprintln(key...)
	isNew := !d.done[text]
	d.done[text] = true
	return isNew
}

// addDependencies adds the requirements and constraints to the archive. Without the option requirements, both
// pyproject.toml and requirements.txt count, because either may be the one with all packages or the exact versions.
func (p *project) addDependencies() error {
	d, err := newDependencies(p)
	if err != nil {
		return err
	}
	files, isChosen := p.settings.requirements, p.settings.requirements != nil
	if !isChosen && p.has(requirementsFile) {
		files = []string{requirementsFile}
	} else if nested := path.Join(p.app.Path[0], requirementsFile); !isChosen && p.has(nested) { // beside manage.py
		files = []string{nested}
	}
	for _, file := range files {
		if err := d.addFile(path.Clean(file), "the option requirements", &d.lines); err != nil {
			return err
		}
	}
	hasPins := slices.ContainsFunc(d.lines, func(line string) bool { return strings.Contains(line, "==") })
	// Installers refuse packages without a hash next to those with one.
	hasHashes := slices.ContainsFunc(d.lines, func(line string) bool { return strings.Contains(line, "--hash") })
	if !isChosen && !hasHashes || p.settings.extras != nil {
		if err := d.addProject(p.settings.extras); err != nil {
			return err
		}
	}
	if err := each(p.settings.groups, d.addGroup); err != nil {
		return fmt.Errorf("%s: %w", pyprojectFile, err)
	}
	if !isChosen && len(d.lines) == 0 {
		if err := d.addTable(d.pipfile["packages"], nil); err != nil {
			return fmt.Errorf("%s: %w", pipenvFile, err)
		}
	}
	if err := d.followTool(isChosen && len(files) > 0, hasPins); err != nil {
		return err
	}
	if !isChosen && len(d.lines) == 0 {
		d.reportUnread()
	}
	p.addGenerated(taskpacks.ApplicationRequirements, strings.Join(d.lines, "\n"))
	p.addGenerated(taskpacks.ApplicationConstraints, strings.Join(slices.Compact(d.constraints), "\n"))
	return nil
}

// reportUnread warns about files that may list the dependencies of a project that seems to have none.
func (d *dependencies) reportUnread() {
	if d.file.Groups != nil && d.file.about().Dependencies == nil {
		d.warn("no packages are installed, because %s has only dependency groups (%s); name those that tasks need "+
			"with --groups", pyprojectFile, SomeOf(slices.Sorted(maps.Keys(d.file.Groups))))
	}
	var found []string
	for _, f := range d.files {
		isList := path.Ext(f.Path) == ".txt" && strings.HasPrefix(f.Path, "requirements")
		if isList && f.Path != requirementsFile ||
			slices.Contains([]string{"setup.py", "setup.cfg", "environment.yml"}, f.Path) {
			found = append(found, f.Path)
		}
	}
	if found != nil {
		d.warn("no packages are installed, because pytasks has not read %s; name a requirements file with "+
			"--requirements, or list the dependencies in pyproject.toml", SomeOf(found))
	}
}

// normalized joins tables, and normalizes their keys. Later ones win.
func normalized(tables ...any) map[string]any {
	all := map[string]any{}
	for _, table := range tables {
		for _, name := range slices.Sorted(maps.Keys(at[map[string]any](table))) {
			all[pep508.Normalize(name)] = at[any](table, name)
		}
	}
	return all
}

// each calls add for the items, until it fails.
func each[T any](items []T, add func(T) error) error {
	for _, item := range items {
		if err := add(item); err != nil {
			return err
		}
	}
	return nil
}

// addGroup adds an entry of [dependency-groups], as PEP 735 defines them, or a group of Poetry or PDM.
func (d *dependencies) addGroup(name string) error {
	if name = pep508.Normalize(name); !d.isNew("group", name) {
		return nil
	}
	group, table := d.poetryGroups[name], at[any](d.poetryGroups[name], "dependencies")
	if name == "dev" && table == nil {
		table = d.file.Tool.Poetry["dev-dependencies"]
	}
	if d.groups[name] == nil && group == nil && table == nil && (name != "main" || d.file.Tool.Poetry == nil) {
		names := slices.Sorted(maps.Keys(normalized(d.groups, d.poetryGroups)))
		return fmt.Errorf("the project has no dependency group %q%s", name, typo.Hint(name, names))
	}
	included, _ := textsOf(at[any](group, "include-groups"))
	return cmp.Or(each(listOf(d.groups[name]), func(item any) error {
		if line, ok := item.(string); ok {
			return d.addDeclared(line)
		}
		return d.addGroup(at[string](item, "include-group"))
	}), d.addTable(table, nil), each(included, d.addGroup))
}

// ownFolder matches a line that installs the project itself, such as "-e .[postgres]".
var ownFolder = regexp.MustCompile(`^(?:(?:-e|--editable)[\s=]*)?(?:file:)?\./?\s*(?:\[([^\]]*)\])?$`)

var exportMark = regexp.MustCompile(`--hash|(?m)^#\s+uv export`)

// addFile adds the lines of a requirements file to a list, with those of the files that it includes. from names it.
func (d *dependencies) addFile(file, from string, to *[]string) error {
	if !d.isNew("file", file, to == &d.lines) {
		return nil
	}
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
	// An export has the version or the commit, so pyproject.toml must not add the package a second time.
	defer func(outer map[string]bool) { d.exported = outer }(d.exported)
	d.exported = map[string]bool{}
	if exportMark.Match(data) {
		for _, line := range lines {
			r, ok := pep508.Parse(line.Text)
			d.exported[r.Name] = ok
		}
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
			err = d.addListed(line.Text, to)
		}
		if err != nil {
			return err
		}
	}
	return nil
}

// add adds a line to a list. A requirement on the project itself stands for its dependencies.
func (d *dependencies) add(line string, to *[]string) error {
	r := requirementOf(line)
	switch {
	case to == &d.lines && r.Name != "" && r.Name == d.file.name():
		return d.addProject(r.Extras)
	case !d.isNew("line", line, to == &d.lines):
		return nil
	case to == &d.lines && r.Name != "":
		d.direct[r.Name] = append(d.direct[r.Name], listed{r, len(d.lines)})
	}
	*to = append(*to, line)
	return pep508.CheckSize(line)
}

// byLocation matches the lines that begin with a URL or a path. The former may say which package they are.
var byLocation = regexp.MustCompile(`^(?:(?:-e|--editable)[\s=]*)?(?:(\S+[#&]egg=([\w.-]+)\S*)|(\./[^\s;\[]*))`)

// requirementOf returns the package in a line. A path, such as ./lib, counts as its name.
func requirementOf(line string) pep508.Requirement {
	if m := byLocation.FindStringSubmatch(line); m != nil {
		return pep508.Requirement{Name: cmp.Or(pep508.Normalize(m[2]), "./"+path.Clean(m[3])), URL: m[1] + m[3]}
	}
	r, _ := pep508.Parse(line)
	return r
}

// addProject adds the dependencies in pyproject.toml, with some extras.
func (d *dependencies) addProject(extras []string) error {
	if err := cmp.Or(d.addRequired(), each(extras, d.addExtra)); err != nil {
		return fmt.Errorf("%s: %w", path.Join(d.dir, pyprojectFile), err)
	}
	return nil
}

// addRequired adds the dependencies that the project always has.
func (d *dependencies) addRequired() error {
	switch about, poetry := d.file.about(), d.file.Tool.Poetry["dependencies"]; {
	case !d.isNew("required", d.dir, d.markers):
		return nil
	case len(about.Dependencies) == 0 && poetry != nil:
		return d.addTable(poetry, nil)
	case !slices.Contains(about.Dynamic, "dependencies"):
		return each(about.Dependencies, d.addDeclared)
	}
	files, _ := textsOf(at[any](d.file.Tool.Setuptools, "dynamic", "dependencies", "file"))
	if files == nil && len(d.lines) == 0 {
		d.warn("%s says that the dependencies are dynamic, and pytasks does not run build tools; name a "+
			"requirements file with --requirements", pyprojectFile)
	}
	return each(files, func(file string) error {
		return d.addFile(path.Clean(file), "[tool.setuptools.dynamic]", &d.lines)
	})
}

// addExtra adds some optional dependencies.
func (d *dependencies) addExtra(extra string) error {
	if extra = pep508.Normalize(extra); !d.isNew("extra", extra, d.dir, d.markers) {
		return nil
	}
	standard, poetry := d.file.about().Extras, at[map[string]any](d.file.Tool.Poetry, "extras")
	names := slices.Concat(slices.Sorted(maps.Keys(standard)), slices.Sorted(maps.Keys(poetry)))
	i := slices.IndexFunc(names, func(name string) bool { return pep508.Normalize(name) == extra })
	switch {
	case i < 0:
		return fmt.Errorf("the project has no extra %q%s", extra, typo.Hint(extra, names))
	case i < len(standard):
		return each(standard[names[i]], d.addDeclared)
	}
	packages, _ := textsOf(poetry[names[i]])
	return d.addTable(d.file.Tool.Poetry["dependencies"], append([]string{}, packages...))
}

// addDeclared adds a requirement in pyproject.toml, from its source in the table of uv or Poetry.
func (d *dependencies) addDeclared(line string) error {
	r, ok := pep508.Parse(line)
	if !ok {
		return fmt.Errorf("the dependency %.200q is not valid; write one like \"django>=4.2\"", line)
	}
	if d.exported[r.Name] {
		return nil
	}
	if name := d.localPath(r.URL); name != "" && !isClient(r.Name) {
		return d.addPath(r, name, nil)
	}
	sources := listOf(d.sources[r.Name])
	if d.isLocatedBy(&r, sources...) {
		if len(sources) > 1 || at[string](sources[0], "marker") != "" {
			return d.refuse(r.Name, "sources that depend on the platform")
		}
		return d.addFrom(&r, sources[0])
	}
	if r.URL == "" && d.isNew("versions", r.Name) { // Poetry 2 has versions in both tables
		for _, source := range sources {
			if narrow, err := poetryRequirement(r.Name, source); err == nil && narrow.Versions != "" {
				narrow.Extras = nil
				d.constraints = append(d.constraints, narrow.String())
			}
		}
	}
	if d.markers != nil {
		return d.addFrom(&r, nil)
	}
	return d.add(strings.TrimSpace(line), &d.lines)
}

// This section reads the dependencies of Poetry. Those of a Pipfile have the same form.

// addTable adds the requirements in a table such as [tool.poetry.dependencies]: the optional ones with these names, or
// for nil the others.
func (d *dependencies) addTable(table any, optional []string) error {
	all, named := normalized(table), pep508.SplitExtras(strings.Join(optional, ","))
	for _, name := range slices.Sorted(maps.Keys(all)) {
		for _, entry := range listOf(all[name]) {
			if name == "python" || !slices.Contains(named, name) && (optional != nil || at[bool](entry, "optional")) {
				continue
			}
			if d.sources[name] == nil { // the entry of a group may name an index
				d.sources[name] = all[name]
			}
			r, err := poetryRequirement(name, entry)
			if err != nil {
				return fmt.Errorf("the dependency %s: %w", name, err)
			}
			if err := d.addFrom(&r, entry); err != nil {
				return err
			}
		}
	}
	return nil
}

// poetryRequirement converts an entry, which is a text with versions or a table.
func poetryRequirement(name string, entry any) (r pep508.Requirement, err error) {
	versions, err := poetryClauses(cmp.Or(at[string](entry), at[string](entry, "version")))
	if err != nil {
		return r, err
	}
	pythons, err := poetryClauses(at[string](entry, "python"))
	if err != nil {
		return r, err
	}
	var markers []string
	for _, clause := range pythons {
		m := poetryClause.FindStringSubmatch(clause)
		variable := "python_full_version"
		if strings.Count(m[2], ".") < 2 {
			variable = "python_version"
		}
		markers = append(markers, fmt.Sprintf("%s %s %q", variable, m[1], m[2]))
	}
	if platform := at[string](entry, "platform"); platform != "" {
		markers = append(markers, fmt.Sprintf("sys_platform == %q", platform))
	}
	if marker := at[string](entry, "markers"); marker != "" {
		markers = append(markers, "("+marker+")")
	}
	r.Name, r.Versions, r.Marker = pep508.Normalize(name), strings.Join(versions, ","), strings.Join(markers, " and ")
	r.Extras, _ = textsOf(at[any](entry, "extras"))
	return r, nil
}

var (
	poetryClause = regexp.MustCompile(`(\^|~=?|===?|=|!=|<=?|>=?)?\s*v?(\d[\w.*+!-]*|\*)`)
	releaseStart = regexp.MustCompile(`^\d+(\.\d+)*`)
)

// poetryClauses converts versions such as "^4.2" to clauses that installers know.
func poetryClauses(text string) (clauses []string, err error) {
	if strings.Trim(poetryClause.ReplaceAllString(text, ""), ", ") != "" {
		return nil, fmt.Errorf("installers cannot follow the versions %q; write one range, or %s", text, useExport)
	}
	for _, m := range poetryClause.FindAllStringSubmatch(text, -1) {
		switch operator, version := m[1], m[2]; {
		case version == "*":
		case operator == "^" || operator == "~":
			numbers := strings.Split(releaseStart.FindString(version), ".")
			last := min(1, len(numbers)-1) // the first number that must not change
			if operator == "^" {
				if last = slices.IndexFunc(numbers, func(n string) bool { return n != "0" }); last < 0 {
					last = len(numbers) - 1
				}
			}
			n, _ := strconv.Atoi(numbers[last])
			clauses = append(clauses, ">="+version, "<"+strings.Join(append(numbers[:last], strconv.Itoa(n+1)), "."))
		case operator == "" || operator == "=":
			clauses = append(clauses, "=="+version)
		default:
			clauses = append(clauses, operator+version)
		}
	}
	return clauses, nil
}
