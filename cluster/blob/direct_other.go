//go:build !linux

package blob

import (
	"io"
	"io/fs"
	"os"
)

// uncached returns f: only Linux is asked to bypass the page cache.
func uncached(f *os.File) io.Writer { return f }

// startWriting does nothing: only Linux is asked to write early.
func startWriting(*os.File) {}

func changeOf(fs.FileInfo) (at int64, links uint64) { return 0, 0 }
