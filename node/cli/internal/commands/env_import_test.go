package commands

import (
	"fmt"
	"strings"
	"testing"
)

func TestParseDotenv(t *testing.T) {
	for text, want := range map[string]string{
		"# comment\r\n\r\nexport A = b c # why\r\nB=#x\nC= # nothing": `[{"A" "b c"} {"B" "#x"} {"C" ""}]`,
		`A='a # "b" ${C} \n'`:            `[{"A" "a # \"b\" ${C} \\n"}]`,
		"A=\"one\ntwo\\n\\\"\" # why\n":  `[{"A" "one\ntwo\n\""}]`,
		"A=1\nB=${A}$A${C:-2}\nA=it's=3": `[{"B" "1$A2"} {"A" "it's=3"}]`,
		"A=1\n\nB: hunter2":              "line 3: write a variable as NAME=value",
		"A=\"hunter2\nB=1":               "line 1: write a variable",
		"A='a' hunter2":                  "line 1: write a variable",
		"A=${hunter2}":                   "line 1: A refers to a variable that no earlier line sets",
		"A=" + strings.Repeat("x", 4e4):  "line 1: the value of A has a zero byte, or more than 32768 bytes",
	} {
		variables, err := parseDotenv(text)
		got := fmt.Sprintf("%q", variables)
		if err != nil {
			got = err.Error()
		}
		if !strings.HasPrefix(got, want) || strings.Contains(got, "hunter2") {
			t.Errorf("%.80q: got %s, want %s", text, got, want)
		}
	}
}
