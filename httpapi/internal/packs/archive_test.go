package packs_test

import (
	"context"
	"io"
	"strings"
	"testing"

	"pytasks/fsm"
	"pytasks/httpapi"
	"pytasks/httpapi/auth"
	"pytasks/httpapi/internal/test/apitest"
	"pytasks/httpapi/wire"
)

type packsWithArchive struct{ *apitest.FakePacks }

type textFile struct{ io.ReadSeeker }

func (textFile) Close() error { return nil }

func (packsWithArchive) OpenArchive(_ context.Context, name, release string) (io.ReadSeekCloser, error) {
	if name != "hello" || release != "1.0+abc" {
		return nil, fsm.ErrNotFound
	}
	return textFile{strings.NewReader("the code")}, nil
}

// TestArchive: only callers who may send code see the code of a release, and who has sent it.
func TestArchive(t *testing.T) {
	list := []wire.Pack{{Name: "hello", Releases: []wire.PackRelease{{Release: "1.0+abc", InstalledBy: "the sender"}}}}
	s := apitest.New(func(o *httpapi.Options) {
		o.Packs, o.Anonymous = packsWithArchive{&apitest.FakePacks{StoredList: list}}, httpapi.AnonymousNone
	})
	s.Accounts.Keys = auth.NewKeySet(apitest.ExternalRules, apitest.TestKey())
	for _, tt := range []struct {
		scope string
		want  bool
	}{{"tasks:read", false}, {"tasks:write", false}, {"packs:write", true}} {
		token := apitest.ExternalToken(t, `{"sub":"ann","scopes":["`+tt.scope+`"]}`)
		for path, text := range map[string]string{
			"/packs": "the sender", "/packs/hello": "the sender", "/packs/hello/releases/1.0+abc/archive": "the code",
		} {
			if w := s.Do("GET", path, "", "Authorization", token); strings.Contains(w.Body.String(), text) != tt.want {
				t.Errorf("%s with %s: got %d, %s; want %q in it: %v", path, tt.scope, w.Code, w.Body, text, tt.want)
			}
		}
	}
	token := apitest.ExternalToken(t, `{"sub":"ann","scopes":["packs:write"]}`)
	if w := s.Do("GET", "/packs/hello/releases/script+"+strings.Repeat("a", 32)+"/archive", "", "Authorization", token); w.Code != 403 {
		t.Errorf("another user's script: got %d, %s; want 403", w.Code, w.Body)
	}
	if w := s.Local("GET", "/packs/hello/releases/2/archive", "", ""); w.Code != 404 {
		t.Errorf("a release that is not installed: got %d, %s; want 404", w.Code, w.Body)
	}
}
