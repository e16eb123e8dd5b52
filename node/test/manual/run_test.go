package manual

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"

	"pytasks/node/test/harness"
	"pytasks/node/test/ports"
)

// prelude starts the script of each page. $RECORDS is the folder for what its blocks leave behind.
const prelude = `set -eE
trap 'echo "failed: $BASH_COMMAND" >&2' ERR
trap 'kill $(jobs -p) 2>/dev/null || true; wait' EXIT
( (while kill -0 $PPID; do sleep 1; done; kill -KILL 0) >/dev/null 2>&1 & ) # if the test is killed
wait_for_node() {
	for _ in $(seq 600); do "$CURL" -fso /dev/null "http://$1/readyz" && return; sleep 0.05; done
	cat "$RECORDS/nodes.log"
	return 1
}
`

// curlWrapper takes the place of curl, and keeps the headers of each answer.
const curlWrapper = `#!/bin/sh
exec "$CURL" --dump-header "$RECORDS/$BLOCK.$$.headers" "$@"
`

var (
	startsNode   = regexp.MustCompile(`^(\w+=\S+ +)*(pytasks|\./\w+) (dev|start|manager)\b`)
	endsByItself = regexp.MustCompile(` dev .*\.py\b| --print-config\b| --help\b`)
	httpFlag     = regexp.MustCompile(`--http[ =](\S+)`)
	comment      = regexp.MustCompile(` +# .*$`)
	makeTarget   = regexp.MustCompile(`^make( [a-z-]+)( [A-Z]+=.*)?$`)
	urlHost      = regexp.MustCompile(`\bhttps?://(?:[^/\s@]*@)?([^/\s'",;)]+)`)
	pagePort     = regexp.MustCompile(`(127\.0\.0\.1:|localhost:|"127\.0\.0\.1", )(808\d|79\d\d|9000|9090)\b`)
	statusLine   = regexp.MustCompile(`(?m)^HTTP/\S+ (\d{3})`)
)

// reader does what one page says.
type reader struct {
	t       *testing.T
	program string
	records string            // a folder for the output of blocks and the headers that curl got
	ports   map[string]string // free ports, by those in the page
}

// follow runs the blocks of a page. The error says where the page differs from what happened.
func follow(t *testing.T, blocks []Block) error {
	r := &reader{t: t, program: harness.Program(t), records: t.TempDir(), ports: map[string]string{}}
	blocks = slices.DeleteFunc(slices.Clone(blocks), func(b Block) bool { return !b.Runs() })
	script := prelude
	if !slices.ContainsFunc(blocks, func(b Block) bool { return b.StartsNodes }) {
		node := harness.StartDev(t, r.program)
		r.ports["8080"] = node.URL[strings.LastIndex(node.URL, ":")+1:]
		if !slices.ContainsFunc(blocks, func(b Block) bool { return strings.Contains(b.Text, "pip install") }) {
			script += "export PYTHONPATH=" + node.InstallClient() + "\n"
		}
	}
	for _, b := range blocks {
		text, err := r.script(b)
		if err != nil {
			return fmt.Errorf("line %d: %w", b.Line, err)
		}
		script += fmt.Sprintf("export BLOCK=%d\n{\n%s} >\"$RECORDS/%[1]d.out\" 2>&1\n", b.Line, text)
	}
	failure := r.run(script)
	var problems []error
	for i, b := range blocks {
		output, _ := r.output(b)
		if failure != nil && (i == len(blocks)-1 || !r.started(blocks[i+1])) {
			return errors.Join(append(problems, fmt.Errorf("line %d: %w\n%s\n%s", b.Line, failure, b.Text, output))...)
		}
		if err := r.check(b, output); err != nil {
			problems = append(problems, fmt.Errorf("line %d: %w\nThe output is:\n%s", b.Line, err, output))
		}
	}
	return errors.Join(problems...)
}

// local replaces the ports of the page with free ones.
func (r *reader) local(text string) string {
	return pagePort.ReplaceAllStringFunc(text, func(addr string) string {
		m := pagePort.FindStringSubmatch(addr)
		if r.ports[m[2]] == "" {
			_, r.ports[m[2]], _ = net.SplitHostPort(ports.Free(r.t, 1)[0])
		}
		return m[1] + r.ports[m[2]]
	})
}

// script returns the shell commands for a block.
func (r *reader) script(b Block) (string, error) {
	if b.File != "" {
		return fmt.Sprintf("mkdir -p %s; cat >%s <<'END OF FILE'\n%sEND OF FILE\n",
			filepath.Dir(b.File), b.File, r.local(b.Text)), nil
	}
	repository := harness.Repository(r.t)
	elsewhere := strings.NewReplacer(
		// The client alone is quick to build, and finds the program on the PATH. node/test/install builds both.
		"pip install .", "PYTASKS_CLIENT_ONLY=1 pip install --no-index '"+repository+"'",
		"../pytasks", "'"+repository+"'",
		"pytasks node health", "pytasks node health --addr http://127.0.0.1:8080") // it ignores PYTASKS_ADDR
	script, waits := ":\n", ""
	for _, line := range b.Commands() {
		command := comment.ReplaceAllString(line, "")
		switch server := startsNode.MatchString(command) && !endsByItself.MatchString(command); {
		case server && b.StartsNodes:
			addr := "127.0.0.1:8080"
			if flag := httpFlag.FindStringSubmatch(command); flag != nil {
				addr = flag[1]
			}
			line = "PYTASKS_HTTP=" + addr + " PYTASKS_GOSSIP=127.0.0.1:7946 PYTASKS_CLUSTER=127.0.0.1:7947 " +
				strings.TrimSuffix(command, "&") + ` >>"$RECORDS/nodes.log" 2>&1 &`
			waits += "wait_for_node " + addr + "\n"
		case server:
			script += strings.TrimSuffix(command, "&") + " --help >/dev/null\n"
			continue
		case strings.HasPrefix(command, "pytasks doctor"): // other tests may be using the default ports
			line = "PYTASKS_HTTP=127.0.0.1:8089 PYTASKS_GOSSIP=127.0.0.1:7946 PYTASKS_CLUSTER=127.0.0.1:7947 " + command
		case makeTarget.MatchString(command):
			line = makeTarget.ReplaceAllString(command, "make -n -C '"+repository+"'$1 >/dev/null")
		case strings.HasPrefix(command, "! "): // set -e ignores such a command
			line = "if " + command[2:] + "; then echo 'this command should fail'; false; fi"
		}
		for _, host := range urlHost.FindAllStringSubmatch(command, -1) {
			if pagePort.FindString(host[1]) != host[1] {
				return "", fmt.Errorf("%s is not an address of this test; use 127.0.0.1:9000, or mark the block", host[1])
			}
		}
		script += elsewhere.Replace(line) + "\n"
	}
	if strings.Count(waits, "\n") > 1 { // the nodes hear of each other's votes a moment after they are ready
		waits += "for _ in $(seq 50); do pytasks cluster status >/dev/null 2>&1 && break; sleep 0.2; done\n"
	}
	return r.local(script + waits), nil
}

// run runs a script in a new folder, and ends all processes that it has started.
func (r *reader) run(script string) error {
	t := r.t
	bin, dir := t.TempDir(), t.TempDir()
	curl, _ := exec.LookPath("curl")
	goCache, err := exec.Command("go", "env", "GOCACHE").Output() // by default in XDG_CACHE_HOME, which we replace
	must(t, err)
	must(t, os.Symlink(r.program, filepath.Join(bin, "pytasks")))
	must(t, os.WriteFile(filepath.Join(bin, "curl"), []byte(curlWrapper), 0o700))
	must(t, os.WriteFile(filepath.Join(bin, "page.sh"), []byte(script), 0o600))
	if strings.Contains(script, "\nprometheus ") {
		for _, name := range []string{"prometheus", "promtool"} {
			must(t, os.Symlink(harness.NeedProgram(t, "prometheus", "usr/bin/"+name), filepath.Join(bin, name)))
		}
	}
	if strings.Contains(script, " deploy") || strings.Contains(script, "=deploy/") {
		must(t, os.CopyFS(filepath.Join(dir, "deploy"), os.DirFS(filepath.Join(harness.Repository(t), "deploy"))))
	}

	// This ends a page that waits for something in vain. On a busy machine, a correct page can take minutes:
	// it may fill Go's build cache, or create a virtual environment on each node.
	const limit = 10 * time.Minute
	ctx, cancel := context.WithTimeout(t.Context(), limit)
	defer cancel()
	cmd := exec.CommandContext(ctx, "bash", filepath.Join(bin, "page.sh"))
	cmd.Dir, cmd.SysProcAttr = dir, &syscall.SysProcAttr{Setpgid: true}
	cmd.Env = slices.DeleteFunc(os.Environ(), func(v string) bool { return strings.HasPrefix(v, "PYTASKS_") })
	cmd.Env = append(cmd.Env, "PATH="+bin+":"+os.Getenv("PATH"), "CURL="+cmp.Or(curl, "false"), "RECORDS="+r.records,
		"XDG_CACHE_HOME="+t.TempDir(), "GOCACHE="+strings.TrimSpace(string(goCache)), "PYTHONUNBUFFERED=1",
		"PYTASKS_ADDR="+r.local("http://127.0.0.1:8080"), "PYTASKS_DATA_DIR="+filepath.Join(t.TempDir(), "data"),
		"PYTASKS_CONTEXT=none")
	messages, err := os.Create(filepath.Join(r.records, "bash.log")) // a pipe would stay open in background jobs
	must(t, err)
	defer messages.Close()
	cmd.Stdout, cmd.Stderr = messages, messages
	must(t, cmd.Start())
	err = cmd.Wait()
	_ = syscall.Kill(-cmd.Process.Pid, syscall.SIGKILL) // what is left of its process group
	if err != nil && ctx.Err() != nil {
		return fmt.Errorf("the page took longer than %s", limit)
	}
	if err != nil {
		text, _ := os.ReadFile(messages.Name())
		return fmt.Errorf("%w %s", err, text)
	}
	return nil
}

func (r *reader) output(b Block) (string, error) {
	text, err := os.ReadFile(filepath.Join(r.records, strconv.Itoa(b.Line)+".out"))
	return string(text), err
}

func (r *reader) started(b Block) bool {
	_, err := r.output(b)
	return err == nil
}

// check compares the output of a block and the statuses that curl got with the page.
func (r *reader) check(b Block, output string) error {
	if b.Output != "" && !Shows(r.local(b.Output), output) {
		return fmt.Errorf("the page shows:\n%s", b.Output)
	}
	if b.Hidden { // it may ask until a server answers
		return nil
	}
	answers, err := filepath.Glob(filepath.Join(r.records, strconv.Itoa(b.Line)+".*.headers"))
	must(r.t, err)
	shownErrors := strings.Count(b.Output, `"code"`)
	for _, file := range answers {
		headers, err := os.ReadFile(file)
		must(r.t, err)
		statuses := statusLine.FindAllStringSubmatch(string(headers), -1)
		if len(statuses) == 0 {
			return errors.New("curl got no answer")
		}
		status := statuses[len(statuses)-1][1]
		if status < "400" || regexp.MustCompile(`\b`+status+`\b`).MatchString(b.Output) {
			continue
		}
		if shownErrors--; shownErrors < 0 {
			return fmt.Errorf("curl got the status %s, and the page shows no error", status)
		}
	}
	return nil
}
