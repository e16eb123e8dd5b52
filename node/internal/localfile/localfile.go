// Package localfile hides how the file systems of Linux, macOS and Windows differ. The Python client has the same rules
// for paths in _base/conventions.py, and for names in _base/file_names.py.
package localfile

import (
	"path/filepath"
	"regexp"
	"runtime"
	"strings"
)

// ID is the device and the number of a file, which may have several paths: through links, or in upper and lower case.
// The zero value means that there is no such file.
type ID [2]uint64

var drive = regexp.MustCompile(`^[A-Za-z]:[\\/]`)

// FromWindows returns a path of Windows as the nodes know it: C:\data is /C/data, and \\host\share is /UNC/host/share.
func FromWindows(path string) string {
	path = strings.TrimPrefix(strings.Replace(path, `\\?\UNC\`, `\\`, 1), `\\?\`)
	if strings.HasPrefix(path, `\\`) {
		path = "/UNC" + path[1:]
	} else if drive.MatchString(path) {
		path = "/" + strings.ToUpper(path[:1]) + path[2:]
	}
	return strings.ReplaceAll(path, `\`, "/")
}

// Portable returns a path of this machine as the nodes know it.
func Portable(path string) string {
	if runtime.GOOS != "windows" {
		return path
	}
	return FromWindows(path)
}

var portableDrive = regexp.MustCompile(`^/([A-Z])(?:/|$)`)

// Native reverses Portable.
func Native(path string) string {
	if runtime.GOOS != "windows" {
		return path
	}
	if rest, ok := strings.CutPrefix(path, "/UNC/"); ok {
		path = "//" + rest
	}
	return filepath.FromSlash(portableDrive.ReplaceAllString(path, "$1:/"))
}
