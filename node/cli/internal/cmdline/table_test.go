package cmdline

import (
	"fmt"
	"strings"
	"testing"
)

func TestTable(t *testing.T) {
	for _, test := range []struct {
		text, separator string
		csv, header     bool
		want, says      string
	}{
		{text: "a, b c ,\r\n1,2,3\r\n", separator: ",", want: `[["a" "b c" ""] ["1" "2" "3"]]`},
		{text: "a  b", separator: " +", want: `[["a" "b"]]`},
		{text: "\ufeff\nx\ty\n1\t2\"\n", header: true, want: `[["1" "2\""]]`},
		{text: "\"a,\n\"\"b\",c\n", csv: true, want: `[["a,\n\"b" "c"]]`},
		{text: "a\t\"b\"", csv: true, separator: `\t`, want: `[["a" "b"]]`},
		{text: "\"a,b\",c", separator: ",", want: `[["\"a" "b\"" "c"]]`, says: "add --csv"},
		{text: "a,b\n\n", separator: ",", want: `[["a" "b"] [""]]`, says: "line 2 of standard input is blank"},
		{text: "a,b\n,", csv: true, want: `[["a" "b"] ["" ""]]`, says: "only empty columns"},
		{text: "a,b\nc", csv: true, want: `[["a" "b"] ["c"]]`, says: "line 2 of standard input has 1 columns"},
		{text: "a;b", csv: true, want: `[["a;b"]]`, says: "only one column"},
		{text: "a, b", csv: true, want: `[["a" " b"]]`, says: "spaces around"},
		{text: "title,,\na,b,c", csv: true, header: true, want: `[["a" "b" "c"]]`, says: "without a name"},
		{text: "a,\"b\nc,d", csv: true, want: `[]`, says: "line 1 of standard input: it is not CSV"},
		{text: strings.Repeat(",", MaxColumns), separator: ",", want: `[]`, says: "limit of 10000 columns"},
	} {
		table, err := NewTable(test.separator, test.csv, test.header)
		if err != nil {
			t.Fatal(err)
		}
		said, s := "", Source{File: "-"}
		r := Reader{Stdin: strings.NewReader(test.text), Table: table, Warn: func(text string) { said += text }}
		if err := r.Read(&s); err != nil {
			said = err.Error()
		}
		if got := fmt.Sprintf("%q", s.Rows); got != test.want || !strings.Contains(said, test.says) || test.says == "" && said != "" {
			t.Errorf("%.40q: got %s and %q, want %s and %q", test.text, got, said, test.want, test.says)
		}
	}
}

func TestColumnNames(t *testing.T) {
	var said string
	o := Options{Sources: 2, Names: []string{"Sample ID", "no."}, Warn: func(text string) { said += text }}
	template, err := Parse([]string{"awk '{print}' {Sample ID/.} {no.} ${no} {typo}"}, o)
	if err != nil {
		t.Fatal(err)
	}
	got, _ := template.Command(1, []string{"d/a.b", "1.5"})
	if want := "awk '{print}' a 1.5 ${no} {typo}"; got != want || !strings.HasPrefix(said, "{typo} stays") {
		t.Errorf("got %q and %q, want %q and a warning about {typo}", got, said, want)
	}
}
