package userpython

import (
	"bufio"
	"bytes"
	"cmp"
	"context"
	"crypto/rand"
	"crypto/subtle"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"sync"
	"time"

	"pytasks/node/cli/internal/term"
	pythonclient "pytasks/taskpacks/python/client"
)

// Config configures Start.
type Config struct {
	Python
	Args    []string          // of the interpreter; Start adds the folder with the client
	Forward http.HandlerFunc  // sends a request to the cluster
	Say     func(line string) // gets what the user should read
	Bar     *term.Bar         // shows the progress; may be nil
}

// Process answers requests: see the client's _transport/command_line.py. It reaches the cluster through a proxy in this
// process, so it needs none of the settings and credentials of the command line. It is safe for concurrent use. After
// an error, all further calls return that error.
type Process struct {
	Dir string // has the Python client, until Close

	cfg    Config
	proxy  *http.Server
	python *exec.Cmd

	mu  sync.Mutex // held from a request until its answer
	in  io.WriteCloser
	out *bufio.Reader
	err error
}

// Start starts the interpreter. The caller must call Close.
func Start(cfg Config) (*Process, error) {
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		return nil, err
	}
	token := rand.Text() // other users of this machine can connect, too
	p := &Process{cfg: cfg, proxy: &http.Server{ReadHeaderTimeout: time.Minute}}
	p.proxy.Handler = http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if subtle.ConstantTimeCompare([]byte(r.Header.Get("Authorization")), []byte("Bearer "+token)) != 1 {
			w.WriteHeader(http.StatusUnauthorized)
			return
		}
		cfg.Forward(w, r)
	})
	go p.proxy.Serve(listener) // until Close
	if err := p.start(); err != nil {
		p.Close()
		return nil, err
	}
	p.send(map[string]any{"address": "http://" + listener.Addr().String(), "token": token})
	return p, nil
}

func (p *Process) start() (err error) {
	if p.cfg.Path == missing { // on Windows, that name leads to the Microsoft Store
		return &exec.Error{Name: pythonName, Err: exec.ErrNotFound}
	}
	if p.Dir, err = os.MkdirTemp("", "pytasks-client-"); err != nil {
		return err
	}
	cmd := exec.Command(p.cfg.Path, append(slices.Clip(p.cfg.Args), p.Dir)...)
	cmd.SysProcAttr = ownGroup() // Ask decides what a signal from the terminal does
	in, inErr := cmd.StdinPipe()
	out, outErr := cmd.StdoutPipe()
	if err := cmp.Or(inErr, outErr, WriteClient(p.Dir)); err != nil {
		return err
	}
	cmd.Stderr = cmd.Stdout
	if err := cmd.Start(); err != nil {
		return err
	}
	p.python, p.in, p.out = cmd, in, bufio.NewReader(out)
	return nil
}

func (p *Process) send(request map[string]any) {
	_ = json.NewEncoder(p.in).Encode(request) // reading reports that Python has ended
}

// Ask sends a request, and decodes the answer. If ctx ends, Python gets an interrupt.
func (p *Process) Ask(ctx context.Context, request map[string]any, answer any) error {
	p.mu.Lock()
	defer p.mu.Unlock()
	if err := cmp.Or(context.Cause(ctx), p.err); err != nil {
		return err
	}
	defer context.AfterFunc(ctx, func() {
		p.proxy.Close()
		_ = interrupt(p.python.Process) // it may have ended
	})()
	for p.send(request); p.err == nil; {
		var said struct {
			Error, Progress string
			Fraction        float64
		}
		switch line, err := p.out.ReadBytes('\n'); {
		case err != nil:
			p.err = fmt.Errorf("%s has ended early; check that it is Python 3.8 or later", p.cfg.Path)
		case ctx.Err() != nil && !json.Valid(line) && !bytes.HasPrefix(line, []byte("pytasks: ")): // the trace of the interrupt
		case json.Unmarshal(line, &said) != nil:
			p.cfg.Say(string(bytes.TrimSpace(line)))
		case said.Error != "":
			p.err = errors.New(said.Error)
		case said.Progress != "":
			p.cfg.Bar.Update(said.Fraction, said.Progress)
		default:
			return json.Unmarshal(line, answer)
		}
	}
	return cmp.Or(context.Cause(ctx), p.err)
}

// Close lets Python end, and waits for that. It is safe to call twice.
func (p *Process) Close() {
	p.proxy.Close()
	if p.python != nil {
		p.in.Close()
		rest, _ := io.ReadAll(p.out)
		for line := range bytes.Lines(rest) {
			if bytes.HasPrefix(line, []byte("pytasks: ")) { // anything else is the trace of an interrupt
				p.cfg.Say(string(bytes.TrimSpace(line)))
			}
		}
		_ = p.python.Wait() // Ask has reported any failure that matters
	}
	os.RemoveAll(p.Dir)
}

// WriteClient writes the package pytasks into a folder.
func WriteClient(dir string) error {
	for path, text := range pythonclient.Files() {
		path = filepath.Join(dir, path)
		if err := errors.Join(os.MkdirAll(filepath.Dir(path), 0o700), os.WriteFile(path, text, 0o600)); err != nil {
			return fmt.Errorf("write the Python client: %w", err)
		}
	}
	return nil
}
