package security

import (
	"archive/zip"
	"bytes"
	"io/fs"
	"math/big"
	"strings"
	"testing"

	"pytasks/taskpacks/archive"
)

// maliciousArchives returns archives of packs that try to write outside their folder or to fill the
// disk.
func maliciousArchives(t *testing.T) map[string][]byte {
	t.Helper()
	type file struct {
		name, text string
		mode       fs.FileMode
	}
	good := []file{
		{"package.json", `{"name": "evil", "version": "1", "kind": "command", "tasks": [{"name": "f", "argv": ["./run"]}]}`, 0o644},
		{"run", "#!/bin/sh\necho 1\n", 0o755},
	}
	build := func(extra ...file) []byte {
		var b bytes.Buffer
		w := zip.NewWriter(&b)
		for _, f := range append(good, extra...) {
			h := &zip.FileHeader{Name: f.name, Method: zip.Store}
			if len(f.text) > 1000 {
				h.Method = zip.Deflate
			}
			h.SetMode(f.mode)
			part, err := w.CreateHeader(h)
			if err == nil {
				_, err = part.Write([]byte(f.text))
			}
			if err != nil {
				t.Fatal(err)
			}
		}
		if err := w.Close(); err != nil {
			t.Fatal(err)
		}
		return b.Bytes()
	}
	many := make([]file, archive.MaxApplicationFiles+1)
	for i := range many {
		many[i] = file{"d/" + big.NewInt(int64(i)).String(), "", 0o644}
	}
	return map[string][]byte{
		"a path out of the folder": build(file{"../../../escaped", "x", 0o644}),
		"the same for Windows":     build(file{`..\..\escaped`, "x", 0o644}),
		"an absolute path":         build(file{"/tmp/escaped", "x", 0o644}),
		"a link": build(file{"link", "/etc", fs.ModeSymlink | 0o777},
			file{"link/escaped", "x", 0o644}),
		"a device":        build(file{"null", "", fs.ModeDevice | fs.ModeCharDevice | 0o666}),
		"a zip bomb":      build(file{"zeros", strings.Repeat("\x00", 30<<20), 0o644}),
		"too many files":  build(many...),
		"half an archive": build()[:100],
		"no archive":      []byte("not a zip"),
	}
}
