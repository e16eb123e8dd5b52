package folders

import (
	"encoding/hex"
	"unicode/utf8"

	"pytasks/httpapi/wire"
)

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
