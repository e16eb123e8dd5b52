package trees

import (
	"archive/tar"
	"bytes"
	"errors"
	"os"
	"path/filepath"
	"testing"
	"time"
)

func TestStore(t *testing.T) {
	s, fills := New(t.TempDir()), 0
	fill := func(dir string) (int, error) {
		fills++
		if err := os.WriteFile(filepath.Join(dir, "file"), nil, 0o644); err != nil || fills == 1 {
			return 0, errors.New("half done")
		}
		return fills, nil
	}
	first, second := s.Lease(), s.Lease()
	if _, _, err := Get(t.Context(), first, []string{"key"}, fill); err == nil {
		t.Fatal("got no error from the first try")
	}
	var dir string
	for _, l := range []*Lease{first, second} {
		var got int
		if dir, got, _ = Get(t.Context(), l, []string{"key"}, fill); got != 2 {
			t.Fatalf("got the result of try %d, want that of try 2", got)
		}
	}
	for i, step := range []struct {
		closed *Lease
		unused time.Duration
		stays  bool
	}{{first, 0, true}, {first, 0, true}, {second, time.Hour, true}, {second, 0, false}} {
		step.closed.Close()
		err := s.Sweep(step.unused)
		if _, missing := os.Stat(dir); err != nil || (missing == nil) != step.stays {
			t.Fatalf("step %d: got %v and %v, want the folder to stay: %v", i, err, missing, step.stays)
		}
	}
	if _, got, _ := Get(t.Context(), s.Lease(), []string{"key"}, fill); got != 3 {
		t.Errorf("got the result of try %d after the sweep, want that of try 3", got)
	}
}

func unpack(t *testing.T, entries ...tar.Header) (dir string, err error) {
	var archive bytes.Buffer
	w := tar.NewWriter(&archive)
	for _, h := range entries {
		if err := w.WriteHeader(&h); err != nil {
			t.Fatal(err)
		}
	}
	dir = t.TempDir()
	return dir, Unpack(t.Context(), &archive, int64(archive.Len()), dir, func(int64) error { return nil })
}

func TestNothingIsWrittenOutside(t *testing.T) {
	outside := t.TempDir()
	link := func(name, target string) tar.Header {
		return tar.Header{Name: name, Typeflag: tar.TypeSymlink, Linkname: target}
	}
	for name, entries := range map[string][]tar.Header{
		"parent":           {{Name: "../" + filepath.Base(outside) + "/file"}},
		"absolute":         {{Name: outside + "/file"}},
		"through a folder": {link("a", outside), {Name: "a/file"}},
		"through a file":   {link("a", outside+"/file"), {Name: "a"}},
		"hard link":        {{Name: "a", Typeflag: tar.TypeLink, Linkname: "/etc/passwd"}},
		"device":           {{Name: "a", Typeflag: tar.TypeChar}},
	} {
		if _, err := unpack(t, entries...); err == nil {
			t.Errorf("%s: got no error", name)
		}
	}

	// One package has the link, and the next one the file.
	first, _ := unpack(t, link("a", outside))
	second, _ := unpack(t, tar.Header{Name: "a/file"})
	root := t.TempDir()
	if a, b := Link(first, root, ".", nil), Link(second, root, ".", nil); a != nil || b == nil {
		t.Errorf("got %v and %v, want only the second to fail", a, b)
	}
	if found, _ := os.ReadDir(outside); len(found) > 0 {
		t.Errorf("got %v outside", found)
	}
}
