package python

import (
	"errors"
	"fmt"
	"io/fs"
	"path/filepath"
	"regexp"
	"strings"

	"pytasks/taskpacks"
	"pytasks/taskpacks/internal/pep508"
	"pytasks/taskpacks/internal/tomlfile"
	"pytasks/taskpacks/textfile"
)

const (
	maxScriptSize  = 64 << 20  // bytes
	maxScriptLines = 2_000_000 // of a script with a header
	maxHeader      = 256 << 10 // bytes
)

// CheckLimits returns an error if a file that Open reads is too large or too complex. Open does not check that, so
// that installed packs always load.
func CheckLimits(dir string, m *taskpacks.Manifest) error {
	files := []string{requirementsFile}
	if m.Application != nil {
		files = []string{taskpacks.ApplicationRequirements, taskpacks.ApplicationConstraints}
	}
	for _, file := range files {
		var budget pep508.Budget
		if _, err := readRequirementsWith(dir, file, func(path string) (data []byte, lines []pep508.Line, err error) {
			if data, err = textfile.ReadAtMost(path, pep508.MaxSize); err == nil {
				lines, err = budget.Split(data)
			}
			return data, lines, err
		}); err != nil {
			return err
		}
	}
	if m.Script == "" {
		return nil
	}
	source, err := textfile.ReadAtMost(filepath.Join(dir, m.Script), maxScriptSize)
	if err == nil {
		err = checkHeaders(string(textfile.DecodeASCII(source)))
	}
	if err != nil && !errors.Is(err, fs.ErrNotExist) { // which Open reports
		return fmt.Errorf("%s: %w", m.Script, err)
	}
	return nil
}

// header matches the comments that parseMetadata may decode, up to the last line that looks like their end.
var header = regexp.MustCompile(`(?m)^# /// script[ \t]*\n((?:#(?: .*)?\n)*)# ///[ \t]*$`)

func checkHeaders(source string) error {
	if !strings.Contains(source, headerStart) {
		return nil
	}
	if source = lineEnds.Replace(source); strings.Count(source, "\n") > maxScriptLines {
		return textfile.Limitf("a script with a header has more than %d lines", maxScriptLines)
	}
	for _, m := range header.FindAllStringSubmatch(source, 2) { // parseMetadata refuses a second one
		if len(m[1]) > maxHeader || strings.Count(m[1], headerStart) > maxHeaderEnds {
			return textfile.Limitf("the header has more than %d KiB or %d beginnings", maxHeader>>10, maxHeaderEnds)
		}
		for text, more := m[1], true; more; _, text, more = strings.Cut(text, headerStart) { // each may begin a block
			if err := tomlfile.Check([]byte(strings.ReplaceAll("\n"+text, "\n#", "\n"))); err != nil {
				return fmt.Errorf("in the header: %w", err)
			}
		}
	}
	return nil
}
