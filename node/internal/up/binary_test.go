package up

import (
	"bytes"
	"os"
	"path/filepath"
	"runtime"
	"strings"
	"testing"

	"pytasks/node/internal/up/protocol"
)

func TestProgramForEachHost(t *testing.T) {
	must := func(err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}
	self, err := os.Executable()
	must(err)
	own, err := os.ReadFile(self)
	must(err)
	other := map[string]string{"amd64": "arm64", "arm64": "amd64"}[runtime.GOARCH]
	if runtime.GOOS != "linux" || other == "" {
		t.Skip("needs Linux on x86-64 or ARM64")
	}
	// Changing the build information of this test is faster than compiling.
	foreign := bytes.ReplaceAll(own, []byte("GOARCH="+runtime.GOARCH), []byte("GOARCH="+other))
	custom := bytes.ReplaceAll(foreign, []byte("path\tpytasks/"), []byte("path\tmytasks/"))
	dir, links := t.TempDir(), t.TempDir()
	beside := filepath.Join(dir, "pytasks-linux-"+other)
	must(os.WriteFile(filepath.Join(dir, "pytasks"), own, 0o700))
	must(os.Symlink(filepath.Join(dir, "pytasks"), filepath.Join(links, "pytasks")))
	for name, c := range map[string]struct {
		beside, want    []byte
		chosen          []string
		platform, fails string
	}{
		"this machine":            {platform: "linux_" + runtime.GOARCH, want: own},
		"the other CPU":           {beside: foreign, platform: "linux_" + other, want: foreign},
		"missing":                 {platform: "linux_" + other, fails: "there is no " + beside},
		"damaged":                 {beside: []byte("text"), platform: "linux_" + other, fails: beside},
		"for the wrong CPU":       {beside: own, platform: "linux_" + other, fails: "another build"},
		"of another main package": {beside: custom, platform: "linux_" + other, fails: "another build"},
		"chosen":                  {beside: custom, chosen: []string{beside}, platform: "linux_" + other, want: custom},
		"another one is chosen":   {beside: foreign, chosen: []string{self}, platform: "linux_" + other, fails: "no --binary"},
		"a third CPU":             {platform: "linux_riscv64", fails: "GOOS=linux GOARCH=riscv64 go build"},
		"Windows":                 {platform: platformOf("MINGW64_NT-10.0", "x86_64"), fails: "nodes need Linux"},
	} {
		if os.Remove(beside); c.beside != nil {
			must(os.WriteFile(beside, c.beside, 0o600))
		}
		b, err := newBinaries(c.chosen, "1.0")
		must(err)
		b.self = filepath.Join(links, "pytasks")
		switch got, err := b.get(c.platform); {
		case c.fails != "" && (err == nil || !strings.Contains(err.Error(), c.fails)):
			t.Errorf("%s: got the error %v, want %q in it", name, err, c.fails)
		case c.fails == "" && (err != nil || got.digest != protocol.Digest(c.want)):
			t.Errorf("%s: got another program, or the error %v", name, err)
		}
	}
}
