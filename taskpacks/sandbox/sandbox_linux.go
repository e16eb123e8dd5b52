package sandbox

import (
	"bytes"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"sync/atomic"
	"syscall"

	"golang.org/x/sys/unix"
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

	exceptions []string // paths of Config.Read and Config.Write that are inside of private folders

	noMapping error // why MapsOwners is false although processes have users of their own

	noUserNamespaces atomic.Bool // the kernel has refused one
	noMappedMounts   atomic.Bool // likewise
	lastMap          atomic.Pointer[idMap]
	lastTrial        atomic.Pointer[trial]
}

// Open returns a Sandbox that uses all layers that this system has.
func Open(cfg Config) (*Sandbox, error) { return open(cfg, "/etc", "/dev") }

// open implements Open. Tests replace etc and dev, where it looks for linked settings and for the
// driver of GPUs.
func open(cfg Config, etc, dev string) (*Sandbox, error) {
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
	noUVM := cfg.GPUs && !loadUVM(dev) // before the users get the groups of the device files
	noUsers := errNotRoot
	if !cfg.SameUser {
		noUsers = s.openUsers(cfg.Dir)
	}
	s.cfg = cfg
	if cfg.User != "" {
		if err := s.openAccount(cfg.User, noUsers); err != nil {
			return nil, fmt.Errorf("--task-user %.80q: %w", cfg.User, err)
		}
	}
	s.system.from = func() ([]place, []string) { return systemPlaces(etc, !s.tasksShareUser()), s.findPrivate() }
	s.system.watch = func() []string { return changingFolders(etc) }
	groups := len(s.users.groups)
	if err := s.openFolders(); err != nil {
		return nil, err
	}
	// Only Landlock keeps the operator's folders read-only, and tasks from the other files of their groups.
	s.cfg.Strict = cfg.Strict || len(cfg.Read) > 0 || len(s.users.groups) > groups
	if s.users.enabled() {
		s.noMapping = s.tryMapping(cfg.Dir)
		for _, path := range slices.Concat(programFolders(), linkedSettings(etc)) {
			_ = s.reachForAll(path, false) // if that fails, tasks cannot use these files
		}
		s.users.files.needTmp = false // tasks can do without programs in /tmp
		if s.account != nil {
			s.account.files.needTmp = false
		}
		// Now, and from the outside in, because showing a folder hides what was shown inside of it.
		for _, path := range slices.Sorted(slices.Values(slices.Concat(cfg.Read, cfg.Write))) {
			if err := s.reachForAll(path, false); err != nil {
				return nil, err
			}
		}
	}
	s.findGaps(noUsers, noUVM)
	return s, nil
}

// tasksShareUser reports whether tasks run as the node's user or as an account.
func (s *Sandbox) tasksShareUser() bool { return !s.users.enabled() || s.account != nil }

// usesLandlock reports whether Landlock restricts a process. ownUser says that it has a user of its
// own, which keeps it from the node and from other tasks in any case.
func (s *Sandbox) usesLandlock(ownUser bool) bool {
	return s.landlock.version > 0 && !(ownUser && s.landlock.blocksRenames() && !s.cfg.Strict)
}

// reachForAll lets processes with users of their own and those of the account reach a path.
func (s *Sandbox) reachForAll(path string, final bool) error {
	err := s.reach(0, path, final)
	if err == nil && s.account != nil {
		err = s.reach(marked, path, final)
	}
	return err
}

// reach lets processes with the same kind of user reach a path.
func (s *Sandbox) reach(user User, path string, final bool) error {
	if user&marked != 0 {
		return s.account.reach(path, final)
	}
	err := s.users.files.reach(path, final)
	if s.account != nil && errors.Is(err, fs.ErrPermission) {
		return nil // only the account can get there, so installers do without it
	}
	return err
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
	if s.usesLandlock(!s.tasksShareUser()) {
		names = append(names, "landlock")
	}
	if s.seccomp && s.tasksShareUser() {
		names = append(names, "seccomp")
	}
	if s.account != nil {
		names = append(names, "task user")
	} else if s.users.enabled() {
		names = append(names, "own users")
	}
	return names
}

// Holds reports whether tasks cannot read the node's secrets.
func (s *Sandbox) Holds() bool {
	return s != nil && (!s.tasksShareUser() || s.landlock.version > 0 && s.seccomp)
}

// HidesFiles reports whether tasks can read only their own files, the system's, and those of Shared.
func (s *Sandbox) HidesFiles() bool { return s != nil && s.usesLandlock(!s.tasksShareUser()) }

// CanRename reports whether processes with a user from NewUser can rename and link files from one
// folder to another. If not, that fails with EXDEV, and Gaps says why.
func (s *Sandbox) CanRename() bool {
	return s == nil || !s.landlock.blocksRenames() || !s.usesLandlock(s.users.enabled())
}

// NewUser returns a user for a process: one that no other process has, or 0 if the node cannot give
// processes users of their own. A user is used again only after all others.
func (s *Sandbox) NewUser() User {
	if s == nil || !s.users.enabled() {
		return 0
	}
	return User(firstUser + s.users.next.Add(1)%s.users.count)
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
	return s.reachForAll(dir, true)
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

// Hide protects this process from other processes of its user: they can neither read its memory nor
// trace it. It also removes the environment that the kernel shows, because it may contain secrets.
// os.Getenv still works. Descriptors that this process has inherited are not passed on.
//
// As a side effect, the process leaves no core dump, and only root can attach a debugger.
func Hide() error {
	if err := eraseEnvironment(); err != nil {
		return fmt.Errorf("hide the environment variables of the node: %w", err)
	}
	if err := unix.Prctl(unix.PR_SET_DUMPABLE, 0, 0, 0, 0); err != nil {
		return fmt.Errorf("hide the memory of the node: %w", err)
	}
	const all = 1<<32 - 1
	unix.CloseRange(3, all, unix.CLOSE_RANGE_CLOEXEC) // fails before Linux 5.11
	return nil
}

// eraseEnvironment overwrites the part of the memory that /proc/PID/environ shows. Go has copied
// it.
func eraseEnvironment() error {
	stat, err := os.ReadFile("/proc/self/stat")
	if err != nil {
		return err
	}
	// The format is "17 (any name) S ...". The name may contain brackets and spaces.
	fields := bytes.Fields(stat[bytes.LastIndexByte(stat, ')')+1:])
	const start, end = 50 - 3, 51 - 3 // their numbers in proc_pid_stat(5), of which fields lacks the first two
	if len(fields) <= end {
		return fmt.Errorf("/proc/self/stat has only %d fields", len(fields)+2)
	}
	from, err := strconv.ParseInt(string(fields[start]), 10, 64)
	if err != nil {
		return err
	}
	to, err := strconv.ParseInt(string(fields[end]), 10, 64)
	if err != nil || to <= from {
		return err
	}
	memory, err := os.OpenFile("/proc/self/mem", os.O_WRONLY, 0)
	if err != nil {
		return err
	}
	defer memory.Close()
	_, err = memory.WriteAt(make([]byte, to-from), from)
	return err
}
