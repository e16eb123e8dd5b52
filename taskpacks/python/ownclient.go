package python

import (
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"

	"pytasks/taskpacks/internal/pep440"
	"pytasks/taskpacks/python/client"
)

// Nodes bring the client, and on the public index the name pytasks belongs to another project. So
// installers must never look for it. DECISIONS.md describes how this file and installer.py do that.

// clientFile, in an environment, lists the requirements on the client that the installation came
// across. Each line has their source, a tab and the requirement.
const clientFile = "client.txt"

// clientNames are the normalized names of the client's distributions.
var clientNames = []string{"pytasks", "pytasks-cluster"}

const clientName = `pytasks(?:[-_.]+cluster)?`

var (
	// clientByVersion matches a name with optional extras, versions, markers and options.
	clientByVersion = regexp.MustCompile(`(?i)^(` + clientName + `)\s*(?:\[[^\]]*\])?` +
		`\s*\(?\s*([<>=!~][^;)]*?)?\s*\)?\s*(?:;.*|\s--.*)?$`)
	// clientByLocation matches "name @ URL", "URL#egg=name" and the file of a wheel.
	clientByLocation = regexp.MustCompile(`(?i)^(?:(?:-e|--editable)[\s=]*)?(?:` +
		`(` + clientName + `)\s*(?:\[[^\]]*\])?\s*@` +
		`|[^-\s]\S*[#&]egg=(` + clientName + `)(?:$|[\s&\[;])` +
		`|(?:[^-\s]\S*/)?(` + clientName + `)-\d[^/\s]*\.whl(?:$|[\s#\[;]))`)
	// editableClient matches the comment that pip freeze writes above "-e FOLDER".
	editableClient = regexp.MustCompile(`(?i)^# Editable .*\((` + clientName + `)==`)
)

// clientRequirement is a requirement on the client.
type clientRequirement struct {
	source   string // such as "requirements.txt" or "the package shapes"
	name     string // as it is written
	versions string // such as ">=1,<2"; may be empty
	located  bool   // it names a URL or a path. That is not kept, because it may contain a password
}

// parseClientRequirement reports whether a requirement is about the client. above is the comment
// above it.
func parseClientRequirement(text, above string) (clientRequirement, bool) {
	if m := clientByVersion.FindStringSubmatch(text); m != nil {
		return clientRequirement{name: m[1], versions: m[2]}, true
	}
	m := clientByLocation.FindStringSubmatch(text)
	if m == nil && strings.HasPrefix(text, "-e") {
		m = editableClient.FindStringSubmatch(above)
	}
	if m == nil {
		return clientRequirement{}, false
	}
	return clientRequirement{name: strings.Join(m[1:], ""), located: true}, true
}

func isClient(requirement string) bool {
	_, ok := parseClientRequirement(requirement, "")
	return ok
}

// readClientFile returns what the clientFile of an environment lists.
func readClientFile(env *os.Root) (all []clientRequirement) {
	text, _ := env.ReadFile(clientFile) // most environments have none
	for line := range strings.Lines(string(text)) {
		source, requirement, _ := strings.Cut(strings.TrimSpace(line), "\t")
		if required, ok := parseClientRequirement(requirement, ""); ok {
			required.source = source
			all = append(all, required)
		}
	}
	return all
}

// clientWarnings returns a warning for each requirement that the node's client does not satisfy.
func clientWarnings(all []clientRequirement) (warnings []string) {
	version := client.PackageVersion()
	for _, c := range all {
		wanted := c.name + c.versions
		if c.located {
			wanted = c.name + " from a URL or a path"
		} else if ok, _ := pep440.Matches(version, c.versions); ok {
			continue
		}
		text := fmt.Sprintf("%s asks for %s, but tasks always use the client of their node, which is %s here; "+
			"require just %s, or run nodes of the version that you need", c.source, wanted, version, c.name)
		if !slices.Contains(warnings, text) {
			warnings = append(warnings, text)
		}
	}
	return warnings
}

// writeClientRules writes two files for installers into dir, and returns their URLs. The overrides
// make uv ignore the client. The constraints point to wheels of the node's client, for packages
// that need it to be built: overrides do not apply there.
func writeClientRules(dir string) (overrides, constraints string, err error) {
	var ignored, located []byte
	for _, name := range clientNames {
		file, content, err := client.PlainWheel(name)
		if err != nil {
			return "", "", err
		}
		file = filepath.Join(dir, file)
		if err := writePublic(file, content); err != nil {
			return "", "", err
		}
		ignored = fmt.Appendf(ignored, "%s ; python_version < '0'\n", name)
		located = fmt.Appendf(located, "%s @ %s\n", name, fileURL(file))
	}
	overrides, constraints = filepath.Join(dir, "client-overrides.txt"), filepath.Join(dir, "client-constraints.txt")
	if err := writePublic(overrides, ignored); err != nil {
		return "", "", err
	}
	return fileURL(overrides), fileURL(constraints), writePublic(constraints, located)
}
