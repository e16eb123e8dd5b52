package term

import (
	"regexp"
	"strings"
	"testing"
	"unicode"
	"unicode/utf8"
)

// filtered writes a text in parts of a size, and returns what arrives.
func filtered(t *testing.T, text string, size int) string {
	var out strings.Builder
	w := newFilter(&out)
	for len(text) > 0 {
		part := text[:min(size, len(text))]
		if n, err := w.Write([]byte(part)); n != len(part) || err != nil {
			t.Fatalf("Write(%q) = %d, %v", part, n, err)
		}
		text = text[len(part):]
	}
	if err := w.Flush(); err != nil {
		t.Fatal(err)
	}
	return out.String()
}

// In the examples, ? stands for U+FFFD.
var examples = []struct{ name, text, want string }{
	{"text", "a\tgrüße 日本\r\n50%\r100%\n", "a\tgrüße 日本\r\n50%\r100%\n"},
	{"colours", "\x1b[1;31mred\x1b[m \x1b[38:2::1:2:3mrgb\x1b[0m", "\x1b[1;31mred\x1b[m \x1b[38:2::1:2:3mrgb\x1b[0m"},
	{"colours left on", "\x1b[8mhidden", "\x1b[8mhidden\x1b[0m"},
	{"grep", "\x1b[31m\x1b[Kx\x1b[m\x1b[K", "\x1b[31mx\x1b[m"},
	{"title", "\x1b]0;title\a", "?]0;title?"},
	{"clipboard", "\x1b]52;c;eA==\x1b\\", "?]52;c;eA==?\\"},
	{"cursor", "\x1b[2J\x1b[1A\x1b[2K\bx", "?[2J?[1A?[2K?x"},
	{"report", "\x1b[6n\x1bP$qm\x05", "?[6n?P$qm?"},
	{"keyboard mode that ends in m", "\x1b[>4;2m", "?[>4;2m"},
	{"escape in a sequence", "\x1b[3\x1b[0m", "?[3\x1b[0m"},
	{"C1 in UTF-8", "\u009b2J\u009d0;x\u009c", "?2J?0;x?"},
	{"C1 as bytes", "\x9b2J\x9d", "?2J?"},
	{"overlong escape", "\xc0\x9b[2J", "??[2J"},
	{"cut character", "\xe6\x97", "??"},
	{"cut sequence", "x\x1b[31", "x?[31"},
	{"delete and shift", "\x7f\x0e\x00", "???"},
	{"endless sequence", "\x1b[" + strings.Repeat("1", 200) + "m", "?[" + strings.Repeat("1", 200) + "m"},
}

func TestFilter(t *testing.T) {
	for _, tt := range examples {
		want := strings.ReplaceAll(tt.want, "?", "\ufffd")
		for size := 1; size <= len(tt.text); size++ {
			if got := filtered(t, tt.text, size); got != want {
				t.Errorf("%s in parts of %d: got %q, want %q", tt.name, size, got, want)
				break
			}
		}
	}
}

var colour = regexp.MustCompile("\x1b\\[[0-9;:]*m")

// FuzzWriter checks that nothing but colours passes, however the text is split.
func FuzzFilter(f *testing.F) {
	for i, tt := range examples {
		f.Add(tt.text, uint8(i))
	}
	isControl := func(r rune) bool { return unicode.IsControl(r) && !strings.ContainsRune("\n\t\r", r) }
	f.Fuzz(func(t *testing.T, text string, size uint8) {
		got := filtered(t, text, int(size)+1)
		if !utf8.ValidString(got) || strings.ContainsFunc(colour.ReplaceAllString(got, ""), isControl) {
			t.Errorf("%q passes as %q", text, got)
		}
		if whole := filtered(t, text, len(text)); got != whole {
			t.Errorf("%q is %q in parts, but %q at once", text, got, whole)
		}
		if utf8.ValidString(text) && !strings.ContainsFunc(text, isControl) && got != text {
			t.Errorf("the plain text %q became %q", text, got)
		}
	})
}
