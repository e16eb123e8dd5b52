package folders

import (
	"bytes"
	"context"
	"encoding/json"
	"io"
	"os"
	"path"
	"path/filepath"
	"slices"

	"pytasks/fsm"
	"pytasks/taskpacks/shelljob"
)

// Export writes a version as a tar file with the layout of a tree's top. The first two entries are the folder and the
// working directory. The error is fsm.ErrValueLost if no node has the version, and fsm.ErrInvalid if it is in place.
func (s *Store) Export(ctx context.Context, owner string, id [32]byte, w io.Writer) error {
	sh, v, err := s.fetch(ctx, owner, id)
	if isLost(err) {
		return fsm.ErrValueLost.WithMessage("no running node has this version any more: nodes remove old ones, " +
			"so run the program again, and debug its new task")
	} else if err != nil {
		return err
	}
	defer sh.release(v)
	if v.head.Proof != "" {
		return fsm.ErrInvalid.WithMessage("the task has used " + v.head.Root + " in place, so the cluster has no copy of it")
	}
	var entries []shelljob.Entry
	roots := append(v.head.dataRoots(), v.head.Root)
	for _, dir := range append([]string{v.head.Root, v.head.Dir}, v.head.dataRoots()...) {
		entries = append(entries, shelljob.Entry{Path: shelljob.Text("." + dir), Kind: shelljob.KindFolder, Mode: 0o755})
	}
	list, _ := json.Marshal(append([]dataRef{}, v.head.Data...)) // cannot fail
	entries = append(entries, shelljob.Entry{Path: "." + dataList, Mode: 0o644, Size: int64(len(list))})
	slots := map[shelljob.Text]slot{}
	for _, part := range append([]*version{v}, v.data...) {
		for e := range part.entries() {
			exported := e.export(part.head.Root, roots)
			entries, slots[exported.Path] = append(entries, exported), e.slot
		}
	}
	return shelljob.WriteArchive(w, entries, func(e shelljob.Entry) (io.ReadCloser, error) {
		if e.Path == "."+dataList {
			return io.NopCloser(bytes.NewReader(list)), nil
		}
		return sh.openFile(slots[e.Path], os.O_RDONLY)
	})
}

// export returns an entry of the folder root for an archive. An absolute link into one of roots, which a call may have
// made, becomes relative. Otherwise, it would lead from the copy to the original.
func (e *entry) export(root string, roots []string) shelljob.Entry {
	full := path.Join(root, e.path)
	out := shelljob.Entry{Path: shelljob.Text("." + full), Mode: e.mode}
	switch e.kind {
	case kindFile:
		out.Size, out.Time = e.size, e.mtime
	case kindFolder:
		out.Kind = shelljob.KindFolder
	case kindLink:
		target := e.target
		if slices.ContainsFunc(roots, func(root string) bool { return isInside(path.Clean(target), root) }) {
			target, _ = filepath.Rel(path.Dir(full), target) // both are absolute
		}
		out.Kind, out.Target = shelljob.KindLink, shelljob.Text(target)
	}
	return out
}
