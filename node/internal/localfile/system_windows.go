package localfile

import (
	"os"
	"path/filepath"
	"syscall"

	"golang.org/x/sys/windows"
)

// IDOf returns the ID of an open file.
func IDOf(file *os.File) ID {
	var info syscall.ByHandleFileInformation
	if syscall.GetFileInformationByHandle(syscall.Handle(file.Fd()), &info) != nil {
		return ID{}
	}
	return ID{uint64(info.VolumeSerialNumber), uint64(info.FileIndexHigh)<<32 | uint64(info.FileIndexLow)}
}

// IDAt returns the ID of the file, folder or link with a path.
func IDAt(path string) ID {
	file, err := os.OpenFile(path, syscall.FILE_FLAG_OPEN_REPARSE_POINT|syscall.FILE_FLAG_BACKUP_SEMANTICS, 0)
	if err != nil {
		return ID{}
	}
	defer file.Close()
	return IDOf(file)
}

// RealPath returns the absolute path of an existing file or folder, without links. Like Python, and unlike
// filepath.EvalSymlinks, it also follows junctions and mapped drives.
func RealPath(path string) (string, error) {
	file, err := os.Open(path)
	if err != nil {
		return "", err
	}
	defer file.Close()
	real := make([]uint16, windows.MAX_LONG_PATH)
	if _, err := windows.GetFinalPathNameByHandle(windows.Handle(file.Fd()), &real[0], uint32(len(real)), 0); err != nil {
		return filepath.Abs(path) // some drivers do not know
	}
	return Native(Portable(windows.UTF16ToString(real))), nil
}
