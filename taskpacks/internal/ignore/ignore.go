// Package ignore matches paths against the patterns of a .gitignore or a .pytasksignore. Each pattern is filed under a
// piece of plain text that it has, and a path meets only the patterns whose piece it contains.
package ignore

import (
	"fmt"
	"regexp"
	"slices"
	"strings"

	"pytasks/taskpacks/textfile"
)

const (
	MaxSize    = 4 << 20 // bytes of all files of a Budget together
	maxPattern = 1024    // bytes
	maxPiece   = 24      // bytes
	// maxSteps limits the bytes of the patterns that paths meet, apart from the first freeSteps for each path.
	maxSteps, freeSteps = 2_000_000, 200
)

// Budget counts what the lists of one folder have used. The zero value is ready.
type Budget struct{ size, steps int }

// Err returns an error if matching has taken too many steps. The answers of Match are then wrong.
func (b *Budget) Err() error {
	if b.steps > maxSteps {
		return textfile.Limitf("the files are compared with more than %d bytes of similar ignore patterns", maxSteps)
	}
	return nil
}

// rule is a line of a file.
type rule struct {
	pattern       string
	paths         *regexp.Regexp // compiled on first use; nil if the pattern is not valid
	isCompiled    bool
	keep, dirOnly bool // the line begins with !, or ends with /
}

func (r *rule) compile() *regexp.Regexp {
	if !r.isCompiled {
		r.paths, _ = regexp.Compile(expressionOf(r.pattern))
		r.isCompiled = true
	}
	return r.paths
}

// List has the patterns of a file.
type List struct {
	budget  *Budget
	rules   []rule
	byPiece map[string][]int // indexes of rules
	sizes   [maxPiece + 1]bool
}

// Git reads a .gitignore. Like git, it skips patterns that are not valid.
func (b *Budget) Git(data []byte) (*List, error) { return b.parse(textfile.DecodeASCII(data), true) }

// Own reads a .pytasksignore. It refuses patterns that are not valid, and allows indentation and a leading "./".
func (b *Budget) Own(data []byte) (*List, error) {
	text, err := textfile.Decode(data)
	if err != nil {
		return nil, err
	}
	return b.parse(text, false)
}

const class = `\[[!^]?\]?(?:\[:\w+:\]|\\.|[^\]])*\]`

var wildcards = regexp.MustCompile(`(?s)` + class + `|\\.|[*?/]`)

func (b *Budget) parse(data []byte, isGit bool) (*List, error) {
	l, number := &List{budget: b, byPiece: map[string][]int{}}, 0
	if b.size += len(data); b.size > MaxSize {
		return nil, textfile.Limitf("the ignore files together have more than %d MiB", MaxSize>>20)
	}
	for line := range strings.SplitSeq(strings.NewReplacer("\r\n", "\n", "\r", "\n").Replace(string(data)), "\n") {
		r := rule{pattern: strings.TrimRight(line, " ")}
		if number++; !isGit {
			r.pattern = strings.TrimSpace(line)
		}
		if strings.HasSuffix(r.pattern, `\`) && strings.HasSuffix(line, " ") {
			r.pattern += " "
		}
		if r.pattern == "" || r.pattern[0] == '#' {
			continue
		}
		if len(line) > maxPattern {
			return nil, textfile.Limitf("line %d: the pattern has more than %d bytes", number, maxPattern)
		}
		r.pattern, r.keep = strings.CutPrefix(r.pattern, "!")
		r.pattern, r.dirOnly = strings.CutSuffix(r.pattern, "/")
		if !isGit && strings.HasPrefix(r.pattern, "./") {
			r.pattern = r.pattern[1:]
		}
		if !isGit && strings.ContainsAny(r.pattern, `[\`) && r.compile() == nil {
			return nil, fmt.Errorf("line %d: %q is not a pattern such as .env, *.log or /data/", number, line)
		}
		best := "" // the piece with the fewest rules, and of these the longest
		for _, piece := range wildcards.Split(r.pattern, -1) {
			for _, piece := range []string{piece[:min(len(piece), maxPiece)], piece[max(0, len(piece)-maxPiece):]} {
				more := len(l.byPiece[piece]) - len(l.byPiece[best])
				if piece != "" && (best == "" || more < 0 || more == 0 && len(piece) > len(best)) {
					best = piece
				}
			}
		}
		l.byPiece[best], l.sizes[len(best)], l.rules = append(l.byPiece[best], len(l.rules)), true, append(l.rules, r)
	}
	return l, nil
}

// Match returns what the last matching pattern says about a path, which is relative to the folder of the file. ok is
// false if none matches, or l is nil. The caller must check Budget.Err before it relies on the answers.
func (l *List) Match(path string, isDir bool) (ignored, ok bool) {
	if l == nil {
		return false, false
	}
	pieces, last, free := []string{""}, -1, freeSteps
	for size := 1; size <= maxPiece; size++ {
		for i := 0; l.sizes[size] && i+size <= len(path); i++ {
			if piece := path[i : i+size]; l.byPiece[piece] != nil && !slices.Contains(pieces, piece) {
				pieces = append(pieces, piece)
			}
		}
	}
	for _, piece := range pieces {
		for _, i := range slices.Backward(l.byPiece[piece]) {
			r := &l.rules[i]
			if i < last || l.budget.steps > maxSteps {
				break
			}
			if free -= len(r.pattern) + 1; free < 0 {
				l.budget.steps, free = l.budget.steps-free, 0
			}
			if (isDir || !r.dirOnly) && r.compile() != nil && r.paths.MatchString(path) {
				last = i
			}
		}
	}
	return last >= 0 && !l.rules[last].keep, last >= 0
}

// patternPart matches the parts of a name in a pattern: stars, a class, an escaped character, or any other one.
var patternPart = regexp.MustCompile(`(?s)\*+|` + class + `|\\.|.`)

// expressionOf returns the regular expression for a pattern. It is not valid if the pattern is not.
func expressionOf(pattern string) string {
	var text strings.Builder
	if text.WriteString("(?s)^"); !strings.Contains(pattern, "/") { // at any depth
		text.WriteString("(.*/)?")
	}
	names := strings.Split(strings.TrimPrefix(pattern, "/"), "/")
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
	return text.String() + "$"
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
