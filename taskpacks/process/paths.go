package process

import (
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
