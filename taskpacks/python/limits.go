package python

import (
	"bytes"
	"errors"
	"fmt"
	"io/fs"
	"path/filepath"
	"strings"

	"pytasks/taskpacks"
	"pytasks/taskpacks/internal/pep508"
	"pytasks/taskpacks/internal/tomlfile"
	"pytasks/taskpacks/textfile"
)

const (
	maxScriptSize  = 64 << 20  // bytes
	maxScriptLines = 2_000_000 // of a script with a header
	maxHeader      = 256 << 10 // bytes of all headers of a script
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
		err = checkHeaders(textfile.DecodeASCII(source))
	}
	if err != nil && !errors.Is(err, fs.ErrNotExist) { // which Open reports
		return fmt.Errorf("%s: %w", m.Script, err)
	}
	return nil
}

// checkHeaders checks the text that parseMetadata may decode.
func checkHeaders(source []byte) error {
	if !bytes.Contains(source, []byte(headerStart)) {
		return nil
	}
	text := lineEnds.Replace(string(source))
	if strings.Count(text, "\n") > maxScriptLines {
		return textfile.Limitf("a script with a header has more than %d lines", maxScriptLines)
	}
	lines, size := strings.Split(text, "\n"), 0
	for start, line := range lines {
		if strings.TrimRight(line, " \t") != headerStart {
			continue
		}
		var block []byte
		for _, line := range lines[start+1:] {
			if !isHeaderLine(line) {
				break
			}
			if size += len(line) + 1; size > maxHeader {
				return textfile.Limitf("the header has more than %d KiB", maxHeader>>10)
			}
			block = append(append(block, line[min(2, len(line)):]...), '\n')
		}
		// Comments that follow the header are not TOML.
		block = block[:max(0, bytes.LastIndex(block, []byte("\n///")))]
		if err := tomlfile.Check(block); err != nil {
			return fmt.Errorf("in the header that begins at line %d: %w", start+1, err)
		}
	}
	return nil
}
