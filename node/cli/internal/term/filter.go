package term

import (
	"bytes"
	"io"
	"sync"
	"unicode"
	"unicode/utf8"
)

const (
	escape = 0x1b
	// maxSequence is the longest sequence of colours that passes, in bytes. Two colours in RGB take 40.
	maxSequence = 128
	reset       = "\x1b[0m"
	// eraseLine follows each colour in the output of grep and gcc. It is left out, rather than shown as text.
	eraseLine = "\x1b[K"
)

// filter passes on text, tabs, line breaks, carriage returns and colours (SGR sequences). It replaces all
// other control characters and invalid UTF-8 with U+FFFD, so that other sequences appear as text. The result
// does not depend on how the text is split into writes. A filter is safe for concurrent use.
type filter struct {
	mu       sync.Mutex
	w        io.Writer
	pending  []byte // the beginning of a sequence or a character; guarded by mu
	coloured bool   // the last sequence was not a reset; guarded by mu
}

// newFilter returns a filter that writes to w. Call Flush at the end.
func newFilter(w io.Writer) *filter { return &filter{w: w} }

// Write writes what is safe of text. It keeps back an incomplete sequence or character at the end.
func (f *filter) Write(text []byte) (int, error) {
	f.mu.Lock()
	defer f.mu.Unlock()
	if _, err := f.w.Write(f.clean(append(f.pending, text...), false)); err != nil {
		return 0, err
	}
	return len(text), nil
}

// Flush writes what was kept back, and switches colours off if they are still on.
func (f *filter) Flush() error {
	f.mu.Lock()
	defer f.mu.Unlock()
	safe := f.clean(f.pending, true)
	if f.coloured {
		safe, f.coloured = append(safe, reset...), false
	}
	if len(safe) == 0 {
		return nil
	}
	_, err := f.w.Write(safe)
	return err
}

// clean returns the safe form of text. Unless it is the last one, its incomplete end becomes f.pending.
func (f *filter) clean(text []byte, last bool) []byte {
	safe := make([]byte, 0, len(text))
	for len(text) > 0 {
		sequence, complete := leadingSequence(text)
		if (!complete || !utf8.FullRune(text)) && !last {
			break
		}
		r, size := utf8.DecodeRune(text)
		switch {
		case string(sequence) == eraseLine:
			size = len(sequence)
		case sequence != nil:
			safe, size = append(safe, sequence...), len(sequence)
			f.coloured = len(bytes.Trim(sequence[2:size-1], "0")) > 0
		case unicode.IsControl(r) && r != '\n' && r != '\t' && r != '\r':
			safe = utf8.AppendRune(safe, utf8.RuneError)
		default:
			safe = utf8.AppendRune(safe, r)
		}
		text = text[size:]
	}
	f.pending = bytes.Clone(text)
	return safe
}

// leadingSequence returns the SGR sequence or the eraseLine that text begins with, or nil. complete is false if
// that depends on the bytes after text.
func leadingSequence(text []byte) (sequence []byte, complete bool) {
	if text[0] != escape {
		return nil, true
	}
	for i := 1; i < min(len(text), maxSequence); i++ {
		switch c := text[i]; {
		case i == 1 && c == '[', i > 1 && ('0' <= c && c <= '9' || c == ';' || c == ':'):
		case i > 1 && c == 'm', i == 2 && c == 'K':
			return text[:i+1], true
		default:
			return nil, true
		}
	}
	return nil, len(text) >= maxSequence
}
