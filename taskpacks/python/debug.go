package python

import (
	"context"
	"fmt"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"

	"pytasks/taskpacks"
	"pytasks/taskpacks/internal/pep440"
)

// DebugOptions configure DebugCommand.
type DebugOptions struct {
	Dir      string // the pack's unpacked folder, an absolute path without links
	Manifest *taskpacks.Manifest
	Python   string   // the user's interpreter: a path, or a name on the PATH
	Cache    string   // a folder that keeps the compiled runner; it must exist
	Env      []string // all variables of the process, as "KEY=value"
	Advice   string   // what to do if a package is missing
}

// DebugCommand returns the command that starts a worker for runner/debug.py, and the version of its Python. The worker
// has the user's own packages, and no sandbox. The caller must give it the descriptors 3 to 6: see package process.
func DebugCommand(ctx context.Context, o DebugOptions) (cmd *exec.Cmd, version string, err error) {
	base, err := new(Interpreters).find(ctx, o.Python, o.Cache, o.Env...)
	if err != nil {
		return nil, "", err
	}
	if required := requiredPython(o.Dir, o.Manifest); required != "" {
		if ok, err := pep440.Matches(base.Version, required); err == nil && !ok {
			return nil, "", fmt.Errorf("the code requires Python %s, but %s is %s; choose another one with --python",
				required, base.Executable, base.Version)
		}
	}
	flags, err := readCallerFlags(o.Dir, o.Manifest)
	if err != nil {
		return nil, "", err
	}
	app, err := newApplication(&Options{Manifest: o.Manifest}, base)
	if err != nil {
		return nil, "", err
	}
	// Sets must have the order that they had on the cluster.
	env := slices.DeleteFunc(slices.Clone(o.Env), func(v string) bool { return strings.HasPrefix(v, hashSeedVariable+"=") })
	options, startVars := flags.launch(base.Runner, env)
	if o.Manifest.Calls {
		env = append(env, "_PYTASKS_CALLS=1")
	}
	if app != nil {
		env = slices.Concat(app.defaults, env, []string{app.options})
	}
	cmd = exec.Command(base.Executable,
		append(options, base.Runner, "debug", o.Dir, o.Manifest.Name, o.Manifest.Script, o.Advice)...)
	cmd.Env = append(env, startVars...)
	return cmd, base.Version, nil
}

// requiredPython returns the requires-python of a script or an application, or "".
func requiredPython(dir string, m *taskpacks.Manifest) string {
	if m.Application != nil {
		return m.Application.RequiresPython
	}
	if m.Script != "" {
		header, _ := readMetadata(filepath.Join(dir, filepath.FromSlash(m.Script)), false) // applyMetadata reports the error
		return header.RequiresPython
	}
	return ""
}
