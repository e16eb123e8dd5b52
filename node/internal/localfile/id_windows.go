package localfile

import (
	"os"
	"syscall"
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
