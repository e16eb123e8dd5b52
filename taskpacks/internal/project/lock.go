package project

import (
	"bytes"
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

	"pytasks/taskpacks/internal/pep508"
	"pytasks/taskpacks/internal/tomlfile"
	"pytasks/taskpacks/textfile"
)

// This file reads the lock files of uv, Poetry, PDM and Pipenv, and pylock.toml.

const (
	uvLock      = "uv.lock"
	pipenvLock  = "Pipfile.lock"
	maxVersions = 100     // of a package
	maxJSON     = 500_000 // values in a Pipfile.lock, as in TOML
)

// lock is a lock file.
type lock struct {
	file     string
	packages map[string][]locked // by name; several if the version depends on the platform
}

// locked is a package in a lock file.
type locked struct {
	version, marker string
	isPrivate       bool           // it comes from another index than PyPI
	source          map[string]any // for dependencies.locate; nil if it comes from an index
	commit          string
	entry           any // its table in the file
}

// readBeside decodes a file in a folder that is relative to the project, even if the pack leaves it out. If there is
// none, into stays nil.
func (d *dependencies) readBeside(dir, name string, into *map[string]any) error {
	file := filepath.Join(d.root, dir, name)
	if real, err := filepath.EvalSymlinks(file); err == nil && (d.options.Local || d.has(name)) {
		file = real
	}
	data, err := readRegular(file)
	switch {
	case err != nil:
	case name != pipenvLock:
		err = tomlfile.Decode(data, into)
	case bytes.Count(data, []byte(","))+bytes.Count(data, []byte("{"))+bytes.Count(data, []byte("[")) > maxJSON:
		err = textfile.Limitf("the text has more than %d values", maxJSON)
	default:
		err = json.Unmarshal(textfile.DecodeASCII(data), into)
	}
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return fmt.Errorf("%s: %w", name, err)
	}
	return nil
}

// readLock fills d.lock if the project has a lock file that counts.
func (d *dependencies) readLock() error {
	if s := &d.settings; s.noLock || s.requirements != nil && len(s.requirements)+len(s.extras)+len(s.groups) == 0 {
		return nil
	}
	names := []string{uvLock, "poetry.lock", "pdm.lock", "pylock.toml", pipenvLock}
	if d.top.Tool.UV == nil && d.file.Tool.Poetry != nil {
		names[0], names[1] = names[1], names[0]
	}
	var file map[string]any
	for i := 0; i < len(names) && file == nil; i++ {
		if err := d.readBeside(d.up, names[i], &file); err != nil {
			return err
		}
		d.lock = lock{names[i], map[string][]locked{}}
	}
	entries := slices.Concat(listOf(file["package"]), listOf(file["packages"]))
	for name, entry := range normalized(file["default"]) { // Pipenv
		if table, ok := entry.(map[string]any); ok {
			table["name"], entries = name, append(entries, table)
		}
	}
	for i, entry := range entries {
		name := pep508.Normalize(at[string](entry, "name"))
		if i == pep508.MaxRequirements || len(d.lock.packages[name]) == maxVersions {
			return textfile.Limitf("%s has more than %d packages, or %d versions of one", d.lock.file,
				pep508.MaxRequirements, maxVersions)
		}
		d.lock.packages[name] = append(d.lock.packages[name], d.lockedOf(entry))
	}
	return nil
}

// lockedOf reads an entry of any of the formats. Their keys do not collide.
func (d *dependencies) lockedOf(entry any) locked {
	text := func(keys ...string) string { return at[string](entry, keys...) }
	p := locked{version: strings.TrimPrefix(text("version"), "=="), entry: entry}
	p.marker = cmp.Or(text("marker"), text("markers"), text("markers", "main"))
	if markers, _ := textsOf(at[any](entry, "resolution-markers")); len(markers) > 0 {
		p.marker = "(" + strings.Join(markers, ") or (") + ")"
	}
	if strings.Contains(p.marker, "extra") || strings.Contains(p.marker, "dependency_groups") { // installers lack these
		p.marker = ""
	}
	kind, folder := text("source", "type"), cmp.Or(text("source", "editable"), text("source", "directory"),
		text("source", "path"), text("directory", "path"), text("archive", "path"))
	switch repository := cmp.Or(text("git"), text("vcs", "url")); {
	case text("source", "git") != "": // URL?tag=v1#COMMIT
		address, commit, _ := strings.Cut(text("source", "git"), "#")
		address, options, _ := strings.Cut(address, "?")
		query, _ := url.ParseQuery(options)
		p.commit, p.source = commit, map[string]any{
			"git": address, "subdirectory": query.Get("subdirectory"),
			"tag": cmp.Or(query.Get("rev"), query.Get("tag"), query.Get("branch")),
		}
	case kind == "git" || repository != "":
		p.commit = cmp.Or(text("source", "resolved_reference"), text("revision"), text("vcs", "commit-id"), text("ref"))
		p.source = map[string]any{
			"git":          cmp.Or(repository, text("source", "url")),
			"tag":          cmp.Or(text("source", "reference"), text("vcs", "requested-revision"), text("ref")),
			"subdirectory": cmp.Or(text("source", "subdirectory"), text("subdirectory"), text("vcs", "subdirectory")),
		}
	case kind == "legacy" || text("source", "registry") != "":
		address := cmp.Or(text("source", "registry"), text("source", "url"))
		p.isPrivate = !isPyPI(address) && path.Clean(address) != "wheels"
	case folder != "":
		p.source = map[string]any{"path": folder}
	case at[any](entry, "source") != nil || cmp.Or(text("url"), text("path"), text("file"), text("archive", "url")) != "":
		p.source = map[string]any{
			"url": cmp.Or(text("source", "url"), text("archive", "url")), "subdirectory": text("source", "subdirectory"),
		}
	case text("index") != "":
		p.isPrivate = !isPyPI(text("index")) && !d.isPublic(text("index"))
	default: // pylock.toml need not name the index
		files := append(listOf(at[any](entry, "wheels")), at[any](entry, "sdist"))
		p.isPrivate = at[string](files[0], "url") != "" && !isPyPI(at[string](files[0], "url"))
	}
	return p
}

// requires returns the dependencies of a package, or those of one of its extras.
func (p *locked) requires(extra string) (all []pep508.Requirement) {
	list := at[any](p.entry, "dependencies")
	if extra != "" { // only uv lists them apart
		list = at[any](p.entry, "optional-dependencies", extra)
	}
	for _, item := range listOf(list) {
		if line, ok := item.(string); ok { // PDM
			r, _ := pep508.Parse(line)
			all = append(all, r)
		} else if _, isTable := list.(map[string]any); isTable { // Poetry
			for name := range normalized(item) {
				all = append(all, pep508.Requirement{Name: name})
			}
		} else {
			extras, _ := textsOf(at[any](item, "extra"))
			all = append(all, pep508.Requirement{Name: pep508.Normalize(at[string](item, "name")), Extras: extras})
		}
	}
	return all
}

// needed returns the names of the packages that some requirements lead to, which leaves out the tools of developers.
// ofGit has those that a package from git requires.
func (l *lock) needed(roots []pep508.Requirement) (names []string, ofGit map[string]bool) {
	seen, ofGit := map[[2]string]bool{}, map[string]bool{}
	queue := slices.Clone(roots)
	if l.file == pipenvLock || l.file == "pylock.toml" { // these do not say what needs what
		for name := range l.packages {
			queue = append(queue, pep508.Requirement{Name: name})
		}
	}
	for ; len(queue) > 0; queue = queue[1:] {
		for _, extra := range append([]string{""}, queue[0].Extras...) {
			key := [2]string{queue[0].Name, extra}
			if seen[key] || isClient(key[0]) {
				continue
			}
			seen[key], names = true, append(names, key[0])
			for _, p := range l.packages[key[0]] {
				for _, r := range p.requires(extra) {
					queue, ofGit[r.Name] = append(queue, r), ofGit[r.Name] || p.source["git"] != nil
				}
			}
		}
	}
	slices.Sort(names)
	return slices.Compact(names), ofGit
}

// covers reports whether the lock file knows where all requirements come from.
func (d *dependencies) covers(l *lock) bool {
	return len(l.packages) > 0 && !slices.ContainsFunc(d.roots, func(r pep508.Requirement) bool {
		return l.packages[r.Name] == nil && !isClient(r.Name) && r.Marker == ""
	})
}

// addLock makes nodes install the versions and commits in a lock file.
func (d *dependencies) addLock(l *lock, needed []string, ofGit map[string]bool) error {
	var open []string
	for _, name := range slices.Sorted(maps.Keys(l.packages)) {
		all := l.packages[name]
		_, isNeeded := slices.BinarySearch(needed, name)
		isSplit := slices.ContainsFunc(all, func(p locked) bool { return p.version != all[0].version || p.commit != all[0].commit })
		for _, p := range all {
			r := pep508.Requirement{Name: name}
			if isSplit {
				r.Marker = p.marker
			}
			isFollowed, err := !isSplit || p.marker != "", error(nil)
			switch {
			case p.source == nil && isFollowed && p.version != "":
				r.Versions = "==" + p.version
				err = d.add(r.String(), &d.constraints)
			case p.source != nil && isNeeded:
				// pip refuses two URLs for one package, and the metadata of another package may have one.
				if isFollowed = p.source["git"] == nil || p.commit != "" && !isSplit && !ofGit[name]; isFollowed {
					p.source["rev"] = p.commit
				}
				err = d.addLocked(r, p.source, isFollowed, l.file == uvLock)
			}
			if err != nil {
				return fmt.Errorf("%s: %w", l.file, err)
			}
			if isNeeded && !isFollowed {
				open = append(open, name)
			}
		}
	}
	if open != nil {
		d.warn("nodes follow %s except for %s, where it has a git commit or several versions; to pin these, export a "+
			"requirements file, and name it with --requirements", l.file, someOf(slices.Compact(open)))
	}
	return nil
}

// gitParts matches the repository, the revision and the options in a URL.
var gitParts = regexp.MustCompile(`^(git\+\w+://[^/]*/[^@#]*)(?:@([^#]*))?(#.*)?$`)

// addLocked applies the source of a package that is not from an index. Unlike other tools, uv has sources that the
// metadata of packages lacks, so an installer would look for these on its index.
func (d *dependencies) addLocked(r pep508.Requirement, source map[string]any, isFollowed, isUV bool) error {
	if lines := d.lineOf[r.Name]; lines != nil && source["git"] != nil && isFollowed {
		for _, i := range lines {
			r, _ := pep508.Parse(d.lines[i])
			m, tag := gitParts.FindStringSubmatch(r.URL), at[string](source, "tag")
			if m == nil {
				if err := d.locate(&r, source, "."); err != nil {
					return err
				}
			} else if m[2] == "" || m[2] == tag || tag == at[string](source, "rev") { // otherwise, the lock is stale
				r.URL = m[1] + "@" + at[string](source, "rev") + m[3] // the lock lacks the password
			}
			d.lines[i] = r.String()
		}
		return nil
	}
	if d.located[r.Name] || r.Name == d.name || !isUV {
		return nil
	}
	if err := d.locate(&r, source, d.up); err != nil {
		return err
	}
	if r.URL == "" && !strings.HasPrefix(r.Name, "./") {
		return fmt.Errorf("nodes cannot follow the source of %s; export a requirements file, and name it with --requirements", r.Name)
	}
	return d.add(r.String(), &d.lines)
}
