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
	"pytasks/taskpacks/typo"
)

const requirementsFile = "requirements.txt"

// dependencies collects the lines of one requirements file for the whole project. Nodes can then share an environment
// between releases, and check whether their Python has everything.
type dependencies struct {
	*project
	lines, constraints []string
	done               map[string]bool // the files and extras that have been added
}

// addDependencies adds the requirements and constraints to the archive. Without the option requirements, both
// pyproject.toml and requirements.txt count, because either may be the one with all packages or the exact versions.
func (p *project) addDependencies() error {
	d := &dependencies{project: p, done: map[string]bool{}}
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
	if len(files) == 0 && len(d.lines) > 0 {
		d.reportIndexes()
		if err := d.addLock(); err != nil {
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

// reportIndexes warns if the project's own tool takes packages from an index that nodes may not know.
func (d *dependencies) reportIndexes() {
	uv := d.file.Tool.UV
	isUsed := func(index any) bool {
		return !at[bool](index, "explicit") && at[string](index, "priority") != "explicit" && at[string](index, "url") != ""
	}
	if uv["index-url"] != nil || uv["extra-index-url"] != nil ||
		slices.ContainsFunc(slices.Concat(listOf(uv["index"]), listOf(d.file.Tool.Poetry["source"])), isUsed) {
		d.warn("nodes ignore the package indexes in %s, and use those that their pip or uv is configured for", pyprojectFile)
	}
}

// addGroup adds an entry of [dependency-groups], as PEP 735 defines them.
func (d *dependencies) addGroup(group string) (err error) {
	if d.done["group "+group] {
		return nil
	}
	d.done["group "+group] = true
	names := slices.Sorted(maps.Keys(d.file.Groups))
	i := slices.IndexFunc(names, func(name string) bool { return pep508.Normalize(name) == group })
	if i < 0 {
		return fmt.Errorf("the project has no dependency group %q%s", group, typo.Hint(group, names))
	}
	for _, item := range listOf(d.file.Groups[names[i]]) {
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
	if err != nil {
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
	for _, line := range pep508.SplitFile(data) {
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
	if r, ok := pep508.Parse(line); ok && r.Name == pep508.Normalize(d.file.about().Name) && to == &d.lines {
		return d.addProject(r.Extras)
	}
	if !slices.Contains(*to, line) {
		*to = append(*to, line)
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
		if about.Dependencies == nil && poetry["dependencies"] != nil {
			return d.fromPoetry(nil)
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
	return d.fromPoetry(append([]string{}, packages...))
}

// withSource checks a requirement in pyproject.toml, and applies [tool.uv.sources] to it.
func (d *dependencies) withSource(line string) (string, error) {
	if strings.HasPrefix(line, "./") { // from Poetry
		return line, nil
	}
	r, ok := pep508.Parse(line)
	if !ok {
		return "", fmt.Errorf("the dependency %.200q is not valid; write one like \"django>=4.2\"", line)
	}
	for name, source := range at[map[string]any](d.file.Tool.UV, "sources") {
		if sources := listOf(source); pep508.Normalize(name) == r.Name && r.Name != pep508.Normalize(d.file.about().Name) {
			if len(sources) != 1 || at[string](sources[0], "marker") != "" {
				return line, d.refuseSource(r.Name, "sources that depend on the platform")
			}
			return d.located(&r, sources[0])
		}
	}
	return strings.TrimSpace(line), nil
}

// located returns the line for a requirement with a table that may say where it comes from, as uv and Poetry have it.
func (d *dependencies) located(r *pep508.Requirement, source any) (string, error) {
	text := func(key string) string { return at[string](source, key) }
	switch {
	case r.Name == "pytasks" || r.Name == "pytasks-cluster": // nodes use their own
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
		if d.find(path.Clean(text("path"))) == nil {
			return "", fmt.Errorf("the dependency %s is at %s, which is not among the files of the pack", r.Name, text("path"))
		}
		r.Name, r.Versions = "./"+path.Clean(text("path")), ""
	case at[bool](source, "workspace"):
		return "", d.refuseSource(r.Name, "a member of a workspace as its source")
	case text("index") != "" || text("source") != "" && !strings.EqualFold(text("source"), "pypi"):
		return "", d.refuseSource(r.Name, "an index of its own")
	}
	return r.String(), nil
}

// refuseSource returns an error, because the nodes' index may have another package with the same name.
func (d *dependencies) refuseSource(name, what string) error {
	return fmt.Errorf("the dependency %s has %s, which nodes cannot follow; export a requirements file, and name it "+
		"with --requirements", name, what)
}
