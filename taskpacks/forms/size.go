package forms

import (
	"errors"
	"regexp"
	"strconv"
	"strings"
)

var sizeText = regexp.MustCompile(`^(` + number + `)[ \t]*(?:([kmgtp])(ib|i|b)?|b|bytes?)?$`)

var errNotSize = errors.New("is not a size; use 512MiB, 4GiB or a number of bytes")

// Size parses a number of bytes, or a text such as 4GB, 512MiB, 512Mi or 1G. kB, MB and GB are powers
// of 1000. A single letter is a power of 1024, as in Docker and Slurm.
func Size(text string) (int64, error) {
	sign, rest := cutSign(strings.ReplaceAll(text, "_", ""))
	m := sizeText.FindStringSubmatch(strings.Map(lowerASCII, rest))
	if m == nil {
		return 0, errNotSize
	}
	unit, base := int64(1), int64(1024)
	if m[3] == "b" {
		base = 1000
	}
	if m[2] != "" {
		for range 1 + strings.Index("kmgtp", m[2]) {
			unit *= base
		}
	}
	size := scale(m[1], unit)
	if !size.IsInt64() {
		return 0, errNotSize
	}
	n := size.Int64()
	if exact, _ := strconv.ParseFloat(m[1], 64); unit == 1 && n < 1024 && exact != float64(n) {
		return 0, errNotSize // 1.5 lacks its unit
	}
	return sign * n, nil
}

// lowerASCII is unicode.ToLower without the Kelvin sign and the dotted I, which become k and i.
func lowerASCII(r rune) rune {
	if 'A' <= r && r <= 'Z' {
		return r - 'A' + 'a'
	}
	return r
}
