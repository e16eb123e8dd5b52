package folders

import (
	"archive/tar"
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"maps"
	"os"
	"path/filepath"
	"regexp"
	"slices"

	"golang.org/x/sys/unix"

	"pytasks/cluster/blob"
	"pytasks/fsm"
)

// tarOverhead is the most that a file takes in an archive beside its content, in bytes.
const tarOverhead = 1 << 10

// List implements storage.Durable. It leaves nothing out.
func (s *Store) List() ([]fsm.Stored, error) { return s.cfg.Needed() }

// Keep implements storage.Durable.
func (s *Store) Keep(ctx context.Context, item fsm.Stored) error {
	sh, err := s.shelfOf(item.Owner)
	if err != nil || sh.isSynced(item.Name) { // holding it would count as a use
		return err
	}
	r := Request{Owner: item.Owner, Version: item.Name}
	if _, err = s.keep(ctx, r); !isLost(err) {
		return err
	}
	for _, id := range s.cfg.Cluster.Peers() { // keep takes a node that fails for one that has nothing
		if _, err := s.cfg.Cluster.Call(ctx, id, MethodRead, r.encode()); err != nil {
			return fmt.Errorf("ask node %s for a folder: %w", id, err)
		}
	}
	if _, err = s.keep(ctx, r); isLost(err) {
		return errors.Join(err, blob.ErrMissing)
	}
	return err
}

// isLost includes a version that is not valid, or any user could keep the voters from changing.
func isLost(err error) bool {
	return errors.Is(err, fsm.ErrValueLost) || errors.Is(err, fsm.ErrInvalid)
}

func (sh *shelf) isSynced(id Hash) bool {
	sh.mu.Lock()
	defer sh.mu.Unlock()
	return sh.versions[id] != nil && sh.versions[id].isSynced
}

// Pin keeps some versions from being removed, in place of those of the last call.
func (s *Store) Pin(items []fsm.Stored) { s.pinned.Store(&items) }

// needed returns the versions that must stay.
func (s *Store) needed() (map[Hash]bool, error) {
	items, err := s.List()
	if pinned := s.pinned.Load(); pinned != nil {
		items = append(items, *pinned...)
	}
	ids := map[Hash]bool{}
	for _, item := range items {
		ids[item.Name] = true
	}
	return ids, err
}

// An archive is a tar file with the files of some versions, as they are in Config.Dir. A shelf checks their content
// and sets their modes and times when it first uses them, as after any restart.

// files returns the sizes of the files of some versions, by their names in an archive. It leaves out the versions that
// this node lacks.
func (s *Store) files(items []fsm.Stored) map[string]int64 {
	sizes := map[string]int64{}
	for _, item := range items {
		if sh, err := s.shelfOf(item.Owner); err == nil {
			sh.addFiles(sizes, item.Name)
		}
	}
	return sizes
}

func (sh *shelf) addFiles(sizes map[string]int64, id Hash) {
	sh.mu.Lock()
	defer sh.mu.Unlock()
	if v, dir := sh.versions[id], filepath.Base(sh.dir); v != nil {
		sizes[dir+"/versions/"+id.String()] = int64(len(v.text))
		for s, size := range v.slots() {
			sizes[dir+"/files/"+s.String()] = size
		}
	}
}

// ArchiveSize estimates the size of an archive of what List returns, in bytes.
func (s *Store) ArchiveSize() (bytes int64) {
	items, _ := s.List() // the backup reports the error
	for _, size := range s.files(items) {
		bytes += size + tarOverhead
	}
	return bytes
}

// Archive writes versions that the caller has pinned and kept. The same versions give the same bytes.
func (s *Store) Archive(ctx context.Context, w io.Writer, items []fsm.Stored) error {
	out, sizes := tar.NewWriter(w), s.files(items)
	for _, name := range slices.Sorted(maps.Keys(sizes)) {
		file, err := os.Open(filepath.Join(s.cfg.Dir, name))
		if err == nil {
			headerErr := out.WriteHeader(&tar.Header{Name: name, Size: sizes[name], Mode: 0o600})
			_, err = copyBuffered(out, io.LimitReader(file, sizes[name]))
			err = cmp.Or(headerErr, err, file.Close(), context.Cause(ctx))
		}
		if err != nil {
			return fmt.Errorf("archive the folders of tasks: %w", err)
		}
	}
	return out.Close()
}

var archivedName = regexp.MustCompile(`^[0-9a-f]{32}/(files|versions)/[0-9a-f]+$`)

// Restore unpacks an archive into the empty Config.Dir of a node that is not running, and syncs it.
func Restore(r io.Reader, dir string) error {
	for in := tar.NewReader(r); ; {
		header, err := in.Next()
		if err == io.EOF {
			unix.Sync() // much faster than syncing each of a million files
			return nil
		}
		if err == nil {
			err = restoreFile(in, dir, header.Name)
		}
		if err != nil {
			return fmt.Errorf("restore the folders of tasks: %w", err)
		}
	}
}

func restoreFile(content io.Reader, dir, name string) error {
	if !archivedName.MatchString(name) {
		return invalid("%.80q is no file of a shelf", name)
	}
	path := filepath.Join(dir, name)
	if err := os.MkdirAll(filepath.Dir(path), 0o700); err != nil {
		return err
	}
	file, err := openAt(unix.AT_FDCWD, path, os.O_WRONLY|os.O_CREATE|os.O_EXCL)
	if err != nil {
		return err
	}
	_, err = io.Copy(file, content)
	return errors.Join(err, file.Close())
}
