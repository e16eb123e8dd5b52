// Package pep508 reads the requirements of Python packages, their markers, and files that list them.
package pep508

import (
	"bytes"
	"os"
	"regexp"
	"strings"

	"pytasks/taskpacks/textfile"
)

// Requirement is a line such as `celery[redis]>=5; python_version >= "3.9"`.
type Requirement struct {
	Name     string // normalized
	Extras   []string
	Versions string // such as ">=5,<6"
	URL      string // wins over Versions
	Marker   string
}

const clause = `(?:~=|===?|!=|<=?|>=?)\s*[\w.*+!-]+\s*`

var (
	requirementPattern = regexp.MustCompile(`^\s*([A-Za-z0-9][\w.-]*)\s*(?:\[([^\]]*)\])?\s*` +
		`(?:@\s*(\S*[^\s;])|\(?\s*((?:` + clause + `,?\s*)*)\)?)\s*(?:;\s*(.*?))?(?:\s+--hash[=\s]\s*\S+)*\s*$`)
	separators = regexp.MustCompile(`[-_.]+`)
)

// Parse reads a requirement, and ignores its hashes. ok is false for other text, such as an option or a path.
func Parse(text string) (r Requirement, ok bool) {
	m := requirementPattern.FindStringSubmatch(text)
	if m == nil {
		return r, false
	}
	return Requirement{
		Name: Normalize(m[1]), Extras: SplitExtras(m[2]), URL: m[3], Versions: strings.TrimSpace(m[4]), Marker: m[5],
	}, true
}

// String returns the requirement as installers read it.
func (r *Requirement) String() string {
	text := r.Name
	if len(r.Extras) > 0 {
		text += "[" + strings.Join(r.Extras, ",") + "]"
	}
	if r.URL != "" {
		text += " @ " + r.URL
	} else {
		text += r.Versions
	}
	if r.Marker != "" {
		text += " ; " + r.Marker
	}
	return text
}

// Normalize returns the same text for all spellings of the name of a package or an extra.
func Normalize(name string) string { return strings.ToLower(separators.ReplaceAllString(name, "-")) }

// SplitExtras returns the normalized names in a list such as "redis, sqs".
func SplitExtras(list string) []string {
	return strings.Fields(Normalize(strings.ReplaceAll(list, ",", " ")))
}

// Machine is what markers ask about.
type Machine struct {
	Variables map[string]string // such as python_version and extra
	// Matches reports whether a version satisfies a clause such as ">=3.9". It fails for other text.
	Matches func(version, clause string) (bool, error)
}

const maxTokens = 2000 // of a marker; limits the recursion

var markerToken = regexp.MustCompile(`"[^"]*"|'[^']*'|not\s+in\b|[\w.]+|[<>=!~]+|\S`)

// Applies evaluates a marker. The empty one always applies. ok is false if it is not understood.
func (m *Machine) Applies(marker string) (applies, ok bool) {
	e := &evaluation{Machine: m, tokens: markerToken.FindAllString(marker, maxTokens+1)}
	if len(e.tokens) == 0 || len(e.tokens) > maxTokens {
		return true, len(e.tokens) == 0
	}
	applies = e.or()
	return applies, !e.failed && len(e.tokens) == 0
}

type evaluation struct {
	*Machine
	tokens []string // those that are left
	failed bool
}

func (e *evaluation) next() (token string) {
	if len(e.tokens) > 0 {
		token, e.tokens = e.tokens[0], e.tokens[1:]
	}
	return token
}

func (e *evaluation) take(token string) bool {
	return len(e.tokens) > 0 && e.tokens[0] == token && e.next() != ""
}

func (e *evaluation) or() bool {
	result := e.and()
	for e.take("or") {
		result = e.and() || result
	}
	return result
}

func (e *evaluation) and() bool {
	result := e.comparison()
	for e.take("and") {
		result = e.comparison() && result
	}
	return result
}

func (e *evaluation) comparison() bool {
	if e.take("(") {
		result := e.or()
		e.failed = !e.take(")") || e.failed
		return result
	}
	first, operator, second := e.next(), e.next(), e.next()
	left, right := e.value(first), e.value(second)
	if first == "extra" || second == "extra" {
		left, right = Normalize(left), Normalize(right)
	}
	if operator == "in" || strings.HasPrefix(operator, "not") {
		return strings.Contains(right, left) == (operator == "in")
	}
	if matches, err := e.Matches(left, operator+right); err == nil {
		return matches
	}
	e.failed = e.failed || operator != "==" && operator != "!="
	return (left == right) == (operator == "==")
}

func (e *evaluation) value(token string) string {
	if len(token) >= 2 && (token[0] == '"' || token[0] == '\'') {
		return token[1 : len(token)-1]
	}
	value, ok := e.Variables[token]
	e.failed = e.failed || !ok
	return value
}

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

var (
	editablePattern = regexp.MustCompile(`^(?:-e|--editable)[\s=]*(?:"([^"]*)"|'([^']*)')?(.*)$`)
	// locationPattern matches what installers cannot take for the name of a package.
	locationPattern = regexp.MustCompile(`^(?:[./$~]|[\w+]+:|[^;/]*@)`)
)

// WithoutEditable returns a line that installs the same package, but not as editable.
func WithoutEditable(line string) string {
	m := editablePattern.FindStringSubmatch(line)
	if m == nil {
		return line
	}
	if line = m[1] + m[2] + m[3]; !IsLocated(line) {
		return "./" + line
	}
	return line
}

// IsLocated reports whether a line without -e takes a package from a path or a URL.
func IsLocated(line string) bool {
	return !strings.HasPrefix(line, "-") && locationPattern.MatchString(line)
}
