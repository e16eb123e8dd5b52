package cli

import (
	"bytes"
	"fmt"
	"io"
	"os"

	"golang.org/x/term"

	"pytasks/node/cli/internal/termsafe"
)

// Much of what commands print comes from tasks and other users. So everything that goes to a terminal passes a
// filter that lets only colours through. The command line's own links and screens go around it: see unfiltered.

// filteredTerminal is standard output or standard error, if that is a terminal.
type filteredTerminal struct {
	*termsafe.Writer
	screen *os.File
}

// filterTerminals puts the filter before standard output and standard error, if they are terminals. Pipes and
// files get all bytes unchanged. Call flush at the end.
func (c *cli) filterTerminals() (flush func()) {
	for _, w := range []*io.Writer{&c.out, &c.err} {
		if screen := terminalOf(*w); screen != nil {
			*w = &filteredTerminal{termsafe.New(screen), screen}
		}
	}
	return c.resetColours
}

// resetColours switches off the colours that the output of a task has left on.
func (c *cli) resetColours() {
	for _, w := range []io.Writer{c.out, c.err} {
		if t, ok := w.(*filteredTerminal); ok {
			_ = t.Flush() // the next write reports a broken terminal
		}
	}
}

// frame buffers the next contents of a screen that is redrawn repeatedly.
type frame struct {
	text   bytes.Buffer
	screen *os.File // the terminal that it will be drawn on, or nil
}

// Write adds text to the frame, through the filter if it is for a terminal.
func (f *frame) Write(text []byte) (int, error) {
	if f.screen == nil {
		return f.text.Write(text)
	}
	filter := termsafe.New(&f.text)
	n, _ := filter.Write(text) // a buffer takes everything
	return n, filter.Flush()
}

func (f *frame) String() string { return f.text.String() }

// terminalOf returns the terminal that a writer writes to, or nil.
func terminalOf(w io.Writer) *os.File {
	switch w := w.(type) {
	case *frame:
		return w.screen
	case *filteredTerminal:
		return w.screen
	case *os.File:
		if term.IsTerminal(int(w.Fd())) {
			return w
		}
	}
	return nil
}

// unfiltered returns the writer behind the filter of w. Text from other people must be made printable first.
func unfiltered(w io.Writer) io.Writer {
	switch w := w.(type) {
	case *frame:
		return &w.text
	case *filteredTerminal:
		return w.screen
	}
	return w
}

// printLink prints a line of text. On a terminal, it is a link to a web page.
func (c *cli) printLink(text, url string) error {
	_, err := fmt.Fprintln(unfiltered(c.out), c.paint(linkTo(url), printable(text)))
	return err
}
