package trees

import (
	"archive/tar"
	"bufio"
	"cmp"
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path"
	"path/filepath"
	"strings"

	"golang.org/x/sys/unix"
)

const (
	// MaxFiles limits the entries of one tar file.
	MaxFiles   = 200_000
	checkEvery = 500 // entries
)

// Unpack writes the files and symbolic links in a tar file of size bytes into dir. Nobody may write to the files. A
// link may lead anywhere, so whoever reads them outside of the sandbox must use an os.Root. Small files take more
// room than they have in the tar file, so Unpack calls checkSpace from time to time.
func Unpack(ctx context.Context, r io.Reader, size int64, dir string, checkSpace func(size int64) error) error {
	into, err := openFolders(dir)
	if err != nil {
		return err
	}
	defer into.close(0)
	entries, buffer := tar.NewReader(bufio.NewReaderSize(r, 256<<10)), make([]byte, 256<<10)
	for count := 0; ctx.Err() == nil; count++ {
		h, err := entries.Next()
		if errors.Is(err, io.EOF) {
			return nil
		}
		if err == nil && count%checkEvery == 0 {
			err = checkSpace(size - 512*int64(count)) // what is left, without the headers so far
		}
		if err != nil {
			return err
		}
		if size -= h.Size; size < 0 || count == MaxFiles { // a sparse file can be larger than the archive
			return fmt.Errorf("it has more than %d files, or more bytes than its size", MaxFiles)
		}
		if !filepath.IsLocal(h.Name) || h.Typeflag != tar.TypeReg && h.Typeflag != tar.TypeSymlink {
			return fmt.Errorf("%.200q is no file or link inside of it", h.Name)
		}
		name := path.Clean(h.Name)
		folder, err := into.open(path.Dir(name))
		if err == nil && h.Typeflag == tar.TypeSymlink {
			err = unix.Symlinkat(h.Linkname, folder, path.Base(name))
		} else if err == nil {
			err = writeFile(folder, path.Base(name), uint32(0o444|h.Mode&0o111), entries, buffer)
		}
		if err != nil {
			return fmt.Errorf("write %.200s: %w", name, err)
		}
	}
	return context.Cause(ctx)
}

func writeFile(folder int, name string, mode uint32, content io.Reader, buffer []byte) error {
	fd, err := unix.Openat(folder, name, unix.O_WRONLY|unix.O_CREAT|unix.O_EXCL|unix.O_CLOEXEC, mode)
	if err != nil {
		return err
	}
	file := os.NewFile(uintptr(fd), name)
	_, err = io.CopyBuffer(struct{ io.Writer }{file}, content, buffer) // File.ReadFrom would not use the buffer
	return errors.Join(err, file.Close())
}

// Add gives dir a file that nobody may write to. If content is a file on the same disk, that is a hard link to it.
func Add(dir, name string, isProgram bool, content io.Reader) error {
	into, err := openFolders(dir)
	if err != nil {
		return err
	}
	defer into.close(0)
	name, mode := path.Clean(name), fs.FileMode(0o444)
	folder, err := into.open(path.Dir(name))
	if err != nil {
		return err
	}
	if isProgram {
		mode |= 0o111
	}
	if file, ok := content.(*os.File); ok {
		info, err := file.Stat()
		if err == nil && unix.Linkat(unix.AT_FDCWD, file.Name(), folder, path.Base(name), 0) == nil {
			return file.Chmod(mode | info.Mode()&0o111) // it may be a program in another folder
		}
	}
	return writeFile(folder, path.Base(name), uint32(mode), content, nil)
}

// Link gives the folder at below dir a hard link to each file in the folder from, and a copy of each symbolic link. It
// leaves files alone that exist already. If from is no folder, it does nothing. A file that the disk cannot link is
// copied, after checkSpace has agreed.
func Link(from, dir, at string, checkSpace func(size int64) error) error {
	if info, err := os.Lstat(from); err != nil || !info.IsDir() {
		return nil
	}
	into, err := openFolders(dir)
	if err != nil {
		return err
	}
	defer into.close(0)
	return into.link(unix.AT_FDCWD, from, at, checkSpace)
}

// link is Link for the folder name in the open folder parent.
func (f *folders) link(parent int, name, at string, checkSpace func(size int64) error) error {
	fd, err := unix.Openat(parent, name, openFolder, 0)
	if err != nil {
		return fmt.Errorf("open %s: %w", name, err)
	}
	source := os.NewFile(uintptr(fd), name)
	defer source.Close()
	entries, err := source.ReadDir(-1)
	if err != nil {
		return err
	}
	for _, entry := range entries {
		name := entry.Name()
		folder, err := f.open(at)
		switch {
		case err != nil:
		case entry.IsDir():
			err = f.link(fd, name, path.Join(at, name), checkSpace)
		case entry.Type().IsRegular():
			if unix.Linkat(fd, name, folder, name, 0) != nil && unix.Fstatat(folder, name, &unix.Stat_t{}, noFollow) != nil {
				err = os.NewSyscallError("copy "+name, copyFile(fd, folder, name, checkSpace))
			}
		case entry.Type() == fs.ModeSymlink:
			target, size := make([]byte, unix.PathMax), 0
			if size, err = unix.Readlinkat(fd, name, target); err == nil {
				err = unix.Symlinkat(string(target[:size]), folder, name)
			}
		}
		if err != nil && !errors.Is(err, fs.ErrExist) {
			return err
		}
	}
	return nil
}

// copyFile copies a file between open folders. It appears at once, because workers may already import from there.
func copyFile(from, to int, name string, checkSpace func(size int64) error) error {
	fd, err := unix.Openat(from, name, unix.O_RDONLY|unix.O_NOFOLLOW|unix.O_NONBLOCK|unix.O_CLOEXEC, 0)
	if err != nil {
		return err
	}
	source := os.NewFile(uintptr(fd), name)
	defer source.Close()
	var info unix.Stat_t
	if err = unix.Fstat(fd, &info); err == nil {
		err = checkSpace(info.Size)
	}
	if err != nil {
		return err
	}
	partial, times := "."+rand.Text(), []unix.Timespec{info.Atim, info.Mtim} // bytecode has the time of its source
	err = writeFile(to, partial, uint32(info.Mode)&0o555, source, nil)
	if err := cmp.Or(err, unix.UtimesNanoAt(to, partial, times, noFollow)); err != nil {
		return errors.Join(err, unix.Unlinkat(to, partial, 0))
	}
	return unix.Renameat(to, partial, to, name)
}

const (
	noFollow   = unix.AT_SYMLINK_NOFOLLOW
	openFolder = unix.O_RDONLY | unix.O_DIRECTORY | unix.O_NOFOLLOW | unix.O_CLOEXEC
	maxDepth   = 100
)

// folders creates folders below a root, and never follows a link. It keeps the last path open, because an os.Root
// spends more time on looking up each step again than on writing the files.
type folders struct {
	names []string // of the path
	fds   []int    // of the root and of each name
}

func openFolders(root string) (*folders, error) {
	fd, err := unix.Open(root, openFolder, 0)
	if err != nil {
		return nil, fmt.Errorf("open %s: %w", root, err)
	}
	return &folders{fds: []int{fd}}, nil
}

// open returns the descriptor of a folder, whose path is clean. It is valid until the next call.
func (f *folders) open(folder string) (int, error) {
	names := strings.Split(folder, "/")
	if folder == "." {
		names = nil
	} else if len(names) > maxDepth || names[0] == ".." {
		return 0, fmt.Errorf("a folder is outside, or more than %d levels deep", maxDepth)
	}
	same := 0
	for same < min(len(names), len(f.names)) && names[same] == f.names[same] {
		same++
	}
	f.close(same + 1)
	for _, name := range names[same:] {
		parent := f.fds[len(f.fds)-1]
		fd, err := 0, unix.Mkdirat(parent, name, 0o755)
		if err == nil || errors.Is(err, fs.ErrExist) {
			fd, err = unix.Openat(parent, name, openFolder, 0)
		}
		if err != nil {
			return 0, fmt.Errorf("make the folder %s: %w", name, err)
		}
		f.names, f.fds = append(f.names, name), append(f.fds, fd)
	}
	return f.fds[len(f.fds)-1], nil
}

// close closes all descriptors but the first few.
func (f *folders) close(keep int) {
	for _, fd := range f.fds[keep:] {
		unix.Close(fd)
	}
	f.names, f.fds = f.names[:max(0, keep-1)], f.fds[:keep]
}
