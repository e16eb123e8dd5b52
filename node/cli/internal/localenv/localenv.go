// Package localenv sends the Python packages and the models of this machine along with a script, a pack or shell commands.
// The Python client chooses and reads them, as it does for a program: see its _environment/command.py.
package localenv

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
	"slices"
	"strings"

	"pytasks/node/cli/internal/term"
	"pytasks/node/cli/internal/userpython"
	"pytasks/taskpacks/textfile"
)

// The values of the option environment.
const Local, Nodes = "local", "nodes"

// Flag is the value of --environment.
type Flag struct{ To *string }

func (f Flag) String() string { return *f.To }

// Type names the values in the help.
func (Flag) Type() string { return "local|nodes" }

// Set refuses other values than Local and Nodes.
func (f Flag) Set(value string) error {
	if *f.To = value; value != Local && value != Nodes {
		return errors.New("use local or nodes")
	}
	return nil
}

// Unlike other uses of the client, this one must see PYTHONPATH and `pip install --user`, so it runs without -I.
const program = `import sys
sys.path[:0 if getattr(sys.flags, "safe_path", False) else 1] = [sys.argv.pop()]
from pytasks._environment.command import main
from pytasks._program.script import zip_of
main(zip_of, *sys.argv[1:])`

// Options configure Add.
type Options struct {
	userpython.Config        // without Args; without Python, Add finds it
	Source            string // the script or folder that the archive is made of; for commands, the working directory
	Asked             string // the value of --environment, or ""
	IsDefault         bool   // whether to send the packages if nothing else decides
	NeedsPython       bool   // send the interpreter if the packages stay, because a node has none that fits

	Words []string // of shell commands and their arguments, which may name models
}

// Environment is the packages for one archive.
type Environment struct {
	Archive   []byte   `json:"-"` // with the list of the packages
	Prefix    string   // the folder of the environment
	Variables []string // the names of those that go along
	NoGPU     string   // why its PyTorch cannot use a GPU, or ""

	Conventions string // how paths and text files differ from those of the nodes: see the client's _base/conventions.py

	python *userpython.Process
	bar    *term.Bar
}

// Add returns nil if an archive gets nothing from this machine. Otherwise, the caller must call Close.
func Add(ctx context.Context, archive []byte, o Options) (_ *Environment, err error) {
	source, err := filepath.Abs(o.Source)
	isAsked := o.Asked == Local || fileMentionsOption(source) || o.Asked == "" && mentionsOption(source)
	onlyModels := !isAsked && (!o.IsDefault || o.Asked == Nodes) && !o.NeedsPython && !mentions(source, "requires-python")
	isPython := slices.ContainsFunc(append(slices.Clip(o.Words), filepath.Ext(source)), runsPython.MatchString)
	if err != nil || onlyModels && (!isPython || !hasModels()) {
		return nil, err
	}
	e := &Environment{bar: o.Bar}
	if o.Path == "" {
		o.Python = userpython.Find(source, os.Getenv)
	}
	o.Args = []string{"-B", "-c", program, source, fmt.Sprint(o.Bar != nil)}
	if e.python, err = userpython.Start(o.Config); errors.Is(err, exec.ErrNotFound) && !isAsked || err != nil && onlyModels {
		return nil, nil
	} else if err != nil {
		return nil, fmt.Errorf("to send the packages of this machine, it needs Python 3.8 or later: %w", err)
	}
	file := filepath.Join(e.python.Dir, "archive")
	err = cmp.Or(os.WriteFile(file, archive, 0o600), e.python.Ask(ctx, map[string]any{
		"operation": "add", "file": file, "asked": o.Asked, "is_default": o.IsDefault, "needs_python": o.NeedsPython,
		"python": o.Python.String(), "words": o.Words,
	}, e))
	if err == nil {
		e.Archive, err = os.ReadFile(file)
	}
	if err != nil || bytes.Equal(e.Archive, archive) {
		e.Close()
		return nil, err
	}
	return e, nil
}

var runsPython = regexp.MustCompile(`python|\.(py|sh)\b`)

// hasModels reports whether this machine has models in a cache: see folders in the client's _environment/model_names.py.
func hasModels() bool {
	home, _ := os.UserHomeDir() // without one, there are no models
	base := cmp.Or(os.Getenv("XDG_CACHE_HOME"), "~/.cache")
	hub := cmp.Or(os.Getenv("HF_HUB_CACHE"), os.Getenv("HUGGINGFACE_HUB_CACHE"),
		cmp.Or(os.Getenv("HF_HOME"), base+"/huggingface")+"/hub")
	return slices.ContainsFunc([]string{hub, cmp.Or(os.Getenv("TORCH_HOME"), base+"/torch") + "/hub/checkpoints"}, func(dir string) bool {
		if rest, ok := strings.CutPrefix(dir, "~/"); ok {
			dir = filepath.Join(home, rest)
		}
		entries, _ := os.ReadDir(os.ExpandEnv(dir))
		return len(entries) > 0
	})
}

// HasPackages reports whether packages go along, and not only models. e may be nil.
func (e *Environment) HasPackages() bool { return e != nil && e.Prefix != "" }

// mentionsOption reports whether the pyproject.toml nearest to a file or folder may set the option. Asking Python takes
// half a second.
func mentionsOption(path string) bool {
	for ; ; path = filepath.Dir(path) {
		file := filepath.Join(path, "pyproject.toml")
		if _, err := os.Stat(file); err == nil || path == filepath.Dir(path) {
			return fileMentionsOption(file)
		}
	}
}

func fileMentionsOption(path string) bool {
	return mentions(path, `environment["']?\s*=`, "tool", "pytasks")
}

// mentions reports whether a file matches all of some patterns.
func mentions(path string, patterns ...string) bool {
	if info, err := os.Stat(path); err != nil || !info.Mode().IsRegular() {
		return false
	}
	text, _ := textfile.ReadASCII(path)
	return !slices.ContainsFunc(patterns, func(pattern string) bool { return !regexp.MustCompile(pattern).Match(text) })
}

// Send uploads the packages that the cluster lacks. e may be nil.
func (e *Environment) Send(ctx context.Context) error {
	if e == nil {
		return nil
	}
	defer e.bar.Update(term.Unknown, "a node installs the packages")
	return e.python.Ask(ctx, map[string]any{"operation": "send"}, new(struct{}))
}

// Close ends Python. It is safe to call twice, and for nil.
func (e *Environment) Close() {
	if e != nil {
		e.python.Close()
	}
}
