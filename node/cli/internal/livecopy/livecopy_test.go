package livecopy

import (
	"bytes"
	"crypto/sha256"
	"encoding/json"
	"fmt"
	"math/rand/v2"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"pytasks/httpapi/wire"
	"pytasks/node/client"
)

const testBlock = 100

// node serves one save, with small blocks.
type node struct {
	t        *testing.T
	dir      string
	api      *client.Client
	mu       sync.Mutex
	listed   map[string][]byte
	served   map[string][]byte // differs from listed if a later save has come meanwhile
	requests []string
}

func newNode(t *testing.T) *node {
	n := &node{t: t, dir: t.TempDir()}
	server := httptest.NewServer(n)
	t.Cleanup(server.Close)
	var err error
	if n.api, err = client.New(client.Options{Addrs: []string{server.URL}, Token: "token"}); err != nil {
		t.Fatal(err)
	}
	return n
}

func (n *node) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	n.mu.Lock()
	defer n.mu.Unlock()
	switch path := r.URL.Query().Get("path"); {
	case path != "":
		n.requests = append(n.requests, strings.TrimSpace(path+" "+r.Header.Get("Range")))
		http.ServeContent(w, r, "", time.Time{}, bytes.NewReader(n.served[path]))
	case strings.HasSuffix(r.URL.Path, "/files"):
		fmt.Fprintf(w, `{"files":[{"$file":"%064d","name":%q}]}`, 1, wire.ProgramFilesName)
	default:
		list := wire.ProgramFiles{Count: len(n.listed), Parts: []wire.File{{}}, Blocks: map[string][]wire.ProgramBlock{}}
		for path, content := range n.listed {
			f := wire.ProgramFile{Path: path, Size: int64(len(content)), Modified: time.Unix(1e9, 0)}
			for b := range slices.Chunk(content, testBlock) {
				list.Blocks[path] = append(list.Blocks[path], wire.ProgramBlock{SHA256: fmt.Sprintf("%x", sha256.Sum256(b)), Size: int64(len(b))})
			}
			list.Files = append(list.Files, f)
		}
		_ = json.NewEncoder(w).Encode(list)
	}
}

// attach copies the save once, as a new command would. It returns its requests for content, and its warnings.
func (n *node) attach(listed, served map[string][]byte) (requests, warnings []string) {
	n.mu.Lock()
	n.listed, n.served, n.requests = listed, served, nil
	n.mu.Unlock()
	var mu sync.Mutex
	c, err := Open(n.api, n.dir, &wire.Run{Name: "run", Program: "id"}, func(text string) {
		mu.Lock()
		defer mu.Unlock()
		warnings = append(warnings, text)
	})
	if err != nil {
		n.t.Fatal(err)
	}
	defer c.Close()
	ended := make(chan struct{})
	close(ended)
	c.Follow(n.t.Context(), ended)
	n.mu.Lock()
	defer n.mu.Unlock()
	return slices.Sorted(slices.Values(n.requests)), warnings
}

func (n *node) has(name string, want []byte) {
	n.t.Helper()
	if got, err := os.ReadFile(filepath.Join(n.dir, "run", name)); !bytes.Equal(got, want) {
		n.t.Fatalf("%s has %q (error: %v), want %q", name, got, err, want)
	}
}

func TestOnlyChangesTravel(t *testing.T) {
	n, text := newNode(t), func(parts ...string) []byte {
		var all []byte
		for _, part := range parts {
			all = append(all, strings.Repeat(part, testBlock/2)...)
		}
		return all
	}
	files := map[string][]byte{"log": text("a", "b", "c"), "model": text("aa", "bb", "cc", "dd"), "same": text("a")}
	n.attach(files, files)
	files["log"], files["model"] = text("a", "b", "c", "d", "e"), text("aa", "bb", "xx", "yy")
	got, warnings := n.attach(files, files)
	if want := []string{"log bytes=150-", "model bytes=200-"}; !slices.Equal(got, want) || warnings != nil {
		t.Errorf("got the requests %q and the warnings %q, want %q", got, warnings, want)
	}
	for name, content := range files {
		n.has(name, content)
	}
}

func TestRandomSaves(t *testing.T) {
	n, random := newNode(t), rand.New(rand.NewPCG(1, 2))
	change := func(old []byte) []byte {
		next := slices.Clone(old[:[]int{len(old), random.IntN(len(old) + 1)}[random.IntN(2)]])
		if len(next) > 0 && random.IntN(3) == 0 {
			next[random.IntN(len(next))]++
		}
		for range random.IntN(3 * testBlock) {
			next = append(next, byte(random.IntN(2)))
		}
		return next
	}
	var content []byte
	for range 200 {
		content = change(content)
		files := map[string][]byte{"dir/file": content}
		if random.IntN(3) == 0 { // the next save arrives between the list and the download
			content = change(content)
			n.attach(files, map[string][]byte{"dir/file": content})
			files["dir/file"] = content
		}
		if _, warnings := n.attach(files, files); warnings != nil {
			t.Fatal(warnings)
		}
		n.has("dir/file", content)
	}
}

func TestPathsStayInside(t *testing.T) {
	n := newNode(t)
	files := map[string][]byte{"../out": []byte("x"), filepath.ToSlash(n.dir) + "/absolute": []byte("x"), ".gitignore": nil}
	n.attach(files, files)
	if beside, _ := os.ReadDir(n.dir); len(beside) != 1 {
		t.Errorf("got %v, want only the copy", beside)
	}
	n.has(".gitignore", []byte("*\n"))
}
