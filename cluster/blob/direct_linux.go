package blob

import (
	"errors"
	"io"
	"io/fs"
	"os"
	"syscall"

	"golang.org/x/sys/unix"
)

// uncached returns a writer to f that bypasses the page cache, or f if the file system cannot do that.
// Filling the cache is the largest part of the CPU time for a copy, and pushes out what tasks use.
func uncached(f *os.File) io.Writer {
	if setFlags(f, unix.O_DIRECT) != nil {
		return f
	}
	return directFile{f}
}

// directFile is a file with the flag O_DIRECT.
type directFile struct{ f *os.File }

// Write goes on through the cache if the kernel refuses the address or the length of p. That is usual
// at the end of a file.
func (d directFile) Write(p []byte) (int, error) {
	n, err := d.f.Write(p)
	if !errors.Is(err, unix.EINVAL) || setFlags(d.f, 0) != nil {
		return n, err
	}
	rest, err := d.f.Write(p[n:])
	return n + rest, err
}

func setFlags(f *os.File, flags int) error {
	_, err := unix.FcntlInt(f.Fd(), unix.F_SETFL, flags)
	return err
}

// startWriting makes the kernel begin to write the new part of f to the disk. The final sync reports any error.
func startWriting(f *os.File) { _ = unix.SyncFileRange(int(f.Fd()), 0, 0, unix.SYNC_FILE_RANGE_WRITE) }

// changeOf returns when the content or the attributes of a file last changed, in nanoseconds, and its number of names.
func changeOf(info fs.FileInfo) (at int64, links uint64) {
	stat := info.Sys().(*syscall.Stat_t)
	return stat.Ctim.Nano(), uint64(stat.Nlink) // its type depends on the processor
}
