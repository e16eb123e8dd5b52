package project

import (
	"cmp"
	"fmt"
	"maps"
	"regexp"
	"slices"
	"strconv"
	"strings"

	"pytasks/taskpacks/internal/pep508"
	"pytasks/taskpacks/internal/tomlfile"
)

// This file reads the dependencies of Poetry, and lock files.

// fromPoetry returns the requirements under [tool.poetry.dependencies]: the optional ones with these names, or for nil
// the others.
func (d *dependencies) fromPoetry(optional []string) (lines []string, err error) {
	all := at[map[string]any](d.file.Tool.Poetry, "dependencies")
	for _, name := range slices.Sorted(maps.Keys(all)) {
		isNamed := slices.ContainsFunc(optional, func(o string) bool { return pep508.Normalize(o) == pep508.Normalize(name) })
		for _, entry := range listOf(all[name]) {
			if name == "python" || !isNamed && (optional != nil || at[bool](entry, "optional")) {
				continue
			}
			r, err := poetryRequirement(name, entry)
			if err != nil {
				return nil, fmt.Errorf("the dependency %s: %w", name, err)
			}
			line, err := d.located(&r, entry)
			if err != nil {
				return nil, err
			}
			lines = append(lines, line)
		}
	}
	return lines, nil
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
		return nil, fmt.Errorf("installers cannot follow the versions %q; write one range, or export a requirements "+
			"file and name it with --requirements", text)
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

// lockedPackage is an entry of uv.lock, poetry.lock or pdm.lock.
type lockedPackage struct {
	Name    string         `toml:"name"`
	Version string         `toml:"version"`
	Source  map[string]any `toml:"source"`
	Git     string         `toml:"git"`                // PDM
	Markers []string       `toml:"resolution-markers"` // uv, if it has chosen several versions
}

// addLock adds the versions in the project's lock file to the constraints.
func (d *dependencies) addLock() error {
	if d.settings.noLock {
		return nil
	}
	names := []string{"uv.lock", "poetry.lock", "pdm.lock"}
	i := slices.IndexFunc(names, d.has)
	if i < 0 {
		for _, name := range []string{"Pipfile.lock", "pylock.toml"} {
			if d.has(name) {
				d.warn("nodes do not follow %s, and install the newest versions that %s allows; export a requirements "+
					"file, and name it with --requirements", name, pyprojectFile)
			}
		}
		return nil
	}
	var lock struct {
		Packages []lockedPackage `toml:"package"`
	}
	data, err := d.readOptional(names[i])
	if err == nil {
		err = tomlfile.Decode(data, &lock)
	}
	if err != nil {
		return fmt.Errorf("%s: %w; to ignore it, set lock = false under [tool.pytasks]", names[i], err)
	}
	versions := map[string]map[string]bool{}
	for _, p := range lock.Packages {
		if versions[p.Name] == nil {
			versions[p.Name] = map[string]bool{}
		}
		versions[p.Name][p.Version] = true
	}
	var open []string
	for _, p := range lock.Packages {
		r := pep508.Requirement{Name: p.Name, Versions: "==" + p.Version}
		if len(versions[p.Name]) > 1 && p.Markers != nil {
			r.Marker = "(" + strings.Join(p.Markers, ") or (") + ")"
		}
		switch isIndexed := p.Source == nil || p.Source["registry"] != nil || p.Source["type"] == "legacy"; {
		case p.Git != "" || p.Source["git"] != nil || p.Source["type"] == "git",
			len(versions[p.Name]) > 1 && p.Markers == nil:
			open = append(open, p.Name)
		case isIndexed && p.Version != "" && !slices.Contains(d.constraints, r.String()):
			d.constraints = append(d.constraints, r.String())
		}
	}
	if open != nil {
		d.warn("nodes follow %s except for %s, where it has a git commit or several versions", names[i],
			someOf(slices.Compact(open)))
	}
	return nil
}
