//go:build unix

package secret

import (
	"io/fs"
	"syscall"
	"testing"
	"time"
)

// file is an fs.FileInfo with an owner and a mode.
type file struct {
	owner uint32
	mode  fs.FileMode
}

func (f file) Name() string       { return "file" }
func (f file) Size() int64        { return 0 }
func (f file) Mode() fs.FileMode  { return f.mode }
func (f file) ModTime() time.Time { return time.Time{} }
func (f file) IsDir() bool        { return f.mode.IsDir() }
func (f file) Sys() any           { return &syscall.Stat_t{Uid: f.owner} }

func TestPrivate(t *testing.T) {
	for name, c := range map[string]struct {
		file file
		uid  int // of the process
		want bool
	}{
		"own file":              {file{1000, 0o600}, 1000, true},
		"own file, for a group": {file{1000, 0o640}, 1000, false},
		"own file, for all":     {file{1000, 0o604}, 1000, false},
		"of root, readable by the service's group": {file{0, 0o440}, 1000, true},
		"of root, writable by the service's group": {file{0, 0o460}, 1000, false},
		"of root, for all":                         {file{0, 0o444}, 1000, false},
		"of another, for a group":                  {file{1001, 0o440}, 1000, false},
		"root's own":                               {file{0, 0o600}, 0, true},
		"root's own, for a group":                  {file{0, 0o640}, 0, false},
		"a folder of root":                         {file{0, fs.ModeDir | 0o750}, 1000, false},
	} {
		if got := private(c.file, c.uid); got != c.want {
			t.Errorf("%s: private is %v, want %v", name, got, c.want)
		}
	}
}
