package runview

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"regexp"
	"strings"
	"sync"
	"time"

	"pytasks/node/cli/internal/term"
	"pytasks/node/client"
)

// MinUpload is the size in bytes from which an upload is shown. Smaller ones would only flicker.
const MinUpload = 100_000

const (
	barWidth   = 20              // columns between the brackets
	stallAfter = 5 * time.Second // without movement, until the display says why
	tailLines  = 5               // of output below the bar
	tailBytes  = 8 << 10
)

// Meter is the progress of a run, in the form that the Python client has, too:
//
//	search-3fa2c1d0 [#########...........] 92/200, 2 failed, 9 running, 4.1/s, 26 s left
//
// It is safe for concurrent use.
type Meter struct {
	name  string
	total int // calls
	start time.Time

	mu               sync.Mutex // guards the fields below
	finished, failed int        // finished includes failed and reused
	reused, running  int
	moved            time.Time // when a call has last finished, or a byte was sent
	isCancelling     bool
	tail             []byte // the end of what a running call has printed

	uploads     int           // under way
	sent, size  int64         // of the uploads since there last were none
	uploadStart time.Time     // of the first of those
	uploadTime  time.Duration // of those before
}

// NewMeter returns the meter of a run with total calls, which starts now.
func NewMeter(name string, total int) *Meter {
	return &Meter{name: name, total: total, start: time.Now(), moved: time.Now()}
}

// Count counts a call that has finished. A reused one had its result before this start, so the rate leaves it out.
func (m *Meter) Count(failed, reused bool) {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.finished, m.moved = m.finished+1, time.Now()
	if failed {
		m.failed++
	}
	if reused {
		m.reused++
	}
}

// Cancelling says that the program has stopped, and cancels its calls.
func (m *Meter) Cancelling() {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.isCancelling = true
}

// Upload calls send with a context that counts what it uploads of size bytes.
func (m *Meter) Upload(ctx context.Context, size int64, send func(context.Context) error) error {
	m.mu.Lock()
	if m.uploads++; m.uploads == 1 {
		m.sent, m.size, m.uploadStart = 0, 0, time.Now()
	}
	m.size += size
	m.mu.Unlock()
	var counted int64 // guarded by mu; a repeated request starts at 0 again
	err := send(client.WithUploadProgress(ctx, func(sent, _ int64) {
		m.mu.Lock()
		defer m.mu.Unlock()
		m.sent, counted, m.moved = m.sent+sent-counted, sent, time.Now()
	}))
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.uploads--; m.uploads == 0 {
		m.uploadTime += time.Since(m.uploadStart)
	}
	return err
}

// UploadTime returns for how long uploads were under way, without those that still are.
func (m *Meter) UploadTime() time.Duration {
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.uploadTime
}

// Watch asks the cluster every second how many calls run, until ctx ends. If nothing moves, it passes a line with
// the reason to say, once for each reason.
func (m *Meter) Watch(ctx context.Context, api *client.Client, say func(line string)) {
	for said := ""; client.Pause(ctx, time.Second) == nil; {
		asking, stop := context.WithTimeout(ctx, stallAfter)
		run, err := api.Run(asking, "", m.name)
		stop()
		why := run.Pending
		refused, isAnswer := errors.AsType[*client.APIError](err)
		if err != nil && ctx.Err() == nil && (!isAnswer || refused.Status >= http.StatusInternalServerError) {
			why = "no node answers"
		}
		m.mu.Lock()
		m.running = run.Calls.Running
		isStalled := time.Since(m.moved) >= stallAfter
		m.mu.Unlock()
		if reason := digits.ReplaceAllString(why, ""); isStalled && reason != "" && reason != said {
			said = reason
			say(m.name + " waits: " + why)
		}
	}
}

// digits matches what changes in a reason that stays the same, such as the number of tasks ahead.
var digits = regexp.MustCompile(`\d+`)

// Write takes what a running call prints. Its last lines appear below the bar, until ClearOutput.
func (m *Meter) Write(text []byte) (int, error) {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.tail = append(m.tail, text...)
	m.tail = m.tail[max(0, len(m.tail)-tailBytes):]
	return len(text), nil
}

// ClearOutput removes what Write has taken.
func (m *Meter) ClearOutput() {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.tail = nil
}

// style matches the sequences with which programs colour and redraw their lines.
var style = regexp.MustCompile(`\x1b\[[0-9;:]*[mK]`)

// Lines implements term.View.
func (m *Meter) Lines(width int) []string {
	m.mu.Lock()
	defer m.mu.Unlock()
	var text string
	if m.running > 0 {
		text += fmt.Sprintf(", %d running", m.running)
	}
	if rate := float64(m.finished-m.reused) / time.Since(m.start).Seconds(); rate > 0 {
		text += ", " + Rate(rate)
		if left := m.total - m.finished; left > 0 {
			text += ", " + Seconds(max(1, float64(left)/rate)) + " left"
		}
	}
	if m.uploads > 0 && m.size >= MinUpload {
		text += ", " + Uploading(m.sent, m.size)
	}
	if m.isCancelling {
		text = ", cancelling"
	}
	var output []string
	for line := range strings.Lines(style.ReplaceAllString(string(m.tail), "")) {
		line = strings.TrimRight(line, "\r\n")
		line = line[strings.LastIndexByte(line, '\r')+1:] // a program's own progress bar
		output = append(output, "  "+strings.ReplaceAll(line, "\t", " "))
	}
	return append([]string{m.line(text, width)}, output[max(0, len(output)-tailLines):]...)
}

// LastLine implements term.View.
func (m *Meter) LastLine(width int) string {
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.line(" in "+Seconds(time.Since(m.start).Seconds()), width)
}

// line returns the name, the bar, the counts and then text. If they do not fit, the bar gives way first, and then
// the name. The caller holds mu.
func (m *Meter) line(text string, width int) string {
	if m.reused > 0 {
		text = fmt.Sprintf(", %d reused%s", m.reused, text)
	}
	if m.failed > 0 {
		text = fmt.Sprintf(", %d failed%s", m.failed, text)
	}
	text = fmt.Sprintf("%d/%d%s", m.finished, m.total, text)
	room := width - term.Columns(m.name+" "+text)
	switch size := min(barWidth, room-len("[] ")); {
	case size >= barWidth/4:
		full := size * m.finished / max(m.total, 1)
		return fmt.Sprintf("%s [%s%s] %s", m.name, strings.Repeat("#", full), strings.Repeat(".", size-full), text)
	case room >= 0:
		return m.name + " " + text
	}
	return text
}
