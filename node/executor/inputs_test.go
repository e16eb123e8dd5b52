package executor

import (
	"crypto/sha256"
	"encoding/json"
	"fmt"
	"io"
	"strings"
	"testing"

	"pytasks/fsm"
)

// fakeValues are the intermediate values on a node. Tasks have no inputs.
type fakeValues struct {
	Values
	content map[string]string // by digest
	kept    int               // blobs that were saved and not released
}

func (v *fakeValues) MayHold() bool             { return true }
func (v *fakeValues) Hold(fsm.Key, []*fsm.Blob) {}

func (v *fakeValues) Save(r io.Reader) (*fsm.Blob, func(), error) {
	text, err := io.ReadAll(r)
	digest := sha256.Sum256(text)
	v.content[string(digest[:])] = string(text)
	v.kept++
	return &fsm.Blob{Digest: digest[:], Size: int64(len(text))}, func() { v.kept-- }, err
}

func (v *fakeValues) Open(b *fsm.Blob) (io.ReadSeekCloser, error) {
	return struct {
		io.ReadSeeker
		io.Closer
	}{strings.NewReader(v.content[string(b.Digest)]), io.NopCloser(nil)}, nil
}

// TestCheckpointsOfIntermediate: the files of old checkpoints go, although they were first saved among the values.
func TestCheckpointsOfIntermediate(t *testing.T) {
	testExecutor(t, 1, func(t *testing.T, h *harness) {
		store, values := &fakeFiles{here: map[string]bool{}}, &fakeValues{content: map[string]string{}}
		h.cfg.Files, h.cfg.Values = store, values
		h.recordCheckpoints()
		task := newTask(1, "blocks", 1)
		task.Graph = &fsm.Graph{Readers: 1}
		h.assign(task)
		call := h.callOf("b")
		for i := range 100 {
			file, _ := call.Files.Save(strings.NewReader(fmt.Sprint(i)), "f", "")
			state, _ := json.Marshal(file)
			if err := call.Save(state); err != nil {
				t.Fatal(err)
			}
		}
		if store.kept != 1 || values.kept != 0 {
			t.Errorf("%d files and %d values are kept, want only the file of the last checkpoint", store.kept, values.kept)
		}
		h.unblock()
		h.wantReports(1, 0)
	})
}
