package folders

import (
	"bytes"
	"encoding/hex"
	"encoding/json"
	"slices"
	"strings"
	"time"
	"unicode/utf8"

	"pytasks/httpapi/wire"
	"pytasks/taskpacks"
)

// A save ends with a list of its files, by which a node can serve one without reading the others.

// counter counts the bytes that it gets.
type counter int64

func (c *counter) Write(p []byte) (int, error) {
	*c += counter(len(p))
	return len(p), nil
}

type listedFile struct {
	wire.ProgramFile
	blocks []wire.ProgramBlock
}

func (w *changesWriter) listFile(e *entry) {
	f := wire.ProgramFile{Path: e.path, Size: e.size, Modified: time.Unix(0, e.mtime).UTC()}
	w.listed = append(w.listed, listedFile{ProgramFile: f})
}

// listBlock notes that a block of the last file comes next in the stream.
func (w *changesWriter) listBlock(b block) {
	file, offset := &w.listed[len(w.listed)-1], int64(w.flushed)+int64(w.out.Buffered())
	file.blocks = append(file.blocks, wire.ProgramBlock{SHA256: b.hash.String(), Size: b.size, Offset: offset})
}

// list describes a save that has been written.
func (w *changesWriter) list(parts []taskpacks.File) *wire.ProgramFiles {
	v := w.tree.version
	list := &wire.ProgramFiles{Root: w.tree.path, Dir: v.head.Dir, Sample: v.sample(), Count: len(w.listed)}
	list.Blocks = map[string][]wire.ProgramBlock{}
	for i, f := range w.listed {
		if list.Bytes += f.Size; i >= len(w.listed)-wire.MaxProgramFiles { // the newest come last: see planSave
			list.Files, list.Blocks[f.Path] = append(list.Files, f.ProgramFile), f.blocks
		}
	}
	for _, f := range parts {
		list.Parts = append(list.Parts, wire.File{SHA256: f.Digest, Name: f.Name, Size: f.Size})
	}
	slices.SortFunc(list.Files, func(a, b wire.ProgramFile) int { return strings.Compare(a.Path, b.Path) })
	return list
}

// saveList stores a list, and makes it and the parts of its save the changes of the attempt.
func (u *Use) saveList(store taskpacks.Files, parts []taskpacks.File, list *wire.ProgramFiles) error {
	text, _ := json.Marshal(list) // cannot fail
	file, err := store.Save(bytes.NewReader(text), wire.ProgramFilesName, "")
	if err == nil {
		u.changes = append(parts, file)
	}
	return err
}

// sampleSize is how many files stand for a folder. Pages are by the hash of a path, so the first ones are from all over it.
const sampleSize = 32

// sample returns wire.ProgramFiles.Sample. A save outlasts its version, so it must have that itself.
func (v *version) sample() (files []wire.ProgramFile) {
	for e := range v.entries() {
		if len(e.blocks) > 0 && utf8.ValidString(e.path) {
			first := e.blocks[0]
			files = append(files, wire.ProgramFile{Path: e.path, Size: first.size, SHA256: hex.EncodeToString(first.hash[:])})
		}
		if len(files) == sampleSize {
			break
		}
	}
	return files
}
