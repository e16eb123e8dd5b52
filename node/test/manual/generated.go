package manual

import (
	"flag"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"pytasks/node/test/harness"
)

// Update makes CheckGenerated write pages.
var Update = flag.Bool("update", false, "write the generated pages in docs/reference")

// CheckGenerated fails the test if a page in docs/reference does not have this text. source tells readers
// of the file where to make changes.
func CheckGenerated(t *testing.T, name, source, text string) {
	t.Helper()
	want := "<!-- Code generated from " + source + " by make generate. DO NOT EDIT. -->\n\n" +
		strings.TrimSpace(text) + "\n"
	path := filepath.Join(harness.Repository(t), "docs", "reference", name)
	if *Update {
		if err := os.WriteFile(path, []byte(want), 0o644); err != nil {
			t.Fatal(err)
		}
	}
	got, err := os.ReadFile(path)
	if err != nil {
		t.Fatal(err)
	}
	gotLines, wantLines := strings.Split(string(got)+"(end)", "\n"), strings.Split(want+"(end)", "\n")
	for i := range min(len(gotLines), len(wantLines)) {
		if gotLines[i] != wantLines[i] {
			t.Fatalf("docs/reference/%s is out of date; run make generate. Line %d:\n got %s\nwant %s",
				name, i+1, gotLines[i], wantLines[i])
		}
	}
}

// Row returns a row of a table in Markdown.
func Row(cells ...string) string {
	row := "|"
	for _, cell := range cells {
		row += " " + strings.ReplaceAll(strings.Join(strings.Fields(cell), " "), "|", `\|`) + " |"
	}
	return row + "\n"
}

// Head returns the first two lines of a table in Markdown.
func Head(titles ...string) string {
	return "\n" + Row(titles...) + strings.Repeat("|---", len(titles)) + "|\n"
}

// Prose turns a help text into Markdown. It puts flags in backquotes, and escapes what would be markup.
func Prose(text string) string {
	parts := strings.Split(text, "`")
	for i := 0; i < len(parts); i += 2 {
		parts[i] = flagName.ReplaceAllString(markup.Replace(parts[i]), "$1`$2`")
	}
	return strings.Join(parts, "`")
}

var (
	flagName = regexp.MustCompile(`(^|[\s(])(--[a-z][a-z0-9-]*(?: (?:none|default|require|off)\b)?)`)
	markup   = strings.NewReplacer("*", `\*`, "<", `\<`, "$", `\$`)
)
