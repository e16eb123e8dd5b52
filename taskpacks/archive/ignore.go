package archive

import (
	"errors"
	"fmt"
	"io/fs"
	"regexp"
	"strings"

	"pytasks/taskpacks/textfile"
)

// IgnoreFile is the file at the top of a pack's folder that lists what PackWithout leaves out. It has the patterns
// of .gitignore. The dashboard reads it in the same way: see lib/ignore.js.
const IgnoreFile = ".pytasksignore"

// ignoreRule is a line of an IgnoreFile.
type ignoreRule struct {
	paths   *regexp.Regexp
	keep    bool // the line begins with !
	dirOnly bool // the line ends with /
}

type ignoreRules []ignoreRule

// ignore reports whether to leave out a file or folder. The last rule that matches decides.
func (rules ignoreRules) ignore(path string, isDir bool) (ignored bool) {
	for _, r := range rules {
		if (isDir || !r.dirOnly) && r.paths.MatchString(path) {
			ignored = !r.keep
		}
	}
	return ignored
}

// readIgnoreFile returns no rules if there is no such file.
func readIgnoreFile(file string) (ignoreRules, error) {
	text, err := textfile.Read(file)
	if errors.Is(err, fs.ErrNotExist) {
		return nil, nil
	}
	if err != nil {
		return nil, err
	}
	rules, err := parseIgnore(string(text))
	if err != nil {
		return nil, fmt.Errorf("%s: %w", file, err)
	}
	return rules, nil
}

// patternPart matches the parts of a pattern: wildcards, a class, an escaped character, or any other one.
var patternPart = regexp.MustCompile(`(?s)^\*\*/|/\*\*/|/\*\*$|\*+|\[[!^]?[^\]]+\]|\\.|.`)

func parseIgnore(text string) (rules ignoreRules, err error) {
	for i, line := range strings.Split(text, "\n") {
		pattern := strings.TrimSpace(line)
		if pattern == "" || pattern[0] == '#' {
			continue
		}
		var r ignoreRule
		pattern, r.keep = strings.CutPrefix(pattern, "!")
		pattern, r.dirOnly = strings.CutSuffix(pattern, "/")
		if !strings.Contains(pattern, "/") { // at any depth
			pattern = "**/" + pattern
		}
		pattern = strings.TrimPrefix(strings.TrimPrefix(pattern, "./"), "/")
		if r.paths, err = regexp.Compile("^" + patternPart.ReplaceAllStringFunc(pattern, expressionOf) + "$"); err != nil {
			return nil, fmt.Errorf("line %d: %q is not a pattern such as .env, *.log or /data/", i+1, strings.TrimSpace(line))
		}
		rules = append(rules, r)
	}
	return rules, nil
}

// expressionOf returns the regular expression for a patternPart.
func expressionOf(part string) string {
	switch {
	case part == "**/":
		return "(.*/)?"
	case part == "/**/":
		return "/(.*/)?"
	case part == "/**":
		return "/.+"
	case part[0] == '*':
		return "[^/]*"
	case part == "?":
		return "[^/]"
	case strings.HasPrefix(part, "[!"):
		return "[^" + part[2:]
	case part[0] == '[': // an unclosed one is an error
		return part
	case part[0] == '\\' && len(part) > 1:
		return regexp.QuoteMeta(part[1:])
	}
	return regexp.QuoteMeta(part)
}
