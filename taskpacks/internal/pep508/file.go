package pep508

import (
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
