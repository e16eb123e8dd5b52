package execrun

import (
	"context"
	"fmt"
	"io/fs"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"

	"pytasks/node/cli/internal/localenv"
	"pytasks/node/cli/internal/userpython"
)

// This file has what differs if the commands run in the user's Python environment.

func (r *run) openEnvironment(ctx context.Context) (err error) {
	archive, _ := r.pack()
	const maxRows = 1000 // whose arguments may name models
	words := append([]string{r.Command}, r.Env...)
	for row := range min(r.Rows.Len(), maxRows) {
		words = append(words, r.Rows.At(row)...)
	}
	r.packages, err = localenv.Add(ctx, archive, localenv.Options{
		Source: r.Dir, Asked: r.Environment, Words: words,
		Config: userpython.Config{WriteClient: r.WriteClient, Forward: r.API.Forward, Say: r.Say, Bar: r.Bar},
	})
	if r.packages != nil && r.packages.NoGPU != "" && (r.Task.GPUShare > 0 || r.Task.GPU != nil && *r.Task.GPU > 0) {
		r.warn(r.packages.NoGPU)
	}
	return err
}

var missingName = regexp.MustCompile(`No module named '?(\w+)|([\w.+-]+): command not found`)

// adviseEnvironment names the change that gives a command the module or the program that it has missed. It returns ""
// if that is not about the environment.
func (r *run) adviseEnvironment(stderr string) string {
	m := missingName.FindStringSubmatch(stderr)
	if m == nil {
		return ""
	}
	if r.python == "" {
		r.python = userpython.Find(r.Dir, r.Getenv).Path
	}
	has := func(dir string, patterns ...string) bool {
		return slices.ContainsFunc(patterns, func(pattern string) bool {
			found, _ := fs.Glob(os.DirFS(dir), pattern)
			return found != nil
		})
	}
	name, prefix := m[1]+m[2], filepath.Dir(filepath.Dir(r.python))
	site := "lib/*/site-packages/" + name
	switch isInstalled := isEnvironment(prefix) && has(prefix, "bin/"+name, site, site+"[.\\-]*"); {
	case isInstalled && !r.packages.HasPackages():
		return name + " is in your environment; to send that, add --environment local"
	case !r.packages.HasPackages():
	case name == "uv" || name == "poetry" || name == "conda":
		return "commands already run in your environment; leave out `" + name + " run`"
	case isInstalled:
		return "if the package of " + name + " is in exclude-packages under [tool.pytasks], remove it there"
	case m[1] != "" && !has(r.Dir, name, name+".py", "*/"+name, "*/"+name+".py"):
		return "your environment lacks the module " + name + "; install its package there"
	}
	return ""
}

// isInEnvironment reports whether a program with a name goes along with the environment.
func (f *finder) isInEnvironment(name string) bool {
	if !f.packages.HasPackages() {
		return false
	}
	_, err := exec.LookPath(filepath.Join(f.packages.Prefix, "bin", name))
	return err == nil
}

// isEnvironment reports whether a folder is a virtual environment or one of conda.
func isEnvironment(dir string) bool {
	return slices.ContainsFunc([]string{"pyvenv.cfg", "conda-meta"}, func(name string) bool {
		_, err := os.Stat(filepath.Join(dir, name))
		return err == nil
	})
}

// checkProgramPath warns about a path such as .venv/bin/python. Only that one file would go along.
func (f *finder) checkProgramPath(text string) {
	if bin := filepath.Dir(text); filepath.Base(bin) == "bin" && !filepath.IsAbs(text) && isEnvironment(filepath.Dir(bin)) {
		f.warn(fmt.Sprintf("on a node, %s lacks its environment; with --environment local, write just %s",
			text, filepath.Base(text)))
	}
}
