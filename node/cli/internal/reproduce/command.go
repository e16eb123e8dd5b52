package reproduce

import (
	"bytes"
	"context"
	"crypto/sha256"
	"encoding/binary"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"

	"pytasks/fsm"
	"pytasks/node/cli/internal/console"
	"pytasks/taskpacks"
	"pytasks/taskpacks/archive"
	"pytasks/taskpacks/python"
	"pytasks/taskpacks/shelljob"
)

// Command downloads the code, the files and the folder of a task to dir, an absolute path without links. It returns
// the command that runs the task, and the version of its Python. o needs Python, Cache and Env. The caller must close
// the ExtraFiles of the command.
func (t *Task) Command(ctx context.Context, dir string, o python.DebugOptions) (*exec.Cmd, string, error) {
	o.Dir = filepath.Join(dir, taskpacks.CleanFileName(fsm.PackKey(t.Type, t.Release))) // the runner reads this name
	// As on a node, the folders of the call have a parent of their own.
	start, work, tmp := filepath.Join(dir, "start"), filepath.Join(dir, "call", "work"), filepath.Join(dir, "call", "tmp")
	top, home := filepath.Join(dir, "copy"), filepath.Join(dir, "home")
	for _, folder := range []string{o.Dir, o.Cache, start, work, tmp, top, home} {
		if err := os.MkdirAll(folder, 0o700); err != nil {
			return nil, "", err
		}
	}
	err := t.unpack(ctx, dir, o.Dir)
	if err == nil {
		o.Manifest, err = taskpacks.ReadManifest(o.Dir, t.Pack.Name, "")
	}
	if err != nil {
		return nil, "", fmt.Errorf("get the code of the task: %w", err)
	}
	o.Env, o.Advice = append(o.Env, "TMPDIR="+tmp), t.advice(o.Python)
	cmd, version, err := python.DebugCommand(ctx, o)
	if err != nil {
		return nil, "", err
	}
	if t.Folder != "" {
		paths, err := t.copyFolder(ctx, top)
		if err != nil {
			return nil, "", fmt.Errorf("get the folder of the task: %w", err)
		}
		start = top + paths[1]
		// The runner puts links to the copy into HOME, so that must not be the user's.
		cmd.Env = append(cmd.Env, "_PYTASKS_FOLDER="+paths[0], "_PYTASKS_FOLDER_TOP="+top, "_PYTASKS_FOLDER_NOTES=",
			"PWD="+start, "HOME="+home, "_PYTASKS_USER_HOME="+os.Getenv("HOME"))
	}
	frame, err := t.request(ctx, work, tmp, start)
	if err != nil {
		return nil, "", err
	}
	path := filepath.Join(dir, "request")
	frame = append(binary.BigEndian.AppendUint32(nil, uint32(len(frame))), frame...)
	if err := os.WriteFile(path, frame, 0o600); err != nil {
		return nil, "", err
	}
	requests, err1 := os.Open(path)
	null, err2 := os.OpenFile(os.DevNull, os.O_RDWR, 0)
	cmd.Dir, cmd.ExtraFiles = start, []*os.File{requests, null, null, null}
	return cmd, version, errors.Join(err1, err2)
}

// unpack downloads the archive of the release to dir, and unpacks it into target.
func (t *Task) unpack(ctx context.Context, dir, target string) error {
	path, err := t.api.DownloadRelease(ctx, t.Pack.Name, t.Release, dir)
	if console.IsNotFound(err) {
		return fmt.Errorf("%w (if the pack is there, the node is too old: upgrade it)", err)
	}
	if err != nil {
		return err
	}
	content, err := os.ReadFile(path)
	if err != nil {
		return err
	}
	if fmt.Sprintf("%x", sha256.Sum256(content)) != releaseIn(t.Pack, t.Release).SHA256 { // the user has agreed to that
		return errors.New("the release has just been replaced; try again")
	}
	limits := archive.Limits{Files: archive.MaxApplicationFiles}
	_, err = archive.Unpack(bytes.NewReader(content), int64(len(content)), target, limits)
	return err
}

// copyFolder downloads the folder and the data of the task to top, which then stands for / of the caller's machine, as on
// a node without mounts. It returns the caller's paths of the folder and of the working directory.
func (t *Task) copyFolder(ctx context.Context, top string) (paths [2]string, err error) {
	root, err := os.OpenRoot(top)
	if err != nil {
		return paths, err
	}
	defer root.Close()
	unset := paths[:]
	err = t.api.TaskFolder(ctx, t.ID, func(archive io.Reader) error {
		return shelljob.EachInArchive(archive, func(e shelljob.Entry, content io.Reader) error {
			if len(unset) > 0 {
				unset[0], unset = filepath.Join("/", string(e.Path)), unset[1:]
			}
			return e.Create(root, filepath.Clean(string(e.Path)), content)
		})
	})
	return paths, err
}

// advice says what to do if an interpreter lacks a package, or has the wrong version.
func (t *Task) advice(interpreter string) string {
	text := "Install what is missing with `" + interpreter + " -m pip install`, or choose another Python with --python."
	if len(t.Pack.Packages) > 0 {
		text += "\nOn the cluster, the task has these packages: " + strings.Join(t.Pack.Packages, " ")
	}
	return text
}

// request returns the request for the worker, as package process describes it. It downloads the files in the arguments
// to folders beside work. Only a task with a folder starts in cwd.
func (t *Task) request(ctx context.Context, work, tmp, cwd string) ([]byte, error) {
	var paths []string
	placed := map[[2]string]taskpacks.File{} // by digest and name
	args, err := taskpacks.ReplaceFiles(t.Args, func(f taskpacks.File) (json.RawMessage, error) {
		if _, ok := f.SHA256(); !ok {
			return nil, nil // not a file
		}
		f.Name = taskpacks.CleanFileName(f.Name)
		key := [2]string{f.Digest, f.Name}
		if _, ok := placed[key]; !ok {
			f.Path = filepath.Join(filepath.Dir(work), "input-"+strconv.Itoa(len(paths)), f.Name)
			if err := t.download(ctx, &f); err != nil {
				return nil, fmt.Errorf("download the file %s: %w", f.Name, err)
			}
			placed[key], paths = f, append(paths, f.Path)
		}
		f.Path, f.Size = placed[key].Path, placed[key].Size
		return json.Marshal(f)
	})
	if err != nil {
		return nil, err
	}
	return json.Marshal(struct {
		Files    []string        `json:"files,omitempty"` // must come first
		ID       string          `json:"id"`
		Attempt  int             `json:"attempt"`
		Node     string          `json:"node"`
		Task     string          `json:"task"`
		Dir      string          `json:"dir"`
		Tmp      string          `json:"tmp"`
		Cwd      string          `json:"cwd"`
		Parent   string          `json:"parent"`
		Tags     bool            `json:"tags"`
		RunsCode bool            `json:"runs_code,omitempty"`
		Args     json.RawMessage `json:"args"`
	}{paths, t.ID, max(1, t.Attempt), "local", t.Type, work, tmp, cwd, t.Parent, true, t.Spec.RunsCode, args})
}

// download writes a file to its Path, and sets its Size.
func (t *Task) download(ctx context.Context, f *taskpacks.File) error {
	if err := os.Mkdir(filepath.Dir(f.Path), 0o700); err != nil {
		return err
	}
	file, err := os.OpenFile(f.Path, os.O_CREATE|os.O_WRONLY, 0o400)
	if err != nil {
		return err
	}
	f.Size, err = t.api.CopyFile(ctx, t.ID, f.Digest, 0, file)
	return errors.Join(err, file.Close())
}
