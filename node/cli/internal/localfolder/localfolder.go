// Package localfolder sends a folder of this machine along with commands, and brings back what they write there.
// The Python client does both, as it does for a program: see its _folder/command.py.
package localfolder

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"

	"github.com/BurntSushi/toml"

	"pytasks/node/cli/internal/userpython"
	"pytasks/node/client"
	"pytasks/node/internal/localfile"
	"pytasks/taskpacks/textfile"
)

// Option is a value of the option folder.
type Option struct {
	Path string // "" means no folder
	File string // the pyproject.toml that Path is from, and relative to; "" for the flag

	Data     any    // the option data, which Python checks; nil if there is none
	DataFile string // like File
}

var mentionsOption = regexp.MustCompile(`folder|\bdata["']? *=`)

// OfProject returns the options in the pyproject.toml in or above an absolute folder.
func OfProject(dir string) (Option, error) {
	file := filepath.Join(dir, "pyproject.toml")
	if info, err := os.Stat(file); err != nil || !info.Mode().IsRegular() {
		if dir == filepath.Dir(dir) {
			return Option{}, nil
		}
		return OfProject(filepath.Dir(dir))
	}
	text, _ := textfile.ReadASCII(file)
	if !mentionsOption.Match(text) || !bytes.Contains(text, []byte("pytasks")) {
		return Option{}, nil // its mistakes do not matter here
	}
	var project struct {
		Tool struct{ Pytasks struct{ Folder, Data any } }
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
	data := project.Tool.Pytasks.Data
	if list, isList := data.([]any); data == false || isList && len(list) == 0 {
		data = nil
	}
	return Option{path, file, data, file}, nil
}

// Folder is safe for concurrent use. After an error, all further calls return that error.
type Folder struct {
	Root string   // absolute, and without links
	Data []string // the paths at which commands find the data folders, as the nodes know them

	python *userpython.Process
}

const program = "import sys; sys.path.insert(0, sys.argv.pop()); from pytasks._folder.command import main; main(*sys.argv[1:])"

// Open checks the folder, but sends nothing yet. It sets cfg.Args. The caller must call Close. Without a path,
// it can only undo a run, replace a file, or receive the files of a submitted program.
func Open(ctx context.Context, o Option, cfg userpython.Config) (*Folder, error) {
	cfg.Args = []string{"-I", "-B", "-c", program, o.Path, filepath.Dir(o.File), o.File}
	python, err := userpython.Start(cfg)
	if errors.Is(err, exec.ErrNotFound) {
		return nil, fmt.Errorf(`%s: to send a folder, this machine needs Python 3.8 or later on the PATH; install it, `+
			`or use "pytasks exec --folder=" to send only the files that a command names`, cmp.Or(o.File, "--folder"))
	} else if err != nil {
		return nil, fmt.Errorf("--folder: %w", err)
	}
	f := &Folder{python: python}
	a, err := f.ask(ctx, map[string]any{"operation": "root", "paths": o.Data, "where": o.DataFile})
	if err != nil {
		f.Close()
		return nil, err
	}
	f.Root, f.Data = string(a.Root), a.Data
	return f, nil
}

type answer struct {
	Root              []byte
	Data              []string
	Version, Key, Why string
	IsAside           bool `json:"is_aside"`
}

// ask sends a request to Python. If ctx ends, Python stops, and leaves all files of a task or none.
func (f *Folder) ask(ctx context.Context, request map[string]any) (a answer, err error) {
	err = f.python.Ask(ctx, request, &a)
	return a, err
}

// Run describes the commands that a snapshot is for.
type Run struct {
	Name      string   // "" if the run cannot be resumed
	Command   string   // with its placeholders
	IsResumed bool     // the cluster has tasks of an earlier start
	Outputs   []string // files that stay here, because this program writes them, like its standard output and error

	HasEnvironment bool // the user's environment goes along, too
}

// Snapshot sends the folder as it is now, and returns the value for the task option folder. For a run with a name, key
// stands for the folder without the files that its commands have written.
func (f *Folder) Snapshot(ctx context.Context, r Run) (version, key string, err error) {
	outputs := []any{localfile.Identify(os.Stdout), localfile.Identify(os.Stderr)}
	for _, path := range r.Outputs {
		if real, err := localfile.RealPath(path); err == nil && path != "" {
			outputs = append(outputs, real)
		}
	}
	a, err := f.ask(ctx, map[string]any{
		"operation": "snapshot", "outputs": outputs, "run": r.Name, "command": r.Command,
		"start": map[bool]int{false: 1, true: 2}[r.IsResumed], "has_environment": r.HasEnvironment,
	})
	return a.Version, a.Key, err
}

// Receive puts what a finished task has changed into the folder. fetched may have some of its files, by SHA-256.
func (f *Folder) Receive(ctx context.Context, t *client.Task, fetched map[string][]byte) error {
	_, err := f.receive(ctx, t, map[string]any{"operation": "receive", "fetched": fetched})
	return err
}

// Occasion says why a program's files are wanted.
type Occasion string

// The occasions for ReceiveProgram.
const (
	Attach     Occasion = "attach"
	BeforeNext Occasion = "before next" // the user submits to the same run, and has not asked for them
)

// ReceiveProgram is Receive for a submitted program. isFetched says that some folder has got its files before. isAside
// means that they are in a folder of their own, instead of their places.
func (f *Folder) ReceiveProgram(ctx context.Context, t *client.Task, when Occasion, isFetched bool) (isAside bool, err error) {
	a, err := f.receive(ctx, t, map[string]any{"operation": "receive_program", "when": when, "is_fetched": isFetched})
	return a.IsAside, err
}

func (f *Folder) receive(ctx context.Context, t *client.Task, request map[string]any) (answer, error) {
	if len(t.Changes) == 0 {
		return answer{}, nil
	}
	request["task"] = map[string]any{"id": t.ID, "type": t.Type, "run": t.Run, "folder": t.Folder, "changes": t.Changes}
	return f.ask(ctx, request)
}

// Undo takes back what the last start of a run has done to a folder of this machine. It needs no cluster.
func (f *Folder) Undo(ctx context.Context, run string) error {
	_, err := f.ask(ctx, map[string]any{"operation": "undo", "run": run})
	return err
}

// Replace moves a file or link to another name beside it, and keeps the old one for Undo. Both are relative to root.
// why continues a sentence that begins with the name, and is "" after success.
func (f *Folder) Replace(ctx context.Context, run, root, name, from string) (why string, err error) {
	paths := [][]byte{[]byte(root), []byte(name), []byte(from)} // they need not be UTF-8
	a, err := f.ask(ctx, map[string]any{"operation": "replace", "run": run, "paths": paths})
	return a.Why, err
}

// WhyMissing returns why a file does not go along and what to do about it, or "" if it does.
func (f *Folder) WhyMissing(ctx context.Context, path string) string {
	a, _ := f.ask(ctx, map[string]any{"operation": "explain", "path": path}) // the next call reports the error
	return a.Why
}

// Close ends Python, which saves what it knows about the folder, and says what it has replaced.
func (f *Folder) Close() { f.python.Close() }
