package storage

import (
	"pytasks/cluster/blob"
	"pytasks/fsm"
)

// replacedChecks replaces unusedChecks for the blobs of a checkpoint that is no longer its task's newest. A
// task may save gigabytes every minute.
const replacedChecks = 2

// blobsOf returns the large value and the files of a checkpoint, which may be nil.
func blobsOf(s *fsm.Saved) (blobs []*fsm.Blob) {
	if s.GetValueBlob() != nil {
		blobs = append(blobs, s.ValueBlob)
	}
	for _, file := range s.GetFiles() {
		blobs = append(blobs, file.Blob)
	}
	return blobs
}

// observeCheckpoint makes Run fetch the blobs of a task's new checkpoint, and remove those of the old one
// soon. Each may be nil.
func (b *Blobs) observeCheckpoint(old, saved *fsm.Saved) {
	if old.GetNumber() == saved.GetNumber() {
		return
	}
	b.addMissing(saved.GetValueBlob(), saved.GetFiles())
	b.mu.Lock()
	defer b.mu.Unlock()
	b.replaced = append(b.replaced, blobsOf(old)...)
}

// ageReplaced brings forward the removal of the replaced checkpoints among the stored blobs.
func (b *Blobs) ageReplaced(stored map[blob.Digest]int64) {
	b.mu.Lock()
	replaced := b.replaced
	b.replaced = nil
	b.mu.Unlock()
	for _, ref := range replaced {
		if _, ok := stored[blob.Digest(ref.Digest)]; ok {
			b.store.Age(blob.Digest(ref.Digest), unusedChecks-replacedChecks)
		}
	}
}
