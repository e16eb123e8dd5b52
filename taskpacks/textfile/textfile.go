// Package textfile reads text as editors and shells save it: UTF-8, UTF-16 or UTF-32, with or without
// a byte order mark. It refuses other encodings, because it could only guess which one it is. The
// Python package does the same in _base/text.py.
//
// Line ends stay as they are. JSON, YAML, TOML and PEM allow CRLF, and in the value of an argument
// they are data.
package textfile

import (
	"bytes"
	"encoding/binary"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"os"
	"strings"
	"unicode/utf16"
	"unicode/utf8"
)

// MaxSize limits the files that Read and ReadAll accept, in bytes.
const MaxSize = 256 << 20

// Mark is the byte order mark.
const Mark = "\ufeff"

// Error is a mistake in a text. It does not contain the text, which may be a secret.
type Error struct {
	Line   int // the first is 1
	Column int // in characters; 0 if it does not help
	Cause  error
}

func (e *Error) Error() string {
	if e.Column > 0 {
		return fmt.Sprintf("line %d, column %d: %v", e.Line, e.Column, e.Cause)
	}
	return fmt.Sprintf("line %d: %v", e.Line, e.Cause)
}

// Unwrap returns the cause.
func (e *Error) Unwrap() error { return e.Cause }

// Read returns the text of a file as UTF-8. Errors name the file.
func Read(path string) ([]byte, error) {
	f, err := os.Open(path)
	if err != nil {
		return nil, err
	}
	defer f.Close()
	return ReadAll(f, path)
}

// ReadAll returns the text of a stream as UTF-8. Errors start with the name.
func ReadAll(r io.Reader, name string) ([]byte, error) {
	data, err := io.ReadAll(io.LimitReader(r, MaxSize+1))
	if err != nil {
		return nil, err
	}
	if len(data) > MaxSize {
		return nil, fmt.Errorf("%s is larger than the limit of %d MiB", name, MaxSize>>20)
	}
	if data, err = Decode(data); err != nil {
		return nil, fmt.Errorf("%s: %w", name, err)
	}
	return data, nil
}

// Decode converts a text to UTF-8 without a byte order mark. It does not copy a text that already is
// UTF-8. The error is an *Error.
func Decode(data []byte) ([]byte, error) {
	if e := wideEncoding(data); e != nil {
		text, ok := e.decode(data)
		if !ok {
			return nil, &Error{Line: lineAt(text), Cause: fmt.Errorf("the text is not valid %s; save it as UTF-8", e.name)}
		}
		data = text
	} else if !utf8.Valid(data) {
		valid := 0
		for r, size := utf8.DecodeRune(data); r != utf8.RuneError || size > 1; r, size = utf8.DecodeRune(data[valid:]) {
			valid += size
		}
		return nil, &Error{Line: lineAt(data[:valid]), Cause: errNotUTF8}
	}
	for bytes.HasPrefix(data, []byte(Mark)) { // some programs add a mark to a text that has one
		data = data[len(Mark):]
	}
	return data, nil
}

var errNotUTF8 = errors.New("the text is not valid UTF-8 (it may be Windows-1252 or Latin-1); save it as UTF-8")

// DecodeASCII is Decode for formats in which only ASCII matters, such as PEM. It does not refuse
// other encodings, because they can only be in comments.
func DecodeASCII(data []byte) []byte {
	if text, err := Decode(data); err == nil {
		data = text
	}
	// Files that were joined with cat have a mark at the start of each part.
	return bytes.ReplaceAll(bytes.TrimPrefix(data, []byte(Mark)), []byte("\n"+Mark), []byte("\n"))
}

// ReadASCII reads a file with DecodeASCII.
func ReadASCII(path string) ([]byte, error) {
	data, err := os.ReadFile(path)
	return DecodeASCII(data), err
}

// Trim returns a token or an address without the byte order mark and the line end that "$(cat FILE)"
// keeps of a file from Windows.
func Trim(value string) string { return strings.TrimSpace(strings.TrimLeft(value, Mark)) }

// IsWide reports whether a text that starts with these bytes is UTF-16 or UTF-32.
func IsWide(start []byte) bool { return wideEncoding(start) != nil }

// CheckJSON returns an *Error that says where a text is not valid JSON, or nil.
func CheckJSON(text []byte) error {
	if json.Valid(text) {
		return nil
	}
	err := json.Unmarshal(text, new(json.RawMessage))
	if syntax, ok := errors.AsType[*json.SyntaxError](err); ok {
		return ErrorAt(text, syntax.Offset-1, fmt.Errorf("not valid JSON: %w", err))
	}
	return err
}

// ErrorAt returns the *Error for a mistake at an offset of a text, in bytes.
func ErrorAt(text []byte, offset int64, cause error) error {
	before := text[:max(0, min(offset, int64(len(text))))]
	start := bytes.LastIndexAny(before, "\r\n") + 1
	return &Error{Line: lineAt(before), Column: 1 + utf8.RuneCount(before[start:]), Cause: cause}
}

// lineAt returns the number of the line that a text ends in.
func lineAt(text []byte) int {
	count := func(s string) int { return bytes.Count(text, []byte(s)) }
	return 1 + count("\n") + count("\r") - count("\r\n")
}

// encoding is UTF-16 or UTF-32.
type encoding struct {
	name  string
	mark  string // as long as one unit
	order binary.ByteOrder
}

// The mark of UTF-32LE begins with that of UTF-16LE, so the order matters.
var encodings = []encoding{
	{"UTF-32LE", "\xff\xfe\x00\x00", binary.LittleEndian},
	{"UTF-32BE", "\x00\x00\xfe\xff", binary.BigEndian},
	{"UTF-16LE", "\xff\xfe", binary.LittleEndian},
	{"UTF-16BE", "\xfe\xff", binary.BigEndian},
}

// wideEncoding returns the encoding of a text, or nil for UTF-8. Without a byte order mark, it
// recognizes UTF-16 by the zero bytes of the first two characters.
func wideEncoding(data []byte) *encoding {
	for i := range encodings {
		if bytes.HasPrefix(data, []byte(encodings[i].mark)) {
			return &encodings[i]
		}
	}
	if len(data) < 4 || len(data)%2 != 0 {
		return nil
	}
	switch [4]bool{data[0] == 0, data[1] == 0, data[2] == 0, data[3] == 0} {
	case [4]bool{false, true, false, true}:
		return &encodings[2]
	case [4]bool{true, false, true, false}:
		return &encodings[3]
	}
	return nil
}

// decode converts data to UTF-8. If ok is false, the text ends before the first invalid character.
func (e *encoding) decode(data []byte) (text []byte, ok bool) {
	text = make([]byte, 0, len(data)/len(e.mark))
	for len(data) >= len(e.mark) {
		r, size := rune(e.order.Uint16(data)), len(e.mark)
		if size == 4 {
			r = rune(e.order.Uint32(data))
		} else if utf16.IsSurrogate(r) && len(data) >= 4 {
			if pair := utf16.DecodeRune(r, rune(e.order.Uint16(data[2:]))); pair != utf8.RuneError {
				r, size = pair, 4
			}
		}
		if !utf8.ValidRune(r) {
			return text, false
		}
		text, data = utf8.AppendRune(text, r), data[size:]
	}
	return text, len(data) == 0
}

// ErrLimit marks the errors about a file that is too large or too complex to read. Callers that skip a file with
// other mistakes must not skip this one, because it may be valid.
var ErrLimit = errors.New("which is the limit")

// Limitf returns an error that wraps ErrLimit. The text says what the file has more of than is allowed.
func Limitf(format string, args ...any) error {
	return fmt.Errorf("%s, %w", fmt.Sprintf(format, args...), ErrLimit)
}

// ReadAtMost returns the bytes of a file, unless it has more than limit, which is a multiple of 1 MiB.
func ReadAtMost(path string, limit int64) ([]byte, error) {
	if info, err := os.Stat(path); err == nil && info.Size() > limit {
		return nil, Limitf("%s has more than %d MiB", info.Name(), limit>>20)
	}
	return os.ReadFile(path)
}
