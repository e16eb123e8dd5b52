package datadir

import (
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"os"
	"path/filepath"

	"github.com/google/uuid"

	"pytasks/cluster"
	"pytasks/cluster/blob"
	"pytasks/fsm"
	"pytasks/node/backup/format"
	"pytasks/node/internal/folders"
)

// RestoringFile exists in a data directory until a snapshot is completely restored. A node does not
// start while it exists.
const RestoringFile = "restoring"

// Contents describes a snapshot file.
type Contents struct {
	format.Header
	State *fsm.Summary
	Size  int64 // of the file, in bytes
}

// Inspect reads and verifies a whole snapshot file.
func Inspect(r io.Reader) (*Contents, error) {
	in, err := format.NewReader(r)
	if err != nil {
		return nil, err
	}
	out := &Contents{Header: in.Header()}
	for {
		record, err := in.Next()
		if errors.Is(err, io.EOF) {
			out.Size = in.Offset()
			return out, sameIndex(out.Index, out.State.Index)
		}
		if err == nil && record.Kind == format.KindState {
			out.State, err = fsm.Summarize(in)
		}
		if err != nil {
			return nil, err
		}
	}
}

// sameIndex checks that the header of a snapshot has the log index of its state.
func sameIndex(header, state uint64) error {
	if header != state {
		return fmt.Errorf("%w: its header has log index %d, but its state has %d", format.ErrDamaged, header, state)
	}
	return nil
}

// Restored is the result of Restore.
type Restored struct {
	Dir     string
	Cluster string // id of the new cluster
	Node    string // id of its first node
	Changes *fsm.NewClusterChanges
	State   *fsm.Summary
	format.Header
}

// Restore restores a snapshot into an empty data directory, which becomes the first node of a new
// cluster. If it fails, it leaves the directory empty.
func Restore(r io.Reader, dir string, log *slog.Logger) (out *Restored, err error) {
	in, err := format.NewReader(r)
	if err != nil {
		return nil, err
	}
	_, err = os.Stat(dir)
	created := errors.Is(err, os.ErrNotExist)
	if err := os.MkdirAll(dir, 0o700); err != nil {
		return nil, fmt.Errorf("create data directory: %w", err)
	}
	files, err := os.ReadDir(dir)
	if err != nil {
		return nil, fmt.Errorf("read data directory: %w", err)
	}
	if len(files) > 0 {
		return nil, fmt.Errorf("%s is not empty; move its contents away, or use another --data-dir", dir)
	}
	if err := makePrivate(dir); err != nil {
		return nil, err
	}
	defer func() {
		if err == nil {
			return
		}
		err = errors.Join(err, removeContents(dir))
		if created {
			_ = os.Remove(dir)
		}
	}()
	lock, err := lockDir(dir)
	if err != nil {
		return nil, err
	}
	defer func() { err = errors.Join(err, lock.Close()) }()
	if err := WriteDurably(filepath.Join(dir, RestoringFile), nil); err != nil {
		return nil, fmt.Errorf("write to the data directory: %w", err)
	}
	d := &Dir{Path: dir, identity: identity{ID: uuid.NewString(), Level: fsm.MaxLevel}}
	return d.restore(in, log)
}

// restore fills a directory that is locked and has only RestoringFile.
func (d *Dir) restore(in *format.Reader, log *slog.Logger) (out *Restored, err error) {
	dirs := map[string]string{}
	for _, name := range []string{"state", "blobs", "folders", "cluster"} {
		if dirs[name], err = d.Sub(name); err != nil {
			return nil, err
		}
	}
	blobs, err := blob.Open(dirs["blobs"])
	if err != nil {
		return nil, err
	}
	state, closeState, err := openState(dirs["state"], log)
	if err != nil {
		return nil, err
	}
	defer func() { err = errors.Join(err, closeState()) }()
	if err := copyRecords(in, state, blobs, dirs["folders"]); err != nil {
		return nil, err
	}
	out = &Restored{Dir: d.Path, Node: d.ID, Header: in.Header()}
	if err := sameIndex(out.Index, state.Applied()); err != nil {
		return nil, err
	}
	if out.Changes, err = state.StartNewCluster(); err != nil {
		return nil, err
	}
	out.Cluster, err = cluster.CreateFromSnapshot(
		dirs["cluster"], d.ID, out.Header.Cluster, out.Changes.Index, max(out.Header.Term, 1), state.WriteSnapshot, log)
	if err != nil {
		return nil, err
	}
	if out.State, err = summaryOf(state); err != nil {
		return nil, err
	}
	// Write the identity last. Its boot number is 0, because the node has not started yet.
	if err := d.write(); err != nil {
		return nil, err
	}
	if err := os.Remove(filepath.Join(d.Path, RestoringFile)); err != nil {
		return nil, err
	}
	return out, SyncDir(d.Path) // so that the file stays removed after a crash
}

// copyRecords copies the state, the blobs and the folders into the data directory.
func copyRecords(in *format.Reader, state *fsm.State, blobs *blob.Store, foldersDir string) error {
	for {
		record, err := in.Next()
		if errors.Is(err, io.EOF) {
			return nil
		}
		if err != nil {
			return err
		}
		switch {
		case record.Kind == format.KindState:
			err = state.Restore(in)
		case record.Kind == format.KindBlob && blob.Digest(record.Name).String() == in.Header().Folders:
			err = folders.Restore(in, foldersDir)
		case record.Kind == format.KindBlob:
			_, _, err = blobs.Put(in, in.Header().BlobBytes) // the reader verifies the hash
		}
		if err != nil {
			return err
		}
	}
}

func summaryOf(s *fsm.State) (*fsm.Summary, error) {
	r, w := io.Pipe()
	go func() { w.CloseWithError(s.WriteSnapshot(w)) }()
	defer r.Close() // ends the writer
	return fsm.Summarize(r)
}

// removeContents removes everything in a directory.
func removeContents(dir string) error {
	files, err := os.ReadDir(dir)
	for _, e := range files {
		err = errors.Join(err, os.RemoveAll(filepath.Join(dir, e.Name())))
	}
	if err != nil {
		return fmt.Errorf("empty %s: %w", dir, err)
	}
	return nil
}

// Recovery turns the data directory of a stopped node into a new cluster with this node only.
type Recovery struct {
	Dir   *Dir
	Files *cluster.Offline
	log   *slog.Logger
}

// OpenRecovery locks a data directory and reads the node's log. It changes nothing.
func OpenRecovery(path string, log *slog.Logger) (*Recovery, error) {
	dir, err := OpenOffline(path)
	if err != nil {
		return nil, err
	}
	files, err := cluster.OpenOffline(filepath.Join(path, "cluster"), dir.ID, log)
	if err != nil {
		return nil, errors.Join(err, dir.Close())
	}
	return &Recovery{dir, files, log}, nil
}

// Close unlocks the directory.
func (r *Recovery) Close() error { return errors.Join(r.Files.Close(), r.Dir.Close()) }

// Run makes the node the only member of a new cluster, and returns the id of the cluster.
func (r *Recovery) Run() (id string, err error) {
	state, err := r.Dir.Sub("state")
	if err != nil {
		return "", err
	}
	s, closeState, err := openState(state, r.log)
	if err != nil {
		return "", err
	}
	id, err = r.Files.Recover(s.FSM(), s.Applied)
	return id, errors.Join(err, closeState())
}

// openState opens the state in a directory. closeState closes it, and also returns the error if the
// state has failed in the background.
func openState(dir string, log *slog.Logger) (s *fsm.State, closeState func() error, err error) {
	failed, fail := context.WithCancelCause(context.Background()) // keeps the first error
	s, err = fsm.Open(fsm.Config{Dir: dir, Logger: log, Fatal: fail})
	if err != nil {
		return nil, nil, err
	}
	return s, func() error {
		err := s.Close()
		if broken := context.Cause(failed); broken != nil {
			return errors.Join(err, fmt.Errorf("state: %w", broken))
		}
		return err
	}, nil
}
