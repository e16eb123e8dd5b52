package storage

import (
	"errors"
	"io"
	"strings"
	"testing"

	"pytasks/fsm"
)

// TestUploadQuota checks which uploads fit beside the files that the users have already.
func TestUploadQuota(t *testing.T) {
	const unit = fsm.MinUploadSize
	c := newTestCluster(t)
	has := map[string]int64{}
	queue := c.queue(func(cmd *fsm.Command) { has[cmd.Actor.User] += max(unit, cmd.GetFilePut().Blob.Size) })
	files := NewFiles(c.nodes["a"], queue.Queue, fileState{fsm.Level2}, 1<<20)
	files.Quota = NewQuota(3*unit, 5*unit, func(owner string) (int64, int64) { return has[owner], has["ann"] + has["bob"] })
	for _, tt := range []struct {
		user      string
		size      int
		refusedBy string
	}{
		{"bob", 3*unit + 1, "--max-user-upload-bytes"},
		{"bob", 3 * unit, ""},
		{"bob", 0, "--max-user-upload-bytes"},
		{"ann", 2*unit + 1, "--max-upload-bytes"},
		{"ann", 2 * unit, ""},
	} {
		ctx := fsm.WithActor(t.Context(), &fsm.Actor{User: tt.user})
		_, err := files.Upload(ctx, strings.NewReader(strings.Repeat("x", tt.size)))
		refused, _ := errors.AsType[*quotaError](err)
		if tt.refusedBy == "" && err != nil || tt.refusedBy != "" && (refused == nil || !strings.Contains(refused.message, tt.refusedBy)) {
			t.Errorf("%s uploads %d bytes: got %v, want the limit %q", tt.user, tt.size, err, tt.refusedBy)
		}
	}
}

// TestQuotaOfParallelUploads checks that an upload counts while it arrives.
func TestQuotaOfParallelUploads(t *testing.T) {
	q := NewQuota(fsm.MinUploadSize, 1<<20, func(string) (int64, int64) { return 0, 0 })
	upload := func() (*quotaReader, error) {
		r := &quotaReader{Reader: strings.NewReader("x"), quota: q, owner: "bob"}
		_, err := io.ReadAll(r)
		return r, err
	}
	first, errFirst := upload()
	second, errSecond := upload()
	first.release()
	second.release()
	if _, errThird := upload(); errFirst != nil || errSecond == nil || errThird != nil {
		t.Errorf("got %v, %v and %v; want an error only for the second upload", errFirst, errSecond, errThird)
	}
}
