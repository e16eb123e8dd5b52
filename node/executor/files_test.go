package executor

import (
	"context"
	"crypto/sha256"
	"encoding/hex"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"strings"
	"testing"

	"pytasks/fsm"
	"pytasks/taskpacks"
)

// fakeFiles are the files of a cluster as one node sees them.
type fakeFiles struct {
	owners map[[32]byte]string
	here   map[string]bool // whether this node has a file, by digest
	kept   int             // files that were kept and not released
}

func (f *fakeFiles) Fetch(_ context.Context, b *fsm.Blob) error {
	f.here[string(b.Digest)] = true
	return nil
}

func (f *fakeFiles) OpenFile(context.Context, *fsm.Blob) (io.ReadSeekCloser, error) {
	return nil, errors.New("unused")
}

func (f *fakeFiles) Save(r io.Reader) (*fsm.Blob, error) {
	text, err := io.ReadAll(r)
	digest := sha256.Sum256(text)
	f.here[string(digest[:])] = true
	return &fsm.Blob{Digest: digest[:], Size: int64(len(text))}, err
}

func (f *fakeFiles) Keep(*fsm.Blob) (release func()) {
	f.kept++
	return func() { f.kept-- }
}

func (f *fakeFiles) FindFile(_ context.Context, digest [32]byte, _ string, mayUse func(string) bool) (int64, error) {
	if owner, ok := f.owners[digest]; !ok || !mayUse(owner) {
		return 0, fsm.ErrNotFound
	}
	return 7, nil
}

// TestFilesInResult: a result can refer to files that the code has saved, and to files of the owner of the
// task. This node gets them, because it copies them to a majority before it reports the result.
func TestFilesInResult(t *testing.T) {
	anns, bobs := sha256.Sum256([]byte("ann")), sha256.Sum256([]byte("bob"))
	store := &fakeFiles{owners: map[[32]byte]string{anns: "ann", bobs: "bob"}, here: map[string]bool{}}
	files := &attemptFiles{ctx: t.Context(), files: store, owner: "ann"}
	saved, err := files.Save(strings.NewReader("new"), "new.txt", "")
	if err != nil {
		t.Fatal(err)
	}
	refer := func(digest [32]byte, name string) string {
		return fmt.Sprintf(`{"$file":"%s","name":"%s"}`, hex.EncodeToString(digest[:]), name)
	}
	text, _ := json.Marshal(saved)
	result := "[" + string(text) + "," + refer(anns, "a.csv") + "," + refer(anns, "a.csv") + "]"
	got, err := files.referredBy("result", []byte(result))
	if err != nil || len(got) != 2 || got[0].Name != "new.txt" || got[1].Name != "a.csv" || got[1].Blob.Size != 7 {
		t.Errorf("the result has the files %v, %v; want new.txt and a.csv", got, err)
	}
	if !store.here[string(anns[:])] || store.kept != 2 {
		t.Errorf("the node has the files %v and keeps %d, want both", store.here, store.kept)
	}
	if files.release(); store.kept != 0 {
		t.Errorf("%d files are kept for ever", store.kept)
	}
	if _, err := files.referredBy("result", []byte(refer(bobs, "b.csv"))); !taskpacks.IsPermanent(err) {
		t.Errorf("a file of somebody else: %v, want a permanent error", err)
	}
	many := make([]string, fsm.MaxFiles+1)
	for i := range many {
		many[i] = refer(anns, fmt.Sprint(i))
	}
	if _, err := files.referredBy("result", []byte("["+strings.Join(many, ",")+"]")); !taskpacks.IsPermanent(err) {
		t.Errorf("too many files: %v, want a permanent error", err)
	}
}
