package packs

import (
	"archive/zip"
	"bytes"
	"crypto/sha256"
	"encoding/hex"
	"fmt"
	"io/fs"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"pytasks/node/test/harness"
)

// zipOf returns a zip archive of a test pack below one parent folder, as code hosts create it.
func zipOf(t *testing.T, pack, parent string) []byte {
	t.Helper()
	var b bytes.Buffer
	w := zip.NewWriter(&b)
	if _, err := w.Create(parent + "/"); err != nil {
		t.Fatal(err)
	}
	root := os.DirFS(filepath.Join("..", "testdata", "packs", pack))
	err := fs.WalkDir(root, ".", func(path string, d fs.DirEntry, err error) error {
		if err != nil || d.IsDir() {
			return err
		}
		text, err := fs.ReadFile(root, path)
		if err != nil {
			return err
		}
		f, err := w.Create(parent + "/" + path)
		if err == nil {
			_, err = f.Write(text)
		}
		return err
	})
	if err != nil {
		t.Fatal(err)
	}
	if err := w.Close(); err != nil {
		t.Fatal(err)
	}
	return b.Bytes()
}

// TestIndex installs packs by name from an index, at start and later, and by URL. An archive with a
// different SHA-256 is rejected, and so are addresses of this machine unless --allow-private is
// given.
func TestIndex(t *testing.T) {
	harness.SkipIfShort(t)
	harness.NeedPython(t)
	archive := zipOf(t, "classic", "pytasks-classic-master")
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if r.URL.Path != "/classic.zip" {
			http.NotFound(w, r)
			return
		}
		_, _ = w.Write(archive)
	}))
	defer server.Close()
	sum := sha256.Sum256(archive)
	link := server.URL + "/classic.zip"
	index := filepath.Join(t.TempDir(), "packages.json")
	entry := `%q:{"name":%q,"author":"someone","version":"1.0","link":%q%s}`
	text := fmt.Sprintf("{"+entry+","+entry+","+entry+","+entry+"}", "test", "test", link, "", "classic", "classic",
		link, `,"sha256":"`+hex.EncodeToString(sum[:])+`"`,
		"changed", "changed", link, `,"sha256":"`+strings.Repeat("0", 64)+`"`, "second", "second", link, "")
	if err := os.WriteFile(index, []byte(text), 0o600); err != nil {
		t.Fatal(err)
	}

	ps := harness.StartCluster(t, 3, "--index", index, "--allow-private", "--packs", "test,classic")
	ps.WaitPackReady("classic", 3)
	if a := ps[0].Request(http.StatusOK, http.MethodGet, "/packs/test", ""); harness.StringField(a.Body,
		"kind") != "go" {
		t.Errorf("a pack of the index has replaced a compiled-in one: %s", a.Body)
	}
	ps.WaitAllRunTasks()
	ps[1].CheckResult("classic.main.add", `{"x":1,"y":2}`, "3")
	ps[2].CLI("pack", "install", "second")
	ps[0].CheckResult("second.main.hypot", `{"x":3,"y":4}`, "5.0")
	ps[1].CLI("pack", "install", link, "--name", "third", "--sha256", hex.EncodeToString(sum[:]))
	ps[0].CheckResult("third.main.hypot", `{"x":6,"y":8}`, "10.0")
	for _, tt := range []struct{ want, what, flag, value string }{
		{"has the SHA-256", "changed", "", ""},
		{"has the SHA-256", link, "--sha256", strings.Repeat("0", 64)},
		{"absent", "absent", "", ""},
		{"404", server.URL + "/nothing.zip", "", ""},
	} {
		args := []string{"pack", "install", tt.what}
		if tt.flag != "" {
			args = append(args, tt.flag, tt.value)
		}
		if out, err := ps[0].TryCLI(args...); err == nil || !strings.Contains(out, tt.want) {
			t.Errorf("install %s printed %q, want %q in it", tt.what, out, tt.want)
		}
	}
	ps[2].CLI("manager", "-i", "second", "-pl", "file://"+index, "--api", "/api")
	if out, err := ps[2].TryCLI("manager", "-i", "absent", "second", "-pl", index); err == nil ||
		!strings.Contains(out, "absent") || !strings.Contains(out, "installed second, release 1.0") {
		t.Errorf("manager printed %q, %v; want it to install one pack and report the other as missing", out, err)
	}
	for _, p := range ps { // a restart installs nothing again
		p.Kill()
		p.Start()
	}
	ps.WaitReady()
	ps.WaitPackReady("classic", 3)

	alone := harness.StartCluster(t, 1)[0]
	start := time.Now()
	if out, err := alone.TryCLI("pack", "install", link); err == nil || !strings.Contains(out, "--allow-private") ||
		time.Since(start) > 20*time.Second {
		t.Errorf("install from a loopback address printed %q, %v; want it rejected at once", out, err)
	}
}
