package execrun

import (
	"cmp"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path"
	"regexp"
	"runtime"
	"slices"
	"strings"
	"syscall"

	"pytasks/node/cli/internal/cmdline"
	"pytasks/node/internal/localfile"
	"pytasks/taskpacks/shelljob"
)

// This file has what differs on Windows or on a Mac. The rest of this package has paths as the nodes know them.

const isWindows = runtime.GOOS == "windows"

// local returns where this machine has a relative path. On Windows, a word such as aux must not open a device.
func (f *finder) local(name string) string {
	return localfile.Native(f.Dir + "/" + localfile.Legal(name))
}

func (f *finder) home() string {
	return localfile.Portable(cmp.Or(f.Getenv("HOME"), f.Getenv("USERPROFILE")))
}

// linkTarget returns where a symbolic link or a junction leads, or "".
func (f *finder) linkTarget(name string) string {
	target, _ := os.Readlink(f.local(name))
	return localfile.Portable(target)
}

// isFile reports whether something is a regular file. To Go, those of OneDrive may be irregular.
func isFile(info fs.FileInfo) bool { return info.Mode().Type()&^fs.ModeIrregular == 0 }

// head returns the first bytes of a file, or "".
func (f *finder) head(name string) string {
	file, err := os.Open(f.local(name))
	if err != nil {
		return ""
	}
	defer file.Close()
	text := make([]byte, 4096)
	n, _ := file.Read(text)
	return string(text[:n])
}

// newEntry describes a file or a folder. Windows has no modes, so there the content says what is a program.
func (f *finder) newEntry(name string, info fs.FileInfo) shelljob.Entry {
	e := shelljob.NewEntry(name, info)
	if isWindows {
		if e.Mode = 0o644; info.IsDir() || executable.MatchString(f.head(name)) {
			e.Mode = 0o755
		}
	}
	return e
}

var executable = regexp.MustCompile("^(?:#!|\x7fELF)")

// checkFormat warns about a program or a script that Linux cannot run as it is.
func (f *finder) checkFormat(run cmdline.Script) {
	head, name := f.head(run.Path), cmdline.Quote(run.Path)
	starts := func(marks ...string) bool {
		return slices.ContainsFunc(marks, func(mark string) bool { return strings.HasPrefix(head, mark) })
	}
	switch isText := !strings.Contains(head, "\x00"); {
	case !run.IsForShell():
	case !isText && starts("MZ", "\xcf\xfa\xed\xfe", "\xca\xfe\xba\xbe"):
		f.warn(name + " is a program for Windows or macOS, so it cannot run on Linux nodes; build it for Linux")
	case starts("\xef\xbb\xbf", "\xff\xfe", "\xfe\xff"):
		f.warn(name + " starts with a byte order mark, which Linux takes for a part of its first line; save it as UTF-8 " +
			"without one, and with LF line ends")
	case isText && strings.Contains(head, "\r"):
		f.warn(name + " has Windows line ends, and Linux takes the carriage returns for parts of its words; " +
			"save it with LF line ends")
	case isWindows && isText && run.Interpreter == "" && !starts("#!"):
		f.warn(name + " can run on the nodes only if its first line names its interpreter, as in #!/bin/bash")
	}
}

// refuseDrive is checkAbsolute for a path on a drive of Windows, which the nodes cannot share.
func (f *finder) refuseDrive(local string, c certainty) error {
	text := fmt.Sprintf("the nodes do not have %s; write a relative path, or send a folder that contains it with --folder", local)
	if c != partOfWord {
		return errors.New(text)
	}
	if _, err := os.Lstat(local); err == nil { // otherwise, it is rather the part of a path before a space
		f.warn(text)
	}
	return nil
}

// checkSpelling warns about a path in the folder that only this machine's disk finds.
func (f *finder) checkSpelling(text string) {
	if _, err := os.Lstat(f.local(text)); err != nil || !strings.ContainsAny(text, "./") {
		return
	}
	for name := path.Clean(text); !isAncestor(name); name = path.Dir(name) {
		entries, _ := f.scanner.ReadDir(path.Join(f.Dir, name, ".."))
		if _, ok := slices.BinarySearchFunc(entries, path.Base(name), func(e fs.DirEntry, name string) int {
			return strings.Compare(e.Name(), name)
		}); !ok && entries != nil {
			f.warn(fmt.Sprintf("the disk has %s in another case or Unicode form, and programs on the nodes tell those "+
				"apart; copy the name from a listing of its folder", name))
		}
	}
}

// conventions returns the variable that makes Python on the nodes treat paths and text files as it does here, if those
// differ. Only the user's environment reads it: see the client's _program/laptop.py.
func (r *run) conventions() []string {
	if !r.packages.HasPackages() || r.packages.Conventions == "" {
		return nil
	}
	return []string{"_PYTASKS_CONVENTIONS=" + r.packages.Conventions}
}

// checkConventions warns if Python scripts from Windows run without the conventions.
func (r *run) checkConventions() {
	if isWindows && !r.packages.HasPackages() && strings.Contains(r.Command, "python") {
		r.warn("the nodes' Python follows Linux in backslashes, upper and lower case, and the default encoding; " +
			"for the rules of Windows, add --environment local")
	}
}

func isBrokenPipe(err error) bool {
	const ended, closing, notConnected = 109, 232, 233 // on Windows
	code, _ := errors.AsType[syscall.Errno](err)
	return code == syscall.EPIPE || isWindows && (code == ended || code == closing || code == notConnected)
}
