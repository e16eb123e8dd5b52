// Package term draws on a terminal: tables, colours, progress bars and screens that are redrawn.
//
// Much of what commands print comes from tasks and other users. A control sequence in it could set the title of a
// window, write to the clipboard, or make the terminal type an answer into the shell. So everything that goes to a
// terminal passes a filter that lets only colours through. Our own links and screens go around it: see Unfiltered.
package term

import (
	"bytes"
	"fmt"
	"io"
	"os"
	"strings"
	"sync"
	"unicode"
	"unicode/utf8"

	"golang.org/x/term"
)

// filteredTerminal is standard output or standard error, if that is a terminal.
type filteredTerminal struct {
	*filter
	screen *os.File
}

// Filtered puts the filter before w if it is a terminal. Call ResetColours at the end.
func Filtered(w io.Writer) io.Writer {
	if screen := Of(w); screen != nil {
		return &filteredTerminal{newFilter(screen), screen}
	}
	return w
}

// ResetColours switches off the colours that are still on in a writer from Filtered.
func ResetColours(w io.Writer) {
	if t, ok := w.(*filteredTerminal); ok {
		_ = t.Flush() // the next write reports a broken terminal
	}
}

// Frame buffers the next contents of a screen that is redrawn repeatedly.
type Frame struct {
	text   bytes.Buffer
	screen *os.File // the terminal that it will be drawn on, or nil
}

// NewFrame returns an empty frame that will be written to w.
func NewFrame(w io.Writer) *Frame { return &Frame{screen: Of(w)} }

// Write adds text to the frame, through the filter if it is for a terminal.
func (f *Frame) Write(text []byte) (int, error) {
	if f.screen == nil {
		return f.text.Write(text)
	}
	safe := newFilter(&f.text)
	n, _ := safe.Write(text) // a buffer takes everything
	return n, safe.Flush()
}

func (f *Frame) String() string { return f.text.String() }

// Of returns the terminal behind a writer or a reader, or nil.
func Of(stream any) *os.File {
	switch w := stream.(type) {
	case *Frame:
		return w.screen
	case *filteredTerminal:
		return w.screen
	case *os.File:
		if term.IsTerminal(int(w.Fd())) && enableSequences(w) {
			return w
		}
	}
	return nil
}

// Unfiltered returns the writer behind the filter of w. Text from other people must be made printable first.
func Unfiltered(w io.Writer) io.Writer {
	switch w := w.(type) {
	case *Frame:
		return &w.text
	case *filteredTerminal:
		return w.screen
	}
	return w
}

// Size returns the size of a terminal in columns and lines.
func Size(screen *os.File) (width, height int) {
	width, height, err := term.GetSize(int(screen.Fd()))
	if err != nil || width < 1 || height < 1 {
		return 80, 24
	}
	return width, height
}

// clip cuts a line to width columns. Escape sequences take no columns. If it cuts, it resets the
// style at the end.
func clip(line string, width int) string {
	columns := 0
	var end rune // the last character of the current escape sequence, or 0
	for i, r := range line {
		switch {
		case r == '\x1b':
			end = 'm'
		case end == 'm' && r == ']': // a link
			end = '\a'
		case end != 0:
			if r == end {
				end = 0
			}
		case columns+runeColumns(r) > width:
			if strings.Contains(line, endLink) {
				return line[:i] + endLink + "\x1b[0m"
			}
			return line[:i] + "\x1b[0m"
		default:
			columns += runeColumns(r)
		}
	}
	return line
}

// Columns returns how wide a text without escape sequences is on a terminal.
func Columns(text string) (columns int) {
	for _, r := range text {
		columns += runeColumns(r)
	}
	return columns
}

// runeColumns counts emoji and East Asian scripts as wide, and with them a few characters that are not. That only
// cuts a line early, while a line that is too long cannot be redrawn.
func runeColumns(r rune) int {
	if r >= '\u2600' && r != utf8.RuneError || '\u1100' <= r && r < '\u1160' {
		return 2
	}
	return 1
}

// DrawScreen returns what to write to a terminal to replace its contents with a text. It omits
// lines that do not fit. Only the first time, it clears the screen; later that would flicker, so it
// overwrites the old contents.
func DrawScreen(text string, width, height int, first bool) string {
	lines := strings.Split(strings.TrimRight(text, "\n"), "\n")
	if most := max(height-1, 2); len(lines) > most {
		lines = append(lines[:most-1:most-1], fmt.Sprintf("... and %d more lines", len(lines)-most+1))
	}
	var b strings.Builder
	b.WriteString("\x1b[H")
	if first {
		b.WriteString("\x1b[2J")
	}
	for _, line := range lines {
		b.WriteString(clip(line, width) + "\x1b[K\r\n")
	}
	b.WriteString("\x1b[J")
	return b.String()
}

// Keys puts the terminal into raw mode and returns the keys that the user presses. Call restore at
// the end. Without a terminal, the channel is nil.
func Keys(in io.Reader) (keys <-chan byte, restore func(), err error) {
	keyboard := Of(in)
	if keyboard == nil {
		return nil, func() {}, nil
	}
	before, err := term.MakeRaw(int(keyboard.Fd()))
	if err != nil {
		return nil, nil, fmt.Errorf("read keys: %w", err)
	}
	pressed := make(chan byte)
	go func() { // runs until the process exits, because a read from a terminal cannot be interrupted
		b := make([]byte, 1)
		for {
			if n, err := keyboard.Read(b); err != nil || n == 0 {
				return
			}
			pressed <- b[0]
		}
	}()
	return pressed, func() { _ = term.Restore(int(keyboard.Fd()), before) }, nil
}

// ReadHidden reads a line from a terminal without showing it.
func ReadHidden(keyboard *os.File) ([]byte, error) { return term.ReadPassword(int(keyboard.Fd())) }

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
