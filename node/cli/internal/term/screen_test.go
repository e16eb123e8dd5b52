package term

import (
	"strings"
	"testing"
)

func TestClip(t *testing.T) {
	for _, c := range []struct {
		line  string
		width int
		want  string
	}{
		{"abc", 3, "abc"}, {"abc", 2, "ab\x1b[0m"}, {"äöü", 2, "äö\x1b[0m"}, {"", 0, ""},
		{"\x1b[31mred\x1b[0m", 3, "\x1b[31mred\x1b[0m"}, {"\x1b[31mred\x1b[0m", 2, "\x1b[31mre\x1b[0m"},
		{LinkTo("http://m").Apply("id"), 2, "\x1b]8;;http://m\aid\x1b]8;;\a"},
		{LinkTo("http://m").Apply("id"), 1, "\x1b]8;;http://m\ai\x1b]8;;\a\x1b[0m"},
	} {
		if got := clip(c.line, c.width); got != c.want {
			t.Errorf("%q to %d: got %q, want %q", c.line, c.width, got, c.want)
		}
	}
}

func TestTable(t *testing.T) {
	var out strings.Builder
	table := NewTable(&out, "NAME", "STATUS")
	table.Row("a", "alive")
	table.Row("long-name", "")
	table.Row("b", "two\nlines")
	if err := table.Flush(); err != nil {
		t.Fatal(err)
	}
	want := "NAME       STATUS\na          alive\nlong-name  -\nb          two lines\n"
	if out.String() != want {
		t.Errorf("got\n%s\nwant\n%s", out.String(), want)
	}
}
