package term

import (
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
	done   chan struct{}
	drawer sync.WaitGroup

	mu       sync.Mutex // guards the fields below
	fraction float64    // 0 to 1, or Unknown
	what     string
	hint     string // see PrintIfSlow
	drawn    bool   // the bar is on the screen, with the cursor after it
	midline  bool   // the last text written above the bar did not end with a newline
}

// StartBar shows a bar on a terminal once the delay has passed. The caller must close it.
func StartBar(screen *os.File, what string, delay time.Duration) *Bar {
	b := &Bar{
		screen: screen, delay: delay, start: time.Now(), done: make(chan struct{}), fraction: Unknown, what: what,
	}
	b.drawer.Go(b.run)
	return b
}

func (b *Bar) run() {
	tick := time.NewTicker(barTick)
	defer tick.Stop()
	for {
		select {
		case <-tick.C:
			b.Draw()
		case <-b.done:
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

// Close removes the bar from the screen. It can be called twice.
func (b *Bar) Close() {
	if b == nil {
		return
	}
	b.mu.Lock()
	select {
	case <-b.done:
	default:
		close(b.done)
	}
	b.mu.Unlock()
	b.drawer.Wait()
	b.mu.Lock()
	defer b.mu.Unlock()
	b.clear()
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
	width, _ := Size(b.screen)
	_, _ = fmt.Fprintf(b.screen, "\r%s\x1b[K", clip(barLine(b.fraction, b.what, elapsed), width-1))
	b.drawn = true
}

// clear removes the bar from its line. The caller must hold mu.
func (b *Bar) clear() {
	if b.drawn {
		_, _ = fmt.Fprint(b.screen, "\r\x1b[K")
		b.drawn = false
	}
}

func barLine(fraction float64, what string, elapsed time.Duration) string {
	what = Printable(what)
	elapsed = elapsed.Truncate(time.Second)
	if fraction < 0 {
		return fmt.Sprintf("%s, %s", what, elapsed)
	}
	fraction = min(fraction, 1)
	full := int(fraction * barWidth)
	return fmt.Sprintf("[%s%s] %3.0f%% %s, %s",
		strings.Repeat("#", full), strings.Repeat("-", barWidth-full), 100*fraction, what, elapsed)
}
