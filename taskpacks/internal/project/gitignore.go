package project

import (
	"context"
	"os"
	"os/exec"
	"path"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"time"

	"pytasks/taskpacks/textfile"
)

// rule is a line of a .gitignore.
type rule struct {
	paths   *regexp.Regexp // matches paths relative to base
	base    string         // the folder of the file, as an absolute path that ends with /
	keep    bool           // the line begins with !
	dirOnly bool           // the line ends with /
}

// rules are in the order of their files, from the outside in.
type rules []rule

// match returns what the last matching rule says about an absolute path. ok is false if none matches.
func (all rules) match(name string, isDir bool) (ignored, ok bool) {
	for _, r := range slices.Backward(all) {
		if (isDir || !r.dirOnly) && r.paths.MatchString(strings.TrimPrefix(name, r.base)) {
			return !r.keep, true
		}
	}
	return false, false
}

// with returns the rules and those of a file, which apply to the folder base. Like git, it skips patterns that are not
// valid.
func (all rules) with(data []byte, base string) rules {
	all = slices.Clip(all)
	for _, line := range strings.FieldsFunc(string(textfile.DecodeASCII(data)), isLineEnd) {
		pattern := strings.TrimRight(line, " ")
		if strings.HasSuffix(pattern, `\`) && pattern != line {
			pattern += " "
		}
		if pattern == "" || pattern[0] == '#' {
			continue
		}
		r := rule{base: strings.TrimSuffix(base, "/") + "/"}
		pattern, r.keep = strings.CutPrefix(pattern, "!")
		pattern, r.dirOnly = strings.CutSuffix(pattern, "/")
		start := "(?s)^"
		if !strings.Contains(pattern, "/") {
			start = "(?s)(^|/)"
		}
		var err error
		if r.paths, err = regexp.Compile(start + expressionOf(strings.TrimPrefix(pattern, "/")) + "$"); err == nil {
			all = append(all, r)
		}
	}
	return all
}

func isLineEnd(r rune) bool { return r == '\n' || r == '\r' }

// patternPart matches the parts of a name in a pattern: stars, a class, an escaped character, or any other one.
var patternPart = regexp.MustCompile(`(?s)\*+|\[[!^]?\]?(?:\[:\w+:\]|\\.|[^\]])*\]|\\.|.`)

// expressionOf returns the regular expression for a pattern. It is not valid if the pattern is not.
func expressionOf(pattern string) string {
	var text strings.Builder
	names := strings.Split(pattern, "/")
	for i, name := range names {
		isLast := i == len(names)-1
		switch isAny := len(name) > 1 && strings.Trim(name, "*") == ""; {
		case isAny && isLast:
			text.WriteString(".+")
		case isAny:
			text.WriteString("(.*/)?")
		case isLast:
			text.WriteString(patternPart.ReplaceAllStringFunc(name, expressionOfPart))
		default:
			text.WriteString(patternPart.ReplaceAllStringFunc(name, expressionOfPart) + "/")
		}
	}
	return text.String()
}

func expressionOfPart(part string) string {
	switch {
	case part[0] == '*':
		return "[^/]*"
	case part == "?":
		return "[^/]"
	case part == "[" || part == `\`:
		return "(" // not valid
	case strings.HasPrefix(part, "[!") || strings.HasPrefix(part, "[^"):
		return "[^" + strings.TrimSuffix(strings.Replace(part[2:], "-]", `\-]`, 1), "]") + "/]"
	case part[0] == '[':
		return part
	}
	return regexp.QuoteMeta(strings.TrimPrefix(part, `\`))
}

// outerRules returns the rules of the repository around a folder, apart from the folder's own .gitignore. There are
// none if the repository ignores the whole folder, as a home directory under git may.
func outerRules(dir string) (all rules) {
	folders := []string{dir} // from the top of the repository down
	for !exists(filepath.Join(folders[0], ".git")) {
		above := filepath.Dir(folders[0])
		if above == folders[0] {
			return nil
		}
		folders = slices.Insert(folders, 0, above)
	}
	text, _ := readRegular(filepath.Join(folders[0], ".git", "info", "exclude"))
	all = all.with(text, folders[0])
	for i, folder := range folders[:len(folders)-1] {
		text, _ := readRegular(filepath.Join(folder, gitignoreFile))
		all = all.with(text, folder)
		if ignored, _ := all.match(folders[i+1], true); ignored {
			return nil
		}
	}
	return all
}

// trackedPaths returns the files below a folder that git tracks, and their folders. Git never ignores these. Without
// git or a repository, there are none.
func trackedPaths(dir string) map[string]bool {
	ctx, cancel := context.WithTimeout(context.Background(), time.Minute)
	defer cancel()
	git := exec.CommandContext(ctx, "git", "-c", "core.fsmonitor=false", "ls-files", "-z")
	git.Dir = dir
	list, _ := git.Output()
	tracked := map[string]bool{}
	for name := range strings.SplitSeq(string(list), "\x00") {
		for ; name != "" && name != "." && !tracked[name]; name = path.Dir(name) {
			tracked[name] = true
		}
	}
	return tracked
}

func exists(name string) bool {
	_, err := os.Lstat(name)
	return err == nil
}
