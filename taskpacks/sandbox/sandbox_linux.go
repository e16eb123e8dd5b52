package sandbox

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"syscall"
)

// Sandbox restricts processes. A nil Sandbox restricts nothing.
type Sandbox struct {
	cfg      Config
	landlock landlock
	seccomp  bool
	users    users
	account  *account // nil without Config.User
	system   tree     // what all processes may use
	gaps     []string
}

// Open returns a Sandbox that uses all layers that this system has.
func Open(cfg Config) (*Sandbox, error) {
	s := &Sandbox{landlock: findLandlock(cfg.MaxLandlock), seccomp: hasSeccomp()}
	cfg.Read = slices.Concat(cfg.Read, pathsIn(cfg.Env))
	for _, paths := range []*[]string{&cfg.Read, &cfg.Write, &cfg.Private} {
		*paths = slices.Clone(*paths)
		for i, path := range *paths {
			absolute, err := filepath.Abs(path)
			if err != nil {
				return nil, fmt.Errorf("files for tasks: %w", err)
			}
			(*paths)[i] = absolute
		}
	}
	noUsers := errNotRoot
	if !cfg.SameUser {
		noUsers = s.openUsers(cfg.Dir)
	}
	s.cfg = cfg
	s.system.from = func() ([]place, []string) { return systemPlaces(s.users.enabled()), s.findPrivate() }
	s.system.watch = []string{"/dev"} // drivers add their files there when they are first used
	private := s.findPrivate()
	for _, path := range cfg.Write {
		for _, secret := range private {
			if contains(path, secret) {
				return nil, fmt.Errorf("tasks cannot write to %s, because it contains %s, which is private; "+
					"use a folder inside of it", path, secret)
			}
		}
		if err := s.users.give(path, true); err != nil {
			return nil, err
		}
	}
	for _, path := range cfg.Read {
		if err := s.users.give(path, false); err != nil {
			return nil, err
		}
	}
	if s.users.enabled() {
		for _, path := range programFolders() {
			_ = s.users.files.reach(path) // if that fails, tasks cannot use these programs
		}
		s.users.files.needTmp = false // tasks can do without programs in /tmp
	}
	s.findGaps(noUsers)
	return s, nil
}

// openUsers prepares users for processes, and tries them out in dir. The error says why the node
// cannot have them.
func (s *Sandbox) openUsers(dir string) error {
	if err := s.users.open(); err != nil {
		return err
	}
	s.system.from = func() ([]place, []string) { return nil, nil }
	err := s.try(dir)
	if err == nil {
		err = s.users.files.open() // again, without what try has left there
	}
	if err != nil {
		s.users.count = 0
	}
	s.system = tree{}
	return err
}

// Layers returns the names of the layers in use.
func (s *Sandbox) Layers() (names []string) {
	if s == nil {
		return nil
	}
	if s.landlock.version > 0 {
		names = append(names, "landlock")
	}
	if s.seccomp && !s.users.enabled() {
		names = append(names, "seccomp")
	}
	if s.users.enabled() {
		names = append(names, "own users")
	}
	return names
}

// Holds reports whether tasks cannot read the node's secrets.
func (s *Sandbox) Holds() bool {
	return s != nil && (s.users.enabled() || s.landlock.version > 0 && s.seccomp)
}

// CanRename reports whether processes with a user from NewUser can rename and link files from one
// folder to another. If not, that fails with EXDEV, and Gaps says why.
func (s *Sandbox) CanRename() bool {
	return s == nil || s.landlock.version == 0 || s.landlock.version >= landlockRefer
}

// NewUser returns a user for a process: one that no other process has, or 0 if the node cannot give
// processes users of their own.
func (s *Sandbox) NewUser() User {
	if s == nil {
		return 0
	}
	return s.users.new()
}

// Version changes when a process that is already running has become too restricted, because a file
// of the system was replaced. It takes about a microsecond.
func (s *Sandbox) Version() uint64 {
	if s == nil {
		return 0
	}
	_, version := s.system.current()
	return version
}

// Admit lets processes with users of their own enter a folder of the node, but not list it.
func (s *Sandbox) Admit(dir string) error {
	if s == nil || !s.users.enabled() {
		return nil
	}
	if err := os.Chmod(dir, 0o711); err != nil {
		return err
	}
	return s.users.files.reach(dir)
}

// Share lets processes with users of their own read a file or folder of the node and run the
// programs in it. It admits them to the folder around it. From then on, everything belongs to the
// node's user. No process may be able to write to any of this any more.
func (s *Sandbox) Share(path string) error {
	if s == nil || !s.users.enabled() {
		return nil
	}
	if err := s.Admit(filepath.Dir(path)); err != nil {
		return err
	}
	return filepath.WalkDir(path, func(file string, d fs.DirEntry, err error) error {
		if err == nil {
			err = shareFile(file, d)
		}
		if errors.Is(err, fs.ErrNotExist) && file != path {
			return nil // Python has just renamed or removed it
		}
		return err
	})
}

// shareFile lets other users read a file or folder, and run it if the node may.
func shareFile(path string, d fs.DirEntry) error {
	info, err := d.Info()
	if err != nil {
		return err
	}
	stat := info.Sys().(*syscall.Stat_t)
	if IsUser(stat.Uid) { // a later process may get the same user
		if err := os.Lchown(path, 0, 0); err != nil {
			return err
		}
	}
	if !d.IsDir() && (!d.Type().IsRegular() || stat.Nlink > 1) { // it may be a link to a file that is not ours
		return nil
	}
	mode := info.Mode().Perm()
	if shared := mode | mode&0o500>>3 | mode&0o500>>6; shared != mode {
		return os.Chmod(path, shared)
	}
	return nil
}
