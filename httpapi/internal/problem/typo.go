package problem

import (
	"pytasks/taskpacks"
)

// MaxTypoLen is the longest name that Closest compares, in bytes.
const MaxTypoLen = 16

// Closest returns the known name that an unknown name is probably a typo of, or "" if there is
// none. It ignores case. The known names must be in lower case and at most MaxTypoLen long.
//
// It accepts two typos in names of six or more letters, and one in names of five. Shorter names
// look like many other words. So names of four letters may have a missing, extra or swapped letter,
// but no changed one, and even shorter names must match. A body may contain any number of unknown
// names, so Closest allocates nothing.
func Closest(name []byte, known ...string) string {
	if len(name) > MaxTypoLen {
		return ""
	}
	var buffer [MaxTypoLen]byte
	small := buffer[:len(name)]
	for i, c := range name {
		small[i] = Lower(c)
	}
	for _, k := range known {
		n := len(k)
		if n-len(small) > 2 || len(small)-n > 2 {
			continue
		}
		typos, changed := distance(small, k)
		if typos == 0 || n >= 6 && typos <= 2 || n == 5 && typos == 1 || n == 4 && typos == 1 && !changed {
			return k
		}
	}
	return ""
}

// distance returns how many typos turn b into a. A typo is a missing letter, an extra one, a
// changed one, or two swapped ones (optimal string alignment). changed is true if one changed
// letter is the only difference. Both texts must be at most MaxTypoLen long.
func distance(a []byte, b string) (typos int, changed bool) {
	var rows [MaxTypoLen + 1][MaxTypoLen + 1]uint8
	for i := range len(a) + 1 {
		rows[i][0] = uint8(i)
	}
	for j := range len(b) + 1 {
		rows[0][j] = uint8(j)
	}
	differ := 0
	for i := 1; i <= len(a); i++ {
		if i <= len(b) && a[i-1] != b[i-1] {
			differ++
		}
		for j := 1; j <= len(b); j++ {
			cost := uint8(1)
			if a[i-1] == b[j-1] {
				cost = 0
			}
			rows[i][j] = min(rows[i-1][j]+1, rows[i][j-1]+1, rows[i-1][j-1]+cost)
			if i > 1 && j > 1 && a[i-1] == b[j-2] && a[i-2] == b[j-1] {
				rows[i][j] = min(rows[i][j], rows[i-2][j-2]+1)
			}
		}
	}
	return int(rows[len(a)][len(b)]), len(a) == len(b) && differ == 1
}

// Lower converts an ASCII letter to lower case and returns other bytes unchanged.
func Lower(c byte) byte {
	if 'A' <= c && c <= 'Z' {
		return c + 'a' - 'A'
	}
	return c
}

// DidYouMean returns the message about an unknown field that is a typo.
func DidYouMean(name []byte, meant string) string {
	return "unknown field " + Clipped(name) + ": did you mean " + meant + "?"
}

// Hint adds the first fault to the problem that a field is missing, because the caller may have
// misspelled its name.
func (p *Problem) Hint(faults []taskpacks.Fault) *Problem {
	if len(faults) > 0 {
		p.Detail = faults[0].Message
	}
	return p
}

// HintTypo adds a hint to the problem that a field is missing, if name looks like a typo of it.
func (p *Problem) HintTypo(name []byte, field string) *Problem {
	if Closest(name, field) != "" {
		p.Detail = DidYouMean(name, field)
	}
	return p
}
