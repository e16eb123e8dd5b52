package sandbox

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"runtime"
	"slices"
	"strings"
	"sync"
	"time"
	"unsafe"

	"golang.org/x/sys/unix"
)

// Versions of Landlock that added what we use; see
// https://docs.kernel.org/userspace-api/landlock.html.
const (
	landlockRefer    = 2 // moving files between folders, Linux 5.19
	landlockTruncate = 3 // Linux 6.2
	landlockScopes   = 6 // signals and abstract sockets, Linux 6.12
	landlockSockets  = 9 // sockets with a path
)

// signalErratum is the bit of a bug fix. Without the fix, a thread that restricts its signals
// cannot send any to the other threads of its process, and Go needs that for its garbage collector.
const signalErratum = 1 << 1

const (
	readAccess   = unix.LANDLOCK_ACCESS_FS_EXECUTE | unix.LANDLOCK_ACCESS_FS_READ_FILE | unix.LANDLOCK_ACCESS_FS_READ_DIR
	deviceAccess = unix.LANDLOCK_ACCESS_FS_READ_FILE | unix.LANDLOCK_ACCESS_FS_WRITE_FILE
	sharedAccess = deviceAccess | unix.LANDLOCK_ACCESS_FS_TRUNCATE | unix.LANDLOCK_ACCESS_FS_MAKE_REG |
		unix.LANDLOCK_ACCESS_FS_REMOVE_FILE
	writeAccess = readAccess | sharedAccess | unix.LANDLOCK_ACCESS_FS_REMOVE_DIR | unix.LANDLOCK_ACCESS_FS_MAKE_DIR |
		unix.LANDLOCK_ACCESS_FS_MAKE_SOCK | unix.LANDLOCK_ACCESS_FS_MAKE_FIFO | unix.LANDLOCK_ACCESS_FS_MAKE_SYM |
		unix.LANDLOCK_ACCESS_FS_REFER | unix.LANDLOCK_ACCESS_FS_RESOLVE_UNIX

	// fileAccess is the part that a rule for a single file may have.
	fileAccess = unix.LANDLOCK_ACCESS_FS_EXECUTE | deviceAccess | unix.LANDLOCK_ACCESS_FS_TRUNCATE |
		unix.LANDLOCK_ACCESS_FS_RESOLVE_UNIX

	// handledAccess is what a process must not do without a rule. Commands to devices (IOCTL_DEV)
	// are missing, because a device that may be opened may also be used.
	handledAccess = writeAccess | unix.LANDLOCK_ACCESS_FS_MAKE_CHAR | unix.LANDLOCK_ACCESS_FS_MAKE_BLOCK
)

// landlock is the version of Landlock that the kernel supports, and its settings.
type landlock struct {
	version int    // 0 if there is none
	err     error  // why there is none
	handled uint64 // what needs a rule
	scoped  uint64 // what is possible only inside the sandbox
}

// findLandlock asks the kernel. limit is Config.MaxLandlock.
func findLandlock(limit int) (l landlock) {
	version, _, errno := unix.Syscall(unix.SYS_LANDLOCK_CREATE_RULESET, 0, 0, unix.LANDLOCK_CREATE_RULESET_VERSION)
	if limit == NoLandlock {
		errno = unix.ENOSYS
	} else if limit > 0 {
		version = min(version, uintptr(limit))
	}
	if errno != 0 {
		l.err = errno
		return l
	}
	l.version, l.handled = int(version), handledAccess
	if l.version < landlockRefer {
		l.handled &^= unix.LANDLOCK_ACCESS_FS_REFER
	}
	if l.version < landlockTruncate {
		l.handled &^= unix.LANDLOCK_ACCESS_FS_TRUNCATE
	}
	if l.version < landlockSockets {
		l.handled &^= unix.LANDLOCK_ACCESS_FS_RESOLVE_UNIX
	}
	if l.version >= landlockScopes {
		l.scoped = unix.LANDLOCK_SCOPE_ABSTRACT_UNIX_SOCKET
		errata, _, errno := unix.Syscall(unix.SYS_LANDLOCK_CREATE_RULESET, 0, 0, unix.LANDLOCK_CREATE_RULESET_ERRATA)
		if errno == 0 && errata&signalErratum != 0 {
			l.scoped |= unix.LANDLOCK_SCOPE_SIGNAL
		}
	}
	return l
}

// blocksRenames reports whether no rule can allow renaming or linking a file to another folder.
func (l landlock) blocksRenames() bool { return l.version > 0 && l.version < landlockRefer }

// ignoresTruncate reports whether Landlock lets a process truncate files that it cannot open for writing.
func (l landlock) ignoresTruncate() bool { return l.version > 0 && l.version < landlockTruncate }

// missing explains why there is no Landlock, and what to do.
func (l landlock) missing() string {
	if l.err == unix.EPERM || l.err == unix.EACCES {
		return "the node may not use Landlock: allow the system calls landlock_* in its service or container"
	}
	return fmt.Sprintf("the kernel has no Landlock (%v): use Linux 5.13 or later, with landlock in its parameter lsm", l.err)
}

// rule allows a process to use a place.
type rule struct {
	access uint64
	file   *os.File // open with O_PATH
}

func newRule(p place) (rule, error) {
	f, err := os.OpenFile(p.path, unix.O_PATH, 0)
	if err != nil {
		return rule{}, err
	}
	info, err := f.Stat()
	if err != nil {
		return rule{}, errors.Join(err, f.Close())
	}
	if !info.IsDir() {
		p.access &= fileAccess
	}
	return rule{file: f, access: p.access}, nil
}

// ruleset returns the descriptor of a new ruleset. The caller must close it.
func (l landlock) ruleset(rules []rule) (int, error) {
	attr := unix.LandlockRulesetAttr{Handled_access_fs: l.handled, Scoped: l.scoped}
	fd, _, errno := unix.Syscall(unix.SYS_LANDLOCK_CREATE_RULESET, uintptr(unsafe.Pointer(&attr)), unsafe.Sizeof(attr), 0)
	if errno != 0 {
		return -1, fmt.Errorf("restrict a process: %w", errno)
	}
	for _, r := range rules {
		one := unix.LandlockPathBeneathAttr{Allowed_access: r.access & l.handled, Parent_fd: int32(r.file.Fd())}
		_, _, errno := unix.Syscall6(unix.SYS_LANDLOCK_ADD_RULE, fd, unix.LANDLOCK_RULE_PATH_BENEATH,
			uintptr(unsafe.Pointer(&one)), 0, 0, 0)
		if errno != 0 {
			unix.Close(int(fd))
			return -1, fmt.Errorf("let a process use %s: %w", r.file.Name(), errno)
		}
	}
	runtime.KeepAlive(rules)
	return int(fd), nil
}

// nvidiaDevices is a pattern for the device files that only processes with Access.GPUs may use.
const nvidiaDevices = "/dev/nvidia*"

// otherDevices are patterns of the device files of other GPUs and accelerators. All processes may use
// them, because tasks cannot ask for them.
var otherDevices = []string{
	"/dev/dri", "/dev/dri/*", "/dev/kfd", "/dev/accel", "/dev/accel/*", "/dev/dxg", "/dev/infiniband",
}

// systemPlaces returns what every program expects to find. Missing here are folders that may
// contain secrets or sockets: /home, /root, /run, /tmp, /var.
func systemPlaces(etc string, ownUsers bool) []place {
	places := []place{{"/dev/shm", sharedAccess}}
	if ownUsers { // otherwise, tasks could read what the node's user types in other terminals
		places = append(places,
			place{"/dev/ptmx", deviceAccess}, place{"/dev/pts", deviceAccess | unix.LANDLOCK_ACCESS_FS_READ_DIR})
	}
	for _, path := range append([]string{
		"/bin", "/sbin", "/lib", "/lib32", "/lib64", "/libx32", "/usr", "/opt", "/nix", "/gnu", "/etc", "/proc", "/sys",
		"/var/cache/fontconfig", "/var/lib/ca-certificates", "/run/current-system", "/run/opengl-driver",
	}, programFolders()...) {
		places = append(places, place{path, readAccess})
	}
	for _, target := range linkedSettings(etc) {
		// A rule for a file is void as soon as the file is replaced, and only new processes get another.
		// But only the folders in /run can be expected to hold nothing else.
		if folder := filepath.Dir(target); strings.HasPrefix(folder, "/run/") {
			target = folder
		}
		places = append(places, place{target, readAccess})
	}
	for _, name := range []string{"null", "zero", "full", "random", "urandom"} {
		places = append(places, place{"/dev/" + name, deviceAccess})
	}
	for _, pattern := range otherDevices {
		places = append(places, devices(pattern)...)
	}
	return places
}

// linkedSettings returns where the settings for names and times really are, if they are links from
// the folder etc. For example, WSL keeps resolv.conf in /mnt/wsl. The files may not exist yet.
func linkedSettings(etc string) (targets []string) {
	for _, name := range []string{"resolv.conf", "hosts", "nsswitch.conf", "localtime"} {
		link := filepath.Join(etc, name)
		if _, err := os.Readlink(link); err != nil {
			continue
		}
		target, _, _ := follow(link)
		if !isInside([]string{etc, "/usr", "/nix"}, target) { // these are allowed anyway
			targets = append(targets, target)
		}
	}
	return targets
}

// changingFolders returns the folders in which files that all processes need appear or are replaced.
func changingFolders(etc string) []string {
	folders := []string{"/dev"} // drivers add their files there when they are first used
	for _, target := range linkedSettings(etc) {
		if folder := filepath.Dir(target); !strings.HasPrefix(folder, "/run/") {
			folders = append(folders, folder)
		}
	}
	return folders
}

func devices(pattern string) (places []place) {
	files, _ := filepath.Glob(pattern)
	for _, file := range files {
		places = append(places, place{file, deviceAccess | unix.LANDLOCK_ACCESS_FS_READ_DIR})
	}
	return places
}

// besidePrograms are folders with what programs need, next to the folder bin in which they are.
// Other folders there may have secrets.
var besidePrograms = []string{"lib", "lib32", "lib64", "libexec", "conf", "etc", "jre", "plugins", "versions"}

// programFolders returns the folders on the node's PATH, and what belongs to the programs there.
// Some are in the home of the node's user.
func programFolders() (all []string) {
	for _, path := range filepath.SplitList(os.Getenv("PATH")) {
		if !filepath.IsAbs(path) {
			continue
		}
		all = append(all, path)
		for _, name := range besidePrograms {
			if beside := filepath.Join(filepath.Dir(path), name); isDir(beside) {
				all = append(all, beside)
			}
		}
	}
	return all
}

func isDir(path string) bool {
	info, err := os.Stat(path)
	return err == nil && info.IsDir()
}

// configFolder is where our packages for Linux put the configuration and the secret.
const configFolder = "/etc/pytasks"

// findPrivate returns what must stay private, without symbolic links. It leaves out files that
// tasks cannot open anyway, and public ones: the folders around them would have to be split.
func (s *Sandbox) findPrivate() (private []string) {
	paths, _ := filepath.Glob(configFolder + "/*")
	for _, path := range append(paths, s.cfg.Private...) {
		real, err := realPath(path)
		if err != nil {
			private = append(private, real) // it may appear later
			continue
		}
		info, err := os.Stat(real)
		if err == nil && !info.IsDir() {
			public := info.Mode().Perm()&0o004 != 0
			if public || !s.tasksShareUser() || unix.Access(real, unix.R_OK) != nil {
				continue
			}
		}
		private = append(private, real)
	}
	return private
}

// pathVariables are environment variables that tell programs where to find libraries and
// certificates. Most programs silently skip a path that they cannot read.
var pathVariables = []string{
	"LD_LIBRARY_PATH", "LD_PRELOAD",
	"SSL_CERT_FILE", "SSL_CERT_DIR", "REQUESTS_CA_BUNDLE", "CURL_CA_BUNDLE", "GIT_SSL_CAINFO", "NODE_EXTRA_CA_CERTS",
	"AWS_CA_BUNDLE", "GRPC_DEFAULT_SSL_ROOTS_FILE_PATH",
}

// pathsIn returns the files and folders that the pathVariables in env name, if they exist.
func pathsIn(env []string) (paths []string) {
	for _, entry := range env {
		name, value, _ := strings.Cut(entry, "=")
		if !slices.Contains(pathVariables, name) {
			continue
		}
		candidates := filepath.SplitList(value)
		if _, err := os.Stat(value); err == nil {
			candidates = []string{value} // the name of a file may have a colon
		} else if name == "LD_PRELOAD" {
			candidates = strings.FieldsFunc(value, func(r rune) bool { return r == ':' || r == ' ' })
		}
		for _, path := range candidates {
			_, err := os.Stat(path)
			if filepath.IsAbs(path) && (err == nil || os.IsPermission(err)) && !slices.Contains(paths, path) {
				paths = append(paths, path)
			}
		}
	}
	return paths
}

// modprobeTimeout limits the time to load a module of the kernel.
const modprobeTimeout = time.Minute

// loadUVM reports whether CUDA will find the device file of its kernel module in the folder dev.
// CUDA loads the module when it first needs it, with a setuid program. That cannot work in the
// sandbox, so loadUVM tries it beforehand.
func loadUVM(dev string) bool {
	exists := func(name string) bool {
		_, err := os.Stat(filepath.Join(dev, name))
		return err == nil
	}
	if exists("nvidia-uvm") || exists("dxg") { // WSL2 has one device for everything
		return true
	}
	_, _ = output(modprobeTimeout, "nvidia-modprobe", "-u", "-c=0") // only the result matters
	return exists("nvidia-uvm")
}

// gpuPlaces returns what a process needs to use NVIDIA GPUs. CUDA gives up if it cannot name its
// threads in /proc/PID/task/TID/comm. A rule can only cover all of /proc, because neither the process
// nor its children exist yet.
func (s *Sandbox) gpuPlaces() []place {
	places := devices(nvidiaDevices)
	if !s.couldChangeKernel() {
		places = append(places, place{"/proc", unix.LANDLOCK_ACCESS_FS_WRITE_FILE | unix.LANDLOCK_ACCESS_FS_TRUNCATE})
	}
	return places
}

// couldChangeKernel reports whether only Landlock keeps tasks from changing the kernel's settings.
// User 0 needs no privileges for that. Containers mount these files read-only.
func (s *Sandbox) couldChangeKernel() bool {
	return !s.users.enabled() && os.Geteuid() == 0 &&
		(unix.Access("/proc/sys/kernel/core_pattern", unix.W_OK) == nil || unix.Access("/proc/sysrq-trigger", unix.W_OK) == nil)
}

// place is a file, or a folder with everything inside, and what a process may do there.
type place struct {
	path   string
	access uint64
}

// tree is a list of allowed places without what is private. Landlock can only allow a folder with
// everything inside. So if a folder contains something private, its other entries are allowed one
// by one, and the list must be made again when the folder changes.
type tree struct {
	from  func() (places []place, private []string)
	watch func() []string // the list is also made again when these folders change; may be nil

	mu      sync.Mutex
	private []string             // guarded by mu
	changes map[string]time.Time // when watched folders, and those with private entries, last changed; guarded by mu
	version uint64               // changes with the list; guarded by mu
	list    []rule               // never changed, only replaced; the garbage collector closes the files; guarded by mu
}

// current returns the list and its version.
func (t *tree) current() ([]rule, uint64) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.version > 0 && !t.changed() {
		return t.list, t.version
	}
	t.version++
	var places []place
	places, t.private = t.from()
	t.list, t.changes = nil, map[string]time.Time{}
	if t.watch != nil {
		for _, path := range t.watch() {
			if info, err := os.Stat(path); err == nil {
				t.remember(path, info.ModTime())
			}
		}
	}
	for _, p := range places {
		t.add(p)
	}
	return t.list, t.version
}

// clockTick is more than the precision of a folder's time, which is up to 10 ms.
const clockTick = 20 * time.Millisecond

// remember stores when a folder last changed. If that was just now, another change may get the same
// time. So the time is forgotten, and the list is made again at the next call. mu is held.
func (t *tree) remember(path string, modified time.Time) {
	if time.Since(modified).Abs() < clockTick {
		modified = time.Time{}
	}
	t.changes[path] = modified
}

// changed reports whether the list must be made again. mu is held.
func (t *tree) changed() bool {
	for path, was := range t.changes {
		if info, err := os.Stat(path); err != nil || !info.ModTime().Equal(was) {
			return true
		}
	}
	return false
}

// add adds a path, or its entries if some of them are private. Paths that do not exist are left
// out. mu is held.
func (t *tree) add(p place) {
	real, err := filepath.EvalSymlinks(p.path)
	if err != nil || isInside(t.private, real) {
		return
	}
	if !slices.ContainsFunc(t.private, func(p string) bool { return contains(real, p) }) {
		if r, err := newRule(place{real, p.access}); err == nil {
			t.list = append(t.list, r)
		}
		return
	}
	info, err := os.Stat(real)
	if err != nil {
		return
	}
	entries, _ := os.ReadDir(real)
	t.remember(real, info.ModTime())
	for _, e := range entries {
		if e.Type()&(fs.ModeSymlink|fs.ModeSocket) == 0 { // the target of a link may be anywhere
			t.add(place{filepath.Join(real, e.Name()), p.access})
		}
	}
}

// inside returns rules for a place that only some processes may use. It may itself be inside of a
// private folder.
func (t *tree) inside(p place) []rule {
	real, err := filepath.EvalSymlinks(p.path) // the private paths have no links either
	if err != nil {
		return nil
	}
	p.path = real
	t.mu.Lock()
	var private []string
	for _, path := range t.private {
		if path != p.path && contains(p.path, path) {
			private = append(private, path)
		}
	}
	t.mu.Unlock()
	if private == nil {
		if r, err := newRule(p); err == nil {
			return []rule{r}
		}
		return nil
	}
	parts := &tree{from: func() ([]place, []string) { return []place{p}, private }}
	rules, _ := parts.current()
	return rules
}

// isPrivate reports whether a path without links is private, or inside of a private folder.
func (t *tree) isPrivate(real string) bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	return isInside(t.private, real)
}

// isInside reports whether path is one of the folders or inside of one.
func isInside(folders []string, path string) bool {
	return slices.ContainsFunc(folders, func(folder string) bool { return contains(folder, path) })
}

// contains reports whether path is a folder or inside of it.
func contains(folder, path string) bool {
	return path == folder || strings.HasPrefix(path, strings.TrimSuffix(folder, "/")+"/")
}
