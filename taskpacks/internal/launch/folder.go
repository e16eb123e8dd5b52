package launch

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path"
	"slices"
	"strings"
	"syscall"

	"pytasks/taskpacks/internal/scratch"
	"pytasks/taskpacks/sandbox"
)

// Folder is a working directory that the node fills before a program runs, and reads afterwards. The
// node may have more rights than the program, so all access goes through Root.
type Folder struct {
	Root *os.Root

	space  *scratch.Space
	user   sandbox.User
	caller *CallerFolder // see NewFolderFor; may be nil
}

// NewSibling creates another empty Folder for the same program. The caller must call Remove.
func (f *Folder) NewSibling() (*Folder, error) { return NewFolder(f.space, f.user) }

// NewFolder creates an empty Folder for a user. The caller must call Remove.
func NewFolder(space *scratch.Space, user sandbox.User) (*Folder, error) {
	f := &Folder{space: space, user: user}
	dir, err := space.MakeFolder(space.Dir, 0)
	if err != nil {
		return nil, err
	}
	if f.Root, err = os.OpenRoot(dir); err != nil {
		space.Remove(dir)
		return nil, fmt.Errorf("open the folder of a task: %w", err)
	}
	return f, nil
}

// GiveTo gives the folder and its content to a program, which will start in the subfolder dir.
func (f *Folder) GiveTo(p *Program, dir string) error {
	p.User, p.Dir, p.Write = f.user, path.Join(f.Root.Name(), dir), append(slices.Clip(p.Write), f.Root.Name())
	if f.caller != nil {
		p.folder = f.caller
	}
	if f.user == 0 {
		return nil
	}
	uid, gid := f.space.Sandbox.Owner(f.user)
	err := f.Walk(func(name string, _ fs.FileInfo) error { return f.Root.Lchown(name, uid, gid) })
	if err == nil {
		err = f.Root.Lchown(".", uid, gid)
	}
	if err != nil {
		return fmt.Errorf("give its files to a task: %w", err)
	}
	return nil
}

// Walk calls visit for everything in the folder, sorted by name, and for folders before their content. It
// does not follow links. Unlike fs.WalkDir, it accepts names that are not UTF-8. visit may return fs.SkipDir.
func (f *Folder) Walk(visit func(name string, info fs.FileInfo) error) error {
	return f.WalkIn(".", visit)
}

// maxFolderPath limits the paths in a Folder, in bytes. It is PATH_MAX of Linux.
const maxFolderPath = 4096

// WalkIn is Walk for the content of the subfolder dir.
func (f *Folder) WalkIn(dir string, visit func(string, fs.FileInfo) error) error {
	if len(dir) > maxFolderPath {
		return fmt.Errorf("the path %.80q... is longer than %d bytes", dir, maxFolderPath)
	}
	opened, err := f.open(dir, 0o700)
	if err != nil {
		return err
	}
	entries, err := opened.Readdir(-1)
	if err := errors.Join(err, opened.Close()); err != nil {
		return err
	}
	slices.SortFunc(entries, func(a, b fs.FileInfo) int { return strings.Compare(a.Name(), b.Name()) })
	for _, info := range entries {
		name := path.Join(dir, info.Name())
		if err = visit(name, info); err == nil && info.IsDir() {
			err = f.WalkIn(name, visit)
		}
		if err != nil && err != fs.SkipDir {
			return err
		}
	}
	return nil
}

// open opens a file for reading. If the program has made it unreadable, open gives it the mode readable.
func (f *Folder) open(name string, readable fs.FileMode) (*os.File, error) {
	const flags = os.O_RDONLY | syscall.O_NONBLOCK // opening a named pipe would wait for its writer
	file, err := f.Root.OpenFile(name, flags, 0)
	if errors.Is(err, fs.ErrPermission) && f.user == 0 && f.Root.Chmod(name, readable) == nil {
		return f.Root.OpenFile(name, flags, 0)
	}
	return file, err
}

// Open opens a regular file of the program.
func (f *Folder) Open(name string) (*os.File, error) {
	file, err := f.open(name, 0o400)
	if err != nil {
		return nil, err
	}
	info, err := file.Stat()
	switch {
	case err != nil:
	case !info.Mode().IsRegular():
		err = errors.New("it is not a regular file")
	case f.space.IsForeign(info, f.user):
		err = errors.New("it belongs to another user")
	default:
		return file, nil
	}
	return nil, errors.Join(err, file.Close())
}

// OpenPipe opens a named pipe of the program for reading and writing.
func (f *Folder) OpenPipe(name string) (*os.File, error) {
	file, err := f.Root.OpenFile(name, os.O_RDWR, 0)
	if err != nil {
		return nil, err
	}
	if info, err := file.Stat(); err != nil || info.Mode().Type() != fs.ModeNamedPipe || f.space.IsForeign(info, f.user) {
		return nil, errors.Join(fmt.Errorf("%s is not a named pipe of the task", name), file.Close())
	}
	return file, nil
}

// Remove removes the folder with its content.
func (f *Folder) Remove() {
	f.caller.Close()
	f.Root.Close()
	f.space.Remove(f.Root.Name())
}
