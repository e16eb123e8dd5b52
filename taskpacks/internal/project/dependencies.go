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
	"pytasks/taskpacks/internal/pep508"
	"pytasks/taskpacks/textfile"
	"pytasks/taskpacks/typo"
)

const requirementsFile = "requirements.txt"

// dependencies collects the lines of one requirements file for the whole project. Nodes can then share an environment
// between releases, and check whether their Python has everything.
type dependencies struct {
	*project
	lines, constraints []string
	done               map[string]bool // the files, extras and lines that have been added
	budget             pep508.Budget
	groups             int

	top               *pyproject      // of the project's workspace, or its own
	up                string          // the relative path to the folder of top
	sources           map[string]any  // uv's, or else Poetry's table, by normalized name
	direct, isLocated map[string]bool // the packages in lines, and those of them with a URL or a path
}

// addDependencies adds the requirements and constraints to the archive. Without the option requirements, both
// pyproject.toml and requirements.txt count, because either may be the one with all packages or the exact versions.
func (p *project) addDependencies() error {
	d := &dependencies{project: p, done: map[string]bool{}, top: p.file, direct: map[string]bool{}, isLocated: map[string]bool{}}
	if p.options.Local && p.file.Tool.UV["workspace"] == nil {
		if err := d.findWorkspace(); err != nil {
			return err
		}
	}
	d.sources = normalized(p.file.Tool.Poetry["dependencies"], d.top.Tool.UV["sources"], p.file.Tool.UV["sources"])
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
	for _, group := range p.settings.groups {
		if err := d.addGroup(pep508.Normalize(group)); err != nil {
			return fmt.Errorf("%s: %w", pyprojectFile, err)
		}
	}
	if len(d.lines) > 0 {
		if err := d.followTool(isChosen && len(files) > 0 || hasPins); err != nil {
			return err
		}
	}
	if !isChosen && len(d.lines) == 0 {
		d.reportUnread()
	}
	p.addGenerated(taskpacks.ApplicationRequirements, strings.Join(d.lines, "\n"))
	p.addGenerated(taskpacks.ApplicationConstraints, strings.Join(d.constraints, "\n"))
	return nil
}

// reportUnread warns about files that may list the dependencies of a project that seems to have none.
func (d *dependencies) reportUnread() {
	if d.file.Groups != nil && d.file.about().Dependencies == nil {
		d.warn("no packages are installed, because %s has only dependency groups (%s); name those that tasks need "+
			"with --groups", pyprojectFile, someOf(slices.Sorted(maps.Keys(d.file.Groups))))
	}
	var found []string
	for _, f := range d.files {
		isList := path.Ext(f.Path) == ".txt" && strings.HasPrefix(f.Path, "requirements")
		if isList && f.Path != requirementsFile ||
			slices.Contains([]string{"Pipfile", "setup.py", "setup.cfg", "environment.yml"}, f.Path) {
			found = append(found, f.Path)
		}
	}
	if found != nil {
		d.warn("no packages are installed, because pytasks has not read %s; name a requirements file with "+
			"--requirements, or list the dependencies in pyproject.toml", someOf(found))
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

// addGroup adds an entry of [dependency-groups], as PEP 735 defines them, or a group of Poetry or PDM.
func (d *dependencies) addGroup(group string) (err error) {
	if d.done["group "+group] {
		return nil
	}
	if d.done["group "+group], d.groups = true, d.groups+1; d.groups > maxListed {
		return textfile.Limitf("the project needs more than %d groups", maxListed)
	}
	poetry := d.file.Tool.Poetry
	groups := normalized(d.file.Tool.PDM["dev-dependencies"], d.file.Groups, poetry["group"])
	table := at[map[string]any](groups[group], "dependencies")
	if table == nil && group == "dev" {
		table = at[map[string]any](poetry, "dev-dependencies")
	}
	if groups[group] == nil && table == nil && (group != "main" || poetry == nil) {
		return fmt.Errorf("the project has no dependency group %q%s", group, typo.Hint(group, slices.Sorted(maps.Keys(groups))))
	}
	lines, err := d.fromPoetry(table, nil)
	if err != nil {
		return err
	}
	items := slices.Clone(listOf(normalized(d.file.Tool.PDM["dev-dependencies"], d.file.Groups)[group]))
	for _, line := range lines {
		items = append(items, line)
	}
	for _, other := range listOf(at[any](groups[group], "include-groups")) {
		items = append(items, map[string]any{"include-group": other})
	}
	for _, item := range items {
		if line, ok := item.(string); ok {
			err = d.addDeclared(line)
		} else {
			err = d.addGroup(pep508.Normalize(at[string](item, "include-group")))
		}
		if err != nil {
			return err
		}
	}
	return nil
}

// addDeclared adds a requirement in pyproject.toml.
func (d *dependencies) addDeclared(line string) error {
	line, err := d.withSource(line)
	if err = cmp.Or(err, pep508.CheckSize(line)); err != nil {
		return err
	}
	return d.add(line, &d.lines)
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
	if r, ok := pep508.Parse(line); ok && to == &d.lines {
		if r.Name == pep508.Normalize(d.file.about().Name) {
			return d.addProject(r.Extras)
		}
		d.direct[r.Name], d.isLocated[r.Name] = true, d.isLocated[r.Name] || r.URL != ""
	}
	if key := fmt.Sprint("line ", line, to == &d.lines); !d.done[key] {
		d.done[key], *to = true, append(*to, line)
	}
	return nil
}

// addProject adds the dependencies in pyproject.toml, with some extras.
func (d *dependencies) addProject(extras []string) error {
	for _, extra := range append([]string{""}, extras...) {
		extra = pep508.Normalize(extra)
		if d.done["extra "+extra] {
			continue
		}
		d.done["extra "+extra] = true
		lines, err := d.declared(extra)
		for _, line := range lines {
			if err == nil {
				err = d.addDeclared(line)
			}
		}
		if err != nil {
			return fmt.Errorf("%s: %w", pyprojectFile, err)
		}
	}
	return nil
}

// declared returns the requirements of an extra, or for "" those that the project always has.
func (d *dependencies) declared(extra string) ([]string, error) {
	about, poetry := d.file.about(), d.file.Tool.Poetry
	if extra == "" {
		if len(about.Dependencies) == 0 && poetry["dependencies"] != nil {
			return d.fromPoetry(at[map[string]any](poetry, "dependencies"), nil)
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
	ofPoetry := at[map[string]any](poetry, "extras")
	names := slices.Concat(slices.Sorted(maps.Keys(about.Extras)), slices.Sorted(maps.Keys(ofPoetry)))
	i := slices.IndexFunc(names, func(name string) bool { return pep508.Normalize(name) == extra })
	switch {
	case i < 0:
		return nil, fmt.Errorf("the project has no extra %q%s", extra, typo.Hint(extra, names))
	case i < len(about.Extras):
		return about.Extras[names[i]], nil
	}
	packages, _ := textsOf(ofPoetry[names[i]])
	return d.fromPoetry(at[map[string]any](poetry, "dependencies"), append([]string{}, packages...))
}

// withSource checks a requirement in pyproject.toml, and applies its source in the tables of uv or Poetry.
func (d *dependencies) withSource(line string) (string, error) {
	if strings.HasPrefix(line, "./") { // from Poetry
		return line, nil
	}
	r, ok := pep508.Parse(line)
	if !ok {
		return "", fmt.Errorf("the dependency %.200q is not valid; write one like \"django>=4.2\"", line)
	}
	sources, before := listOf(d.sources[r.Name]), r.String()
	if r.URL != "" || r.Name == pep508.Normalize(d.file.about().Name) {
		sources = nil
	}
	for _, source := range sources {
		if narrow, err := poetryRequirement(r.Name, source); err == nil && narrow.Versions != "" && d.file.about().Dependencies != nil {
			narrow.Extras = nil // Poetry 2 has versions in both tables
			d.constraints = append(d.constraints, narrow.String())
		}
		if located, err := d.located(&r, source); located != before && (len(sources) > 1 || at[string](source, "marker") != "") {
			return line, d.refuseSource(r.Name, "sources that depend on the platform")
		} else if located != before {
			return located, err
		}
	}
	return strings.TrimSpace(line), nil
}

// located returns the line for a requirement with a table that may say where it comes from, as uv and Poetry have it.
func (d *dependencies) located(r *pep508.Requirement, source any) (string, error) {
	text := func(key string) string { return at[string](source, key) }
	switch {
	case isClient(r.Name):
	case text("git") != "":
		r.URL = "git+" + strings.TrimPrefix(text("git"), "git+")
		if host, repository, ok := strings.Cut(text("git"), ":"); ok && !strings.HasPrefix(repository, "//") {
			r.URL = "git+ssh://" + host + "/" + repository
		}
		if revision := cmp.Or(text("rev"), text("tag"), text("branch")); revision != "" {
			r.URL += "@" + revision
		}
		if text("subdirectory") != "" {
			r.URL += "#subdirectory=" + text("subdirectory")
		}
	case text("url") != "":
		r.URL = text("url")
	case text("path") != "":
		if d.find(path.Clean(text("path"))) == nil || d.up != "" && normalized(d.file.Tool.UV["sources"])[r.Name] == nil {
			return "", fmt.Errorf("the dependency %s is at %s, which is not among the files of the pack", r.Name, text("path"))
		}
		own, _ := d.readOptional(path.Join(text("path"), pyprojectFile))
		if hasSources.Match(own) { // an installer would use its index instead
			return "", d.refuseSource(r.Name, "sources of its own")
		}
		d.direct[r.Name], d.isLocated[r.Name] = true, true
		r.Name, r.Versions = "./"+path.Clean(text("path")), ""
	case at[bool](source, "workspace"):
		return "", d.refuseSource(r.Name, "a member of a workspace as its source")
	case text("source") != "" && d.sources[r.Name] == nil: // in a group of Poetry; checkIndexes looks at it
		d.sources[r.Name] = source
	}
	return r.String(), nil
}

var hasSources = regexp.MustCompile(`(?m)^\s*\[+tool\.(uv\.sources|poetry\.source)\b|^\s*(uv\.)?sources\s*[.=]`)

// isClient reports whether a package is pytasks, of which nodes use their own.
func isClient(name string) bool { return name == "pytasks" || name == "pytasks-cluster" }

// refuseSource returns an error, because the nodes' index may have another package with the same name.
func (d *dependencies) refuseSource(name, what string) error {
	return fmt.Errorf("the dependency %s has %s, which nodes cannot follow; %s", name, what, useExport)
}
