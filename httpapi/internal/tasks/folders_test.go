package tasks_test

import (
	"context"
	"fmt"
	"io"
	"strings"
	"testing"

	"pytasks/httpapi"
	"pytasks/httpapi/auth"
	"pytasks/httpapi/internal/access"
	"pytasks/httpapi/internal/test/apitest"
	"pytasks/httpapi/wire"
)

// fakeFolders notes its last call.
type fakeFolders struct{ last string }

func (f *fakeFolders) Rules() wire.FolderRules {
	f.last = "rules"
	return wire.FolderRules{Opened: []string{}, Shared: []string{}}
}

func (f *fakeFolders) PutBlocks(owner string, r io.Reader) error {
	body, err := io.ReadAll(r)
	f.last = fmt.Sprintf("put %s %s", owner, body)
	return err
}

func (f *fakeFolders) Commit(
	_ context.Context, owner string, id [32]byte, head []byte, durable bool,
) (wire.FolderCommitted, error) {
	f.last = fmt.Sprintf("commit %s %x %s %v", owner, id[0], head, durable)
	return wire.FolderCommitted{}, nil
}

func (f *fakeFolders) ReadBlock(_ context.Context, owner string, version, hash [32]byte) ([]byte, error) {
	f.last = fmt.Sprintf("read %s %x %x", owner, version[0], hash[0])
	return []byte("block"), nil
}

func (f *fakeFolders) Export(context.Context, string, [32]byte, io.Writer) error { return nil }

// TestFolderRoutes checks that callers reach only their own folders, and that a bad request reaches none.
func TestFolderRoutes(t *testing.T) {
	folders := new(fakeFolders)
	s := apitest.New(func(o *httpapi.Options) { o.Anonymous, o.Folders = access.AnonymousNone, folders })
	ann := s.Accounts.Add(t, "ann", []string{auth.TasksWrite}, nil)
	version, hash := "/folders/"+strings.Repeat("5e", 32), strings.Repeat("ab", 32)
	for _, tt := range []struct {
		method, path, body string
		status             int
		want               string
	}{
		{"GET", "/folders", "", 200, "rules"},
		{"POST", "/folders/blocks", "b", 200, "put ann b"},
		{"PUT", version, "h", 200, "commit ann 5e h false"},
		{"PUT", version + "?durable=true", "h", 200, "commit ann 5e h true"},
		{"GET", version + "/" + hash, "", 200, "read ann 5e ab"},
		{"PUT", version + "?durable=maybe", "h", 400, ""},
		{"PUT", version, strings.Repeat("h", 1<<20+1), 400, ""},
		{"PUT", "/folders/5e", "h", 400, ""},
		{"GET", version + "/ab", "", 400, ""},
	} {
		for _, token := range []string{ann, "", "Bearer wrong"} {
			if folders.last = ""; token != ann {
				tt.status, tt.want = 401, ""
			}
			w := s.Do(tt.method, tt.path, tt.body, "Authorization", token, "Content-Type", "application/octet-stream")
			if w.Code != tt.status || folders.last != tt.want {
				t.Errorf("%s %s: got %d and the call %.80q, want %d and %q", tt.method, tt.path, w.Code, folders.last,
					tt.status, tt.want)
			}
		}
	}
}
