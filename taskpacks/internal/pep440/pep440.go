// Package pep440 checks versions of Python and its packages against specifiers such as ">=3.9,<4".
package pep440

import (
	"cmp"
	"fmt"
	"math"
	"regexp"
	"slices"
	"strconv"
	"strings"
)

var (
	versionPattern = regexp.MustCompile(`(?i)^v?(?:(\d+)!)?(\d+(?:\.\d+)*)` +
		`(?:[-_.]?(alpha|a|beta|b|preview|pre|rc|c)[-_.]?(\d*))?` +
		`(-\d+|[-_.]?(?:post|rev|r)[-_.]?\d*)?` +
		`([-_.]?dev[-_.]?\d*)?` +
		`(?:\+[a-z0-9]+(?:[-_.][a-z0-9]+)*)?$`)
	clausePattern = regexp.MustCompile(`^(~=|===?|!=|<=|>=|<|>)\s*(\S+?)(\.\*)?$`)
)

// The stages of a release, in their order.
const (
	development = iota // as in 1.0.dev1, which comes before 1.0a1
	alpha
	beta
	candidate
	final
)

// version is a version without its local part, such as "+abc".
type version struct {
	release    []int // starts with the epoch
	stage, pre int
	post       int // -1 if it has none
	dev        int // math.MaxInt if it has none
}

func parse(text string) (v version, ok bool) {
	m := versionPattern.FindStringSubmatch(text)
	if m == nil {
		return v, false
	}
	v = version{release: []int{number(m[1])}, stage: final, pre: number(m[4]), post: -1, dev: math.MaxInt}
	for part := range strings.SplitSeq(m[2], ".") {
		v.release = append(v.release, number(part))
	}
	if m[5] != "" {
		v.post = number(m[5])
	}
	if m[6] != "" {
		v.dev = number(m[6])
	}
	switch stage := strings.ToLower(m[3]); {
	case strings.HasPrefix(stage, "a"):
		v.stage = alpha
	case strings.HasPrefix(stage, "b"):
		v.stage = beta
	case stage != "":
		v.stage = candidate
	case m[5] == "" && m[6] != "":
		v.stage = development
	}
	return v, true
}

// number returns the number at the end of a text, or 0.
func number(text string) int {
	n, _ := strconv.Atoi(strings.TrimLeftFunc(text, func(r rune) bool { return r < '0' || r > '9' }))
	return n
}

// start returns the first n numbers of the release, filled up with zeros.
func (v version) start(n int) []int { return slices.Concat(v.release, make([]int, n))[:n] }

func (v version) isPreRelease() bool { return v.stage != final || v.dev != math.MaxInt }

// Matches reports whether a version satisfies all of some clauses, which are separated by commas.
// It ignores the local parts of versions. Pre-releases count like other versions, as they do for a
// package that is already installed.
func Matches(have, clauses string) (bool, error) {
	v, ok := parse(have)
	if !ok {
		return false, fmt.Errorf("%q is not a version", have)
	}
	all := true
	for clause := range strings.SplitSeq(clauses, ",") {
		if clause = strings.TrimSpace(clause); clause == "" {
			continue
		}
		m := clausePattern.FindStringSubmatch(clause)
		if m == nil {
			return false, fmt.Errorf("%q is not an operator with a version", clause)
		}
		want, ok := parse(m[2])
		if !ok {
			return false, fmt.Errorf("%q is not a version", m[2])
		}
		all = all && v.satisfies(m[1], want, m[3] != "")
	}
	return all, nil
}

func (v version) satisfies(operator string, want version, wildcard bool) bool {
	n := len(want.release)
	longest := max(n, len(v.release))
	release := slices.Compare(v.start(longest), want.start(longest))
	order := cmp.Or(release, slices.Compare(
		[]int{v.stage, v.pre, v.post, v.dev}, []int{want.stage, want.pre, want.post, want.dev}))
	equal := order == 0 || wildcard && slices.Equal(v.start(n), want.release)
	switch operator {
	case "==", "===":
		return equal
	case "!=":
		return !equal
	case "<=":
		return order <= 0
	case ">=":
		return order >= 0
	case "<": // <2 excludes 2.0rc1
		return order < 0 && (release != 0 || !v.isPreRelease() || want.isPreRelease())
	case ">": // >2 excludes 2.0.post1
		return order > 0 && (release != 0 || v.post < 0 || want.post >= 0)
	}
	return order >= 0 && slices.Equal(v.start(n-1), want.start(n-1)) // ~=
}
