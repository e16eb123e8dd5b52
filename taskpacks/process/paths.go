package process

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
)

// RealPath returns the absolute path of an existing file or folder, without links. The kernel and the
// code of tasks report paths in this form, and the sandbox mounts folders there. So use it once for
// each folder that processes get, and build all other paths from the result.
func RealPath(path string) (string, error) {
	if !filepath.IsAbs(path) {
		// Not filepath.Abs: the working directory may be named by a link, and then ".." is not the
		// folder around that name.
		wd, err := os.Getwd()
		if err != nil {
			return "", err
		}
		path = wd + "/" + path
	}
	return filepath.EvalSymlinks(path)
}

// ErrNoExec means that programs and libraries cannot be loaded from a file system.
var ErrNoExec = errors.New("is on a file system that is mounted noexec")

// CheckExecutable returns an error that wraps ErrNoExec if programs and libraries cannot be loaded
// from a file or folder. Its text says what the node's operator can do.
func CheckExecutable(path string) error {
	if !isNoExec(path) {
		return nil
	}
	return fmt.Errorf("%s %w; mount it with the option exec, use another --data-dir, or in a systemd unit, "+
		"name the folder in ExecPaths=", path, ErrNoExec)
}

// entriesOf returns the paths of the entries of a folder whose names start with prefix. Unlike with
// filepath.Glob, the folder's path may contain any character.
func entriesOf(dir, prefix string) (paths []string) {
	entries, _ := os.ReadDir(dir)
	for _, e := range entries {
		if strings.HasPrefix(e.Name(), prefix) {
			paths = append(paths, filepath.Join(dir, e.Name()))
		}
	}
	return paths
}
