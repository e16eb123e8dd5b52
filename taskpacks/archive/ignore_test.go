package archive

import (
	"archive/tar"
	"bytes"
	"compress/gzip"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"pytasks/taskpacks/internal/ignore"
	"pytasks/taskpacks/textfile"
)

func TestPackWithout(t *testing.T) {
	all := strings.Fields(".env .env.example .env.local a.log data/x.csv main.py sub/.env sub/data/y.csv")
	for _, tt := range []struct{ ignore, leftOut string }{
		{"", ""},
		{"# .env\n\n.env\n", ".env sub/.env"},
		{"\ufeff.env*\r\n!.env.example\r\n", ".env .env.local sub/.env"},
		{"\xff\xfe.\x00e\x00n\x00v\x00\r\x00\n\x00", ".env sub/.env"},
		{"/.env", ".env"},
		{"./sub/.env", "sub/.env"},
		{"data/\nmain.py/", "data/x.csv sub/data/y.csv"},
		{"/data", "data/x.csv"},
		{"sub/**/*.csv\n?.log", "a.log sub/data/y.csv"},
		{"sub/**", "sub/.env sub/data/y.csv"},
		{"[!x].csv", "sub/data/y.csv"},
	} {
		dir := t.TempDir()
		write := func(name, text string) {
			path := filepath.Join(dir, name)
			if err := os.MkdirAll(filepath.Dir(path), 0o755); err != nil {
				t.Fatal(err)
			}
			if err := os.WriteFile(path, []byte(text), 0o644); err != nil {
				t.Fatal(err)
			}
		}
		for _, name := range all {
			write(name, "x")
		}
		if tt.ignore != "" {
			write(IgnoreFile, tt.ignore)
		}
		var packed bytes.Buffer
		if err := PackWithout(&packed, dir); err != nil {
			t.Fatal(err)
		}
		unzipped, err := gzip.NewReader(&packed)
		if err != nil {
			t.Fatal(err)
		}
		inside, entries := map[string]bool{}, tar.NewReader(unzipped)
		for h, err := entries.Next(); err == nil; h, err = entries.Next() {
			inside[h.Name] = true
		}
		var leftOut []string
		for _, name := range all {
			if !inside[name] {
				leftOut = append(leftOut, name)
			}
		}
		if got := strings.Join(leftOut, " "); got != tt.leftOut {
			t.Errorf("%q leaves out %q, want %q", tt.ignore, got, tt.leftOut)
		}
	}
}

// FuzzIgnore checks that a pattern either works or is refused with its line.
func FuzzIgnore(f *testing.F) {
	for _, pattern := range []string{".env", "a/**/b", "[z-a]", "[", `\`, "!", "/", "(a|b)+", "\x00", "*\x00a"} {
		f.Add(pattern)
	}
	f.Fuzz(func(t *testing.T, text string) {
		if decoded, err := textfile.Decode([]byte(text)); err != nil || string(decoded) != text || len(text) > 100 {
			return // encodings and limits have tests of their own
		}
		rules, err := new(ignore.Budget).Own([]byte(text))
		ignores := func(path string) bool { ignored, _ := rules.Match(path, false); return ignored }
		if err != nil && !strings.HasPrefix(err.Error(), "line ") {
			t.Errorf("%q: got %v, want an error with a line", text, err)
		}
		if err == nil && strings.Contains(text, "\x00") && !strings.ContainsAny(text, "\r\n") && ignores("a") {
			t.Errorf("%q matches a name without a NUL", text)
		}
		isPlain := !strings.ContainsAny(text, "*?[\\/!#\r\n\x00") && text == strings.TrimSpace(text) && text != ""
		if err == nil && isPlain && (!ignores("a/"+text) || ignores(text+"x")) {
			t.Errorf("%q does not match exactly the files with this name", text)
		}
	})
}
