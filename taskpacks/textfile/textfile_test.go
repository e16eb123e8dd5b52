package textfile

import (
	"encoding/binary"
	"errors"
	"strings"
	"testing"
	"unicode/utf16"
	"unicode/utf8"
)

// encoded returns a text in every encoding, with a byte order mark.
func encoded(text string) map[string][]byte {
	all, runes := map[string][]byte{"UTF-8": []byte(Mark + text)}, []rune(Mark+text)
	for name, order := range map[string]binary.ByteOrder{"LE": binary.LittleEndian, "BE": binary.BigEndian} {
		all["UTF-16"+name], _ = binary.Append(nil, order, utf16.Encode(runes))
		all["UTF-32"+name], _ = binary.Append(nil, order, runes)
	}
	return all
}

func TestDecode(t *testing.T) {
	for _, tt := range []struct{ data, want, problem string }{
		{data: "a\r\nb\r", want: "a\r\nb\r"},
		{data: Mark + Mark + "a" + Mark, want: "a" + Mark},
		{data: "a\x00b\x00", want: "ab"},
		{data: "\x00a\x00b", want: "ab"},
		{data: "ab\x00cd\x00", want: "ab\x00cd\x00"},
		{data: "a\r\n\ufffd\nK\xf6ln", problem: "line 3: the text is not valid UTF-8 (it may be Windows-1252"},
		{data: "\xff\xfea\x00\n\x00\x00\xd8", problem: "line 2: the text is not valid UTF-16LE"},
		{data: "\xfe\xff\x00a\x00", problem: "line 1: the text is not valid UTF-16BE"},
	} {
		got, err := Decode([]byte(tt.data))
		if string(got) != tt.want || (err == nil) != (tt.problem == "") || err != nil && !strings.HasPrefix(err.Error(), tt.problem) {
			t.Errorf("%q: got %q, %v, want %q, %s", tt.data, got, err, tt.want, tt.problem)
		}
	}
}

func TestDecodeASCII(t *testing.T) {
	if got, want := string(DecodeASCII([]byte(Mark+"# K\xf6ln\nA\n"+Mark+"B"))), "# K\xf6ln\nA\nB"; got != want {
		t.Errorf("got %q, want %q", got, want)
	}
}

func TestCheckJSON(t *testing.T) {
	err := CheckJSON([]byte("{\r\n\"é\": [1,]}"))
	if e, ok := errors.AsType[*Error](err); !ok || e.Line != 2 || e.Column != 9 {
		t.Errorf("got %v, want line 2, column 9", err)
	}
}

// FuzzDecode checks that the result is always UTF-8, and that every encoding of a text gives that text.
func FuzzDecode(f *testing.F) {
	for _, seed := range []string{"", "Köln 😀\r\n", "\xff\xfe\x00\xd8", "a\x00b\x00"} {
		f.Add(seed)
	}
	f.Fuzz(func(t *testing.T, text string) {
		if got, err := Decode([]byte(text)); err == nil && !utf8.Valid(got) {
			t.Errorf("%q: got %q, want UTF-8", text, got)
		}
		_ = CheckJSON([]byte(text)) // must not panic
		if !utf8.ValidString(text) || strings.HasPrefix(text, Mark) || strings.HasPrefix(text, "\x00") {
			return // UTF-16LE that starts with a zero has the mark of UTF-32LE
		}
		for name, data := range encoded(text) {
			if got, err := Decode(data); err != nil || string(got) != text {
				t.Errorf("%s: got %q, %v, want %q", name, got, err, text)
			}
		}
	})
}
