package tasks_test

import (
	"net/http/httptest"
	"strings"
	"testing"

	"pytasks/httpapi"
	"pytasks/httpapi/internal/tasks"
	"pytasks/httpapi/internal/test/apitest"
	"pytasks/httpapi/wire"
)

// smallFiles refuses files of more than 10 bytes by their size.
type smallFiles struct{ tasks.Files }

type fileSizeError struct{}

func (fileSizeError) Code() string  { return wire.CodeTooLarge }
func (fileSizeError) Error() string { return "the limit is 10 bytes" }

func (smallFiles) CheckSize(size int64) error {
	if size > 10 {
		return fileSizeError{}
	}
	return nil
}

// TestRefusedBySize checks that the node refuses a file or a pack with the limit, without asking for its body.
func TestRefusedBySize(t *testing.T) {
	s := apitest.New(func(o *httpapi.Options) { o.Files, o.MaxPack = smallFiles{}, 10 })
	token := s.Accounts.Add(t, "ann", []string{"admin"}, nil)
	for _, path := range []string{"/files", "/packs"} {
		r := httptest.NewRequest("POST", path, apitest.CallOnRead(func() { t.Errorf("%s: the node has read the body", path) }))
		r.ContentLength = 11
		r.Header.Set("Authorization", token)
		r.Header.Set("Content-Type", "application/zip")
		r.Header.Set("Expect", "100-continue")
		if w := apitest.Serve(s.Raw, r); w.Code != 413 || !strings.Contains(w.Body.String(), "10 bytes") {
			t.Errorf("%s: got %d %s, want 413 with the limit", path, w.Code, w.Body)
		}
	}
}
