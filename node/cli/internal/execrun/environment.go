package execrun

import (
	"context"
	"fmt"
	"io/fs"
	"os"
	"path"
	"regexp"
	"slices"

	"pytasks/node/cli/internal/localenv"
	"pytasks/node/cli/internal/userpython"
	"pytasks/node/internal/localfile"
)

// This file has what differs if the commands run in the user's Python environment.

func (r *run) findPython() userpython.Python {
	if r.Python.Path != "" {
		return r.Python
	}
	return userpython.Find(localfile.Native(r.Dir), r.Getenv)
}

// openEnvironment reads the user's packages if they go along. isDefault says whether they do if nothing else decides.
func (r *run) openEnvironment(ctx context.Context, isDefault bool) (err error) {
	archive, _ := r.pack()
	const maxRows = 1000 // whose arguments may name models
	words := append([]string{r.Command}, r.Env...)
	for row := range min(r.Rows.Len(), maxRows) {
		words = append(words, r.Rows.At(row)...)
	}
	r.packages, err = localenv.Add(ctx, archive, localenv.Options{
		Source: localfile.Native(r.Dir), Asked: r.Environment, IsDefault: isDefault, Words: words,
		Config: userpython.Config{
			Python: r.Python, Forward: r.API.Forward, Say: r.Say, Bar: r.Bar,
		},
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
		r.python = r.findPython().Path
	}
	has := func(dir string, patterns ...string) bool {
		return slices.ContainsFunc(patterns, func(pattern string) bool {
			found, _ := fs.Glob(os.DirFS(localfile.Native(dir)), pattern)
			return found != nil
		})
	}
	name, prefix := m[1]+m[2], userpython.EnvironmentOf(r.python)
	site := map[bool]string{false: "lib/*", true: "Lib"}[isWindows] + "/site-packages/" + name
	switch isInstalled := prefix != "" && (userpython.Program(prefix, name) != "" || has(prefix, site, site+"[.\\-]*")); {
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
	return f.packages.HasPackages() && userpython.Program(f.packages.Prefix, name) != ""
}

// checkProgramPath warns about a path such as .venv/bin/python. Only that one file would go along.
func (f *finder) checkProgramPath(text string) {
	if path.Base(path.Dir(text)) == "bin" && !path.IsAbs(text) && userpython.EnvironmentOf(text) != "" {
		f.warn(fmt.Sprintf("on a node, %s lacks its environment; with --environment local, write just %s",
			text, path.Base(text)))
	}
}
