package taskpacks

import (
	"encoding/json"
	"slices"
	"strings"

	"pytasks/taskpacks/rawjson"
)

// npmKeys are keys of npm's package.json that mean nothing to us.
var npmKeys = []string{
	"dependencies", "devDependencies", "peerDependencies", "optionalDependencies", "scripts", "private", "main", "type",
	"exports", "bin", "workspaces", "engines", "packageManager", "browserslist", "repository",
}

// NeedsLevel4 reports whether the manifest has values of npm that nodes below cluster level 4 refuse.
func (m *Manifest) NeedsLevel4() bool { return m.hasNPMValues }

// withoutNPM returns a package.json that belongs to npm without the values that only npm allows, such as the name
// "@shop/web". It keeps those that we allow too, because installed packs have their names from them.
func (m *Manifest) withoutNPM(text []byte) []byte {
	var fields map[string]json.RawMessage
	if json.Unmarshal(text, &fields) != nil {
		return text
	}
	has := func(key string) bool { return fields[key] != nil }
	if !slices.ContainsFunc(npmKeys, has) && !strings.HasPrefix(string(fields["name"]), `"@`) {
		return text
	}
	return rawjson.Replace(text, func(key string, value []byte) []byte {
		raw, fits := rawjson.Text(value)
		switch key {
		case "name":
			fits = fits && CheckName("pack", string(raw)) == nil
		case "version":
			fits = fits && len(raw) <= maxText && versionText.Match(raw)
		case "author", "license", "description":
		case "tasks":
			fits = has("kind")
		default:
			fits = true
		}
		if fits || string(value) == "null" {
			return value
		}
		m.hasNPMValues = m.hasNPMValues || key != "name"                                 // nodes get the name from the log
		return []byte("null" + strings.Repeat("\n", strings.Count(string(value), "\n"))) // errors name lines
	})
}
