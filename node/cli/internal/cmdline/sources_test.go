package cmdline

import (
	"fmt"
	"slices"
	"strings"
	"testing"
)

func TestRows(t *testing.T) {
	for _, test := range []struct {
		words string
		link  bool
		want  string
	}{
		{"echo", false, "[[]]"},
		{"echo ::: a b ::: 1 2", false, "[[a 1] [a 2] [b 1] [b 2]]"},
		{"echo ::: a b :::+ 1 2 3 ::: x y", false, "[[a 1 x] [a 1 y] [b 2 x] [b 2 y]]"},
		{"echo ::: a b c ::: 1 2", true, "[[a 1] [b 2] [c 1]]"},
		{"echo ::: a :::", false, "[[a ]]"},
		{"echo ::: :::", false, "[]"},
		{"echo ::: ::: a", true, "[]"},
		{"echo :::+ a b :::+ 1 2", false, "[[a 1] [b 2]]"},
		{"echo ::::", false, "needs the name of a file"},
		{"echo" + strings.Repeat(" ::: 0 1 2 3 4 5 6 7 8 9", 7), false, "limit of 1000000"},
	} {
		var rows *Rows
		_, sources, err := Split(strings.Fields(test.words))
		if err == nil {
			rows, err = Combine(sources, test.link, func(string) {})
		}
		all := [][]string{}
		for i := 0; err == nil && i < rows.Len(); i++ {
			all = append(all, rows.At(i))
		}
		if err == nil && fmt.Sprint(all) != test.want || err != nil && !strings.Contains(err.Error(), test.want) {
			t.Errorf("%s: got %v, %v, want %s", test.words, all, err, test.want)
		}
	}
}

func TestArray(t *testing.T) {
	for text, want := range map[string]string{
		"1-3": "1 2 3", "0-10:5": "0 5 10", "1, 4,7-8": "1 4 7 8", "08-10": "08 09 10",
		"": "", "3-1": "", "1-3:0": "", "-1": "", "1..3": "", "1-3%2": "", "1-999999999999999999": "",
	} {
		if got, err := Array(text); strings.Join(got, " ") != want || (err != nil) != (want == "") {
			t.Errorf("%q: got %v, %v, want %q", text, got, err, want)
		}
	}
}

func TestRead(t *testing.T) {
	for _, test := range []struct {
		text string
		null bool
		want []string
		says string // in the error or the warning
	}{
		{text: ""},
		{text: " a\n\n\xff", want: []string{" a", "", "\xff"}, says: "line 2 of standard input is blank"},
		{text: "\xff\xfe.txt\nGr\xf6\xdfe\n", want: []string{"\xff\xfe.txt", "Gr\xf6\xdfe"}},
		{text: "a \n", want: []string{"a "}, says: "ends with a space"},
		{text: "a\nb\r\x00c\x00", null: true, want: []string{"a\nb\r", "c"}},
		{text: "\ufeffa\r\nb", want: []string{"a", "b"}, says: "Windows line ends"},
		{text: "\xff\xfea\x00\n\x00\xe9\x00", want: []string{"a", "é"}},
		{text: "a\x00b\x00", says: "add -0"},
		{text: "a\r\nb\n", want: []string{"a", "b"}, says: "Windows line ends"},
		{text: "a\rb\r", says: "only carriage returns"},
	} {
		said, s := "", Source{File: "-"}
		r := Reader{Stdin: strings.NewReader(test.text), Null: test.null, Warn: func(text string) { said = text }}
		if err := r.Read(&s); err != nil {
			said = err.Error()
		}
		if !slices.Equal(s.Values, test.want) || !strings.Contains(said, test.says) || test.says == "" && said != "" {
			t.Errorf("%q: got %q and %q, want %q and %q", test.text, s.Values, said, test.want, test.says)
		}
	}
}
