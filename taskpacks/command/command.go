package command

import (
	"bytes"
	"cmp"
	"context"
	"encoding/json"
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
	"strconv"
	"strings"
	"syscall"
	"unicode/utf8"

	"pytasks/taskpacks"
	"pytasks/taskpacks/process"
	"pytasks/taskpacks/program"
	"pytasks/taskpacks/rawjson"
)

// The values of "input" and "output" in a manifest.
const (
	viaJSON  = "json"
	viaArgv  = "argv"
	viaText  = "text"
	viaFD4   = "fd4"
	viaFile  = "file"
	viaFiles = "files"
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
	if m.Calls {
		return OpenShell(m, h, process.Program{})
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

	pack, err := program.Pack(m, func(task string, spec taskpacks.Spec) (taskpacks.Run, error) {
		c := &command{host: h, dir: dir, name: task, params: spec.Params}
		return c.run, c.open(root, m.Tasks[task])
	})
	for i := range pack.Funcs {
		f := &pack.Funcs[i]
		f.Returns = cmp.Or(f.Returns, returnsOf(m.Tasks[strings.TrimPrefix(f.Name, m.Name+".main.")].Output))
	}
	return pack, err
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
	case !slices.Contains([]string{viaJSON, viaText, viaFD4, viaFile, viaFiles}, c.output):
		return fmt.Errorf("output %q: use %q, %q, %q, %q or %q", t.Output, viaJSON, viaText, viaFD4, viaFile, viaFiles)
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

// command is a task whose code is a program.
type command struct {
	host    *process.Host
	dir     string // the pack's folder
	name    string // the task's short name
	params  []taskpacks.Param
	program string   // an absolute path
	args    []string // with placeholders if input is viaArgv
	input   string
	output  string
}

// run implements taskpacks.Run.
func (c *command) run(ctx context.Context, args json.RawMessage) (json.RawMessage, error) {
	call, _ := taskpacks.CallFrom(ctx)
	p := process.Program{
		Stdout: c.output == viaJSON || c.output == viaText, Read: []string{c.dir},
		Env: append([]string{"PYTASKS_PACK_DIR=" + c.dir}, callEnv(call)...),
	}
	if c.usesFiles() {
		return c.runWithFiles(ctx, p, args)
	}
	out, err := c.start(ctx, p, args, &resumable{host: c.host})
	if err != nil {
		return nil, err
	}
	return c.result(out)
}

// callEnv returns the environment variables that a program gets from its call.
func callEnv(call taskpacks.Call) []string {
	return append([]string{
		"PYTASKS_TASK_ID=" + call.ID, "PYTASKS_ATTEMPT=" + strconv.Itoa(call.Attempt), "PYTASKS_NODE=" + call.Node,
	}, call.Env...)
}

// start runs the program until it has succeeded or failed.
func (c *command) start(
	ctx context.Context, p process.Program, args json.RawMessage, r *resumable,
) (out process.Output, err error) {
	var stdin []byte
	if p.Argv, stdin, err = c.prepare(args); err != nil {
		return out, taskpacks.Permanent(err)
	}
	streams := process.Streams{Stdin: bytes.NewReader(stdin)}
	if r.stdout != nil {
		streams.Stdout = r.stdout
	}
	out, err = r.run(ctx, p, streams)
	if err != nil {
		return out, c.startError(err)
	}
	if out.Exit != 0 {
		return out, program.ExitError(c.name, out.Exit, string(out.Stderr))
	}
	return out, nil
}

// result returns the JSON or text that the program has written.
func (c *command) result(out process.Output) (json.RawMessage, error) {
	if c.output == viaFD4 {
		return program.Result(c.name, "file descriptor 4", out.FD4, false, string(out.Stderr))
	}
	return program.Result(c.name, "standard output", out.Stdout, c.output == viaText, string(out.Stderr))
}

// prepare returns the command line and the standard input for a call.
func (c *command) prepare(args json.RawMessage) (argv []string, stdin []byte, err error) {
	argv = append(argv, c.program)
	if c.input == viaJSON {
		return append(argv, c.args...), args, nil
	}
	var values map[string]json.RawMessage // not any, because a float64 would lose digits
	if err := json.Unmarshal(args, &values); err != nil {
		return nil, nil, fmt.Errorf("read the arguments: %w", err)
	}
	texts := make(map[string]string, len(c.params))
	lists := map[string][]string{} // the paths of each list of files, by its placeholder
	for _, p := range c.params {
		text, err := argText(values[p.Name])
		if err != nil {
			return nil, nil, fmt.Errorf("param %s: %w", p.Name, err)
		}
		var paths []string
		if hasFiles(&p.Type) && strings.HasPrefix(text, "[") && json.Unmarshal(values[p.Name], &paths) == nil {
			lists["{"+p.Name+"}"] = paths
		}
		texts[p.Name] = text
	}
	for _, arg := range c.args {
		if paths, isList := lists[arg]; isList {
			argv = append(argv, paths...)
			continue
		}
		argv = append(argv, placeholder.ReplaceAllStringFunc(arg, func(match string) string {
			return texts[match[1:len(match)-1]]
		}))
	}
	return argv, nil, nil
}

// argText returns a value as part of an argument: strings as they are, other values as JSON, and
// "null" if there is none.
func argText(v json.RawMessage) (string, error) {
	switch {
	case len(v) == 0:
		return "null", nil
	case v[0] != '"':
		return string(v), nil
	}
	var text string
	if err := json.Unmarshal(v, &text); err != nil {
		return "", err
	}
	if strings.ContainsRune(text, 0) {
		return "", errors.New("an argument of a program cannot contain the character NUL")
	}
	return text, nil
}

// startError explains to the pack's author why the system could not start a program. It returns
// other errors unchanged.
func (c *command) startError(err error) error {
	hint := ""
	switch e := (*process.StartError)(nil); {
	case !errors.As(err, &e):
		return err
	case errors.Is(err, syscall.E2BIG):
		hint = `its arguments are too long for the system: use "input": "json"`
	case errors.Is(err, syscall.ENOEXEC):
		hint = "it is neither a program for " + runtime.GOOS + "-" + runtime.GOARCH + " nor a script that starts with #!"
	case errors.Is(err, process.ErrNoExec): // not permanent: another node may be able to run it
		return &taskpacks.Error{
			Reason: taskpacks.ReasonError, Type: "StartError", Message: c.name + " could not start: " + e.Err.Error(),
		}
	case errors.Is(err, fs.ErrNotExist):
		hint = "it does not exist, or the interpreter in its first line does not"
	default:
		return err
	}
	return taskpacks.Permanent(&taskpacks.Error{
		Reason: taskpacks.ReasonError, Type: "StartError",
		Message: c.name + " could not start: " + hint, Traceback: err.Error(),
	})
}

// This section runs the tasks of a manifest that take or return files.

// maxResultFiles is how many files the result of a task can refer to.
const maxResultFiles = 1000

// returnsOf returns the type of the result for an output that consists of files, and otherwise nil.
func returnsOf(output string) *taskpacks.Type {
	file := &taskpacks.Type{Kind: taskpacks.KindFile}
	switch output {
	case viaFile:
		return file
	case viaFiles:
		return &taskpacks.Type{Kind: taskpacks.KindDict, Of: file}
	}
	return nil
}

// hasFiles reports whether a type mentions File.
func hasFiles(t *taskpacks.Type) bool {
	return t != nil && (t.Kind == taskpacks.KindFile || hasFiles(t.Of) ||
		slices.ContainsFunc(t.AnyOf, func(member taskpacks.Type) bool { return hasFiles(&member) }))
}

func (c *command) usesFiles() bool {
	return returnsOf(c.output) != nil ||
		slices.ContainsFunc(c.params, func(p taskpacks.Param) bool { return hasFiles(&p.Type) })
}

func (c *command) runWithFiles(ctx context.Context, p process.Program, args json.RawMessage) (json.RawMessage, error) {
	args, inputs, err := c.replaceFiles(args)
	if err != nil {
		return nil, taskpacks.Permanent(err)
	}
	w, err := newWorkdir(ctx, c.host, ".")
	if err != nil {
		return nil, err
	}
	defer w.Remove()
	if err := w.fill(ctx, inputs); err != nil {
		return nil, err
	}
	r := &resumable{host: c.host, work: w, returnsFiles: c.output == viaFiles}
	output := &spool{store: w.store, name: c.name + ".out"}
	defer output.discard()
	if c.output == viaFile {
		r.stdout = output
	}
	out, err := c.start(ctx, p, args, r)
	var result any
	switch {
	case err != nil:
		return nil, err
	case c.output == viaFile:
		result, err = output.file()
	case c.output == viaFiles:
		result, err = newFiles(w)
	default:
		return c.result(out)
	}
	if err != nil {
		return nil, fileError(err)
	}
	return json.Marshal(result)
}

// replaceFiles returns args with a path in place of each file in a param of the type File, and the files to create.
// A file has its own name. If that is taken, it is in a numbered folder.
func (c *command) replaceFiles(args json.RawMessage) (json.RawMessage, *Tree, error) {
	var values map[string]json.RawMessage
	if err := json.Unmarshal(args, &values); err != nil {
		return nil, nil, fmt.Errorf("read the arguments: %w", err)
	}
	inputs, taken := &Tree{}, map[string]bool{}
	place := func(f taskpacks.File) (json.RawMessage, error) {
		name := taskpacks.CleanFileName(f.Name)
		first, path := name, name
		for n := 2; taken[first]; n++ {
			first = strconv.Itoa(n)
			path = first + "/" + name
		}
		taken[first] = true
		inputs.Entries = append(inputs.Entries, Entry{Path: Text(path), Mode: 0o644, Content: &f})
		return rawjson.Quote("./" + path), nil // programs take a name that starts with a dash for an option
	}
	for _, p := range c.params {
		if value := values[p.Name]; value != nil && hasFiles(&p.Type) {
			values[p.Name], _ = taskpacks.ReplaceFiles(value, place) // place does not fail
		}
	}
	args, err := json.Marshal(values)
	return args, inputs, err
}

// newFiles stores the files that a program has created or changed, and returns them by their paths.
func newFiles(w *workdir) (map[string]taskpacks.File, error) {
	entries, _, err := w.changes()
	if err != nil {
		return nil, err
	}
	files := map[string]taskpacks.File{}
	for _, e := range entries {
		switch {
		case e.Kind == KindFolder || e.Kind == KindDeleted:
			continue
		case len(files) == maxResultFiles:
			err = fmt.Errorf("there are more than %d files; put them into an archive", maxResultFiles)
		case !utf8.ValidString(string(e.Path)):
			err = errors.New("its name is not UTF-8")
		case e.Path == "$file" || e.Path == "$pytasks":
			err = errors.New("this name has a meaning in results; use another one")
		default:
			files[string(e.Path)], err = w.save(e) // for a link, that is the content of its target
		}
		if err != nil {
			return nil, fmt.Errorf("%q: %w", e.Path, err)
		}
	}
	return files, nil
}
