package upgrade

import (
	"encoding/json"
	"fmt"
	"maps"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"

	"pytasks/node/test/harness"
)

// parameter is a parameter of a Python function, as testdata/describe_api.py prints it.
type parameter struct {
	Name     string
	Kind     string // a name in inspect.Parameter, such as KEYWORD_ONLY
	Optional bool
	Default  string // only if it is a number, a boolean or a text
}

// TestPythonAPI checks that today's Python package has the public names of each release, and that
// they accept the same calls.
func TestPythonAPI(t *testing.T) {
	harness.NeedPython(t)
	today := pythonAPI(t, current)
	forEach(t, stableReleases(), func(t *testing.T, r release) {
		released := pythonAPI(t, r)
		docs := strings.Join(slices.Collect(maps.Values(r.documents(t))), "\n")
		documented := map[string]bool{}
		for _, m := range regexp.MustCompile("[.`](\\w+)").FindAllStringSubmatch(docs, -1) {
			documented[m[1]] = true
		}
		checked := 0
		for _, name := range slices.Sorted(maps.Keys(released)) {
			// The package's own modules also call members without an underscore. Those in the documents are public.
			last := name[strings.LastIndex(name, ".")+1:]
			if last != name && !strings.HasPrefix(last, "__") && !documented[last] {
				continue
			}
			checked++
			if _, found := today[name]; !found {
				t.Errorf("pytasks.%s: removed", name)
			} else if last != name || strings.Contains(docs, name+"(") { // most classes are only received, not created
				for _, line := range signatureBreaks(released[name], today[name]) {
					t.Errorf("pytasks.%s: %s", name, line)
				}
			}
		}
		if checked < 100 {
			t.Errorf("found only %d public names", checked)
		}
	})
}

// pythonAPI returns the names of the Python package of a release, with their parameters.
func pythonAPI(t *testing.T, r release) (api map[string][]parameter) {
	t.Helper()
	cmd := exec.CommandContext(t.Context(), "python3", "-B", filepath.Join("testdata", "describe_api.py"))
	cmd.Env = append(os.Environ(), "PYTHONPATH="+r.client(t))
	must(t, json.Unmarshal([]byte(outputOf(t, cmd)), &api))
	return api
}

// signatureBreaks returns why a call that fits the old parameters may not fit the new ones.
func signatureBreaks(old, new []parameter) (lines []string) {
	find := func(list []parameter, name string) int {
		return slices.IndexFunc(list, func(p parameter) bool { return p.Name == name })
	}
	takes := func(kind string) bool {
		return slices.ContainsFunc(new, func(p parameter) bool { return p.Kind == kind })
	}
	for position, was := range old {
		i := find(new, was.Name)
		switch {
		case strings.HasPrefix(was.Kind, "VAR_"):
			if !takes(was.Kind) {
				lines = append(lines, "*"+was.Name+" was removed")
			}
		case was.Name == "self", i < 0 && was.Kind == "KEYWORD_ONLY" && takes("VAR_KEYWORD"):
		case i < 0:
			lines = append(lines, "parameter "+was.Name+" was removed")
		case was.Kind != new[i].Kind && new[i].Kind != "POSITIONAL_OR_KEYWORD",
			was.Kind != "KEYWORD_ONLY" && i != position:
			lines = append(lines, "parameter "+was.Name+" has moved")
		case was.Optional && !new[i].Optional:
			lines = append(lines, "parameter "+was.Name+" became required")
		case was.Default != "" && new[i].Default != "" && was.Default != new[i].Default:
			lines = append(lines, fmt.Sprintf("the default of %s was %s and is %s", was.Name, was.Default, new[i].Default))
		}
	}
	for _, is := range new {
		if old != nil && !is.Optional && !strings.HasPrefix(is.Kind, "VAR_") && find(old, is.Name) < 0 {
			lines = append(lines, "the new parameter "+is.Name+" is required")
		}
	}
	return lines
}
