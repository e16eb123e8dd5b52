package disk

import (
	"errors"
	"os"
	"path/filepath"
)

// WriteSynced writes a file that only its owner can read, and returns when it is on disk.
func WriteSynced(path string, data []byte) error {
	f, err := os.OpenFile(path, os.O_WRONLY|os.O_CREATE|os.O_TRUNC, 0o600)
	if err != nil {
		return err
	}
	if _, err = f.Write(data); err == nil {
		err = f.Sync()
	}
	return errors.Join(err, f.Close())
}

// Replace is WriteSynced for a file that must have either its old or its new content after a crash. It calls
// beforeRename, unless that is nil, when the new content is on disk under another name.
func Replace(path string, data []byte, beforeRename func() error) error {
	next := path + ".new"
	err := WriteSynced(next, data)
	if err == nil && beforeRename != nil {
		err = beforeRename()
	}
	if err == nil {
		err = os.Rename(next, path)
	}
	if err != nil {
		return err
	}
	return SyncDir(filepath.Dir(path))
}

// SyncDir makes created, renamed and removed files in a directory permanent.
func SyncDir(path string) error {
	d, err := os.Open(path)
	if err != nil {
		return err
	}
	return errors.Join(d.Sync(), d.Close())
}
