package environments

import (
	"cmp"
	"crypto/sha256"
	"encoding/json"
	"fmt"
	"io/fs"
	"maps"
	"net"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"sync"
	"testing"
)

const hubToken = "hf_aTokenOfTheTestsThatNoHubKnows"

// hub answers like that of Hugging Face, and counts downloads. The models of the organization closed need hubToken.
type hub struct {
	*httptest.Server

	mu        sync.Mutex
	models    map[string]string // their folders, by name
	commits   map[string]string // of those from publish
	downloads map[string]int    // by model and file
	requests  int
	tokens    int // requests that had one
}

var hubPath = regexp.MustCompile(`^(/api/models)?/([^/]+/[^/]+)(?:/(resolve|revision|tree)/[^/]+)?/?(.*)$`)

func startHub(t *testing.T, models map[string]string) *hub {
	return startHubAt(t, "127.0.0.1:0", models)
}

func startHubAt(t *testing.T, addr string, models map[string]string) *hub {
	listener, err := net.Listen("tcp", addr)
	must(t, err)
	h := &hub{models: maps.Clone(models), commits: map[string]string{}, downloads: map[string]int{}}
	h.Server = &httptest.Server{Listener: listener, Config: &http.Server{Handler: h}}
	h.Start()
	t.Cleanup(h.Close)
	return h
}

func (h *hub) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	h.mu.Lock()
	h.requests++
	h.tokens += len(r.Header["Authorization"])
	models, commits := maps.Clone(h.models), maps.Clone(h.commits)
	h.mu.Unlock()
	refuse := func(status int, code string) {
		w.Header().Set("X-Error-Code", code)
		w.WriteHeader(status)
	}
	m := hubPath.FindStringSubmatch(r.URL.Path)
	if m == nil || models[m[2]] == "" ||
		strings.HasPrefix(m[2], "closed/") && r.Header.Get("Authorization") != "Bearer "+hubToken {
		refuse(http.StatusUnauthorized, "RepoNotFound")
		return
	}
	dir, commit := models[m[2]], cmp.Or(commits[m[2]], strings.Repeat("a", 40))
	if filepath.Base(filepath.Dir(dir)) == "snapshots" { // with another commit, it would be a newer model than the laptop's
		commit = filepath.Base(dir)
	}
	w.Header().Set("X-Repo-Commit", commit)
	info, err := os.Stat(filepath.Join(dir, m[4]))
	switch {
	case err != nil:
		refuse(http.StatusNotFound, "EntryNotFound")
	case m[3] == "resolve" && !info.IsDir():
		w.Header().Set("ETag", fmt.Sprintf(`"%x"`, sha256.Sum256([]byte(m[2]+m[4]+commits[m[2]]))))
		if r.Method == http.MethodGet {
			h.mu.Lock()
			h.downloads[m[2]+"/"+m[4]]++
			h.mu.Unlock()
		}
		http.ServeFile(w, r, filepath.Join(dir, m[4]))
	case m[3] == "tree":
		var all []map[string]any
		_ = fs.WalkDir(os.DirFS(dir), ".", func(path string, _ fs.DirEntry, _ error) error {
			if info, err := os.Stat(filepath.Join(dir, path)); err == nil && !info.IsDir() {
				all = append(all, map[string]any{"type": "file", "path": path, "size": info.Size(), "oid": commit})
			}
			return nil
		})
		_ = json.NewEncoder(w).Encode(all)
	default:
		_ = json.NewEncoder(w).Encode(map[string]any{"id": m[2], "sha": commit})
	}
}

// publish replaces a model with the files in a folder.
func (h *hub) publish(name, commit, dir string) {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.models[name], h.commits[name] = dir, commit
}

// counts returns the downloads of a file, and the numbers of all requests and of those with a token.
func (h *hub) counts(file string) (downloads, requests, tokens int) {
	h.mu.Lock()
	defer h.mu.Unlock()
	return h.downloads[file], h.requests, h.tokens
}

func (h *hub) wantDownloads(t *testing.T, file string, want int) {
	t.Helper()
	if got, _, _ := h.counts(file); got != want {
		t.Errorf("%s was downloaded %d times, want %d", file, got, want)
	}
}
