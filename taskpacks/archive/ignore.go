package archive

import (
	"errors"
	"fmt"
	"io/fs"

	"pytasks/taskpacks/internal/ignore"
	"pytasks/taskpacks/textfile"
)

// IgnoreFile is the file at the top of a pack's folder that lists what PackWithout leaves out. It has the patterns
// of .gitignore. The dashboard reads it in the same way: see lib/ignore.js.
const IgnoreFile = ".pytasksignore"

// ignoreRules are the lines of an IgnoreFile. The zero value has none.
type ignoreRules struct {
	list   *ignore.List
	budget ignore.Budget
}

// ignore reports whether to leave out a file or folder. The last rule that matches decides.
func (rules *ignoreRules) ignore(path string, isDir bool) bool {
	ignored, _ := rules.list.Match(path, isDir)
	return ignored
}

// readIgnoreFile returns no rules if there is no such file.
func readIgnoreFile(file string) (*ignoreRules, error) {
	text, err := textfile.ReadAtMost(file, ignore.MaxSize)
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return nil, err
	}
	rules, err := parseIgnore(string(text))
	if err != nil {
		return nil, fmt.Errorf("%s: %w", file, err)
	}
	return rules, nil
}

func parseIgnore(text string) (rules *ignoreRules, err error) {
	rules = &ignoreRules{}
	rules.list, err = rules.budget.Own([]byte(text))
	return rules, err
}
