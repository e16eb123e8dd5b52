package command

import (
	"cmp"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"runtime"
	"slices"
	"strings"

	"pytasks/taskpacks"
	"pytasks/taskpacks/process"
	"pytasks/taskpacks/program"
)

// The values of "input" and "output" in a manifest.
const (
	viaJSON = "json"
	viaArgv = "argv"
	viaText = "text"
	viaFD4  = "fd4"
)

// placeholder matches the params in an argument of a command.
var placeholder = regexp.MustCompile(`\{([A-Za-z_][A-Za-z0-9_]*)\}`)

// Open opens the pack in dir, which the manifest m describes. h runs its programs. Open makes the
// pack's programs executable, because archives often lose this permission.
//
// Errors are for the pack's author. They wrap taskpacks.ErrNotEligible if the pack has the program
// only for other platforms, or if the program is not on this node's PATH.
func Open(dir string, m *taskpacks.Manifest, h *process.Host) (taskpacks.Pack, error) {
	if m.Kind != taskpacks.PackCommand {
		return taskpacks.Pack{}, fmt.Errorf("pack %s: its kind is %q, not %q", m.Name, m.Kind, taskpacks.PackCommand)
	}
	dir, err := filepath.Abs(dir)
	if err != nil {
		return taskpacks.Pack{}, fmt.Errorf("pack %s: %w", m.Name, err)
	}
	root, err := os.OpenRoot(dir)
	if err != nil {
		return taskpacks.Pack{}, fmt.Errorf("pack %s: %w", m.Name, err)
	}
	defer root.Close()

	return program.Pack(m, func(task string, spec taskpacks.Spec) (taskpacks.Run, error) {
		c := &command{host: h, dir: dir, name: task, params: spec.Params}
		return c.run, c.open(root, m.Tasks[task])
	})
}

// open prepares one task of a manifest.
func (c *command) open(root *os.Root, t taskpacks.TaskManifest) (err error) {
	c.input, c.output = cmp.Or(t.Input, viaJSON), cmp.Or(t.Output, viaJSON)
	switch {
	case len(t.Argv) == 0 || t.Argv[0] == "":
		return errors.New(`it has no program: add "argv": ["bin/program-{os}-{arch}"]`)
	case t.Module != "":
		return fmt.Errorf(`"module" is for packs of kind %q`, taskpacks.PackWASM)
	case c.input != viaJSON && c.input != viaArgv:
		return fmt.Errorf("input %q: use %q or %q", t.Input, viaJSON, viaArgv)
	case c.output != viaJSON && c.output != viaText && c.output != viaFD4:
		return fmt.Errorf("output %q: use %q, %q or %q", t.Output, viaJSON, viaText, viaFD4)
	}
	c.args = t.Argv[1:]
	if c.input == viaArgv {
		if err := checkPlaceholders(c.args, c.params); err != nil {
			return err
		}
	}
	c.program, err = findProgram(root, t.Argv[0])
	return err
}

// checkPlaceholders makes sure that the arguments of a command use every param, and nothing else.
func checkPlaceholders(args []string, params []taskpacks.Param) error {
	used := map[string]bool{}
	for _, arg := range args {
		for _, match := range placeholder.FindAllStringSubmatch(arg, -1) {
			used[match[1]] = true
		}
	}
	for _, p := range params {
		if !used[p.Name] {
			return fmt.Errorf("argv does not use the param %s: add an argument with {%s}, or remove the param", p.Name, p.Name)
		}
		delete(used, p.Name)
	}
	for _, unknown := range slices.Sorted(maps.Keys(used)) {
		return fmt.Errorf("argv contains {%s}, but there is no param with this name", unknown)
	}
	return nil
}

// findProgram returns the absolute path of a program. root is the pack's folder.
func findProgram(root *os.Root, program string) (string, error) {
	if !strings.Contains(program, "/") {
		path, err := exec.LookPath(program)
		if err == nil {
			path, err = filepath.Abs(path)
		}
		if err != nil {
			return "", fmt.Errorf("the program %s is not on the PATH of this node: %w", program, taskpacks.ErrNotEligible)
		}
		return path, nil
	}
	path := strings.NewReplacer("{os}", runtime.GOOS, "{arch}", runtime.GOARCH).Replace(program)
	if !filepath.IsLocal(path) {
		return "", fmt.Errorf("the program %s is outside the pack: "+
			"use a path inside, or the name of a program on the PATH", program)
	}
	info, err := root.Stat(path)
	switch {
	case errors.Is(err, fs.ErrNotExist):
		return "", missing(root, program, path)
	case err != nil:
		return "", fmt.Errorf("the program %s: %w", path, err)
	case !info.Mode().IsRegular():
		return "", fmt.Errorf("the program %s is not a file", path)
	}
	if info.Mode()&0o100 == 0 {
		if err := root.Chmod(path, info.Mode()|0o111); err != nil {
			return "", fmt.Errorf("make the program executable: %w", err)
		}
	}
	return filepath.Join(root.Name(), path), nil
}

// missing is the error for a program that the pack does not have under path. The pack may have it
// for other platforms.
func missing(root *os.Root, program, path string) error {
	pattern := regexp.QuoteMeta(filepath.ToSlash(filepath.Clean(program)))
	pattern = strings.Replace(pattern, `\{os\}`, `(?P<os>[a-z0-9]+)`, 1)
	pattern = strings.Replace(pattern, `\{arch\}`, `(?P<arch>[a-z0-9_]+)`, 1)
	anyPlatform := regexp.MustCompile("^" + pattern + "$")
	var platforms []string
	err := fs.WalkDir(root.FS(), ".", func(file string, d fs.DirEntry, err error) error {
		if match := anyPlatform.FindStringSubmatch(file); match != nil && !d.IsDir() {
			platforms = append(platforms, strings.Join(match[1:], "-"))
		}
		return err
	})
	switch {
	case err != nil:
		return fmt.Errorf("look for the program %s: %w", program, err)
	case len(platforms) == 0:
		return fmt.Errorf("the program %s is not in the pack", path)
	}
	slices.Sort(platforms)
	return fmt.Errorf("the program %s is not in the pack, which has it only for %s: %w",
		path, strings.Join(slices.Compact(platforms), ", "), taskpacks.ErrNotEligible)
}
