// Package ignore matches paths against the patterns of a .gitignore or a .pytasksignore. Each pattern is filed under a
// piece of plain text that it has, and a path meets only the patterns whose piece it contains.
package ignore

import (
	"fmt"
	"regexp"
	"slices"
	"strings"

	"mvdan.cc/sh/v3/pattern"

	"pytasks/taskpacks/secretfiles"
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

// wildcards matches what is no plain text in a pattern: a class, an escaped character, a star and so on.
var wildcards = regexp.MustCompile(`(?s)\[[!^]?\]?(?:\[:\w+:\]|\\.|[^\]])*\]|\\.|[*?/]`)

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
	return l.match(path, isDir, func(*rule) bool { return true })
}

// Names reports whether a line with ! names a path: its last part has no wildcard, or is itself the name of a secret,
// as *.pem is. rules.py in the Python client has the same rule.
func (l *List) Names(path string, isDir bool) bool {
	_, ok := l.match(path, isDir, func(r *rule) bool {
		last := r.pattern[strings.LastIndexByte(r.pattern, '/')+1:]
		return r.keep && (!strings.ContainsAny(escaped.ReplaceAllString(last, ""), "*?[") || secretfiles.Secret.MatchPath(last))
	})
	return ok
}

// match is Match for the rules that count.
func (l *List) match(path string, isDir bool, counts func(*rule) bool) (ignored, ok bool) {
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
			if (isDir || !r.dirOnly) && r.compile() != nil && r.paths.MatchString(path) && counts(r) {
				last = i
			}
		}
	}
	return last >= 0 && !l.rules[last].keep, last >= 0
}

var (
	escaped   = regexp.MustCompile(`\\.`)
	manyStars = regexp.MustCompile(`\*{3,}`)
	// Unlike a shell, we match whole paths, so a negated class must not match a slash.
	withoutSlash = strings.NewReplacer("[^]", `[^/\]`, "[^-", `[^/\-`, "[^", "[^/")
)

// compile returns nil if the pattern is not valid.
func (r *rule) compile() *regexp.Regexp {
	if !r.isCompiled {
		glob := "**/" + r.pattern // at any depth
		if strings.Contains(r.pattern, "/") {
			glob = strings.TrimPrefix(r.pattern, "/")
		}
		const mode = pattern.Filenames | pattern.EntireString | pattern.GlobLeadingDot
		text, err := pattern.Regexp(manyStars.ReplaceAllString(glob, "**"), mode)
		isOpen := strings.Contains(wildcards.ReplaceAllString(glob, ""), "[")
		if err == nil && !isOpen && !strings.Contains(glob, "\x00") { // the library would end the pattern at a NUL
			r.paths, _ = regexp.Compile(withoutSlash.Replace(text))
		}
		r.isCompiled = true
	}
	return r.paths
}
