package execrun

import (
	"io/fs"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"pytasks/node/internal/localfile"
	"pytasks/taskpacks/shelljob"
)

func check(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// newTarget returns a target with a file, and links that lead out of it. The folder around it has one file.
func newTarget(t *testing.T, overwrite bool) (_ *target, around string) {
	around = t.TempDir()
	dir := around + "/target"
	check(t, os.MkdirAll(dir+"/folder", 0o755))
	check(t, os.WriteFile(around+"/secret", []byte("old"), 0o644))
	check(t, os.WriteFile(dir+"/file", []byte("old"), 0o644))
	check(t, os.Chmod(dir+"/file", 0o644))
	for name, to := range map[string]string{"up": "..", "absolute": around, "leak": "../secret", "dangling": "../new", "here": "."} {
		check(t, os.Symlink(to, dir+"/"+name))
	}
	root, err := os.OpenRoot(dir)
	check(t, err)
	t.Cleanup(func() { root.Close() })
	return &target{
		root: root, names: localfile.Names{Dir: dir}, overwrite: overwrite, keptDir: "kept", written: map[localfile.ID]int{},
		replace: func(string, string) (string, error) { return "", errNoUndo },
	}, around
}

func (t *target) saveText(test *testing.T, number int, name, text string) saved {
	test.Helper()
	s, err := t.save(number, shelljob.Entry{Path: shelljob.Text(name), Mode: 0o644}, strings.NewReader(text))
	check(test, err)
	return s
}

// wantKept checks that the message of s ends with the path of a file that has this text.
func wantKept(t *testing.T, target *target, s saved, text string) {
	t.Helper()
	_, kept, _ := strings.Cut(s.problem, "the new one is ")
	if got, err := os.ReadFile(kept); string(got) != text || !strings.HasPrefix(kept, target.root.Name()+"/kept/") {
		t.Errorf("%q: got %q, %v, want %q in the kept folder", s.problem, got, err, text)
	}
}

func TestNothingLeavesTheTarget(t *testing.T) {
	target, around := newTarget(t, true)
	for _, name := range []string{
		"../secret", "../new", around + "/new", "folder/../../new", "up/new", "absolute/new", "up/deep/new", "leak", "dangling",
		"", ".", "..", "a\x00b", "file/new", "folder", strings.Repeat("x", 300),
	} {
		wantKept(t, target, target.saveText(t, 1, name, "new "+name), "new "+name)
		_, err := target.save(1, shelljob.Entry{Path: shelljob.Text(name + "/sub"), Kind: shelljob.KindFolder}, nil)
		check(t, err)
	}
	for _, to := range []string{"/etc", "../secret", "up/secret", "here/..", "missing/../../x"} {
		s, err := target.save(2, shelljob.Entry{Path: "link", Kind: shelljob.KindLink, Target: shelljob.Text(to)}, nil)
		check(t, err)
		wantKept(t, target, s, to+"\n")
	}
	entries, _ := os.ReadDir(around)
	if secret, _ := os.ReadFile(around + "/secret"); len(entries) != 2 || string(secret) != "old" {
		t.Errorf("around the target: got %v and %q, want no change", entries, secret)
	}
	check(t, filepath.WalkDir(around, func(path string, d fs.DirEntry, err error) error {
		if strings.HasPrefix(d.Name(), ".pytasks-") {
			t.Errorf("%s was left behind", path)
		}
		return err
	}))
}

func TestExistingFiles(t *testing.T) {
	wantFile := func(target *target, want string) {
		t.Helper()
		if got, err := target.root.ReadFile("file"); string(got) != want {
			t.Errorf("got %q, %v, want %q", got, err, want)
		}
	}
	target, _ := newTarget(t, false)
	wantKept(t, target, target.saveText(t, 1, "file", "new"), "new")
	if s := target.saveText(t, 2, "file", "old"); s.problem != "" || target.same != 1 {
		t.Errorf("the same content: got %+v, want no problem", s)
	}
	wantFile(target, "old")

	target, _ = newTarget(t, true)
	target.saveText(t, 1, "file", "first")
	wantKept(t, target, target.saveText(t, 2, "file", "second"), "second")
	wantKept(t, target, target.saveText(t, 3, "here/file", "third"), "third")
	if s := target.saveText(t, 4, "file", "first"); !strings.Contains(s.note, "several commands") {
		t.Errorf("got %+v, want a note", s)
	}
	wantFile(target, "first")
}

func TestFilesOfEarlierStartsAreKept(t *testing.T) {
	target, _ := newTarget(t, false)
	target.created = map[string]string{"out": target.saveText(t, 1, "out", "monday").digest}
	clear(target.written)
	target.isReused = true
	wantKept(t, target, target.saveText(t, 1, "out", "sunday"), "sunday")
	target.isReused = false
	s := target.saveText(t, 2, "out", "tuesday")
	for name, want := range map[string]string{"out": "tuesday", "kept/2/out": "monday"} {
		if got, err := target.root.ReadFile(name); string(got) != want || !strings.Contains(s.note, "kept/2/out") {
			t.Errorf("%s: got %q, %v and the note %q, want %q", name, got, err, s.note, want)
		}
	}
}
