package yamlfile

import (
	"cmp"
	"fmt"
	"math/big"
	"regexp"
	"strconv"
	"strings"
)

var (
	decimal   = regexp.MustCompile(`^([+-]?)(?:([0-9]+)(\.[0-9]*)?|(\.[0-9]+))([eE][+-]?[0-9]+)?$`)
	prefixed  = regexp.MustCompile(`^[+-]?0([xX][0-9A-Fa-f]{1,1000}|[oO][0-7]{1,1000}|[bB][01]{1,1000})$`)
	octal     = regexp.MustCompile(`^[+-]?0+([1-7][0-7]+)$`) // 07 and 09 have only one reading
	notFinite = regexp.MustCompile(`^[+-]?\.(inf|Inf|INF|nan|NaN|NAN)$`)
)

// jsonNumber returns a value without quotes as a JSON number with the same digits, or "" if it is no
// number.
func jsonNumber(text string) (string, error) {
	if text == "" || !strings.Contains("+-.0123456789", text[:1]) {
		return "", nil
	}
	digits := strings.ReplaceAll(text, "_", "")
	if m := octal.FindStringSubmatch(digits); m != nil {
		return "", fmt.Errorf("%.40s is ambiguous; write %.40[1]q in quotes for text, %.40[2]s for a decimal number, "+
			"or 0o%.40[2]s for an octal one", text, m[1])
	}
	if notFinite.MatchString(text) {
		return "", fmt.Errorf("JSON has no number %s; write null, or put it in quotes", text)
	}
	if prefixed.MatchString(digits) {
		n, _ := new(big.Int).SetString(digits, 0)
		return n.String(), nil
	}
	m := decimal.FindStringSubmatch(digits)
	if m == nil {
		return "", nil
	}
	if _, err := strconv.ParseFloat(digits, 64); err != nil && m[5] != "" { // such as the commit 12e34567
		return "", fmt.Errorf("%.40s is too large for a number; write it in quotes for text", text)
	}
	fraction := m[3] + m[4]
	if fraction == "." {
		fraction = ".0"
	}
	return strings.TrimPrefix(m[1], "+") + cmp.Or(strings.TrimLeft(m[2], "0"), "0") + fraction + m[5], nil
}
