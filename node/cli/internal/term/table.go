package term

import (
	"io"
	"strings"
	"unicode"
	"unicode/utf8"
)

// Table prints rows of cells in aligned columns.
type Table struct {
	Colours bool // false prints no styles

	w      io.Writer
	rows   [][]cell
	widths []int // of the columns; kept between flushes, so that pages of a list line up
}

type cell struct {
	text  string
	style Style
}

// NewTable returns a table. The heading is optional.
func NewTable(w io.Writer, heading ...string) *Table {
	t := &Table{w: w}
	if len(heading) > 0 {
		t.Row(heading...)
		for i := range heading {
			t.Mark(i, Faint)
		}
	}
	return t
}

// Row adds a row. It replaces an empty cell with a dash, and line breaks with spaces.
func (t *Table) Row(texts ...string) {
	var cells []cell
	for _, text := range texts {
		if text = Printable(strings.Join(strings.Fields(text), " ")); text == "" {
			text = "-"
		}
		cells = append(cells, cell{text, Plain})
	}
	t.rows = append(t.rows, cells)
}

// Mark sets the style of a cell in the last row. It has no effect without colours.
func (t *Table) Mark(column int, s Style) { t.rows[len(t.rows)-1][column].style = s }

// Flush prints the rows that were added since the last flush. The last cell of a row does not widen
// its column.
func (t *Table) Flush() error {
	for _, row := range t.rows {
		for i, cell := range row[:len(row)-1] {
			if i == len(t.widths) {
				t.widths = append(t.widths, 0)
			}
			t.widths[i] = max(t.widths[i], utf8.RuneCountInString(cell.text))
		}
	}
	var text strings.Builder
	for _, row := range t.rows {
		for i, cell := range row {
			if t.Colours {
				text.WriteString(cell.style.Apply(cell.text))
			} else {
				text.WriteString(cell.text)
			}
			if i < len(row)-1 {
				text.WriteString(strings.Repeat(" ", t.widths[i]-utf8.RuneCountInString(cell.text)+2))
			}
		}
		text.WriteByte('\n')
	}
	t.rows = nil
	_, err := io.WriteString(Unfiltered(t.w), text.String()) // Row has made the cells printable
	return err
}

// Style is a colour, a weight or a link on a terminal. It is the escape sequence that begins the
// style, without its first character.
type Style string

// The colours and weights.
const (
	Plain  Style = ""
	Faint  Style = "[2m"
	Red    Style = "[31m"
	Green  Style = "[32m"
	Yellow Style = "[33m"
)

const endLink = "\x1b]8;;\a"

// LinkTo makes a text a link to a web page. Terminals that cannot show links show only the text.
func LinkTo(url string) Style { return Style("]8;;" + Printable(url) + "\a") }

// Apply returns the text with the style around it.
func (s Style) Apply(text string) string {
	if s == Plain || text == "" {
		return text
	}
	end := "\x1b[0m"
	if s[0] == ']' {
		end = endLink
	}
	return "\x1b" + string(s) + text + end
}

// Printable replaces control characters, so that text from a task cannot control the terminal.
func Printable(text string) string { return replaceControls(text, "") }

// PrintableLines is Printable for a text with several lines, such as a traceback.
func PrintableLines(text string) string { return replaceControls(text, "\n\t") }

func replaceControls(text, except string) string {
	return strings.Map(func(r rune) rune {
		if unicode.IsControl(r) && !strings.ContainsRune(except, r) {
			return utf8.RuneError
		}
		return r
	}, text)
}
