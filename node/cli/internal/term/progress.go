package term

import (
	"context"
	"fmt"
	"io"
	"os"
	"strings"
	"sync"
	"time"
)

const (
	BarDelay  = time.Second            // commands that take less time show no bar
	barTick   = 200 * time.Millisecond // how often the bar is redrawn
	barWidth  = 24                     // columns between the brackets
	hintAfter = 5                      // PrintIfSlow prints its line after this many delays
)

// Unknown is the fraction of something that does not report its progress.
const Unknown = -1.0

// Bar is a line on the terminal that shows the progress of a command:
//
//	[##########--------------]  42% sending hello, 3s
//
// Without a terminal, the bar is nil, and its methods do nothing. It is safe for concurrent use.
type Bar struct {
	screen *os.File
	delay  time.Duration
	start  time.Time
	stop   context.CancelFunc // ends the drawer
	drawer sync.WaitGroup

	mu       sync.Mutex // guards the fields below
	fraction float64    // 0 to 1, or Unknown
	what     string
	hint     string // see PrintIfSlow
	view     View   // see Show; nil if there is none
	heading  string // of view, until it is printed
	viewSeen bool   // view has been drawn
	drawn    bool   // the bar is on the screen, with the cursor on its first line
	isTall   bool   // it has more lines than one
	midline  bool   // the last text written above the bar did not end with a newline
}

// StartBar shows a bar on a terminal once the delay has passed. The caller must close it.
func StartBar(screen *os.File, what string, delay time.Duration) *Bar {
	ctx, stop := context.WithCancel(context.Background())
	b := &Bar{screen: screen, delay: delay, start: time.Now(), stop: stop, fraction: Unknown, what: what}
	b.drawer.Go(func() { b.run(ctx) })
	return b
}

func (b *Bar) run(ctx context.Context) {
	tick := time.Tick(barTick)
	for {
		select {
		case <-tick:
			b.Draw()
		case <-ctx.Done():
			return
		}
	}
}

// Update sets the progress, from 0 to 1 or Unknown, and the text next to the bar.
func (b *Bar) Update(fraction float64, what string) {
	if b == nil {
		return
	}
	b.mu.Lock()
	defer b.mu.Unlock()
	b.fraction, b.what = fraction, what
}

// View is what a bar shows in place of its fraction and text. The bar makes the lines printable, and cuts them
// to the width of the terminal, which is in columns.
type View interface {
	Lines(width int) []string
	LastLine(width int) string // stays on the screen
}

// Show lets the bar draw a view from now on. A heading that is not empty is printed once above it.
func (b *Bar) Show(view View, heading string) {
	if b == nil {
		return
	}
	b.mu.Lock()
	defer b.mu.Unlock()
	b.view, b.heading, b.viewSeen = view, heading, false
}

// PrintIfSlow prints a line above the bar if the command takes long.
func (b *Bar) PrintIfSlow(hint string) {
	if b == nil {
		return
	}
	b.mu.Lock()
	defer b.mu.Unlock()
	b.hint = hint
}

// Upload returns a function that shows how many of size bytes were sent, or nil if there is no bar.
func (b *Bar) Upload(what string, size int) func(int) {
	if b == nil {
		return nil
	}
	return func(sent int) {
		if sent == size {
			b.Update(Unknown, "installing "+what)
			return
		}
		b.Update(float64(sent)/float64(size),
			fmt.Sprintf("sending %s, %.1f of %.1f MiB", what, float64(sent)/(1<<20), float64(size)/(1<<20)))
	}
}

// Close removes the bar from the screen. If it has drawn a view, it leaves the last line of that. Close can be
// called twice.
func (b *Bar) Close() {
	if b == nil {
		return
	}
	b.stop()
	b.drawer.Wait()
	b.mu.Lock()
	defer b.mu.Unlock()
	b.clear()
	if b.viewSeen && !b.midline {
		width, _ := Size(b.screen)
		_, _ = fmt.Fprintln(b.screen, clip(Printable(b.view.LastLine(width-1)), width-1))
	}
	b.viewSeen = false
}

// Above returns a writer for text that a command prints while the bar is on the screen. The text
// goes to w.
func (b *Bar) Above(w io.Writer) io.Writer {
	if b == nil {
		return w
	}
	return &barWriter{b, w}
}

type barWriter struct {
	bar *Bar
	w   io.Writer
}

func (p *barWriter) Write(text []byte) (int, error) {
	p.bar.mu.Lock()
	defer p.bar.mu.Unlock()
	p.bar.clear()
	if len(text) > 0 {
		p.bar.midline = text[len(text)-1] != '\n'
	}
	return p.w.Write(text)
}

// Draw draws a bar that is not nil, after the delay has passed. It ignores write errors: the command
// can succeed without a bar.
func (b *Bar) Draw() {
	b.mu.Lock()
	defer b.mu.Unlock()
	elapsed := time.Since(b.start)
	if elapsed < b.delay || b.midline {
		return
	}
	if b.hint != "" && elapsed >= hintAfter*b.delay {
		b.clear()
		_, _ = fmt.Fprintln(b.screen, b.hint)
		b.hint = ""
	}
	if b.heading != "" {
		b.clear()
		_, _ = fmt.Fprintln(b.screen, Printable(b.heading))
		b.heading = ""
	}
	width, height := Size(b.screen)
	lines := []string{barLine(b.fraction, b.what, elapsed)}
	if b.viewSeen = b.view != nil; b.viewSeen {
		lines = b.view.Lines(width - 1)
		lines = lines[:min(len(lines), height)]
	}
	for i, line := range lines {
		lines[i] = "\r" + clip(Printable(line), width-1) + "\x1b[K"
	}
	text := strings.Join(lines, "\n")
	if b.isTall {
		text += "\x1b[J"
	}
	if b.isTall = len(lines) > 1; b.isTall {
		text += fmt.Sprintf("\x1b[%dA", len(lines)-1)
	}
	_, _ = io.WriteString(b.screen, text)
	b.drawn = true
}

// clear removes the bar from its line. The caller must hold mu.
func (b *Bar) clear() {
	if b.isTall {
		_, _ = fmt.Fprint(b.screen, "\r\x1b[J")
	} else if b.drawn {
		_, _ = fmt.Fprint(b.screen, "\r\x1b[K")
	}
	b.drawn, b.isTall = false, false
}

func barLine(fraction float64, what string, elapsed time.Duration) string {
	elapsed = elapsed.Truncate(time.Second)
	if fraction < 0 {
		return fmt.Sprintf("%s, %s", what, elapsed)
	}
	fraction = min(fraction, 1)
	full := int(fraction * barWidth)
	return fmt.Sprintf("[%s%s] %3.0f%% %s, %s",
		strings.Repeat("#", full), strings.Repeat("-", barWidth-full), 100*fraction, what, elapsed)
}
