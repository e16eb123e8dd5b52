package site_test

import (
	"fmt"
	"net/http"
	"net/http/httptest"
	"testing"

	"pytasks/httpapi/internal/test/apitest"
	"pytasks/node/test/browser"
)

func TestMain(m *testing.M) { apitest.Main(m) }

// openWithToken serves an API, and opens a browser that is signed in to it. It stores the token on an empty page,
// because a page of the dashboard would send requests that the test's fakes do not answer.
func openWithToken(t *testing.T, api http.Handler, token string) (*browser.Page, *httptest.Server) {
	t.Helper()
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if r.URL.Path != "/empty" {
			api.ServeHTTP(w, r)
			return
		}
		fmt.Fprint(w, `<!doctype html><link rel="icon" href="data:,">`)
	}))
	t.Cleanup(server.Close)
	p := browser.Open(t)
	p.Goto(server.URL + "/empty")
	p.Eval(`localStorage.setItem("pytasks.token", "` + token + `")`)
	return p, server
}
