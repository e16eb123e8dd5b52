package caches

import (
	"cmp"
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"io"
	"os"
	"path"
	"strconv"
	"syscall"
	"time"

	"pytasks/taskpacks"
)

// fill creates the folder, and the files of the models that it lacks.
func (h *Hold) fill(ctx context.Context, from *Spec) error {
	root, err := h.open()
	if err != nil {
		return err
	}
	defer root.Close()
	for _, m := range h.models {
		for _, f := range m.Files {
			name := path.Join(m.Path, f.Path)
			if known, _ := h.digests.Load(name); known == f.SHA256 && looksLike(root, name, &f) {
				continue
			}
			select {
			case h.placing <- struct{}{}:
			case <-ctx.Done():
				return ctx.Err()
			}
			if !h.has(root, name, &f) {
				h.digests.Delete(name)
				err = h.place(ctx, root, name, &f, from)
			}
			if err == nil {
				h.digests.Store(name, f.SHA256)
			}
			if <-h.placing; err != nil {
				return fmt.Errorf("the model %s: %w", m.Name, err)
			}
		}
	}
	return nil
}

// has reports whether a file of a model is in place. After a start of the node, it reads the file once.
func (h *Hold) has(root *os.Root, name string, f *taskpacks.ModelFile) bool {
	if isLike := looksLike(root, name, f); !isLike || f.Link != "" {
		return isLike
	}
	if known, ok := h.digests.Load(name); ok {
		return known == f.SHA256
	}
	file, err := root.OpenFile(name, os.O_RDONLY|syscall.O_NONBLOCK, 0)
	if err != nil {
		return false
	}
	defer file.Close()
	sum := sha256.New()
	_, err = io.CopyN(sum, file, f.Size)
	return err == nil && fmt.Sprintf("%x", sum.Sum(nil)) == f.SHA256
}

// modelTime returns the time that the node gives a file of a model. A task that writes the file changes it. It is
// between 1981 and 1999.
func modelTime(f *taskpacks.ModelFile) time.Time {
	bits, _ := strconv.ParseInt((f.SHA256 + "00000000")[:8], 16, 64)
	return time.Unix(350_000_000+bits>>3, 0)
}

func looksLike(root *os.Root, name string, f *taskpacks.ModelFile) bool {
	if f.Link != "" {
		target, _ := root.Readlink(name)
		return target == f.Link
	}
	info, err := root.Lstat(name)
	return err == nil && info.Mode().IsRegular() && info.Size() == f.Size && info.ModTime().Equal(modelTime(f))
}

// place writes a file of a model. It is a copy: through a hard link, a task could change the model for other users.
func (h *Hold) place(ctx context.Context, root *os.Root, name string, f *taskpacks.ModelFile, from *Spec) error {
	for i := range len(name) + 1 { // what a task has left in the way must not fail all later ones
		if i == len(name) || name[i] == '/' {
			if info, err := root.Lstat(name[:i]); err == nil && info.IsDir() == (i == len(name)) {
				_ = root.RemoveAll(name[:i]) // the next steps fail if it stays
			}
		}
	}
	part := path.Join(path.Dir(name), ".pytasks-part")
	if err := cmp.Or(root.MkdirAll(path.Dir(name), 0o755), root.RemoveAll(part)); err != nil {
		return err
	}
	defer root.Remove(part)
	if f.Link != "" {
		return cmp.Or(root.Symlink(f.Link, part), root.Rename(part, name))
	}
	file, err := root.OpenFile(part, os.O_WRONLY|os.O_CREATE|os.O_EXCL, 0o644)
	if err != nil {
		return err
	}
	if f.Size > 0 {
		var content io.ReadCloser
		if content, err = from.Open(ctx, f); err == nil {
			if err = h.caches.cfg.CheckSpace(f.Size); err == nil {
				_, err = io.Copy(file, content) // on some file systems, both share the same blocks
			}
			err = errors.Join(err, content.Close(), file.Sync())
		}
	}
	if err = errors.Join(err, file.Close(), root.Chtimes(part, time.Now(), modelTime(f))); err != nil {
		return err
	}
	return root.Rename(part, name)
}
