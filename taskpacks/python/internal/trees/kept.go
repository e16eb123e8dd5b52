package trees

import (
	"context"
	"errors"
	"fmt"
	"hash/crc32"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
	"time"
)

// This file has the folders that outlast the process. Syncing thousands of small files would take longer than writing
// them. So a checksum lies beside each folder, and the next process compares it before it uses the folder.

const (
	sumSuffix = ".sum"
	// minSynced is the size from which a file is synced instead of read for the checksum, in bytes.
	minSynced = 4 << 20
)

// KeepIn makes Keep use another directory, which may have the folders of an earlier process. Call it before any Lease.
func (s *Store) KeepIn(dir string) error {
	entries, err := os.ReadDir(dir)
	for _, entry := range entries { // so that Sweep removes those that nobody asks for
		path := filepath.Join(dir, strings.TrimSuffix(entry.Name(), sumSuffix))
		s.trees[path] = &tree{busy: make(chan struct{}, 1), released: time.Now()}
	}
	s.kept = dir
	return err
}

// Keep is like Get for a folder that later processes can use. Nothing may change it after fill.
func Keep(ctx context.Context, l *Lease, key []string, fill func(dir string) error) (string, error) {
	dir := filepath.Join(l.store.kept, nameOf(key))
	_, err := l.once(ctx, dir, func() (any, error) {
		if want, err := os.ReadFile(dir + sumSuffix); err == nil {
			if got, err := checksum(dir); err == nil && got == string(want) {
				return nil, nil
			}
		}
		if err := empty(dir); err != nil {
			return nil, err
		}
		if err := fill(dir); err != nil {
			return nil, err
		}
		sum, err := checksum(dir)
		if err != nil {
			return nil, err
		}
		return nil, os.WriteFile(dir+sumSuffix, []byte(sum), 0o600)
	})
	return dir, err
}

// checksum covers the names, modes and sizes in a folder, the content of small files, and the times of large ones.
func checksum(dir string) (string, error) {
	sum, buffer := crc32.NewIEEE(), make([]byte, 256<<10)
	err := filepath.Walk(dir, func(path string, info fs.FileInfo, err error) error {
		if err != nil {
			return err
		}
		if fmt.Fprintln(sum, path[len(dir):], info.Mode()); !info.Mode().IsRegular() {
			target, _ := os.Readlink(path) // "" for a folder
			fmt.Fprintln(sum, target)
			return nil
		}
		file, err := os.Open(path)
		if err != nil {
			return err
		}
		if fmt.Fprintln(sum, info.Size()); info.Size() >= minSynced {
			fmt.Fprintln(sum, info.ModTime().UnixNano())
			return errors.Join(file.Sync(), file.Close())
		}
		_, err = io.CopyBuffer(sum, io.LimitReader(file, info.Size()), buffer)
		return errors.Join(err, file.Close())
	})
	return fmt.Sprint(sum.Sum32()), err
}
