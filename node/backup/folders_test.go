package backup

import (
	"context"
	"io"
	"testing"

	"pytasks/cluster/blob"
	"pytasks/fsm"
)

// lostFolders lists some versions, and can get none.
type lostFolders []fsm.Stored

func (f lostFolders) List() ([]fsm.Stored, error)                          { return f, nil }
func (lostFolders) Keep(context.Context, fsm.Stored) error                 { return blob.ErrMissing }
func (lostFolders) Pin([]fsm.Stored)                                       {}
func (lostFolders) Archive(context.Context, io.Writer, []fsm.Stored) error { return nil }
func (lostFolders) ArchiveSize() int64                                     { return 0 }

// TestLostFolders: a snapshot says that it lacks the folder of an unfinished task, but keeps a blob of the same name.
func TestLostFolders(t *testing.T) {
	ofTask, ofRun, likeBlob := fsm.Stored{Name: [32]byte{1}}, fsm.Stored{Name: [32]byte{2}}, fsm.Stored{Name: [32]byte{3}}
	s := newTestSaver(t, newTestState(t), &testBlobs{})
	s.cfg.Folders = lostFolders{ofRun}
	e := &fsm.Export{Blobs: map[[32]byte]int64{likeBlob.Name: 5}, Folders: map[fsm.Stored]bool{ofTask: true, likeBlob: true}}
	missing := map[blob.Digest]bool{}
	archive, err := s.addFolders(t.Context(), e, missing)
	if archive != nil || err != nil || len(missing) != 1 || !missing[ofTask.Name] || e.Blobs[likeBlob.Name] != 5 {
		t.Errorf("got the archive %v, the error %v, the missing %v and the blobs %v; want only the first folder missing",
			archive, err, missing, e.Blobs)
	}
}
