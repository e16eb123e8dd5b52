package up

import (
	"bufio"
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"os/exec"
	"slices"
	"strings"
	"sync"
	"time"
)

const (
	// mark begins our lines in the output of a host. Login scripts may print anything else.
	mark = "pytasks-says:"
	// loginCommand means the same in sh, csh and fish.
	loginCommand = "sh -c 'echo " + mark + "; exec sh'"
	loginTimeout = 3 * time.Minute // includes typing a password
	closeTimeout = 2 * time.Minute // an agent may have to stop a node first
	maxMessage   = 16 << 20        // bytes
)

// lookScript sets $dir, and prints the platform and whether a node is installed. It needs $base, $name and $dir.
const lookScript = `umask 077; cd
case $base in '') base=$PWD/.pytasks own=1;; /*) own=;; *) base=$PWD/$base own=;; esac
host=$(uname -n); dir=${dir:-$base/$name-${host%%.*}}
if [ -e "$dir" ] && [ ! -O "$dir" ]; then echo "$dir belongs to another user; choose a folder with --dir" >&2; exit; fi
echo "` + mark + `$(uname -s) $(uname -m) $([ -x "$dir/pytasks" ] && echo installed)"
`

// agentScript receives $size bytes as the program $bin unless it is there, and runs it. It then removes what no node
// uses. The braces make sh read all of the script before the program arrives on the same input.
const agentScript = `{
bin=$dir/$bin
trap exit HUP PIPE TERM
trap 'exec 2>/dev/null; rm -f "$bin.$$"; [ "$dir/pytasks" -ef "$bin" ] || rm -f "$bin"
	[ -e "$dir/pytasks" ] || [ -e "$dir/up.lock" ] || rm -rf "$dir/bin"; rmdir "$dir"; [ "$own" ] && rmdir "$base"' EXIT
if [ -x "$bin" ]; then echo ` + mark + `; else
	[ -d "$base" ] || own=1
	mkdir -p "$dir/bin" && echo ` + mark + `send && head -c $size >"$bin.$$" && [ $(wc -c <"$bin.$$") -eq $size ] &&
		chmod 700 "$bin.$$" && mv -f "$bin.$$" "$bin" ||
		{ echo "cannot write to $dir; make room, or choose a folder with --dir" >&2; exit; }
fi
"$bin" host agent "$dir"
case $? in
2) echo "this release is too old for pytasks up" >&2;;
126) echo "cannot run programs in $dir; if it is mounted with noexec, choose a folder with --dir" >&2;;
esac
exit
}
`

// request is a line to the agent.
type request struct {
	Op   string
	Body json.RawMessage
}

// reply is a line from the agent. Any number of replies with a Note can come before the one that ends a request.
type reply struct {
	Note, Error string          `json:",omitempty"`
	Body        json.RawMessage `json:",omitempty"`
}

// session is one ssh process.
type session struct {
	note   func(string) // shows a message about this host
	cmd    *exec.Cmd
	input  io.WriteCloser
	lines  chan string // without the mark; closed when ssh has ended
	stderr tail
	turn   sync.Mutex // one request at a time
}

// login starts sh on a host. prompts, if not nil, gets what ssh prints until then.
func login(ctx context.Context, options []string, destination string, prompts io.Writer) (*session, error) {
	s := &session{lines: make(chan string), stderr: tail{echo: prompts}}
	s.cmd = exec.Command("ssh", slices.Concat(options, []string{ // ssh uses the first value of each option
		"-T", "-oConnectTimeout=15", "-oServerAliveInterval=10", "-oClearAllForwardings=yes", "-oRemoteCommand=none",
		"--", destination, loginCommand,
	})...)
	output, toOutput := io.Pipe()
	s.cmd.Stdout, s.cmd.Stderr, s.cmd.WaitDelay = toOutput, &s.stderr, time.Second // a ControlMaster keeps them open
	var err error
	if s.input, err = s.cmd.StdinPipe(); err == nil {
		err = s.cmd.Start()
	}
	if err != nil {
		return nil, fmt.Errorf("%w; install the OpenSSH client", err)
	}
	go func() { toOutput.CloseWithError(s.cmd.Wait()) }()
	go func() {
		defer close(s.lines)
		defer output.Close()
		lines := bufio.NewScanner(output)
		for lines.Buffer(nil, maxMessage); lines.Scan(); {
			if _, line, ok := strings.Cut(lines.Text(), mark); ok {
				s.lines <- line
			}
		}
	}()
	ctx, cancel := context.WithTimeoutCause(ctx, loginTimeout, errors.New("the login did not start a shell in time"))
	defer cancel()
	if _, err := s.read(ctx); err != nil {
		_ = s.cmd.Process.Kill()
		s.close()
		return nil, err
	}
	s.stderr.reset()
	return s, nil
}

// read returns the next line. If the session has ended, the error has the last lines of ssh and the host.
func (s *session) read(ctx context.Context) (string, error) {
	select {
	case line, ok := <-s.lines:
		if !ok {
			return "", errors.New(cmp.Or(s.stderr.last(3), "ssh ended without a message"))
		}
		return line, nil
	case <-ctx.Done():
		return "", context.Cause(ctx)
	}
}

// write ignores errors, because the next read has the cause.
func (s *session) write(ctx context.Context, data []byte) {
	defer context.AfterFunc(ctx, func() { s.input.Close() })()
	_, _ = s.input.Write(data)
}

// run gives sh some variables, as names and values, and a script. It returns the script's first line.
func (s *session) run(ctx context.Context, script string, variables ...string) (string, error) {
	for pair := range slices.Chunk(variables, 2) {
		script = pair[0] + "='" + strings.ReplaceAll(pair[1], "'", `'\''`) + "'\n" + script
	}
	s.write(ctx, []byte(script))
	return s.read(ctx)
}

// startAgent runs a program on the host, or the installed one if program is nil.
func (s *session) startAgent(ctx context.Context, program *binary, hello *facts) error {
	file, data := programFile, []byte(nil)
	if program != nil {
		file, data = binaryFile(program.digest), program.data
	}
	answer, err := s.run(ctx, agentScript, "bin", file, "size", fmt.Sprint(len(data)))
	if err != nil {
		return err
	}
	if answer == "send" {
		s.note(fmt.Sprintf("copying pytasks (%d MiB)", len(data)>>20))
		s.write(ctx, data)
	}
	if err := s.receive(ctx, hello); err != nil {
		return err
	}
	if program != nil && hello.Digest != program.digest {
		return fmt.Errorf("%s/%s has the wrong checksum; delete it, and try again", hello.Dir, file)
	}
	return nil
}

// call sends a request to the agent. answer can be nil.
func (s *session) call(ctx context.Context, op string, body, answer any) error {
	s.turn.Lock()
	defer s.turn.Unlock()
	s.write(ctx, append(toJSON(request{op, toJSON(body)}), '\n'))
	return s.receive(ctx, answer)
}

func (s *session) receive(ctx context.Context, answer any) error {
	for {
		var r reply
		line, err := s.read(ctx)
		if err == nil {
			err = json.Unmarshal([]byte(line), &r)
		}
		switch {
		case err != nil:
			return err
		case r.Note != "":
			s.note(r.Note)
		case r.Error != "":
			return errors.New(r.Error)
		case answer == nil:
			return nil
		default:
			return json.Unmarshal(r.Body, answer)
		}
	}
}

// close ends the session, and waits until the host has cleaned up.
func (s *session) close() {
	s.input.Close()
	defer time.AfterFunc(closeTimeout, func() { _ = s.cmd.Process.Kill() }).Stop()
	for range s.lines {
	}
}

// toJSON encodes one of this package's types, which cannot fail.
func toJSON(v any) []byte {
	text, _ := json.Marshal(v)
	return text
}

// tail keeps the end of what is written to it. It is safe for concurrent use.
type tail struct {
	mu   sync.Mutex
	text []byte
	echo io.Writer // also gets the text; can be nil
}

func (t *tail) Write(p []byte) (int, error) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.echo != nil {
		_, _ = t.echo.Write(p) // a full disk must not stop the writer
	}
	t.text = append(t.text, p...)
	t.text = t.text[max(0, len(t.text)-4096):]
	return len(p), nil
}

func (t *tail) reset() {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.text, t.echo = nil, nil
}

// last returns the last n lines as one.
func (t *tail) last(n int) string {
	t.mu.Lock()
	defer t.mu.Unlock()
	lines := strings.FieldsFunc(string(t.text), func(r rune) bool { return r == '\n' || r == '\r' })
	return strings.Join(lines[max(0, len(lines)-n):], "; ")
}
