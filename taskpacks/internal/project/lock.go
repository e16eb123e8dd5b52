package project

import (
	"cmp"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"path"
	"path/filepath"
	"regexp"
	"slices"
	"strings"

	"pytasks/taskpacks/internal/pep508"
	"pytasks/taskpacks/internal/tomlfile"
	"pytasks/taskpacks/textfile"
)

// This file makes nodes choose the packages that the project's own tool would, or refuses the project.

const useExport = "export a requirements file, and name it with --requirements"

// findWorkspace sets d.top and d.up if the project is a member of a uv workspace.
func (d *dependencies) findWorkspace() error {
	dir := filepath.Dir(d.root)
	for dir != filepath.Dir(dir) && !exists(filepath.Join(dir, pyprojectFile)) { // uv looks no further
		dir = filepath.Dir(dir)
	}
	top, _, err := readPyproject(dir)
	member, _ := filepath.Rel(dir, d.root)
	lists := func(key string) bool {
		return slices.ContainsFunc(listOf(at[any](top.Tool.UV, "workspace", key)), func(item any) bool {
			above, _, isDeep := strings.Cut(path.Clean(at[string](item)), "**")
			ok, _ := path.Match(path.Clean(at[string](item)), member)
			return ok || isDeep && strings.HasPrefix(member, above)
		})
	}
	if err == nil && lists("members") && !lists("exclude") {
		d.top = top
		d.up, err = filepath.Rel(d.root, dir)
	} else if !errors.Is(err, textfile.ErrLimit) {
		return nil
	}
	return err
}

// readBeside decodes the first of some files at the top of the workspace, even if the pack leaves it out.
func (d *dependencies) readBeside(names ...string) (name string, table map[string]any, err error) {
	for _, name := range names {
		file := filepath.Join(d.root, d.up, name)
		if real, err := filepath.EvalSymlinks(file); err == nil && (d.options.Local || d.has(name)) {
			file = real
		}
		data, err := readRegular(file)
		if err == nil && path.Base(name) != "Pipfile.lock" { // which is JSON, and which we do not follow
			err = tomlfile.Decode(data, &table)
		}
		if err == nil {
			return name, table, nil
		} else if !errors.Is(err, fs.ErrNotExist) {
			return "", nil, fmt.Errorf("%s: %w", name, err)
		}
	}
	return "", nil, nil
}

// followTool applies the project's lock file and settings, unless requirements files decide the versions.
func (d *dependencies) followTool(byFiles bool) error {
	names := []string{"uv.lock", "poetry.lock", "pdm.lock", "pylock.toml", "Pipfile.lock"}
	if d.settings.noLock {
		names = nil
	}
	file, lock, err := d.readBeside(names...)
	if err == nil && !byFiles && slices.Index(names, file) > 2 {
		err = fmt.Errorf("nodes cannot follow %s; %s", file, useExport)
	}
	if err != nil {
		return fmt.Errorf("%w; to ignore it, set lock = false under [tool.pytasks]", err)
	}
	packages := map[string][]any{}
	for _, entry := range listOf(lock["package"]) {
		name := pep508.Normalize(at[string](entry, "name"))
		packages[name] = append(packages[name], entry)
	}
	needed := d.needed(packages)
	isLocked := !slices.ContainsFunc(needed, func(name string) bool { return packages[name] == nil && d.direct[name] })
	if err := d.checkIndexes(needed, packages, isLocked && file != "pdm.lock"); err != nil || byFiles { // PDM notes none
		return err
	}
	uv, pdm := d.top.Tool.UV, at[map[string]any](d.file.Tool.PDM, "resolution")
	overrides := len(listOf(uv["override-dependencies"]))+len(listOf(uv["exclude-dependencies"])) > 0 ||
		pdm["overrides"] != nil || pdm["excludes"] != nil
	if !d.settings.noLock && (overrides || !isLocked && (uv["exclude-newer"] != nil || uv["resolution"] != nil)) {
		return errors.New("nodes cannot override or exclude dependencies, and follow exclude-newer and resolution only " +
			"through a lock file; " + useExport + ", or set lock = false under [tool.pytasks] to ignore these settings")
	}
	if !isLocked {
		constraints, _ := textsOf(uv["constraint-dependencies"])
		d.constraints = append(d.constraints, constraints...)
	}
	return d.addLock(file, packages, needed)
}

// needed returns the names of the packages that the requirements lead to, which leaves out the tools of developers.
func (d *dependencies) needed(packages map[string][]any) []string {
	seen := map[string]bool{}
	for queue := slices.Sorted(maps.Keys(d.direct)); len(queue) > 0; queue = queue[1:] {
		name := pep508.Normalize(queue[0])
		if seen[name] || isClient(name) {
			continue
		}
		seen[name] = true
		for _, entry := range packages[name] {
			queue = slices.AppendSeq(queue, maps.Keys(at[map[string]any](entry, "dependencies"))) // Poetry
			items := slices.Clone(listOf(at[any](entry, "dependencies")))
			for _, extra := range at[map[string]any](entry, "optional-dependencies") { // uv lists those in use
				items = append(items, listOf(extra)...)
			}
			for _, item := range items {
				r, _ := pep508.Parse(at[string](item)) // PDM
				queue = append(queue, cmp.Or(r.Name, at[string](item, "name")))
			}
		}
	}
	return slices.Sorted(maps.Keys(seen))
}

// addLock adds the versions in a lock file to the constraints.
func (d *dependencies) addLock(file string, packages map[string][]any, needed []string) error {
	var open []string
	for _, name := range needed {
		all := packages[name]
		isSplit := slices.ContainsFunc(all, func(p any) bool { return at[string](p, "version") != at[string](all[0], "version") })
		for _, p := range all {
			r, source := pep508.Requirement{Name: name, Versions: "==" + at[string](p, "version")}, at[map[string]any](p, "source")
			if markers, _ := textsOf(at[any](p, "resolution-markers")); isSplit && len(markers) > 0 {
				r.Marker = "(" + strings.Join(markers, ") or (") + ")"
			}
			switch isIndexed := source == nil || source["registry"] != nil || source["type"] == "legacy"; {
			case !isIndexed && file == "uv.lock" && !d.isLocated[name]: // its sources are not in the metadata of packages
				return fmt.Errorf("uv.lock has a source for %s that nodes cannot follow; %s", name, useExport)
			case at[string](p, "git") != "" || source["git"] != nil || source["type"] == "git", isSplit && r.Marker == "":
				open = append(open, name)
			case isIndexed && r.Versions != "==":
				d.constraints = append(d.constraints, r.String())
			}
		}
	}
	if d.constraints = slices.Compact(d.constraints); open != nil {
		d.warn("nodes follow %s except for %s, where it has a git commit or several versions; to pin these, %s", file,
			someOf(slices.Compact(open)), useExport)
	}
	return nil
}

var (
	onPyPI     = regexp.MustCompile(`^$|^https://pypi\.(python\.)?org(/|$)|^(\./)?wheels/?$`) // nodes use that folder
	namesIndex = regexp.MustCompile(`^(-[if]|--(index-url|extra-index-url|find-links|no-index))|--hash`)
)

// checkIndexes refuses packages from another index than PyPI, because the nodes' index may have others with the same
// names. isLocked means that the lock file says where each package comes from.
func (d *dependencies) checkIndexes(needed []string, packages map[string][]any, isLocked bool) error {
	_, uvFile, err := d.readBeside("uv.toml")
	_, pipfile, pipErr := d.readBeside("Pipfile")
	if err = cmp.Or(err, pipErr); err != nil || d.settings.noIndexes || slices.ContainsFunc(d.lines, namesIndex.MatchString) {
		return err
	}
	indexes := slices.Concat(listOf(d.file.Tool.Poetry["source"]), listOf(d.file.Tool.PDM["source"]), listOf(pipfile["source"]))
	for _, uv := range []map[string]any{d.top.Tool.UV, d.file.Tool.UV, uvFile} {
		for _, key := range []string{"index", "index-url", "extra-index-url", "find-links"} {
			indexes = append(indexes, listOf(uv[key])...)
		}
	}
	isPublic, anyMayBe := map[string]bool{"": true, "pypi": true}, false
	for _, index := range indexes {
		name, public := strings.ToLower(at[string](index, "name")), onPyPI.MatchString(at[string](index)+at[string](index, "url"))
		isPublic[name] = public || name == ""
		anyMayBe = anyMayBe || !public && !isLocked && !at[bool](index, "explicit") && at[string](index, "priority") != "explicit"
	}
	isPrivate := func(table any) bool { // a source, or an entry of the lock
		return !isPublic[strings.ToLower(at[string](table, "index")+at[string](table, "source"))] ||
			!onPyPI.MatchString(at[string](table, "source", "registry")) ||
			at[string](table, "source", "type") == "legacy" && !onPyPI.MatchString(at[string](table, "source", "url"))
	}
	private := slices.DeleteFunc(slices.Clone(needed), func(name string) bool {
		return name == "" || !anyMayBe && !slices.ContainsFunc(slices.Concat(listOf(d.sources[name]), packages[name]), isPrivate)
	})
	if len(private) == 0 {
		return nil
	}
	return fmt.Errorf("the project may take %s from an index of its own, and nodes could install other packages with "+
		"these names; name a requirements file that has --index-url with --requirements, or, if the nodes' own index or "+
		"the folder wheels has the right packages, set indexes = false under [tool.pytasks]", someOf(private))
}
