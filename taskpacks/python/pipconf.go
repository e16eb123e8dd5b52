package python

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"strings"

	"pytasks/taskpacks/textfile"
)

// pipConfig holds the options of pip.conf files, by section and name.
type pipConfig map[string]map[string]string

// add reads the text of a pip.conf, which has the format of Python's configparser. Its options
// replace those of earlier files.
func (c pipConfig) add(data []byte) error {
	file := pipConfig{}
	var section map[string]string
	name, indent := "", 0 // of the last option
	for i, line := range strings.Split(lineEnds.Replace(string(textfile.DecodeASCII(data))), "\n") {
		text := strings.TrimSpace(line)
		depth, delimiter := strings.Index(line, text), strings.IndexAny(text, "=:")
		switch {
		case text == "" || text[0] == '#' || text[0] == ';':
		case name != "" && depth > indent:
			section[name] = strings.TrimSpace(section[name] + "\n" + text)
		case text[0] == '[' && strings.Contains(text, "]"):
			section, name = file.section(text[1:strings.Index(text, "]")]), ""
		case section == nil:
			return fmt.Errorf("line %d: write a section such as [global] above it", i+1)
		case delimiter < 1:
			return fmt.Errorf("line %d: write an option as name = value", i+1)
		default:
			name, indent = optionName(text[:delimiter]), depth
			section[name] = strings.TrimSpace(text[delimiter+1:])
		}
	}
	for title, options := range file {
		if title != "DEFAULT" { // it applies to the other sections of its file
			maps.Copy(c.section(title), file["DEFAULT"])
			maps.Copy(c.section(title), options)
		}
	}
	return nil
}

func (c pipConfig) section(title string) map[string]string {
	if c[title] == nil {
		c[title] = map[string]string{}
	}
	return c[title]
}

// optionName returns the usual spelling of an option, such as "index-url" for "INDEX_URL".
func optionName(name string) string {
	return strings.TrimPrefix(strings.ReplaceAll(strings.ToLower(strings.TrimSpace(name)), "_", "-"), "--")
}

// get returns the value of an option for "pip install", or "".
func (c pipConfig) get(name string) string { return cmp.Or(c["install"][name], c["global"][name]) }

// text returns all options as one pip.conf.
func (c pipConfig) text() (text []byte) {
	for _, title := range slices.Sorted(maps.Keys(c)) {
		text = fmt.Appendf(text, "[%s]\n", title)
		for _, name := range slices.Sorted(maps.Keys(c[title])) {
			text = fmt.Appendf(text, "%s = %s\n", name, strings.ReplaceAll(c[title][name], "\n", "\n    "))
		}
	}
	return text
}
