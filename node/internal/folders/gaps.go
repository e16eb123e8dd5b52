package folders

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"runtime"
	"time"

	"pytasks/taskpacks/sandbox"
)

// Gaps says in sentences without a full stop what this machine lacks for folders, what that costs, and what to do.
func (s *Store) Gaps() []string { return s.gaps }

// findGaps tries what trees need from the kernel and the disk. Folders work without any of it.
func (s *Store) findGaps() error {
	add := func(cost string, cause any) { s.gaps = append(s.gaps, fmt.Sprintf("%s, because %v", cost, cause)) }
	const fullCopy, otherDisk = "each worker needs a full copy of its folder", "move --data-dir to a local disk"
	user := s.cfg.Sandbox.NewTaskUser()
	if err := checkTrap(user != 0); err != nil {
		s.noTrap.Store(true)
		add(fullCopy+", lines that commands append to one file conflict, and named runs reuse fewer results", err)
	}
	dir := filepath.Join(s.cfg.TreeDir, "trial")
	file := filepath.Join(dir, "file")
	defer os.RemoveAll(dir)
	if err := errors.Join(os.Mkdir(dir, 0o755), os.WriteFile(file, nil, 0o600)); err != nil {
		return err
	}
	if os.Link(file, file+"-link") != nil {
		add(fullCopy, "the node's disk has no hard links: "+otherDisk)
	}
	if stored, err := storedTime(file, time.Now().Unix()*1e9+5e8); err == nil && stored%1e9 == 0 {
		add("calls see the times of files in whole seconds, and the node reads more files to find their changes",
			"its disk stores no finer times: "+otherDisk)
	}
	if runtime.GOOS == "linux" && s.cfg.Sandbox != nil && !s.canMount(dir, user) {
		add("calls get their folder at another path, so the caller's absolute paths fail in source code and in files, "+
			"and workers share neither data folders nor what their script loads",
			"the node may not mount it: use relative paths, run the node as root outside of a container, or allow it "+
				"user namespaces (on Ubuntu: sysctl kernel.apparmor_restrict_unprivileged_userns=0)")
	}
	return nil
}

// canMount reports whether a process can see a folder at another path.
func (s *Store) canMount(dir string, user sandbox.User) bool {
	plan, err := s.cfg.Sandbox.Prepare(sandbox.Access{User: user, Show: dir, ShowAt: "/pytasks-trial"})
	if err != nil {
		return false
	}
	defer plan.Close()
	return plan.Shows()
}
