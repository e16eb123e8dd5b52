package cli

import (
	"io"
	"os"
	"strconv"
	"strings"
	"time"
	"unicode"
	"unicode/utf8"

	"golang.org/x/term"

	"pytasks/httpapi"
)

// table prints rows of cells in aligned columns.
type table struct {
	w       io.Writer
	colours bool
	rows    [][]cell
	widths  []int // of the columns; kept between flushes, so that pages of a list line up
}

type cell struct {
	text  string
	style style
}

// newTable returns a table. The heading is optional.
func newTable(w io.Writer, heading ...string) *table {
	t := &table{w: w}
	if len(heading) > 0 {
		t.row(heading...)
		for i := range heading {
			t.mark(i, faint)
		}
	}
	return t
}

// row adds a row. It replaces an empty cell with a dash, and line breaks with spaces.
func (t *table) row(texts ...string) {
	var cells []cell
	for _, text := range texts {
		if text = printable(strings.Join(strings.Fields(text), " ")); text == "" {
			text = "-"
		}
		cells = append(cells, cell{text, plain})
	}
	t.rows = append(t.rows, cells)
}

// mark sets the style of a cell in the last row. It has no effect without colours.
func (t *table) mark(column int, s style) { t.rows[len(t.rows)-1][column].style = s }

// flush prints the rows that were added since the last flush. The last cell of a row does not widen
// its column.
func (t *table) flush() error {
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
			if t.colours {
				text.WriteString(cell.style.apply(cell.text))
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
	_, err := io.WriteString(unfiltered(t.w), text.String()) // row has made the cells printable
	return err
}

// localTime converts an RFC 3339 time to the local time zone, to the second.
func localTime(text string) string {
	at, err := time.Parse(time.RFC3339, text)
	if err != nil {
		return text
	}
	return at.Local().Format(time.DateTime)
}

// plural returns a number with its noun: 1 task, 2 tasks.
func plural(n int, thing string) string {
	if n == 1 {
		return "1 " + thing
	}
	return strconv.Itoa(n) + " " + thing + "s"
}

// thousands returns n with separators: 1,234,567.
func thousands(n int64) string {
	digits := strconv.FormatInt(n, 10)
	sign := ""
	if n < 0 {
		sign, digits = "-", digits[1:]
	}
	for i := len(digits) - 3; i > 0; i -= 3 {
		digits = digits[:i] + "," + digits[i:]
	}
	return sign + digits
}

// style is a colour, a weight or a link on a terminal. It is the escape sequence that begins the
// style, without its first character.
type style string

const (
	plain  style = ""
	bold   style = "[1m"
	faint  style = "[2m"
	red    style = "[31m"
	green  style = "[32m"
	yellow style = "[33m"
)

const endLink = "\x1b]8;;\a"

// linkTo makes a text a link to a web page. Terminals that cannot show links show only the text.
func linkTo(url string) style { return style("]8;;" + printable(url) + "\a") }

func (s style) apply(text string) string {
	if s == plain || text == "" {
		return text
	}
	end := "\x1b[0m"
	if s[0] == ']' {
		end = endLink
	}
	return "\x1b" + string(s) + text + end
}

// statusStyle returns the style for the status of a task, node or pack. It ignores details after
// the first word, except that a node which is "alive, draining" is not green.
func statusStyle(status string) style {
	word, _, _ := strings.Cut(status, ",")
	word, _, _ = strings.Cut(word, " ")
	switch {
	case word == "SUCCESS" || status == "alive" || word == httpapi.PackReady:
		return green
	case word == "FAILURE" || word == "failed":
		return red
	case word == "STARTED" || word == "RETRY" || word == "alive" || word == httpapi.PackPreparing:
		return yellow
	case word == "REVOKED" || word == "SKIPPED" || word == "left":
		return faint
	}
	return plain
}

// sizeOf returns the size of a terminal in columns and lines.
func sizeOf(screen *os.File) (width, height int) {
	width, height, err := term.GetSize(int(screen.Fd()))
	if err != nil || width < 1 || height < 1 {
		return 80, 24
	}
	return width, height
}

// supportsEscapes reports whether the terminal, if there is one, supports escape sequences.
func (c *cli) supportsEscapes() bool {
	term := c.getenv("TERM")
	return term != "" && term != "dumb"
}

// colours reports whether to write colours to w. See https://no-color.org.
func (c *cli) colours(w io.Writer) bool {
	return terminalOf(w) != nil && c.supportsEscapes() && c.getenv("NO_COLOR") == ""
}

// paint applies a style to a text for standard output, if colours are on.
func (c *cli) paint(s style, text string) string {
	if !c.colours(c.out) {
		return text
	}
	return s.apply(text)
}

// table returns a table for standard output.
func (c *cli) table(heading ...string) *table {
	t := newTable(c.out, heading...)
	t.colours = c.colours(c.out)
	return t
}

// printable replaces control characters, so that text from a task cannot control the terminal.
func printable(text string) string { return replaceControls(text, "") }

// printableLines is printable for a text with several lines, such as a traceback.
func printableLines(text string) string { return replaceControls(text, "\n\t") }

func replaceControls(text, except string) string {
	return strings.Map(func(r rune) rune {
		if unicode.IsControl(r) && !strings.ContainsRune(except, r) {
			return utf8.RuneError
		}
		return r
	}, text)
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
		case columns == width:
			if strings.Contains(line, endLink) {
				return line[:i] + endLink + "\x1b[0m"
			}
			return line[:i] + "\x1b[0m"
		default:
			columns++
		}
	}
	return line
}
