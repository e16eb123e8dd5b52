// Package localfolder sends a folder of this machine along with commands, and brings back what they write there.
// The Python client does both, as it does for a program: see its _folder/command.py. It reaches the cluster through a
// proxy in this process, so it needs none of the settings and credentials of the command line.
package localfolder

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
	"sync"
	"syscall"
	"time"

	"github.com/BurntSushi/toml"

	"pytasks/node/client"
	"pytasks/taskpacks/textfile"
)

// Option is a value of the option folder.
type Option struct {
	Path string // "" means no folder
	File string // the pyproject.toml that Path is from, and relative to; "" for the flag
}

// OfProject returns the option in the pyproject.toml in or above an absolute folder.
func OfProject(dir string) (Option, error) {
	file := filepath.Join(dir, "pyproject.toml")
	if info, err := os.Stat(file); err != nil || !info.Mode().IsRegular() {
		if dir == filepath.Dir(dir) {
			return Option{}, nil
		}
		return OfProject(filepath.Dir(dir))
	}
	text, _ := textfile.ReadASCII(file)
	if !bytes.Contains(text, []byte("folder")) || !bytes.Contains(text, []byte("pytasks")) {
		return Option{}, nil // its mistakes do not matter here
	}
	var project struct {
		Tool struct{ Pytasks struct{ Folder any } }
	}
	text, err := textfile.Read(file)
	if err = cmp.Or(err, toml.Unmarshal(text, &project)); err != nil {
		return Option{}, fmt.Errorf("%s: %w", file, err)
	}
	value := project.Tool.Pytasks.Folder
	path, _ := value.(string)
	if path == "" && value != nil && value != false {
		return Option{}, fmt.Errorf(`%s: folder under [tool.pytasks] must be a path, such as ".", or false`, file)
	}
	return Option{path, file}, nil
}

// Config configures Open.
type Config struct {
	Option
	WriteClient func(dir string) error // writes the package pytasks into a folder
	Forward     http.HandlerFunc       // sends a request to the cluster
	Say         func(line string)      // gets what the user should read
}

// Folder is safe for concurrent use. After an error, all further calls return that error.
type Folder struct {
	Root string // absolute, and without links

	dir    string // has the Python client
	proxy  *http.Server
	python *exec.Cmd
	say    func(string)

	mu  sync.Mutex // held from a request until its answer
	in  io.WriteCloser
	out *bufio.Reader
	err error
}

const program = "import sys; sys.path.insert(0, sys.argv[1]); from pytasks._folder.command import main; main(*sys.argv[2:])"

// Open checks the folder, but sends nothing yet. The caller must call Close.
func Open(ctx context.Context, cfg Config) (_ *Folder, err error) {
	python, err := exec.LookPath("python3")
	if err != nil {
		return nil, fmt.Errorf(`%s: to send a folder, this machine needs Python 3.8 or later as python3; install it, `+
			`or use --folder="" to send only the files that a command names`, cmp.Or(cfg.File, "--folder"))
	}
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		return nil, fmt.Errorf("--folder: %w", err)
	}
	token := rand.Text() // other users of this machine can connect, too
	f := &Folder{say: cfg.Say, proxy: &http.Server{ReadHeaderTimeout: time.Minute}}
	f.proxy.Handler = http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if subtle.ConstantTimeCompare([]byte(r.Header.Get("Authorization")), []byte("Bearer "+token)) != 1 {
			w.WriteHeader(http.StatusUnauthorized)
			return
		}
		cfg.Forward(w, r)
	})
	go f.proxy.Serve(listener) // until Close
	if err := f.start(python, cfg); err != nil {
		f.Close()
		return nil, fmt.Errorf("--folder: %w", err)
	}
	a, err := f.ask(ctx, map[string]any{"address": "http://" + listener.Addr().String(), "token": token})
	if err != nil {
		f.Close()
		return nil, err
	}
	f.Root = string(a.Root)
	return f, nil
}

func (f *Folder) start(python string, cfg Config) (err error) {
	if f.dir, err = os.MkdirTemp("", "pytasks-folder-"); err != nil {
		return err
	}
	cmd := exec.Command(python, "-I", "-B", "-c", program, f.dir, cfg.Path, filepath.Dir(cfg.File), cfg.File)
	cmd.SysProcAttr = &syscall.SysProcAttr{Setpgid: true} // ask decides what a signal from the terminal does
	in, inErr := cmd.StdinPipe()
	out, outErr := cmd.StdoutPipe()
	if err := cmp.Or(inErr, outErr, cfg.WriteClient(f.dir)); err != nil {
		return err
	}
	cmd.Stderr = cmd.Stdout
	if err := cmd.Start(); err != nil {
		return err
	}
	f.python, f.in, f.out = cmd, in, bufio.NewReader(out)
	return nil
}

type answer struct {
	Root                     []byte
	Version, Key, Why, Error string
}

// ask sends a request to Python. If ctx ends, Python stops, but first finishes a task whose files it has begun to write.
func (f *Folder) ask(ctx context.Context, request map[string]any) (a answer, err error) {
	f.mu.Lock()
	defer f.mu.Unlock()
	if err := cmp.Or(context.Cause(ctx), f.err); err != nil {
		return a, err
	}
	defer context.AfterFunc(ctx, func() {
		f.proxy.Close()
		_ = f.python.Process.Signal(os.Interrupt) // it may have ended
	})()
	_ = json.NewEncoder(f.in).Encode(request) // reading reports that Python has ended
	for f.err == nil {
		line, err := f.out.ReadBytes('\n')
		switch {
		case err != nil:
			f.err = errors.New("--folder: Python has ended early; check that python3 is Python 3.8 or later")
		case json.Unmarshal(line, &a) != nil:
			f.say(string(bytes.TrimSpace(line)))
		case a.Error != "":
			f.err = errors.New(a.Error)
		default:
			return a, nil
		}
	}
	return a, cmp.Or(context.Cause(ctx), f.err)
}

// Run describes the commands that a snapshot is for.
type Run struct {
	Name      string   // "" if the run cannot be resumed
	Command   string   // with its placeholders
	IsResumed bool     // the cluster has tasks of an earlier start
	Outputs   []string // files that stay here, because this program writes them, like its standard output and error
}

// Snapshot sends the folder as it is now, and returns the value for the task option folder. For a run with a name, key
// stands for the folder without the files that its commands have written.
func (f *Folder) Snapshot(ctx context.Context, r Run) (version, key string, err error) {
	var outputs [][2]uint64
	add := func(info os.FileInfo, err error) {
		if err == nil {
			stat := info.Sys().(*syscall.Stat_t)
			outputs = append(outputs, [2]uint64{uint64(stat.Dev), stat.Ino})
		}
	}
	add(os.Stdout.Stat())
	add(os.Stderr.Stat())
	for _, path := range r.Outputs {
		add(os.Stat(path))
	}
	a, err := f.ask(ctx, map[string]any{
		"operation": "snapshot", "outputs": outputs, "run": r.Name, "command": r.Command,
		"start": map[bool]int{false: 1, true: 2}[r.IsResumed],
	})
	return a.Version, a.Key, err
}

// Receive puts what a finished task has changed into the folder. fetched may have some of its files, by SHA-256.
func (f *Folder) Receive(ctx context.Context, t *client.Task, fetched map[string][]byte) error {
	if len(t.Changes) == 0 {
		return nil
	}
	task := map[string]any{"id": t.ID, "type": t.Type, "run": t.Run, "folder": t.Folder, "changes": t.Changes}
	_, err := f.ask(ctx, map[string]any{"operation": "receive", "task": task, "fetched": fetched})
	return err
}

// WhyMissing returns why a file does not go along and what to do about it, or "" if it does.
func (f *Folder) WhyMissing(ctx context.Context, path string) string {
	a, _ := f.ask(ctx, map[string]any{"operation": "explain", "path": path}) // the next call reports the error
	return a.Why
}

// Close ends Python, which saves what it knows about the folder.
func (f *Folder) Close() {
	f.proxy.Close()
	if f.python != nil {
		f.in.Close()
		_, _ = io.Copy(io.Discard, f.out)
		_ = f.python.Wait() // ask has reported any failure that matters
	}
	os.RemoveAll(f.dir)
}
