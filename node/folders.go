package node

import (
	"context"
	"errors"
	"os"
	"path/filepath"
	"slices"

	"pytasks/fsm"
	"pytasks/node/executor"
	"pytasks/node/internal/folders"
	"pytasks/node/internal/outside"
	"pytasks/taskpacks"
	"pytasks/taskpacks/process"
)

// openFolders opens the store for the folders of callers. work is the folder for the files of running tasks.
func (n *Node) openFolders(work string) error {
	dir, err := n.dir.Sub("folders")
	if err != nil {
		return err
	}
	if work, err = process.RealPath(work); err != nil {
		return err
	}
	trees := filepath.Join(work, "folders")
	if err := errors.Join(os.Mkdir(trees, 0o700), os.Chmod(trees, 0o711)); err != nil {
		return err
	}
	roots := n.sandbox.Shared()
	if !n.sandbox.HidesFiles() {
		roots = []string{"/"}
	}
	n.outside = outside.New(outside.Config{NodeID: n.dir.ID, Cluster: n.link, Roots: roots, Own: []string{filepath.Dir(work)}})
	perUser, total := n.cfg.UploadQuota()
	n.folders, err = folders.Open(folders.Config{
		Dir: dir, TreeDir: trees, NodeID: n.dir.ID, Cluster: n.link, Sandbox: n.sandbox,
		Opened: slices.Concat(n.cfg.TaskRead, n.cfg.TaskWrite), Shared: n.cfg.TaskWrite,
		PerUser: perUser, Total: total, MaxFile: n.cfg.FileLimit(0), Spare: n.disk.Spare, Reserve: n.disk.ReserveSpare,
		Needed: n.state.Folders, Logger: n.log,
	})
	if err == nil {
		n.onClose(n.folders.Close)
		n.blobs.Register(n.folders)
		for _, gap := range n.folders.Gaps() {
			n.log.Warn(gap)
		}
	}
	return err
}

// gaps returns fsm.Isolation.Gaps. Only a node with neither layers nor gaps is understood to have no sandbox on purpose.
func (n *Node) gaps() []string {
	gaps := slices.Concat(n.sandbox.Gaps(), n.folders.Gaps(), n.runtime.Gaps())
	if n.sandbox == nil && len(gaps) > 0 {
		return append(gaps, "tasks can read the files and secrets of pytasks, because --isolation is off: "+
			"restart with --isolation default")
	}
	return gaps
}

func (n *Node) folderOf(ctx context.Context, t *fsm.Task) (executor.Folder, error) {
	folder, err := n.folders.Fetch(ctx, t)
	if err != nil {
		return nil, err // not folder: a nil pointer is not a nil interface
	}
	return folder, nil
}

// watchOutside returns executor.Config.WatchOutside.
func (n *Node) watchOutside() func(own []string, standsAlone bool) taskpacks.OutsideWatch {
	if n.outside.IsClosed() {
		return nil
	}
	return func(own []string, standsAlone bool) taskpacks.OutsideWatch {
		return folders.WatchOutside(n.outside.NewWatch(own, standsAlone))
	}
}

// hidesFiles returns fsm.Isolation.HidesFiles. The sandbox does not hold compiled tasks.
func (n *Node) hidesFiles() bool {
	return n.outside.IsClosed() && !slices.ContainsFunc(n.compiled.Specs(), func(s *taskpacks.Spec) bool { return !s.ReadsNoFiles })
}

// allHideFiles implements executor.Config.AllHideFiles. An invited node does not know all the others.
func (n *Node) allHideFiles() bool {
	return !slices.ContainsFunc(n.state.Nodes(), func(one *fsm.Node) bool {
		return !one.Isolation.GetHidesFiles() || one.Id == n.dir.ID && one.Invited != nil
	})
}
