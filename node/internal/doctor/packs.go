package doctor

import (
	"archive/zip"
	"bytes"
	"context"
	_ "embed"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"time"

	"pytasks/taskpacks"
	"pytasks/taskpacks/packdir"
)

// callTimeout limits each task of a check.
const callTimeout = time.Minute

// files are the contents of a folder, by path.
type files map[string]string

//go:embed probes/main.py
var probes string

// pythonPack has the tasks of most checks.
func pythonPack() files { return files{"main.py": probes} }

// commandPack has a program of its own, which runs from the data directory.
func commandPack() files {
	return files{
		"package.json": `{"kind": "command", "tasks": {"run": {"argv": ["bin/run"], "input": "argv", "output": "text"}}}`,
		"bin/run":      "#!/bin/sh\necho ok\n",
	}
}

// requirementsPack needs an environment. It brings its wheel, so nothing is downloaded.
func requirementsPack() files {
	const info = "doctor_probe-1.dist-info/"
	var wheel bytes.Buffer
	archive := zip.NewWriter(&wheel)
	for path, text := range (files{
		"doctor_probe.py": "",
		info + "METADATA": "Metadata-Version: 2.1\nName: doctor-probe\nVersion: 1\n",
		info + "WHEEL":    "Wheel-Version: 1.0\nRoot-Is-Purelib: true\nTag: py3-none-any\n",
		info + "RECORD":   "doctor_probe.py,,\n" + info + "METADATA,,\n" + info + "WHEEL,,\n" + info + "RECORD,,\n",
	}) {
		file, _ := archive.Create(path) // writing to memory does not fail
		_, _ = file.Write([]byte(text))
	}
	_ = archive.Close()
	return files{
		"main.py":          "import doctor_probe\nfrom pytasks import task\n\n@task\ndef run(): pass\n",
		"requirements.txt": "doctor-probe\n",

		"wheels/doctor_probe-1-py3-none-any.whl": wheel.String(),
	}
}

// pack is an open pack of a check.
type pack struct{ *packdir.Opened }

// open writes a pack to the scratch folder, and opens it as a node opens an installed one.
func (t *tasks) open(ctx context.Context, name string, contents files) (pack, error) {
	dir := filepath.Join(t.scratch, "packs", name)
	for path, text := range contents {
		path = filepath.Join(dir, path)
		if err := errors.Join(os.MkdirAll(filepath.Dir(path), 0o700), os.WriteFile(path, []byte(text), 0o700)); err != nil {
			return pack{}, err
		}
	}
	ctx, cancel := context.WithTimeout(ctx, t.Node.PackTimeout)
	defer cancel()
	opened, err := t.runtime.Open(ctx, dir, name, nil)
	return pack{opened}, err
}

// try opens a pack and runs its task "run".
func (t *tasks) try(ctx context.Context, name string, contents files) error {
	p, err := t.open(ctx, name, contents)
	if err != nil {
		return err
	}
	_, err = p.call(ctx, taskpacks.Call{}, "run", nil)
	return errors.Join(err, p.Close())
}

// args are the arguments of a task.
type args map[string]any

// call runs a task. It returns the result if that is text.
func (p pack) call(ctx context.Context, call taskpacks.Call, task string, in args) (string, error) {
	ctx, cancel := context.WithTimeout(ctx, callTimeout)
	defer cancel()
	call.ID, call.Attempt, call.Node, call.CPU = "doctor", 1, "doctor", 1
	if in == nil {
		in = args{}
	}
	raw, err := json.Marshal(in)
	if err != nil {
		return "", err
	}
	for i := range p.Pack.Funcs {
		if f := &p.Pack.Funcs[i]; f.Name == p.Manifest.Name+".main."+task {
			result, err := f.Call(taskpacks.WithCall(ctx, call), raw)
			var text string
			_ = json.Unmarshal(result, &text)
			return text, err
		}
	}
	return "", fmt.Errorf("the pack %s has no task %s", p.Manifest.Name, task)
}
