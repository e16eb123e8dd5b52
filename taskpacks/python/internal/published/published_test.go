package published

import (
	"archive/tar"
	"archive/zip"
	"bytes"
	"errors"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/klauspost/compress/zstd"

	"pytasks/taskpacks"
)

type entry struct {
	tar.Header
	content string
}

func file(name, content string) entry {
	return entry{tar.Header{Name: name, Size: int64(len(content)), Mode: 0o644}, content}
}

// condaPackage returns a .conda file.
func condaPackage(entries ...entry) []byte {
	var out bytes.Buffer
	outer := zip.NewWriter(&out)
	inner, _ := outer.Create("pkg-x.tar.zst")
	packed, _ := zstd.NewWriter(inner)
	plain := tar.NewWriter(packed)
	for _, e := range entries {
		_ = plain.WriteHeader(&e.Header)
		_, _ = plain.Write([]byte(e.content))
	}
	_, _, _ = plain.Close(), packed.Close(), outer.Close()
	return out.Bytes()
}

func hasSpace(int64) error { return nil }

func TestUnpackConda(t *testing.T) {
	dir := t.TempDir()
	err := Unpack(t.Context(), bytes.NewReader(condaPackage(
		entry{Header: tar.Header{Name: "./lib/", Typeflag: tar.TypeDir}},
		file("./lib/libx.so.1", "library"),
		entry{Header: tar.Header{Name: "lib/deep/copy.so", Typeflag: tar.TypeLink, Linkname: "./lib/libx.so.1"}},
		file("share/E", "upper"), file("share/e", "lower"),
		file("lib/python3.12/site-packages/a.py", "compiled"), file("site-packages/b.py", "pure"), file("python-scripts/b", "script"),
		file("info/paths.json", `{"paths": [{"_path": "lib/libx.so.1", "prefix_placeholder": "/build"}, {"_path": "share/e"}]}`),
		file("info/link.json", `{"noarch": {"entry_points": ["tool = b.cli:App.run"]}}`),
	)), taskpacks.FormatConda, dir, hasSpace)
	if err != nil {
		t.Fatal(err)
	}
	for name, want := range map[string]string{
		"prefix/lib/deep/copy.so": "library", "prefix/share/E": "upper", "prefix/share/e": "lower", "site/a.py": "compiled",
		"site/b.py": "pure", "prefix/bin/b": "script",
		"prefix/bin/tool": "#!/usr/bin/env python\nimport sys\nfrom b.cli import App\nif __name__ == \"__main__\":\n    sys.exit(App.run())\n",
	} {
		if got, err := os.ReadFile(filepath.Join(dir, name)); string(got) != want {
			t.Errorf("%s: got %q, %v, want %q", name, got, err, want)
		}
	}
	files, prefixes, err := Moved(dir)
	if !slices.Equal(files, []string{"prefix/lib/libx.so.1", "prefix/bin/tool"}) || !slices.Equal(prefixes, []string{"/build"}) {
		t.Errorf("got the moved files %q with the prefixes %q, %v", files, prefixes, err)
	}
}

func TestUnpackRefuses(t *testing.T) {
	outside := t.TempDir()
	link := entry{Header: tar.Header{Name: "out", Typeflag: tar.TypeSymlink, Linkname: outside}}
	for want, archive := range map[string][]byte{
		"not inside":      condaPackage(file("../x", "x")),
		"prefix/out/x":    condaPackage(link, file("out/x", "x")),
		"more than 16":    condaPackage(entry{Header: tar.Header{Name: "big", Size: MaxSize}}),
		"not a valid zip": []byte("<html>"),
	} {
		err := Unpack(t.Context(), bytes.NewReader(archive), taskpacks.FormatConda, t.TempDir(), hasSpace)
		if err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("got %v, want %q", err, want)
		}
	}
	if written, _ := os.ReadDir(outside); len(written) > 0 {
		t.Errorf("it has written %v through a link", written)
	}
	full := errors.New("full")
	err := Unpack(t.Context(), bytes.NewReader(condaPackage(file("x", "x"))), taskpacks.FormatConda, t.TempDir(),
		func(int64) error { return full })
	if !errors.Is(err, full) {
		t.Errorf("got %v, want the error of the disk", err)
	}
}
