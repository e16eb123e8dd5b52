package up

import (
	"bufio"
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"slices"
	"strings"
	"sync"
	"time"

	"pytasks/node/internal/tunnel"
	"pytasks/node/internal/up/protocol"
)

const (
	mark = protocol.Mark
	// loginCommand means the same in sh, csh and fish. It skips the line loginInput, which is for the other shell that a
	// login script may start in its place.
	loginCommand = "sh -c 'read _; echo " + mark + "; exec sh'"
	loginInput   = "exec sh -c 'echo " + mark + "; exec sh'\n"
	loggedIn     = "in" // what ssh prints when it has no more questions

	typingTimeout = 3 * time.Minute  // for a login with questions
	loginTimeout  = 25 * time.Second // for one without, and for the login scripts
	closeTimeout  = 2 * time.Minute  // an agent may have to stop a node first
)

var errNoShell = errors.New("the login runs no command in time. If ~/.bashrc there starts another shell or waits for " +
	"input, begin it with the line `[[ $- == *i* ]] || return`")

// lookScript sets $dir. It prints the platform, whether a node is installed, and whether $dir is in $base. It needs $base,
// $name and the remembered $dir. 0.4.0 has cut the domain off the host name.
const lookScript = `umask 077; cd
case $base in ''|"$PWD/.pytasks") base=$PWD/.pytasks own=1;; /*) own=;; *) base=$PWD/$base own=;; esac
base=${base%/} host=$(uname -n)
[ -e "$dir" ] || dir=$base/$name-$host
[ -e "$dir" ] || [ ! -e "$base/$name-${host%%.*}" ] || dir=$base/$name-${host%%.*}
if [ -e "$dir" ] && [ ! -O "$dir" ]; then echo "$dir belongs to another user; choose a folder with --dir" >&2; exit; fi
[ ! -x "$dir/pytasks" ]; installed=$?
[ -e "$dir" ] && [ ! "$dir" -ef "$base/${dir##*/}" ]; inside=$?
echo "` + mark + `$(uname -s) $(uname -m) $installed $inside"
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

// session is one ssh process.
type session struct {
	note   func(string) // shows a message about this host
	cmd    *exec.Cmd
	input  io.WriteCloser
	lines  chan string // without the mark; closed when ssh has ended
	stderr protocol.Tail
	turn   sync.Mutex // one request at a time
}

// login starts sh on a host. prompts, if not nil, gets what ssh prints until then.
func login(ctx context.Context, options []string, destination string, prompts io.Writer, note func(string)) (*session, error) {
	cmd, err := tunnel.Command(ctx, slices.Concat(options, []string{ // ssh uses the first value of each option
		"-T", "-oConnectTimeout=10", "-oServerAliveInterval=10",
		"-oPermitLocalCommand=yes", "-oLocalCommand=echo " + mark + loggedIn,
	}), destination, loginCommand, prompts != nil)
	if failed, ok := errors.AsType[*tunnel.Error](err); ok {
		return nil, fmt.Errorf("%w; %s", err, failed.Remedy)
	} else if err != nil {
		return nil, err
	}
	s := &session{note: note, cmd: cmd, lines: make(chan string), stderr: protocol.Tail{Echo: prompts}}
	output, toOutput := io.Pipe()
	s.cmd.Stdout, s.cmd.Stderr, s.cmd.WaitDelay = toOutput, &s.stderr, time.Second // a ControlMaster keeps them open
	if s.input, err = s.cmd.StdinPipe(); err == nil {
		err = tunnel.Start(s.cmd)
	}
	if err != nil {
		return nil, fmt.Errorf("%w; install the OpenSSH client", err)
	}
	go func() { toOutput.CloseWithError(s.cmd.Wait()) }()
	go func() {
		defer close(s.lines)
		defer output.Close()
		lines := bufio.NewScanner(output)
		for lines.Buffer(nil, protocol.MaxMessage); lines.Scan(); {
			if _, line, ok := strings.Cut(lines.Text(), mark); ok {
				s.lines <- line
			}
		}
	}()
	s.write(ctx, []byte(loginInput))
	if err := s.awaitShell(ctx, prompts != nil || os.Getenv("SSH_ASKPASS") != ""); err != nil {
		_ = s.cmd.Process.Kill()
		s.close()
		return nil, err
	}
	s.stderr.Reset()
	return s, nil
}

// awaitShell waits for the end of the login. Through a ControlMaster, ssh does not print loggedIn.
func (s *session) awaitShell(ctx context.Context, mayAsk bool) error {
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	limit := time.AfterFunc(loginTimeout, func() { cancel(errNoShell) })
	defer limit.Stop()
	if mayAsk {
		limit.Reset(typingTimeout)
		defer time.AfterFunc(loginTimeout, func() { s.note("still logging in") }).Stop()
	}
	line, err := s.read(ctx)
	if strings.TrimSpace(line) == loggedIn {
		limit.Reset(loginTimeout)
		_, err = s.read(ctx)
	}
	return err
}

// read returns the next line. If the session has ended, the error has the last lines of ssh and the host.
func (s *session) read(ctx context.Context) (string, error) {
	select {
	case line, ok := <-s.lines:
		if !ok {
			text := strings.Replace(s.stderr.Last(3), "  ssh-keygen -f", "if you expect a new host key, run ssh-keygen -f", 1)
			return "", errors.New(cmp.Or(text, "ssh ended without a message"))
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
func (s *session) startAgent(ctx context.Context, program *binary, hello *protocol.Facts) error {
	file, data := protocol.ProgramFile, []byte(nil)
	if program != nil {
		file, data = protocol.BinaryFile(program.digest), program.data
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
	if program != nil && program.version != "" && hello.Version != program.version {
		return fmt.Errorf("%s has the version %s, but this program has %s; install pytasks again, or choose a program "+
			"with --binary", program.file, hello.Version, program.version)
	}
	return nil
}

// call sends a request to the agent. answer can be nil.
func (s *session) call(ctx context.Context, op string, body, answer any) error {
	s.turn.Lock()
	defer s.turn.Unlock()
	s.write(ctx, append(protocol.JSON(protocol.Request{Op: op, Body: protocol.JSON(body)}), '\n'))
	return s.receive(ctx, answer)
}

func (s *session) receive(ctx context.Context, answer any) error {
	for {
		var r protocol.Reply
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
