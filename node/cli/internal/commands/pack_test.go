package commands

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	"pytasks/node/cli/internal/console"
	"pytasks/node/client/clienttest"
)

// Execute runs a command line with an empty cache folder, and returns its output.
func execute(t *testing.T, want int, args ...string) string {
	t.Helper()
	t.Setenv("XDG_CACHE_HOME", t.TempDir())
	var out strings.Builder
	c := &CLI{Console: console.Console{In: strings.NewReader(""), Out: &out, Err: &out, Getenv: func(string) string { return "" }}}
	if got := c.Execute(t.Context(), args); got != want {
		t.Errorf("pytasks %s: got exit code %d, want %d\n%s", strings.Join(args, " "), got, want, out.String())
	}
	return out.String()
}

func wantIn(t *testing.T, text string, parts ...string) {
	t.Helper()
	for _, part := range parts {
		if !strings.Contains(text, part) {
			t.Errorf("got %q, want %q in it", text, part)
		}
	}
}

// TestPackInit: pack init prints the next commands.
func TestPackInit(t *testing.T) {
	dir := filepath.Join(t.TempDir(), "hello")
	wantIn(t, execute(t, console.ExitOK, "pack", "init", dir, "--kind", "wasm"),
		"Created the wasm pack ", "go build -o main.wasm", "pytasks pack install "+dir, "pytasks call hello.main.greet name=Ada")
	wantIn(t, execute(t, console.ExitFailed, "pack", "init", dir), "already exists and is not empty")
	wantIn(t, execute(t, console.ExitFailed, "pack", "init", filepath.Join(dir, "my-pack")), "such as my_pack")
}

// TestInstallFile: if you pass a file of a pack, the error names its folder.
func TestInstallFile(t *testing.T) {
	_, url := clienttest.New(t)
	file := filepath.Join(t.TempDir(), "main.py")
	if err := os.WriteFile(file, []byte("import math\n"), 0o600); err != nil {
		t.Fatal(err)
	}
	wantIn(t, execute(t, console.ExitFailed, "pack", "install", file, "--addr", url),
		file+" is neither a zip nor a tar.gz file; to install the folder it is in, pass "+filepath.Dir(file)+"\n")
}
