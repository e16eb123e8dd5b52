package localfile

import (
	"os"
	"path/filepath"
	"strings"
	"testing"
)

func TestFromWindows(t *testing.T) {
	for path, want := range map[string]string{
		`data\a.csv`: "data/a.csv", `c:\data`: "/C/data", `C:/data`: "/C/data", `\\host\share\a`: "/UNC/host/share/a",
		`\\?\C:\data`: "/C/data", `\\?\UNC\host\share`: "/UNC/host/share", "a:b": "a:b", "/usr/bin": "/usr/bin",
	} {
		if got := FromWindows(path); got != want {
			t.Errorf("%s: got %s, want %s", path, got, want)
		}
	}
}

func TestLegal(t *testing.T) {
	for name, want := range map[string]string{
		"a:b": "a%3Ab", "con.txt": "co%6E.txt", "NUL": "NU%4C", "com¹ .a.b": "com%C2%B9 .a.b", "console": "console",
		"a.": "a%2E", "a  ": "a %20", `..\a`: "..%5Ca", `?*<>|"`: "%3F%2A%3C%3E%7C%22", "a\n\xff": "a%0A%FF",
		"..": "..", "...": "..%2E", "é 100%.txt": "é 100%.txt",
		strings.Repeat(":", 200) + ".csv": strings.Repeat("%3A", 200)[:251] + ".csv",
	} {
		if got := legalOn("windows", name); got != want {
			t.Errorf("%q: got %q, want %q", name, got, want)
		}
	}
	for system, want := range map[string]string{"darwin": "a:%FF", "linux": "a:\xff"} {
		if got := legalOn(system, "a:\xff"); got != want {
			t.Errorf("%s: got %q, want %q", system, got, want)
		}
	}
}

// TestNames adapts to the disk. node/test/laptops has the same on one that ignores case.
func TestNames(t *testing.T) {
	names := &Names{Dir: t.TempDir()}
	for _, remote := range []string{"a.txt", "A.txt", "d/caf\u00e9", "d/cafe\u0301", "D/x", "a:b", "a%3Ab", "a~2.txt"} {
		path := filepath.Join(names.Dir, names.Local(remote))
		_, taken := os.Lstat(path)
		if err := os.MkdirAll(filepath.Dir(path), 0o755); err != nil || taken == nil || os.WriteFile(path, nil, 0o644) != nil {
			t.Fatalf("%s: got %s, want a path that is free", remote, path)
		}
		again := &Names{Dir: names.Dir}
		if local := names.Local(remote); again.Local(local) != local {
			t.Errorf("%s exists: got %s, want the same name", local, again.Local(local))
		}
	}
	for name, want := range map[string]string{"a.tar.gz": "a.tar~2.gz", ".env": ".env~2", "a": "a~2"} {
		if got := marked(name, "~2"); got != want {
			t.Errorf("got %s, want %s", got, want)
		}
	}
}
