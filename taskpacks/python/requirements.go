package python

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"unicode/utf8"

	"pytasks/taskpacks/textfile"
)

// requirementLine is a line of a requirements file, joined with the lines that continue it.
type requirementLine struct {
	number int    // of its first line, from 1
	text   string // without a comment; not empty
	above  string // the comment in the line above it
}

var (
	lineEnds       = strings.NewReplacer("\r\n", "\n", "\r", "\n")
	commentPattern = regexp.MustCompile(`(^|\s)#.*`)
	// includePattern matches -r FILE and -c FILE in all their forms.
	includePattern = regexp.MustCompile(
		`^(?:-[rc]\s*|--(?:requirement|constraint)s?(?:\s*=\s*|\s+))(?:"([^"]+)"|'([^']+)'|(.+))$`)
)

// splitRequirements splits a requirements file into lines as pip does.
func splitRequirements(data []byte) (lines []requirementLine) {
	physical := strings.Split(lineEnds.Replace(string(textfile.DecodeASCII(data))), "\n")
	for i := 0; i < len(physical); i++ {
		line := requirementLine{number: i + 1}
		if i > 0 && isComment(physical[i-1]) {
			line.above = physical[i-1]
		}
		var joined strings.Builder
		for ; i+1 < len(physical) && strings.HasSuffix(physical[i], `\`) && !isComment(physical[i]); i++ {
			joined.WriteString(strings.TrimRight(physical[i], `\`))
		}
		if !isComment(physical[i]) {
			joined.WriteString(strings.TrimRight(physical[i], `\`))
		}
		if line.text = strings.TrimSpace(commentPattern.ReplaceAllString(joined.String(), "")); line.text != "" {
			lines = append(lines, line)
		}
	}
	return lines
}

func isComment(line string) bool { return strings.HasPrefix(strings.TrimSpace(line), "#") }

// packRequirements are the requirements file of a pack, and the files of the pack that it includes.
type packRequirements struct {
	others []string            // the lines of the first file that are not about the client
	client []clientRequirement // from all files

	// cleaned has the text that installers get instead of a file, by its path in the pack. It lacks
	// the lines about the client, and is UTF-8. Other lines keep their numbers.
	cleaned map[string]string
}

// readRequirements reads the requirements of the pack in dir. It may have none.
func readRequirements(dir string) (packRequirements, error) {
	p := packRequirements{cleaned: map[string]string{}}
	files := []string{requirementsFile}
	for i := 0; i < len(files); i++ {
		data, err := os.ReadFile(filepath.Join(dir, files[i]))
		if errors.Is(err, fs.ErrNotExist) || err != nil && i > 0 { // the installer reports an included file
			continue
		}
		if err != nil {
			return p, fmt.Errorf("read the requirements: %w", err)
		}
		lines := splitRequirements(data)
		if others := p.add(files[i], data, lines); i == 0 {
			p.others = others
		}
		for _, line := range lines {
			if file := includedFile(files[i], line.text); file != "" && !slices.Contains(files, file) {
				files = append(files, file)
			}
		}
	}
	return p, nil
}

// add fills p.client and p.cleaned for one file. It returns the lines that are left in it.
func (p *packRequirements) add(file string, data []byte, lines []requirementLine) (others []string) {
	var text strings.Builder
	at := 1
	for _, line := range lines {
		if required, ok := parseClientRequirement(line.text, line.above); ok {
			required.source = file
			p.client = append(p.client, required)
			continue
		}
		text.WriteString(strings.Repeat("\n", line.number-at) + line.text)
		at, others = line.number, append(others, line.text)
	}
	// Editors and shells save files in encodings that pip or uv refuse.
	plain := utf8.Valid(data) && !textfile.IsWide(data) && !strings.Contains(string(data), textfile.Mark)
	if len(others) < len(lines) || !plain && utf8.ValidString(text.String()) {
		p.cleaned[file] = text.String() + "\n"
	}
	return others
}

// includedFile returns the path in the pack of the file that a line of another file includes, or "".
func includedFile(from, line string) string {
	m := includePattern.FindStringSubmatch(line)
	if m == nil {
		return ""
	}
	name := m[1] + m[2] + m[3]
	path := filepath.Join(filepath.Dir(from), name)
	if filepath.IsAbs(name) || strings.Contains(name, "://") || !filepath.IsLocal(path) {
		return ""
	}
	return path
}

// requirements returns the lines of a requirements file, without comments and empty lines. They go
// into the key of an environment: any change here makes nodes build their environments again.
func requirements(path string) ([]string, error) {
	text, err := textfile.ReadASCII(path) // "pip freeze >" in PowerShell writes UTF-16
	if errors.Is(err, fs.ErrNotExist) {
		return nil, nil
	}
	if err != nil {
		return nil, fmt.Errorf("read the requirements: %w", err)
	}
	var lines []string
	for line := range strings.Lines(strings.ReplaceAll(string(text), "\r", "\n")) {
		line, _, _ = strings.Cut(line, " #")
		if line = strings.TrimSpace(line); line != "" && line[0] != '#' {
			lines = append(lines, line)
		}
	}
	return lines, nil
}

// namesFile reports whether a line of a requirements file may name a file or folder in the pack,
// such as "./lib" or "-r more.txt". If it wrongly returns true, the pack only shares its
// environment less often.
func namesFile(line string) bool {
	switch {
	case strings.Contains(line, "file:"):
		return true
	case strings.Contains(line, "://"):
		return false
	case line[0] == '-', line[0] == '.', strings.Contains(line, "/"):
		return true
	}
	return archivePattern.MatchString(line)
}

var archivePattern = regexp.MustCompile(`\.(whl|zip|gz|tgz|bz2|xz|tar)($|[\s;\[])`)
