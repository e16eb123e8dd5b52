package packs

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"os"
	"time"

	"pytasks/cluster/blob"
	"pytasks/taskpacks"
	"pytasks/taskpacks/archive"
	"pytasks/taskpacks/packdir"
)

// upload is an archive that is about to be installed, and its files.
type upload struct {
	packArchive
	*unpacked
	warnings []string
}

// unpackNew unpacks an archive for its installation. If it has a project as its author keeps it, unpackNew packs that
// as `pytasks pack install DIR` does, and returns the new archive. So the other nodes never get its .env.
func (i *Installer) unpackNew(ctx context.Context, a packArchive) (*upload, error) {
	u, refusal := i.loader.unpack(ctx, a.digest, a.size)
	if _, ok := errors.AsType[*archive.Error](refusal); refusal != nil && !ok {
		return nil, refusal
	}
	if refusal == nil {
		if isPackedApplication(u.dir) {
			return &upload{packArchive: a, unpacked: u}, nil
		}
		is, declared, err := packdir.IsApplication(u.dir)
		if !is && err == nil {
			return &upload{packArchive: a, unpacked: u}, nil
		}
		if !declared && i.isInstalledPlain(u, a.name) {
			return &upload{packArchive: a, unpacked: u, warnings: []string{staysPlain}}, nil
		}
		u.discard()
	}
	repacked, err := i.repack(ctx, a)
	if repacked == nil && err == nil {
		err = refusal
	}
	return repacked, err
}

const staysPlain = "the pack looks like an application, but stays a plain pack like its current release, so its " +
	"tasks keep their names; to change that, set application = true under [tool.pytasks]"

// isInstalledPlain reports whether the cluster has a Python pack with the name of an archive that is no application.
func (i *Installer) isInstalledPlain(u *unpacked, name string) bool {
	m, err := taskpacks.ReadManifest(u.dir, name, packdir.NameOf(u.root))
	if err != nil {
		return false
	}
	v, ok := i.Release(m.Name, i.loader.cfg.State.Pack(m.Name).GetCurrent())
	return ok && v.Kind == taskpacks.PackPython && !v.Script && !v.Application
}

// awaitLevel gives a new cluster a moment to reach a level, which it does shortly after it starts to answer.
func (i *Installer) awaitLevel(ctx context.Context, level uint32) (reached bool) {
	const patience, pause = 3 * time.Second, 20 * time.Millisecond
	ctx, cancel := context.WithTimeout(ctx, patience)
	defer cancel()
	for i.cfg.Level() < level && ctx.Err() == nil {
		time.Sleep(pause)
	}
	return i.cfg.Level() >= level
}

// repack returns nil and no error if the archive has no application.
func (i *Installer) repack(ctx context.Context, a packArchive) (*upload, error) {
	f, err := i.loader.cfg.Blobs.Open(ctx, a.digest, a.size)
	if err != nil {
		return nil, err
	}
	defer f.Close()
	dir, err := os.MkdirTemp(i.loader.cfg.Dir, ".new-")
	if err != nil {
		return nil, fmt.Errorf("unpack: %w", err)
	}
	defer os.RemoveAll(dir)
	project, err := archive.UnpackProject(f, a.size, dir)
	if err != nil {
		return nil, err
	}
	body := &limitedBuffer{left: i.cfg.MaxSize}
	packed, err := packdir.PackApplication(body, dir, packdir.ApplicationOptions{Tracked: project.FromGit})
	if errors.Is(err, blob.ErrTooLarge) {
		return nil, fmt.Errorf("with copies of the files that its links lead to, the archive is larger than %d bytes "+
			"(--max-pack)", i.cfg.MaxSize)
	}
	if packed == nil {
		return nil, err
	}
	u := &upload{packArchive: a, warnings: append(project.Warnings, packed.Warnings...)}
	if u.digest, u.size, err = i.loader.cfg.Blobs.Put(&body.data, i.cfg.MaxSize); err != nil {
		return nil, err
	}
	if u.unpacked, err = i.loader.unpack(ctx, u.digest, u.size); err != nil {
		return nil, err
	}
	u.root = project.Root
	return u, nil
}

// limitedBuffer refuses more than left bytes with blob.ErrTooLarge.
type limitedBuffer struct {
	data bytes.Buffer
	left int64
}

func (b *limitedBuffer) Write(p []byte) (int, error) {
	if b.left -= int64(len(p)); b.left < 0 {
		return 0, blob.ErrTooLarge
	}
	return b.data.Write(p)
}
