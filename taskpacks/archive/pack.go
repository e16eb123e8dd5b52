package archive

import (
	"archive/tar"
	"cmp"
	"compress/gzip"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path"
	"path/filepath"
)

// Pack writes the folder dir to w as a tar.gz file for Unpack. The same files always give the same
// bytes: entries are sorted, times are left out, and modes are reduced to 0644 and 0755.
//
// Pack leaves out files that belong to the author's machine: .git, .venv, __pycache__, *.pyc, .DS_Store and virtual
// environments with links. It returns an error for links and anything else that is not a file or folder, and for
// everything that Unpack would refuse or unpack to another place.
func Pack(w io.Writer, dir string) error { return pack(w, dir, &ignoreRules{}) }

// PackWithout is Pack, but also leaves out what the IgnoreFile in dir lists.
func PackWithout(w io.Writer, dir string) error {
	rules, err := readIgnoreFile(filepath.Join(dir, IgnoreFile))
	if err != nil {
		return err
	}
	return pack(w, dir, rules)
}

func pack(w io.Writer, dir string, rules *ignoreRules) error {
	root, err := os.OpenRoot(dir)
	if err != nil {
		return fmt.Errorf("pack: %w", err)
	}
	defer root.Close()

	plan, err := planOf(root.FS(), rules)
	if err != nil {
		return fmt.Errorf("pack %s: %w", dir, err)
	}
	z := gzip.NewWriter(w)
	t := tar.NewWriter(z)
	for _, e := range plan.entries {
		if err := packEntry(t, e, func() (io.ReadCloser, error) { return root.Open(e.path) }); err != nil {
			return fmt.Errorf("pack %s: %w", filepath.Join(dir, e.path), err)
		}
	}
	if err := errors.Join(t.Close(), z.Close()); err != nil {
		return fmt.Errorf("pack %s: %w", dir, err)
	}
	return nil
}

// planOf lists and checks the files to pack.
func planOf(files fs.FS, rules *ignoreRules) (*plan, error) {
	limits := Limits{}.withDefaults()
	plan := newPlan(limits, limits.Bytes)
	err := fs.WalkDir(files, ".", func(name string, d fs.DirEntry, err error) error {
		switch {
		case err != nil:
			return err
		case name == ".":
			return nil
		case isLeftOut(d.Name()) || rules.ignore(name, d.IsDir()) || d.IsDir() && isLinkedVenv(files, name):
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
	if err = cmp.Or(rules.budget.Err(), err); err != nil {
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
	return linked
}

func isLeftOut(name string) bool {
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
	h := &tar.Header{Typeflag: tar.TypeReg, Name: e.path, Mode: int64(modeOf(e.mode)), Size: e.size}
	if err := t.WriteHeader(h); err != nil {
		return err
	}
	if _, err := io.CopyN(t, f, e.size); err != nil {
		return fmt.Errorf("the file was truncated while it was being read: %w", err)
	}
	return nil
}
