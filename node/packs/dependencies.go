package packs

import (
	"cmp"
	"context"
	"errors"
	"os"
	"path/filepath"

	"pytasks/fsm"
	"pytasks/taskpacks"
	"pytasks/taskpacks/archive"
	"pytasks/taskpacks/packdir"
)

// This file gives a plain Python pack the locked dependencies in its pyproject.toml.

// openWithDependencies is openNew, but first tries an archive with packdir.AddDependencies, to which it then changes u.
// If that fails, the pack may still work with the packages of the nodes' Python.
func (i *Installer) openWithDependencies(
	ctx context.Context, u *upload, parts []*fsm.Blob,
) (r *release, info *taskpacks.PackInfo, err error) {
	with, failure := i.addDependencies(ctx, u)
	if with != nil {
		defer with.discard()
		if parts == nil && i.usesNodesPackages(u) { // it may rely on some that it does not list
			if r, info, err = i.openNew(ctx, u, parts); err == nil {
				return r, info, nil
			}
		}
		if r, info, failure = i.openNew(ctx, with, parts); failure == nil {
			u.packArchive = with.packArchive
			return r, info, nil
		} else if err != nil {
			return nil, nil, failure
		}
	}
	if r, info, err = i.openNew(ctx, u, parts); err != nil {
		return nil, nil, cmp.Or(failure, err)
	}
	if failure != nil {
		u.warnings = append(u.warnings, "tasks get only the packages of the nodes' Python: "+failure.Error())
	}
	return r, info, nil
}

// usesNodesPackages reports whether the current release of a pack runs without packages of its own, although it lists
// some. Releases from before cluster level 5 do.
func (i *Installer) usesNodesPackages(u *upload) bool {
	m, err := taskpacks.ReadManifest(u.dir, u.name, packdir.NameOf(u.root))
	if err != nil {
		return false
	}
	current := &release{key: m.Name + "@" + i.loader.cfg.State.Pack(m.Name).GetCurrent()}
	return packdir.IgnoresDependencies(i.loader.dirOf(current))
}

// addDependencies returns nil and no error if there are none to add.
func (i *Installer) addDependencies(ctx context.Context, u *upload) (*upload, error) {
	m, err := taskpacks.ReadManifest(u.dir, u.name, packdir.NameOf(u.root))
	if err != nil {
		return nil, err
	}
	if isAdded, err := packdir.AddDependencies(u.dir, m); !isAdded {
		return nil, err
	}
	defer os.RemoveAll(filepath.Join(u.dir, taskpacks.ApplicationDir))
	if !i.awaitLevel(ctx, fsm.Level5) {
		return nil, errors.New("older nodes would ignore the dependencies in pyproject.toml; finish the upgrade of the " +
			"cluster, or list them in requirements.txt")
	}
	with, body := &upload{packArchive: u.packArchive}, &limitedBuffer{left: i.cfg.MaxSize}
	if err := archive.Pack(body, u.dir); err != nil {
		return nil, err
	}
	return i.store(ctx, with, body, u.root)
}
