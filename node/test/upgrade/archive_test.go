package upgrade

import (
	"archive/tar"
	"bytes"
	"compress/gzip"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"pytasks/node/test/harness"
)

// notSaved lists parts of a data directory that depend on the machine, and that a node creates
// again.
var notSaved = []string{"caches", "envs", "lock", "shipped", "unpacked", "wasm", "work"}

// writeArchive writes the data directories of the nodes, and held, to an archive.
func writeArchive(t *testing.T, ps harness.Cluster, archive string, held *dataDirs) {
	t.Helper()
	var b bytes.Buffer
	packed := gzip.NewWriter(&b)
	w := tar.NewWriter(packed)
	text, err := json.MarshalIndent(held, "", " ")
	errs := []error{err, w.WriteHeader(&tar.Header{Name: "held.json", Mode: 0o600, Size: int64(len(text)),
		Typeflag: tar.TypeReg})}
	_, err = w.Write(text)
	errs = append(errs, err)
	for _, p := range ps {
		root := filepath.Join(p.Dir, "data")
		errs = append(errs, filepath.WalkDir(root, func(path string, entry fs.DirEntry, err error) error {
			if err != nil {
				return err
			}
			name, err := filepath.Rel(root, path)
			if err != nil || slices.Contains(notSaved, strings.Split(name, string(filepath.Separator))[0]) {
				return err
			}
			info, err := entry.Info()
			if err != nil {
				return err
			}
			h := &tar.Header{Name: filepath.ToSlash(filepath.Join(p.Name, name)), Mode: int64(info.Mode().Perm()),
				Typeflag: tar.TypeDir}
			if entry.IsDir() {
				return w.WriteHeader(h)
			}
			content, err := os.ReadFile(path)
			if err != nil {
				return err
			}
			h.Typeflag, h.Size = tar.TypeReg, int64(len(content))
			if err := w.WriteHeader(h); err != nil {
				return err
			}
			_, err = w.Write(content)
			return err
		}))
	}
	errs = append(errs, w.Close(), packed.Close(), os.MkdirAll(filepath.Dir(archive), 0o755),
		os.WriteFile(archive, b.Bytes(), 0o644))
	if err := errors.Join(errs...); err != nil {
		t.Fatal(err)
	}
	if b.Len() > 640<<10 {
		t.Errorf("%s has %d bytes, want at most 640 KiB", archive, b.Len())
	}
}

// readArchive gives the nodes the data directories of an archive, and returns what these contain.
// Without nodes, it does only the latter.
func readArchive(t *testing.T, ps harness.Cluster, archive string) *dataDirs {
	t.Helper()
	f, err := os.Open(archive)
	if err != nil {
		t.Fatal(err)
	}
	defer f.Close()
	packed, err := gzip.NewReader(f)
	if err != nil {
		t.Fatal(err)
	}
	held := new(dataDirs)
	for r := tar.NewReader(packed); ; {
		h, err := r.Next()
		if errors.Is(err, io.EOF) {
			break
		}
		content, err2 := io.ReadAll(r)
		if err := errors.Join(err, err2); err != nil {
			t.Fatalf("%s: %v", archive, err)
		}
		node, rest, _ := strings.Cut(h.Name, "/")
		i := slices.IndexFunc(ps, func(p *harness.Process) bool { return p.Name == node })
		switch {
		case h.Name == "held.json":
			err = json.Unmarshal(content, held)
		case len(ps) == 0:
		case i < 0 || !filepath.IsLocal(h.Name):
			err = fmt.Errorf("%s belongs to none of the nodes", h.Name)
		case h.Typeflag == tar.TypeDir:
			err = os.MkdirAll(filepath.Join(ps[i].Dir, "data", rest), fs.FileMode(h.Mode))
		default:
			err = os.WriteFile(filepath.Join(ps[i].Dir, "data", rest), content, fs.FileMode(h.Mode))
		}
		if err != nil {
			t.Fatalf("%s: %v", archive, err)
		}
	}
	return held
}
