package raftstore

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"time"

	"github.com/hashicorp/raft"
	raftboltdb "github.com/hashicorp/raft-boltdb/v2"
	"go.etcd.io/bbolt"
	bolterrors "go.etcd.io/bbolt/errors"

	"pytasks/cluster/disk"
	"pytasks/cluster/wal"
)

const (
	stableFile = "raft.db" // raft's term and vote, and the log's owner
	logDir     = "log"
	// movedKey is a stable value that exists as soon as the log is in logDir. Without it, the log of a
	// node that is not new is still in stableFile.
	movedKey = "pytasks.log"
	// termKey is raft's key for the term. It exists unless the node is new.
	termKey = "CurrentTerm"
)

// files is a LogFile with the log in logDir and the stable values in stableFile.
type files struct {
	*wal.Log
	raft.StableStore
	db *raftboltdb.BoltStore
}

// Close closes all files.
func (f files) Close() error { return errors.Join(f.Log.Close(), f.db.Close()) }

// openFiles opens the log and the stable values in dir, or creates them. keepOld leaves a log of an
// earlier release as it is, so that the node can go back to that release.
func openFiles(dir string, keepOld bool) (_ LogFile, err error) {
	path := filepath.Join(dir, stableFile)
	db, err := openBolt(path)
	if err != nil {
		return nil, err
	}
	defer func() {
		if err != nil {
			err = errors.Join(err, db.Close())
		}
	}()
	oldFirst, oldLast, err := span(db)
	if err != nil {
		return nil, err
	}
	has := func(key string) bool {
		_, err := db.Get([]byte(key))
		return err == nil
	}
	moved, isNew := has(movedKey), !has(ownerKey) && !has(termKey) && oldLast == 0
	if !moved && !isNew && keepOld {
		return oldLog{db}, nil
	}
	log, err := openLog(filepath.Join(dir, logDir), moved)
	if err != nil {
		return nil, err
	}
	if !moved {
		if !isNew {
			err = copyLog(log, oldLog{db}, path)
		} else if last, _ := log.LastIndex(); last > 0 {
			err = goneError(path)
		}
		if err == nil {
			err = db.Set([]byte(movedKey), []byte("yes"))
		}
	}
	if err == nil && oldLast > 0 {
		err = db.DeleteRange(oldFirst, oldLast)
	}
	if err != nil {
		return nil, errors.Join(err, log.Close())
	}
	return files{log, db, db}, nil
}

// openLog opens the log in a folder. It creates the folder, unless mustExist is set.
func openLog(path string, mustExist bool) (*wal.Log, error) {
	if _, err := os.Stat(path); mustExist && errors.Is(err, os.ErrNotExist) {
		return nil, goneError(path)
	}
	log, err := wal.Open(path)
	if errors.As(err, new(wal.DamageError)) {
		return nil, damagedError(path, err)
	}
	if err != nil {
		return nil, fmt.Errorf("open raft log %s: %w", path, err)
	}
	return log, nil
}

// copyLog replaces the content of log, which an interrupted copyLog may have left, by that of old. path
// is the file of old, for errors.
func copyLog(log *wal.Log, old oldLog, path string) error {
	first, last, err := span(log)
	if err == nil {
		err = log.DeleteRange(first, last)
	}
	if err != nil {
		return err
	}
	if first, last, err = span(old); err != nil || last == 0 {
		return err
	}
	const enough = 1 << 20 // bytes for one write
	var batch []*raft.Log
	size := 0
	for i := first; i <= last; i++ {
		entry := new(raft.Log)
		err := old.GetLog(i, entry)
		if errors.Is(err, raft.ErrLogNotFound) { // a snapshot has replaced everything up to here
			batch, size = nil, 0
			continue
		}
		if err != nil {
			return damagedError(path, fmt.Errorf("entry %d: %w", i, err))
		}
		batch, size = append(batch, entry), size+len(entry.Data)
		if size >= enough || i == last {
			if err := log.StoreLogs(batch); err != nil {
				return fmt.Errorf("copy the raft log out of %s: %w", path, err)
			}
			batch, size = nil, 0
		}
	}
	return nil
}

// span returns the first and the last index of a log, or 0 and 0 if it is empty.
func span(log raft.LogStore) (first, last uint64, err error) {
	if first, err = log.FirstIndex(); err == nil {
		last, err = log.LastIndex()
	}
	if err != nil {
		return 0, 0, fmt.Errorf("read raft log: %w", err)
	}
	return first, last, nil
}

// CheckExists returns an error if dir holds no log.
func CheckExists(dir string) error {
	_, err := os.Stat(filepath.Join(dir, stableFile))
	return err
}

func damagedError(path string, why error) error {
	return fmt.Errorf("the raft log %s is damaged: %w: %s", path, why, Advice)
}

func goneError(path string) error {
	return fmt.Errorf("the raft log %s is gone, but the node was in a cluster before: %s", path, Advice)
}

const openTimeout = 2 * time.Second

// openBolt opens a bbolt file. If another process has it open, it fails instead of waiting.
func openBolt(path string) (_ *raftboltdb.BoltStore, err error) {
	if err := checkBolt(path); err != nil {
		return nil, err
	}
	defer func() {
		if p := recover(); p != nil {
			err = damagedError(path, fmt.Errorf("%v", p))
		}
	}()
	db, err := raftboltdb.New(raftboltdb.Options{Path: path, BoltOptions: &bbolt.Options{
		Timeout: openTimeout, NoFreelistSync: true, FreelistType: bbolt.FreelistMapType,
	}})
	if errors.Is(err, bolterrors.ErrTimeout) {
		return nil, fmt.Errorf("open raft log %s: the data directory is in use by another process", path)
	}
	if errors.Is(err, bolterrors.ErrIncompatibleValue) {
		return nil, damagedError(path, err)
	}
	if err != nil {
		return nil, fmt.Errorf("open raft log %s: %w", path, err)
	}
	return db, nil
}

// checkBolt checks that bbolt can read the whole file. The log entries in it have their own checksums.
func checkBolt(path string) error {
	f, err := os.Open(path)
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	if err != nil {
		return fmt.Errorf("open raft log: %w", err)
	}
	defer f.Close()
	if info, err := f.Stat(); err == nil && info.Size() == 0 {
		return nil // bbolt initialises an empty file
	}
	if err := disk.CheckBolt(f, func(_, _, _ []byte) {}); err != nil {
		return damagedError(path, err)
	}
	return nil
}
