package cli

import (
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net/url"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"

	"pytasks/httpapi"
	"pytasks/node/client"
	"pytasks/taskpacks/python"
)

// localScript is a Python file to run on the cluster, with the modules that it imports from its folder.
type localScript struct {
	Name    string // of its pack on the cluster
	Release string
	file    string // as the user has written it
	archive []byte

	warnings string // what the Python client has printed about it
}

// scriptFile splits an argument such as sim.py::simulate. ok is false if it is a task type.
func scriptFile(arg string) (file, function string, ok bool) {
	file, function, _ = strings.Cut(arg, "::")
	if strings.HasSuffix(file, ".py") {
		return file, function, true
	}
	// These may also be the end of a task type, so they count only if there is such a file.
	info, err := os.Stat(file)
	ending := strings.ToLower(filepath.Ext(file))
	return file, function, (ending == ".py" || ending == ".pyw") && err == nil && !info.IsDir()
}

// readScript packs a script and the modules that it needs. It uses the Python client for this, so that
// `pytasks run sim.py` and `python3 sim.py` create the same release. If version is not empty, the cluster
// installs the archive like any other pack.
func readScript(ctx context.Context, file, version string) (*localScript, error) {
	if _, err := os.Stat(file); err != nil {
		return nil, err
	}
	python, err := exec.LookPath("python3")
	if err != nil {
		return nil, fmt.Errorf("to find out what %s imports, this machine needs Python 3.8 or later: %w", file, err)
	}
	dir, err := os.MkdirTemp("", "pytasks-script-")
	if err != nil {
		return nil, fmt.Errorf("read the script: %w", err)
	}
	defer os.RemoveAll(dir)
	if err := writeClient(dir); err != nil {
		return nil, err
	}
	const program = "import sys; sys.path.insert(0, sys.argv[1]); " +
		"from pytasks._program.script import main; main(*sys.argv[2:])"
	cmd := exec.CommandContext(ctx, python, "-I", "-B", "-c", program, dir, file, version)
	var stdout, stderr bytes.Buffer
	cmd.Stdout, cmd.Stderr = &stdout, &stderr
	if err := cmd.Run(); err != nil {
		return nil, errors.New(cmp.Or(strings.TrimSpace(stderr.String()), err.Error()))
	}
	s := &localScript{file: file, warnings: strings.TrimSpace(stderr.String())}
	header, archive, _ := bytes.Cut(stdout.Bytes(), []byte("\n"))
	if err := json.Unmarshal(header, s); err != nil {
		return nil, fmt.Errorf("read the script: %w", err)
	}
	s.archive = archive
	return s, nil
}

// send sends a script to the cluster, unless the cluster has it already, and returns its pack.
func (c *cli) send(ctx context.Context, api *client.Client, s *localScript) (*httpapi.PackView, error) {
	p, err := api.Release(ctx, s.Name, s.Release)
	if !isNotFound(err) {
		return p, err
	}
	b := c.progressBar("sending " + s.Name)
	defer b.Close()
	p, err = api.InstallArchive(ctx, s.archive, archiveType(s.archive), url.Values{}, b.Upload(s.Name, len(s.archive)))
	if err != nil {
		return nil, err
	}
	var warnings []string
	for _, text := range p.Warnings {
		if strings.HasPrefix(text, python.RequirementsWarning) { // the others are advice for installed packs
			warnings = append(warnings, text)
		}
	}
	for _, t := range p.Tasks {
		if t.Schedule != nil {
			warnings = append(warnings, fmt.Sprintf(
				"%s has a schedule, which works only if you install the script: pytasks pack install %s", t.Type, s.file))
		}
	}
	b.Close()
	c.printWarnings(warnings)
	return p, nil
}

// runScript sends a script, sets the type and release of the task, and returns the JSON Schema of its
// arguments. If function is empty, it uses the script's only task, or lists the tasks and returns nil if
// there are several.
func (c *cli) runScript(
	ctx context.Context, api *client.Client, task *client.Submission, file, function string,
) (json.RawMessage, error) {
	s, err := readScript(ctx, file, "")
	if err != nil {
		return nil, err
	}
	if s.warnings != "" {
		c.printWarnings(strings.Split(strings.ReplaceAll(s.warnings, "pytasks: ", ""), "\n"))
	}
	p, err := c.send(ctx, api, s)
	if err != nil {
		return nil, err
	}
	task.Release = s.Release
	// Leave out the tasks of imported modules. Users run those from their own files: dice.py::roll.
	prefix := s.Name + ".main."
	own := slices.DeleteFunc(p.Tasks, func(t httpapi.PackTask) bool { return !strings.HasPrefix(t.Type, prefix) })
	if len(own) == 0 {
		return nil, usagef("%s only imports tasks: name the file that defines them", file)
	}
	var names []string
	for _, t := range own {
		name := strings.TrimPrefix(t.Type, prefix)
		if name == function || function == "" && len(own) == 1 {
			task.Type = t.Type
			return t.Schema, nil
		}
		names = append(names, name)
	}
	if function != "" {
		return nil, usagef("%s has no task %s; its tasks are %s", file, function, strings.Join(names, ", "))
	}
	if c.json {
		return nil, c.printJSON(own)
	}
	table := c.table("TASK", "DESCRIPTION")
	for i, t := range own {
		table.Row(file+"::"+names[i], t.Doc)
	}
	return nil, table.Flush()
}
