//go:build !linux || !(amd64 || arm64) || race

package quick

import "golang.org/x/sys/unix"

// Read is unix.Read.
func Read(fd int, p []byte) (int, error) { return unix.Read(fd, p) }

// Write is unix.Write.
func Write(fd int, p []byte) (int, error) { return unix.Write(fd, p) }

// ReadStart reads the beginning of a file.
func ReadStart(fd int, p []byte) (int, error) { return unix.Pread(fd, p, 0) }

func stat(*byte, *unix.Stat_t, int) bool { return false }

func isLocal(string) bool { return false }
