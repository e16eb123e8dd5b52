package reproduce

import (
	"bytes"
	"io"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"pytasks/node/client"
	"pytasks/taskpacks/shelljob"
)

// copyFrom downloads a folder from a node that gives one answer.
func copyFrom(t *testing.T, top string, answer http.HandlerFunc) error {
	t.Helper()
	node := httptest.NewServer(answer)
	defer node.Close()
	api, err := client.New(client.Options{Addrs: []string{node.URL}, Token: "token"})
	if err != nil {
		t.Fatal(err)
	}
	_, err = (&Task{Task: new(client.Task), api: api}).copyFolder(t.Context(), top)
	return err
}

func archiveOf(t *testing.T, entries ...shelljob.Entry) []byte {
	t.Helper()
	var archive bytes.Buffer
	open := func(shelljob.Entry) (io.ReadCloser, error) { return io.NopCloser(strings.NewReader("new")), nil }
	if err := shelljob.WriteArchive(&archive, entries, open); err != nil {
		t.Fatal(err)
	}
	return archive.Bytes()
}

func file(name string) shelljob.Entry {
	return shelljob.Entry{Path: shelljob.Text(name), Mode: 0o644, Size: 3}
}

func TestCopyWritesNothingOutside(t *testing.T) {
	outside := t.TempDir()
	link := func(target string) shelljob.Entry {
		return shelljob.Entry{Path: "./link", Kind: shelljob.KindLink, Target: shelljob.Text(target)}
	}
	for name, entries := range map[string][]shelljob.Entry{
		"through an absolute link": {link(outside), file("./link/new")},
		"through a relative link":  {link(".."), file("./link/new")},
		"over a link":              {link(outside + "/new"), file("./link")},
		"a folder behind a link":   {link(outside), {Path: "./link/new", Kind: shelljob.KindFolder}},
		"above the top":            {file("./../new")},
		"an absolute name":         {file(outside + "/new")},
	} {
		top, err := os.MkdirTemp(outside, "")
		if err != nil {
			t.Fatal(err)
		}
		err = copyFrom(t, top, func(w http.ResponseWriter, _ *http.Request) { w.Write(archiveOf(t, entries...)) })
		if _, missing := os.Lstat(filepath.Join(outside, "new")); err == nil || missing == nil {
			t.Errorf("%s: got the error %v, and %v for the file outside; want two errors", name, err, missing)
		}
	}
}

func TestCopyFails(t *testing.T) {
	for want, answer := range map[string]http.HandlerFunc{
		"older release": func(w http.ResponseWriter, _ *http.Request) {
			w.Header().Set("Content-Type", "application/json")
			w.WriteHeader(http.StatusNotFound)
			io.WriteString(w, `{"code":"no_such_path","message":"There is nothing at this path."}`)
		},
		"lost the connection while receiving the folder": func(w http.ResponseWriter, _ *http.Request) {
			archive := archiveOf(t, file("./a"))
			w.Write(archive[:len(archive)-1024]) // it ends between two entries, so only the connection can tell
			http.NewResponseController(w).Flush()
			panic(http.ErrAbortHandler)
		},
	} {
		if err := copyFrom(t, t.TempDir(), answer); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("got the error %v, want one with %q", err, want)
		}
	}
}
