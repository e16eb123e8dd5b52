package execrun

import (
	"bytes"
	"fmt"
	"io"
	"sync"

	"pytasks/httpapi/wire"
	"pytasks/node/cli/internal/term"
	"pytasks/taskpacks/transcript"
)

// maxLine limits a line of the output of one of several programs, in bytes.
const maxLine = 1 << 20

// viewer prints the output of a program. A program that has restarted usually prints the same again, and standard output
// must have that only once.
type viewer struct {
	*run
	stdout, stderr io.Writer
	errorOutput    excerpt
	isMidline      bool // standard error is

	printed  []byte // standard output since the last checkpoint, as far as the cluster would keep it
	expected []byte // what earlier attempts have printed of that
	matched  int    // how much of expected this attempt has repeated
}

func (v *viewer) show(out *wire.Output) (err error) {
	if out.LeftOut > 0 {
		v.say(fmt.Sprintf("about %d MiB of output are left out here; to keep all of it, write it to a file", max(1, out.LeftOut>>20)))
	}
	for i := 0; i < len(out.Parts) && err == nil; i++ {
		switch part := out.Parts[i]; part.Stream {
		case wire.OutputStdout:
			err = v.print(part.Data)
		case wire.OutputCheckpoint:
			v.printed = nil
		case wire.OutputRestart:
			v.expected, v.printed, v.matched = append(v.printed, v.expected[v.matched:]...), nil, 0
			fallthrough
		case wire.OutputNotice:
			v.say(string(part.Data))
		default:
			v.isMidline = !bytes.HasSuffix(part.Data, []byte("\n"))
			_, err = io.MultiWriter(v.stderr, &v.errorOutput).Write(part.Data)
		}
	}
	return err
}

// print writes standard output, except for what repeats an earlier attempt.
func (v *viewer) print(text []byte) error {
	if len(v.printed) < transcript.HeadSize+transcript.TailSize {
		v.printed = append(v.printed, text...)
	}
	for ; len(text) > 0 && v.matched < len(v.expected) && text[0] == v.expected[v.matched]; text = text[1:] {
		v.matched++
	}
	if len(text) == 0 {
		return nil
	}
	if err := v.flush(); err != nil {
		return err
	}
	_, err := v.stdout.Write(text)
	return err
}

// flush ends the comparison. If a line has turned out to differ, it prints the beginning of that.
func (v *viewer) flush() (err error) {
	if same := v.expected[:v.matched]; len(same) < len(v.expected) {
		v.say("from here on, the output differs from that before the restart; attach again to get only the new one")
		_, err = v.stdout.Write(same[bytes.LastIndexByte(same, '\n')+1:])
	}
	v.expected, v.matched = nil, 0
	return err
}

func (v *viewer) say(text string) {
	if v.isMidline {
		v.Say("")
	}
	v.isMidline = false
	v.Say("pytasks: " + text)
}

// shareOutput makes a run print whole lines that begin with its name, so that others can print beside it.
func (r *run) shareOutput(printing *sync.Mutex) (flush func()) {
	tag, say := term.Printable(r.name)+" | ", r.Say
	stdout, stderr := &lines{w: r.Stdout, tag: tag, mu: printing}, &lines{w: r.Stderr, tag: tag, mu: printing}
	r.Stdout, r.Stderr, r.Bar = stdout, stderr, nil
	r.Say = func(line string) {
		printing.Lock()
		defer printing.Unlock()
		say(tag + line)
	}
	return func() { _, _ = stdout.flush(), stderr.flush() }
}

// lines writes only whole lines, or pieces of maxLine bytes. Of a line that a progress bar redraws, it keeps the last state.
type lines struct {
	w    io.Writer
	tag  string
	mu   *sync.Mutex // guards w
	line []byte
}

func (l *lines) Write(p []byte) (int, error) {
	for _, b := range p {
		if b != '\n' && bytes.HasSuffix(l.line, []byte("\r")) {
			l.line = l.line[:0]
		}
		if l.line = append(l.line, b); b == '\n' || len(l.line) == maxLine {
			if err := l.flush(); err != nil {
				return 0, err
			}
		}
	}
	return len(p), nil
}

func (l *lines) flush() (err error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if len(l.line) > 0 {
		_, err = fmt.Fprintf(l.w, "%s%s\n", l.tag, bytes.TrimSuffix(l.line, []byte("\n")))
	}
	l.line = l.line[:0]
	return err
}
