package backup

import (
	"context"
	"crypto/sha256"
	"errors"
	"io"
	"maps"
	"slices"

	"pytasks/cluster/blob"
	"pytasks/fsm"
	"pytasks/node/storage"
)

// Folders are the folders of tasks on this node. Their List leaves nothing out.
type Folders interface {
	storage.Durable
	// Pin keeps versions from being removed, until the next call.
	Pin(items []fsm.Stored)
	// Archive writes versions. It gives the same bytes each time.
	Archive(ctx context.Context, w io.Writer, items []fsm.Stored) error
	ArchiveSize() int64 // bytes
}

// folderArchive is the blob with the folders. It is made twice instead of stored: first to learn its name.
type folderArchive struct {
	folders Folders
	items   []fsm.Stored
	name    blob.Digest
}

// addFolders pins and fetches the folders that a state needs, and adds their archive to its blobs. It returns nil if
// there are none. The folder of an unfinished task that no node has becomes a missing blob.
func (s *Saver) addFolders(ctx context.Context, e *fsm.Export, missing map[blob.Digest]bool) (*folderArchive, error) {
	a := &folderArchive{folders: s.cfg.Folders}
	items, err := a.folders.List()
	if err != nil {
		return nil, err
	}
	items = slices.DeleteFunc(items, func(item fsm.Stored) bool { return e.Folders[item] })
	items = slices.AppendSeq(items, maps.Keys(e.Folders)) // their tasks may have finished since
	a.folders.Pin(items)
	for _, item := range items {
		switch err := a.folders.Keep(ctx, item); {
		case err == nil:
			a.items = append(a.items, item)
		case ctx.Err() != nil:
			return nil, err
		case e.Folders[item] || !errors.Is(err, blob.ErrMissing): // nodes remove those of a run's fetched starts
			if _, isBlob := e.Blobs[item.Name]; !isBlob { // a task can name anything as its folder
				e.Blobs[item.Name], missing[item.Name] = 0, true
			}
			s.log.Warn("this folder will be missing in the snapshot", "folder", blob.Digest(item.Name), "err", err)
		}
	}
	if a.items == nil {
		return nil, nil
	}
	return a, a.read(ctx, func(r io.Reader) error {
		sum := sha256.New()
		size, err := io.Copy(sum, r)
		a.name = blob.Digest(sum.Sum(nil))
		e.Blobs[a.name] = size
		return err
	})
}

// read passes the content of the archive to use.
func (a *folderArchive) read(ctx context.Context, use func(io.Reader) error) error {
	r, w := io.Pipe()
	defer r.Close()
	go func() { w.CloseWithError(a.folders.Archive(ctx, w, a.items)) }() // ends with r
	return use(r)
}
