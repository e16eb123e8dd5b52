package commands

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"pytasks/httpapi/wire"
	"pytasks/node/cli/internal/console"
	"pytasks/node/cli/internal/runview"
	"pytasks/node/cli/internal/term"
	"pytasks/node/client/clienttest"
)

// onTerminal returns a command line on a terminal.
func onTerminal(p *pty, env map[string]string) *CLI {
	return &CLI{Console: console.Console{In: p.tty, Out: p.tty, Err: p.tty, Refresh: time.Millisecond, Getenv: func(name string) string { return env[name] }}}
}

var xterm = map[string]string{"TERM": "xterm"}

// TestColours: tables are coloured if the terminal supports it and NO_COLOR is not set. Colours do
// not change the columns.
func TestColours(t *testing.T) {
	for name, c := range map[string]struct {
		env     map[string]string
		colours bool
	}{
		"xterm":    {xterm, true},
		"no color": {map[string]string{"TERM": "xterm", "NO_COLOR": "1"}, false},
		"dumb":     {map[string]string{"TERM": "dumb"}, false},
		"none":     {nil, false},
	} {
		t.Run(name, func(t *testing.T) {
			api, url := clienttest.New(t)
			api.FailedTasks(1)
			p := openPTY(t, 120, 40)
			if code := onTerminal(p, c.env).Execute(t.Context(), []string{"task", "ls", "--addr", url}); code != 0 {
				t.Fatalf("exit code %d: %s", code, p.shown())
			}
			p.shows(t, "FAILURE")
			for _, want := range []string{"\x1b[31mFAILURE\x1b[0m", "\x1b]8;;" + url + "/#task/"} {
				if got := strings.Contains(p.shown(), want); got != c.colours {
					t.Errorf("%q is there: %t, want %t: %q", want, got, c.colours, p.shown())
				}
			}
			_, plainText, _ := runCLI(t, nil, "task", "ls", "--addr", url)
			p.shows(t, "-\r\n") // the end of the line
			if got := strings.ReplaceAll(uncoloured(p.shown()), "\r", ""); got != plainText {
				t.Errorf("without colours got\n%s\nwant\n%s", got, plainText)
			}
		})
	}
}

// TestEnvSetHidesValue checks that the terminal does not show the value of a variable.
func TestEnvSetHidesValue(t *testing.T) {
	api, url := clienttest.New(t)
	body := make(chan string, 1)
	api.Override = func(w http.ResponseWriter, r *http.Request) bool {
		if text, _ := io.ReadAll(r.Body); r.Method != http.MethodGet { // the command also looks for the pack
			body <- string(text)
		}
		fmt.Fprintln(w, "{}")
		return true
	}
	p := openPTY(t, 120, 40)
	code := make(chan int)
	go func() {
		code <- onTerminal(p, xterm).Execute(t.Context(), []string{"env", "set", "KEY", "--pack", "p", "--addr", url})
	}()
	p.shows(t, "Value of KEY: ")
	eventually(t, 10*time.Second, "the terminal hides what is typed", func() error {
		return p.control(func(fd int) error {
			settings, err := unix.IoctlGetTermios(fd, unix.TCGETS)
			if err == nil && settings.Lflag&unix.ECHO != 0 {
				err = errors.New("it does not yet")
			}
			return err
		})
	})
	p.press(t, "hunter22\n")
	if got := <-code; got != console.ExitOK || strings.Contains(p.shown(), "hunter") {
		t.Errorf("exit code %d, and the terminal shows %q", got, p.shown())
	}
	if got := <-body; got != `{"name":"KEY","pack":"p","value":"hunter22"}` {
		t.Errorf("the request is %s", got)
	}
}

var styles = regexp.MustCompile(`\x1b(\[[0-9]*m|\]8;;[^\a]*\a)`)

// uncoloured removes the escape sequences for colours and links.
func uncoloured(text string) string { return styles.ReplaceAllString(text, "") }

// TestWatchOnTerminal: --watch redraws the screen, continues while no node answers, and ends with
// exit code 0 on Ctrl-C.
func TestWatchOnTerminal(t *testing.T) {
	api, url := clienttest.New(t)
	failing := false
	api.Override = func(http.ResponseWriter, *http.Request) bool {
		if failing {
			panic(http.ErrAbortHandler)
		}
		return false
	}
	api.FailedTasks(1)
	p := openPTY(t, 60, 5)
	ctx, stop := context.WithCancelCause(t.Context())
	code := make(chan int)
	go func() { code <- onTerminal(p, xterm).Execute(ctx, []string{"task", "ls", "--watch", "--addr", url}) }()
	p.shows(t, "\x1b[H\x1b[2J") // cleared once
	p.shows(t, "000000000000")
	p.shows(t, "\x1b[J\x1b[H\x1b[") // and drawn again
	api.Mu.Lock()
	api.FailedTasks(3)
	api.Mu.Unlock()
	p.shows(t, "... and 3 more lines") // four lines fit above the cursor
	api.Mu.Lock()
	failing = true
	api.Mu.Unlock()
	p.shows(t, "! cannot reach")
	if n := strings.Count(p.shown(), "\x1b[2J"); n != 1 {
		t.Errorf("the screen was cleared %d times", n)
	}
	moves := strings.NewReplacer("\x1b[H", "", "\x1b[2J", "", "\x1b[K", "", "\x1b[J", "", "\r", "")
	for line := range strings.SplitSeq(moves.Replace(p.shown()), "\n") {
		if n := len([]rune(uncoloured(line))); n > 60 {
			t.Errorf("a line of %d columns on a screen of 60: %q", n, line)
		}
	}
	stop(errors.New("stopped by a signal"))
	if got := <-code; got != 0 {
		t.Errorf("got exit code %d, want 0", got)
	}
	p.shows(t, "\x1b[J\r\n")
}

// TestBarWithView: the heading appears once, output of calls stays text below the bar, and the last line remains.
func TestBarWithView(t *testing.T) {
	p := openPTY(t, 21, 10)
	b, meter := term.StartBar(p.tty, "preparing", 0), runview.NewMeter("fit", 2)
	fmt.Fprint(meter, "\x1b]0;a title that is too long\a\n")
	b.Show(meter, "See the page")
	p.shows(t, "See the page\r\n\rfit [..........] 0/2\x1b[K\r\n\r  \uFFFD]0;a title that i\x1b[0m\x1b[K\x1b[1A")
	b.Draw()
	meter.Count(false, false)
	b.Close()
	p.shows(t, "\r\x1b[Jfit 1/2 in ")
	if got := p.shown(); strings.Count(got, "See") != 1 {
		t.Errorf("got %q, want one heading", got)
	}
}

// TestExecStoppedOnTerminal: exec shows its run, says that it cancels after Ctrl-C, and leaves its last line.
func TestExecStoppedOnTerminal(t *testing.T) {
	t.Chdir(t.TempDir())
	t.Setenv("XDG_CACHE_HOME", t.TempDir())
	mayCancel := make(chan struct{})
	node := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		switch r.URL.Path {
		case "/tasks/wait":
			return
		case "/tasks/cancel":
			select {
			case <-mayCancel:
			case <-t.Context().Done():
			}
		}
		fmt.Fprint(w, `{"level": 4, "ids": ["a"], "calls": {"running": 1}}`)
	}))
	t.Cleanup(node.Close)
	p, code := openPTY(t, 80, 10), make(chan int, 1)
	ctx, interrupt := context.WithCancel(t.Context())
	go func() { code <- onTerminal(p, xterm).Execute(ctx, []string{"exec", "--addr", node.URL, "sleep 9"}) }()
	p.shows(t, "pytasks: "+node.URL+"/#runs/sleep-")
	p.shows(t, "] 0/1, 1 running")
	interrupt()
	p.shows(t, "] 0/1, cancelling")
	close(mayCancel)
	if got := <-code; got != 130 {
		t.Errorf("got the exit code %d, want %d", got, 130)
	}
	p.shows(t, "] 0/1 in ")
}

// TestProgressBar: the bar stays on one line, other output appears above it, and it disappears at
// the end.
func TestProgressBar(t *testing.T) {
	p := openPTY(t, 50, 10)
	b := term.StartBar(p.tty, "sending", 0)
	p.shows(t, "\rsending, ")
	p.shows(t, "s\x1b[K") // the elapsed time, which is 0s unless the machine is busy
	b.PrintIfSlow("See you")
	p.shows(t, "\r\x1b[KSee you\r\n\rsending, ")
	b.Update(0.5, "sending\x1b[2J much more than there is room for here")
	p.shows(t, "\r[############------------]  50% sending\uFFFD[2J much \x1b[0m\x1b[K")
	above := b.Above(p.tty)
	fmt.Fprint(above, "half a ")
	p.shows(t, "\r\x1b[Khalf a ")
	before := p.shown()
	b.Draw() // draws nothing, because the last line is not complete
	fmt.Fprint(above, "line\n")
	p.shows(t, "half a line\r\n")
	if got := p.shown(); !strings.HasPrefix(got, before+"line\r\n") {
		t.Errorf("got %q after %q", got[len(before):], before)
	}
	b.Draw()
	b.Close()
	b.Close()
	p.shows(t, "line\r\n\r[####")
	eventually(t, 5*time.Second, "the bar is gone", func() error {
		if got := p.shown(); !strings.HasSuffix(got, "\r\x1b[K") {
			return fmt.Errorf("it ends in %q", got[max(0, len(got)-40):])
		}
		return nil
	})

	c := onTerminal(p, xterm)
	for name, change := range map[string]func(){
		"PYTASKS_PROGRESS": func() { c = onTerminal(p, map[string]string{"TERM": "xterm", "PYTASKS_PROGRESS": "0"}) },

		"json": func() { c.JSON = true }, "a dumb terminal": func() { c.Getenv = func(string) string { return "dumb" } }, "no terminal": func() { c.Err = io.Discard },
	} {
		c = onTerminal(p, xterm)
		if b := c.ProgressBar("x"); b == nil {
			t.Fatal("no bar on a terminal")
		} else {
			b.Close()
		}
		change()
		if c.ProgressBar("x") != nil {
			t.Errorf("%s: there is a bar", name)
		}
	}
	var none *term.Bar
	none.Update(1, "")
	none.Close()
	if none.Above(io.Discard) != io.Discard {
		t.Error("above of a nil bar returns another writer")
	}
}

// TestRunShowsProgress: run --wait shows the progress of the task, and prints only the result to
// stdout.
func TestRunShowsProgress(t *testing.T) {
	api, url := clienttest.New(t)
	looks, end := 0, make(chan struct{})
	api.Override = func(w http.ResponseWriter, r *http.Request) bool {
		if r.Method != http.MethodGet || !strings.HasPrefix(r.URL.Path, "/task/") {
			return false
		}
		if looks++; looks == 1 {
			fmt.Fprint(w, `{"id": "i", "status": "STARTED", "node": "n1", "attempt": 1, "progress": {"fraction": 0.25, "text": "reading"}}`)
			return true
		}
		<-end // like a node that waits for the task
		return false
	}
	p := openPTY(t, 80, 24)
	c := onTerminal(p, xterm)
	var out strings.Builder
	c.Out = &out
	code := make(chan int)
	go func() {
		code <- c.Execute(t.Context(), []string{"run", "test.main.add", "x=1", "y=2", "--wait", "--addr", url})
	}()
	p.shows(t, "[######------------------]  25% reading, ")
	close(end)
	if got := <-code; got != 0 || out.String() != "3\n" {
		t.Errorf("got exit code %d, printed %q, the terminal shows %s", got, out.String(), p.shown())
	}
}

// TestInstallShowsProgress: pack install shows how much was sent, and which nodes are not ready.
func TestInstallShowsProgress(t *testing.T) {
	api, url := clienttest.New(t)
	archive := filepath.Join(t.TempDir(), "big.zip")
	if err := os.WriteFile(archive, append([]byte("PK"), make([]byte, 8<<20)...), 0o600); err != nil {
		t.Fatal(err)
	}
	received, ready, sized := make(chan struct{}), make(chan struct{}), int64(0)
	api.Override = func(w http.ResponseWriter, r *http.Request) bool {
		switch {
		case r.Method == http.MethodPost && r.URL.Path == "/packs":
			<-received // until then, the client can send only as much as fits into the buffers of the connection
			sized, _ = io.Copy(io.Discard, r.Body)
			fmt.Fprint(w, `{"name": "big", "version": "1", "release": "1+a"}`)
		case r.URL.Path == "/packs/big":
			status := wire.PackPreparing
			select {
			case <-ready:
				status = wire.PackReady
			default:
			}
			fmt.Fprintf(w, `{"name": "big", "release": "1+a", "nodes": [{"name": "n1", "status": %q}, {"name": "n2", "status": %q}]}`, wire.PackReady, status)
		default:
			return false
		}
		return true
	}
	p := openPTY(t, 150, 24)
	code := make(chan int)
	go func() {
		code <- onTerminal(p, xterm).Execute(t.Context(), []string{"pack", "install", archive, "--addr", url})
	}()
	p.shows(t, "sending "+archive)
	p.shows(t, "of 8.0 MiB, ")
	close(received)
	p.shows(t, "[############------------]  50% waiting for n2, ")
	close(ready)
	if got := <-code; got != 0 || sized != 8<<20+2 {
		t.Errorf("got exit code %d, sent %d bytes", got, sized)
	}
	p.shows(t, "  node n2 ready\r\n")
	if text := p.shown(); !strings.HasSuffix(text, "\r\x1b[K") && !strings.HasSuffix(text, "node n2 ready\r\n") {
		t.Errorf("the bar is left behind: %q", text)
	}
}

// TestRotateShowsProgress: secret rotate shows which nodes do not use the new secret yet.
func TestRotateShowsProgress(t *testing.T) {
	api, url := clienttest.New(t)
	step := make(chan string)
	api.Override = func(w http.ResponseWriter, r *http.Request) bool {
		if r.URL.Path != "/cluster/secret" {
			return false
		}
		if r.Method == http.MethodPost {
			fmt.Fprint(w, "{}")
		} else {
			fmt.Fprint(w, <-step)
		}
		return true
	}
	p := openPTY(t, 100, 24)
	c := onTerminal(p, xterm)
	var secret strings.Builder
	c.Out = &secret
	code := make(chan int)
	go func() { code <- c.Execute(t.Context(), []string{"secret", "rotate", "--addr", url}) }()
	step <- `{"phase": 2, "waits_for": ["n2", "n3"]}`
	p.shows(t, "[############------------]  50% waiting for n2, n3, ")
	step <- `{"phase": 0}`
	if got := <-code; got != 0 || !strings.HasPrefix(secret.String(), "pts1_") {
		t.Errorf("got exit code %d, printed %q", got, secret.String())
	}
	p.shows(t, "\r\x1b[Kall nodes use the new secret")
}

// TestTopLive: top uses the alternate screen, adapts to the size of the terminal, and restores the
// terminal on q.
func TestTopLive(t *testing.T) {
	_, url := topAPI(t)
	p := openPTY(t, 100, 24)
	before, err := unix.IoctlGetTermios(int(p.tty.Fd()), unix.TCGETS)
	if err != nil {
		t.Fatal(err)
	}
	code := make(chan int)
	go func() { code <- onTerminal(p, xterm).Execute(t.Context(), []string{"top", "--addr", url}) }()
	p.shows(t, "\x1b[?1049h\x1b[?25l\x1b[H")
	p.shows(t, "\x1b[33malive, draining\x1b[0m")
	p.shows(t, "of them failed")
	p.shows(t, "1m30s")
	p.resize(t, 100, 8)
	p.shows(t, "... and ")
	p.press(t, "x")
	p.press(t, "q")
	if got := <-code; got != 0 {
		t.Errorf("got exit code %d", got)
	}
	p.shows(t, "\x1b[J\x1b[?25h\x1b[?1049l")
	after, err := unix.IoctlGetTermios(int(p.tty.Fd()), unix.TCGETS)
	if err != nil || *after != *before {
		t.Errorf("the terminal was not restored: got %+v, want %+v, %v", after, before, err)
	}
}

// TestTopStops: Ctrl-C and a signal also end top.
func TestTopStops(t *testing.T) {
	_, url := topAPI(t)
	for name, stop := range map[string]func(p *pty, cancel func()){
		"ctrl-c": func(p *pty, _ func()) { p.press(t, "\x03") },
		"signal": func(_ *pty, cancel func()) { cancel() },
	} {
		p := openPTY(t, 100, 24)
		ctx, cancel := context.WithCancel(t.Context())
		code := make(chan int)
		go func() { code <- onTerminal(p, xterm).Execute(ctx, []string{"top", "--addr", url}) }()
		p.shows(t, "\x1b[?25l\x1b[H")
		stop(p, cancel)
		if got := <-code; got != 0 {
			t.Errorf("%s: got exit code %d", name, got)
		}
		p.shows(t, "\x1b[?1049l")
		cancel()
	}
}

// TestNodeListOnTerminal: a large cluster gets a summary, and the nodes that matter most.
func TestNodeListOnTerminal(t *testing.T) {
	url := hundredNodes(t)
	for all, last := range map[string]string{"--all=false": "and 80 more; use --all", "--all": "n89"} {
		p := openPTY(t, 120, 40)
		if code := onTerminal(p, nil).Execute(t.Context(), []string{"node", "ls", all, "--addr", url}); code != 0 {
			t.Fatalf("%s: exit code %d", all, code)
		}
		p.shows(t, last)
		rest, found := p.shown(), false
		for _, text := range []string{"99 alive", "n92", "n97", "n95", "n90", "n00"} {
			if _, rest, found = strings.Cut(rest, text); !found {
				t.Fatalf("%s: %s is missing or out of order in\n%s", all, text, p.shown())
			}
		}
	}
}
