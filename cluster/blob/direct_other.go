//go:build !linux

package blob

import (
	"io"
	"os"
)

// uncached returns f: only Linux is asked to bypass the page cache.
func uncached(f *os.File) io.Writer { return f }

// startWriting does nothing: only Linux is asked to write early.
func startWriting(*os.File) {}
