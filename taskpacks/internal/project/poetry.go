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
)

// This file reads the dependencies of Poetry. Those of a Pipfile have the same form.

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
