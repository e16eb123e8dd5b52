package client

import (
	"archive/zip"
	"bytes"
	"crypto/sha256"
	"encoding/base64"
	"encoding/hex"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
)

func newWheel(t *testing.T, program string, stubs []byte, changed uint64) *Wheel {
	t.Helper()
	w, err := NewWheel(program, stubs, changed)
	if err != nil {
		t.Fatal(err)
	}
	return w
}

// TestWheel checks the wheel as an installer does: the list in RECORD has the hash and the size of
// every file.
func TestWheel(t *testing.T) {
	w := newWheel(t, "v1.2.0", []byte("class Tasks: ...\n"), 37)
	if !strings.HasPrefix(w.Name, "pytasks-1.2.0-37h") || !strings.HasSuffix(w.Name, "-py3-none-any.whl") {
		t.Errorf("the wheel is named %s", w.Name)
	}
	if sum := sha256.Sum256(w.Content); w.SHA256 != hex.EncodeToString(sum[:]) {
		t.Errorf("the SHA-256 is %x, not %s", sum, w.SHA256)
	}
	r, err := zip.NewReader(bytes.NewReader(w.Content), int64(len(w.Content)))
	if err != nil {
		t.Fatal(err)
	}
	record, texts := "", map[string]string{}
	for _, f := range r.File {
		if f.FileInfo().IsDir() { // RECORD lists only files
			continue
		}
		file, err := f.Open()
		if err != nil {
			t.Fatal(err)
		}
		text, err := io.ReadAll(file)
		if err != nil {
			t.Fatal(err)
		}
		if texts[f.Name] = string(text); strings.HasSuffix(f.Name, "/RECORD") {
			record += f.Name + ",,\n"
			continue
		}
		sum := sha256.Sum256(text)
		record += fmt.Sprintf("%s,sha256=%s,%d\n", f.Name, base64.RawURLEncoding.EncodeToString(sum[:]), len(text))
	}
	info := "pytasks-1.2.0.dist-info/"
	if texts[info+"RECORD"] != record {
		t.Errorf("RECORD is\n%s\nwant\n%s", texts[info+"RECORD"], record)
	}
	if !strings.Contains(texts[info+"METADATA"], "\nVersion: "+strings.TrimSuffix(strings.TrimPrefix(info, "pytasks-"), ".dist-info/")+"\n") {
		t.Errorf("METADATA is\n%s", texts[info+"METADATA"])
	}
	if texts[stubsFile] != "class Tasks: ...\n" || texts["pytasks/__init__.py"] == "" {
		t.Errorf("the files are\n%s", record)
	}
}

// TestWheelVersions: the same content has the same file name everywhere, and other content another one.
func TestWheelVersions(t *testing.T) {
	w := newWheel(t, "v1.2.0", []byte("a"), 3)
	if again := newWheel(t, "v1.2.0", []byte("a"), 3); again.Name != w.Name || !bytes.Equal(again.Content, w.Content) {
		t.Error("the same stubs make different wheels")
	}
	if other := newWheel(t, "v1.2.0", []byte("b"), 3); other.Name == w.Name {
		t.Errorf("two wheels are named %s", w.Name)
	}
	if plain := newWheel(t, "v1.2.0", nil, 3); plain.Name != "pytasks-1.2.0-py3-none-any.whl" {
		t.Errorf("without stubs, the wheel is named %s", plain.Name)
	}
	for program, want := range map[string]string{
		"0.3.0.dev0": "0.3.0.dev0", "0.3.0rc1": "0.3.0rc1", PackageVersion() + "-dirty": PackageVersion(),
		"v0.15.0": "0.15.0", "1.2": "1.2", "v1.2.0-3-gabc123": "1.2.0.post3", "v1.2.0-3-gabc123-dirty": "1.2.0.post3", "v1.2.0-dirty": "1.2.0",
		"v1.2.0-rc.1": "1.2.0rc1", "v1.2.0-rc1-4-gabc": "1.2.0rc1.post4", "v0.0.0-20260131120000-abcdefabcdef+dirty": "0.0.0", "6610fb5-dirty": "0", "devel": "0", "": "0",
	} {
		if got := Version(program); got != want {
			t.Errorf("Version(%q) = %s, want %s", program, got, want)
		}
	}
}

// TestWheelOnPath: without pip, the wheel works on PYTHONPATH.
func TestWheelOnPath(t *testing.T) {
	python, err := exec.LookPath("python3")
	if err != nil {
		t.Skip("no python3 on the PATH")
	}
	file := filepath.Join(t.TempDir(), "pytasks.whl")
	if err := os.WriteFile(file, newWheel(t, "devel", nil, 0).Content, 0o600); err != nil {
		t.Fatal(err)
	}
	cmd := exec.Command(python, "-c", "import pytasks, hydra_plugins\n@pytasks.task\ndef f(x): return 2 * x\nprint(f(3), pytasks.__file__)")
	cmd.Dir = t.TempDir()
	cmd.Env = append(os.Environ(), "PYTHONPATH="+file)
	if out, err := cmd.CombinedOutput(); err != nil || !strings.HasPrefix(string(out), "6 "+file) {
		t.Errorf("got %s, %v", out, err)
	}
}
