package pep508

import (
	"bytes"
	"os"
	"regexp"
	"strings"

	"pytasks/taskpacks/textfile"
)

// Line is a line of a requirements file, joined with the lines that continue it.
type Line struct {
	Number int    // of its first line, from 1
	Text   string // without a comment; not empty
	Above  string // the comment in the line above it
}

var (
	lineEnds       = strings.NewReplacer("\r\n", "\n", "\r", "\n")
	commentPattern = regexp.MustCompile(`(^|\s)#.*`)
	// includePattern matches -r FILE and -c FILE in all their forms.
	includePattern = regexp.MustCompile(
		`^(?:-[rc]\s*|--(?:requirement|constraint)s?(?:\s*=\s*|\s+))(?:"([^"]+)"|'([^']+)'|(.+))$`)
)

// Limits of all requirements files of a pack together.
const (
	maxSize         = 16 << 20 // bytes
	maxRequirements = 10_000
	maxFiles        = 100      // which also limits how deep files include each other
	maxLines        = 500_000  // each hash has its own
	maxNesting      = 100      // of the parentheses in a marker
	maxRequirement  = 64 << 10 // bytes of one requirement, without its hashes
)

// Budget counts the requirements files of a pack. The zero value is ready.
type Budget struct{ files, size, lines, requirements int }

// ReadFile reads a file, and splits it. A nil Budget has no limits.
func (b *Budget) ReadFile(path string) (data []byte, lines []Line, err error) {
	if b == nil {
		data, err = os.ReadFile(path)
		return data, SplitFile(data), err
	}
	if data, err = textfile.ReadAtMost(path, maxSize); err == nil {
		lines, err = b.Split(data)
	}
	return data, lines, err
}

// Split is SplitFile, but returns an error that wraps textfile.ErrLimit if the files so far are beyond a limit.
func (b *Budget) Split(data []byte) ([]Line, error) {
	b.files, b.size = b.files+1, b.size+len(data)
	b.lines += max(bytes.Count(data, []byte("\n")), bytes.Count(data, []byte("\r")))
	switch {
	case b.files > maxFiles:
		return nil, textfile.Limitf("the pack has more than %d requirements files", maxFiles)
	case b.size > maxSize || b.lines > maxLines:
		return nil, textfile.Limitf("the requirements have more than %d MiB or %d lines", maxSize>>20, maxLines)
	}
	lines := SplitFile(data)
	if b.requirements += len(lines); b.requirements > maxRequirements {
		return nil, textfile.Limitf("the pack has more than %d requirements", maxRequirements)
	}
	for _, line := range lines {
		if err := CheckSize(line.Text); err != nil {
			return nil, &textfile.Error{Line: line.Number, Cause: err}
		}
	}
	return lines, nil
}

// CheckSize returns an error that wraps textfile.ErrLimit if a requirement is too long or too deep.
func CheckSize(requirement string) error {
	text, _, _ := strings.Cut(requirement, "--hash")
	depth := 0
	for i := 0; i < len(text) && depth <= maxNesting; i++ {
		depth += strings.Count(text[i:i+1], "(") - strings.Count(text[i:i+1], ")")
	}
	if len(text) > maxRequirement || depth > maxNesting {
		return textfile.Limitf("a requirement has more than %d KiB or %d levels of parentheses", maxRequirement>>10, maxNesting)
	}
	return nil
}

// SplitFile splits a requirements file into lines as pip does.
func SplitFile(data []byte) (lines []Line) {
	physical := strings.Split(lineEnds.Replace(string(textfile.DecodeASCII(data))), "\n")
	for i := 0; i < len(physical); i++ {
		line := Line{Number: i + 1}
		if i > 0 && isComment(physical[i-1]) {
			line.Above = physical[i-1]
		}
		var joined strings.Builder
		for ; i+1 < len(physical) && strings.HasSuffix(physical[i], `\`) && !isComment(physical[i]); i++ {
			joined.WriteString(strings.TrimRight(physical[i], `\`))
		}
		if !isComment(physical[i]) {
			joined.WriteString(strings.TrimRight(physical[i], `\`))
		}
		if line.Text = strings.TrimSpace(commentPattern.ReplaceAllString(joined.String(), "")); line.Text != "" {
			lines = append(lines, line)
		}
	}
	return lines
}

func isComment(line string) bool { return strings.HasPrefix(strings.TrimSpace(line), "#") }

// Included returns the file or URL that a line includes, or "". isConstraints is true for -c.
func Included(line string) (name string, isConstraints bool) {
	m := includePattern.FindStringSubmatch(line)
	if m == nil {
		return "", false
	}
	return m[1] + m[2] + m[3], strings.TrimLeft(line, "-")[0] == 'c'
}
