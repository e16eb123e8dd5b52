package archive

import (
	"archive/tar"
	"bufio"
	"bytes"
	"cmp"
	"compress/gzip"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path"
	"path/filepath"
	"runtime"

	"pytasks/taskpacks/internal/ignore"
	"pytasks/taskpacks/textfile"
)

const (
	// IgnoreFile is the file at the top of a pack's folder that lists what PackWithout leaves out. It has the patterns
	// of .gitignore. The dashboard reads it in the same way: see lib/ignore.js.
	IgnoreFile = ".pytasksignore"
	// MaxApplicationFiles is Limits.Files for the archive of an application.
	MaxApplicationFiles = 50_000
)

// File is an entry for PackFiles.
type File struct {
	Path    string      // in the archive, with /
	Mode    fs.FileMode // of a regular file or a folder
	Size    int64
	Source  string // where the file is on the disk, or ""
	Content []byte // for a file without Source
}

// Pack writes the folder dir to w as a tar.gz file for Unpack. The same files always give the same
// bytes: entries are sorted, times are left out, and modes are reduced to 0644 and 0755.
//
// Pack leaves out files that belong to the author's machine: .git, .venv, __pycache__, *.pyc, .DS_Store and virtual
// environments with links. It returns an error for links and anything else that is not a file or folder, and for
// everything that Unpack would refuse or unpack to another place.
func Pack(w io.Writer, dir string) error { return pack(w, dir, nil) }

// PackWithout is Pack, but also leaves out what the IgnoreFile in dir lists.
func PackWithout(w io.Writer, dir string) error {
	patterns, err := textfile.ReadAtMost(filepath.Join(dir, IgnoreFile), ignore.MaxSize)
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	return pack(w, dir, patterns)
}

func pack(w io.Writer, dir string, patterns []byte) error {
	root, err := os.OpenRoot(dir)
	if err != nil {
		return fmt.Errorf("pack: %w", err)
	}
	defer root.Close()

	plan, err := planOf(root.FS(), patterns)
	if err == nil {
		err = plan.pack(w, func(i int) (io.ReadCloser, error) { return root.Open(plan.entries[i].path) })
	}
	if err != nil {
		return fmt.Errorf("pack %s: %w", dir, err)
	}
	return nil
}

// PackFiles is like Pack for a list of up to MaxApplicationFiles entries, which it writes in this order.
func PackFiles(w io.Writer, files []File) error {
	limits := Limits{Files: MaxApplicationFiles}.withDefaults()
	plan := newPlan(limits, limits.Bytes)
	for _, f := range files {
		if err := plan.add(newHeader(f.Path, f.Mode, f.Size)); err != nil {
			return err
		}
	}
	return plan.pack(w, func(i int) (io.ReadCloser, error) {
		if files[i].Source == "" {
			return io.NopCloser(bytes.NewReader(files[i].Content)), nil
		}
		return os.Open(files[i].Source)
	})
}

// pack writes the entries as a tar.gz file. open opens the one with an index.
func (p *plan) pack(w io.Writer, open func(i int) (io.ReadCloser, error)) error {
	z := gzip.NewWriter(w)
	t := tar.NewWriter(z)
	for i, e := range p.entries {
		if e.path == "" {
			continue
		}
		if err := packEntry(t, e, func() (io.ReadCloser, error) { return open(i) }); err != nil {
			return fmt.Errorf("%s: %w", e.path, err)
		}
	}
	return errors.Join(t.Close(), z.Close())
}

// planOf lists and checks the files to pack.
func planOf(files fs.FS, patterns []byte) (*plan, error) {
	var budget ignore.Budget
	rules, err := budget.Own(patterns)
	if err != nil {
		return nil, fmt.Errorf("%s: %w", IgnoreFile, err)
	}
	limits := Limits{}.withDefaults()
	plan := newPlan(limits, limits.Bytes)
	err = fs.WalkDir(files, ".", func(name string, d fs.DirEntry, err error) error {
		if err != nil || name == "." {
			return err
		}
		ignored, _ := rules.Match(name, d.IsDir())
		if ignored || IsLeftOut(d.Name()) || d.IsDir() && isLinkedVenv(files, name) {
			if d.IsDir() {
				return fs.SkipDir
			}
			return nil
		}
		info, err := d.Info()
		if err != nil {
			return err
		}
		return plan.add(newHeader(name, info.Mode(), info.Size()))
	})
	if err = cmp.Or(budget.Err(), err); err != nil {
		return nil, err
	}
	if !plan.hasFile() {
		return nil, errors.New("the folder has no files")
	}
	if common := plan.common(); common != "" {
		return nil, fmt.Errorf("the folder only contains the folder %s: pack that one, or add a file next to it", common)
	}
	return plan, nil
}

// isLinkedVenv reports whether a folder is a virtual environment with a link, which no archive may have. Packs may
// depend on the files of other environments.
func isLinkedVenv(files fs.FS, dir string) (linked bool) {
	if _, err := fs.Stat(files, path.Join(dir, "pyvenv.cfg")); err != nil {
		return false
	}
	_ = fs.WalkDir(files, dir, func(_ string, d fs.DirEntry, err error) error { // planOf reports errors
		if err == nil && d.Type()&fs.ModeSymlink != 0 {
			linked = true
			return fs.SkipAll
		}
		return nil
	})
	return linked || runtime.GOOS == "windows" // there, it has copies of programs that no node can run
}

// IsLeftOut reports whether Pack leaves out the files and folders with this name.
func IsLeftOut(name string) bool {
	switch name {
	case ".git", ".venv", "__pycache__", ".DS_Store":
		return true
	}
	return path.Ext(name) == ".pyc"
}

func packEntry(t *tar.Writer, e entry, open opener) error {
	if e.dir {
		return t.WriteHeader(&tar.Header{Typeflag: tar.TypeDir, Name: e.path + "/", Mode: int64(dirMode)})
	}
	f, err := open()
	if err != nil {
		return err
	}
	defer f.Close()
	content := bufio.NewReader(f)
	if start, _ := content.Peek(4); runtime.GOOS == "windows" && // it has no bit for programs
		(bytes.HasPrefix(start, []byte("#!")) || string(start) == "\x7fELF") {
		e.mode |= 0o111
	}
	h := &tar.Header{Typeflag: tar.TypeReg, Name: e.path, Mode: int64(modeOf(e.mode)), Size: e.size}
	if err := t.WriteHeader(h); err != nil {
		return err
	}
	if _, err := io.CopyN(t, content, e.size); err != nil {
		return fmt.Errorf("the file was truncated while it was being read: %w", err)
	}
	return nil
}
