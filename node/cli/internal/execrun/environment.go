package execrun

import (
	"context"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"

	"pytasks/node/cli/internal/localenv"
	"pytasks/node/cli/internal/userpython"
)

// This file has what differs if the commands run in the user's Python environment.

func (r *run) openEnvironment(ctx context.Context) (err error) {
	archive, _ := r.pack()
	r.packages, err = localenv.Add(ctx, archive, localenv.Options{
		Source: r.Dir, Asked: r.Environment,
		Config: userpython.Config{WriteClient: r.WriteClient, Forward: r.API.Forward, Say: r.Say, Bar: r.Bar},
	})
	if r.packages != nil && r.packages.NoGPU != "" && r.Task.GPU != nil && *r.Task.GPU > 0 {
		r.warn(r.packages.NoGPU)
	}
	return err
}

// isInEnvironment reports whether a program with a name goes along with the environment.
func (f *finder) isInEnvironment(name string) bool {
	if f.packages == nil {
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
		f.warn(fmt.Sprintf("on a node, %s lacks its environment; write just %s, and use --environment local",
			text, filepath.Base(text)))
	}
}
