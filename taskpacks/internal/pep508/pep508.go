// Package pep508 reads the requirements of Python packages, their markers, and files that list them.
package pep508

import (
	"regexp"
	"strings"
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
