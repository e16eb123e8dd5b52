package sandbox

import (
	"cmp"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"runtime"
	"slices"
	"strings"
	"syscall"

	"golang.org/x/sys/unix"
)

// Plan is a sandbox for one process.
type Plan struct {
	s       *Sandbox
	user    User
	mounts  []mount // in the process's own view of the file system
	ruleset int     // -1 without Landlock
	passwd  string  // a temporary file
	mapped  *view   // nil unless it owns the files of root in its folders
	view    *view   // nil unless Shows is true
	forks   bool    // it is a template
	tmp     string  // Access.Tmp

	cache   *os.File // the mount of Access.Cache; nil unless it needs one
	cacheAt string
}

// Prepare returns the sandbox for a new process. The caller must call Close.
func (s *Sandbox) Prepare(a Access) (*Plan, error) {
	if s == nil {
		return nil, nil
	}
	p := &Plan{s: s, user: a.User, ruleset: -1, forks: a.Forks != nil, tmp: a.Tmp}
	system, _ := s.system.current()
	a.Read = slices.Concat(s.withoutDetours(s.cfg.Read), a.Read)
	a.Write = slices.Concat(s.withoutDetours(s.cfg.Write), a.Write)
	for _, folder := range a.ReadOnly {
		a.Read = append(a.Read, folder.Dir)
	}
	if a.User != 0 {
		if err := p.prepareFiles(&a); err != nil {
			p.Close()
			return nil, err
		}
	}
	if a.Cache != "" {
		a.Write = append(a.Write, a.Cache)
	}
	if a.Cache != "" && a.User != 0 {
		var err error
		if p.cache, err = p.mountCache(a.Cache); err != nil {
			p.Close()
			return nil, err
		}
		p.cacheAt = a.CacheAt
	}
	if a.Show != "" || len(a.ReadOnly) > 0 {
		if a.User != 0 && s.MapsOwners() {
			if err := p.planMapping(&a); err != nil {
				p.Close()
				return nil, fmt.Errorf("give a task its folder: %w", err)
			}
		}
		p.planView(&a)
	}
	if !s.usesLandlock(p.hasOwnUser()) {
		return p, nil
	}
	if a.Forks != nil {
		a.Read, a.Write = append(a.Read, a.Forks.Read...), append(a.Write, a.Forks.Write...)
	}
	var places []place
	for _, path := range a.Read {
		places = append(places, place{path, readAccess})
	}
	for _, path := range a.Write {
		places = append(places, place{path, writeAccess})
	}
	if a.GPUs {
		places = append(places, s.gpuPlaces()...)
	}
	var own []rule
	for _, one := range places {
		rules := s.system.inside(one)
		if rules == nil && a.User&marked != 0 { // NFS may show it only to the account
			_ = s.account.do(func() error { rules = s.system.inside(one); return nil })
		}
		own = append(own, rules...)
	}
	var err error
	p.ruleset, err = s.landlock.ruleset(slices.Concat(system, own))
	for _, r := range own {
		r.file.Close()
	}
	if err != nil {
		p.Close()
		return nil, err
	}
	return p, nil
}

// hasOwnUser reports whether no other process has the user id of this one.
func (p *Plan) hasOwnUser() bool { return p.user != 0 && p.user&marked == 0 }

// files returns the namespace of a process that does not run as the node's user.
func (p *Plan) files() *namespace {
	if p.hasOwnUser() {
		return &p.s.users.files
	}
	return &p.s.account.files
}

// credential returns the user and the groups of such a process, and its umask.
func (p *Plan) credential() (c *syscall.Credential, umask int) {
	id := p.user.id()
	if p.hasOwnUser() {
		return &syscall.Credential{Uid: id, Gid: id, Groups: p.s.users.groups}, 0o002 // see share
	}
	a := p.s.account
	return &syscall.Credential{Uid: a.uid, Gid: a.gid, Groups: append(slices.Clip(a.groups), id)}, 0o022
}

// prepareFiles prepares the view of the file system for such a process.
func (p *Plan) prepareFiles(a *Access) error {
	for _, path := range slices.Concat(a.Read, a.Write) {
		if path == a.Show { // it is in a folder of Read that lets this user in, and whose other entries must stay
			continue
		}
		if err := p.s.reach(p.user, path, false); err != nil {
			return err
		}
	}
	if a.Home == "" {
		return nil
	}
	if !p.files().usesTmp() {
		p.mounts = append(p.mounts, mount{cmp.Or(a.Tmp, a.Home), "/tmp"})
		a.Write = append(a.Write, a.Home, cmp.Or(a.Tmp, a.Home)) // the mount hides the rules for the folders around it
	}
	if !p.hasOwnUser() && p.s.account.named {
		return nil
	}
	// Programs such as ssh need a name for their user.
	users, err := os.ReadFile("/etc/passwd")
	if err != nil {
		return nil // they would not find it on this system anyway
	}
	p.passwd = cmp.Or(a.Tmp, a.Home) + PasswdSuffix // next to it, because the process may not change it
	home := a.Home
	if strings.ContainsAny(home, ":\n") { // the format cannot express these
		home = "/tmp"
	}
	ids, _ := p.credential()
	users = fmt.Appendf(users, "task:x:%d:%d:a pytasks task:%s:/bin/sh\n", ids.Uid, ids.Gid, home)
	if err := errors.Join(os.WriteFile(p.passwd, users, 0o644), os.Chmod(p.passwd, 0o644)); err != nil {
		return fmt.Errorf("name the user of a process: %w", err)
	}
	p.mounts = append(p.mounts, mount{p.passwd, "/etc/passwd"})
	a.Read = append(a.Read, p.passwd)
	return nil
}

// Close releases the plan. The process keeps its sandbox.
func (p *Plan) Close() {
	if p == nil {
		return
	}
	if p.ruleset >= 0 {
		unix.Close(p.ruleset)
	}
	p.cache.Close() // it may be nil
	if p.passwd != "" {
		os.Remove(p.passwd) // the process still has it
	}
}

// ForkExec is syscall.ForkExec for a process in the sandbox. It restricts the current thread for
// good, and the process inherits that. So call it from OnNewThread.
func (p *Plan) ForkExec(argv []string, attr *syscall.ProcAttr) (pid int, err error) {
	if p != nil {
		if err := p.enter(attr); err != nil {
			return 0, err
		}
	}
	if p.hasHelper() {
		p.view.Forks = p.forks
		return p.view.startHelper(argv, *attr, p.ruleset)
	}
	return syscall.ForkExec(argv[0], argv, attr)
}

func (p *Plan) hasHelper() bool { return p.Shows() && p.user == 0 }

func (p *Plan) enter(attr *syscall.ProcAttr) error {
	if err := unix.Prctl(unix.PR_SET_NO_NEW_PRIVS, 1, 0, 0, 0); err != nil {
		return fmt.Errorf("restrict a process: %w", err)
	}
	if p.user != 0 {
		var umask int
		attr.Sys.Credential, umask = p.credential()
		if err := p.enterFiles(p.view); err != nil {
			return err
		}
		if err := p.attachCache(); err != nil {
			return err
		}
		if p.forks {
			attr.Sys.AmbientCaps = []uintptr{unix.CAP_SYS_CHROOT}
		}
		unix.Umask(umask)                 // only for this thread
		unix.KeyctlJoinSessionKeyring("") // the node's keyring may contain passwords; fails if there are no keyrings
	} else if os.Geteuid() == 0 {
		if err := dropCaps(); err != nil {
			return err
		}
	}
	if p.ruleset >= 0 && !p.hasHelper() { // Landlock forbids mounts
		if err := restrict(p.ruleset); err != nil {
			return err
		}
	}
	if p.hasOwnUser() || !p.s.seccomp {
		return nil
	}
	denied := denials(uint32(os.Getpid()), uint32(unix.Gettid()))
	if p.s.landlock.ignoresTruncate() {
		denied = append(denied, truncations()...)
	}
	return install(compile(denied))
}

// restrict applies a ruleset of Landlock to the current thread.
func restrict(ruleset int) error {
	if _, _, errno := unix.Syscall(unix.SYS_LANDLOCK_RESTRICT_SELF, uintptr(ruleset), 0, 0); errno != 0 {
		return fmt.Errorf("restrict a process: %w", errno)
	}
	return nil
}

// dropCaps removes all privileges of the current thread. Its processes cannot get them back.
func dropCaps() error {
	header := unix.CapUserHeader{Version: unix.LINUX_CAPABILITY_VERSION_3}
	var none [2]unix.CapUserData
	if err := unix.Capset(&header, &none[0]); err != nil {
		return fmt.Errorf("drop the privileges of a process: %w", err)
	}
	return nil
}

// OnNewThread calls f on a thread that runs nothing else and ends after f. It does not wait.
func OnNewThread(f func()) {
	go func() {
		runtime.LockOSThread() // never unlocked, so that the thread ends with this function
		if unix.Gettid() != unix.Getpid() {
			f()
			return
		}
		// This is the main thread. It must not be restricted: a process may send signals to the
		// node if the main thread is in the same sandbox. Go never ends it, and never uses it again
		// after this.
		OnNewThread(f)
	}()
}

// try tests everything that starting a process needs. It tries to start a program that does not
// exist, in a folder that other users can only reach in the namespace. The folder is inside of in,
// or of the system's folder for temporary files if in is "".
func (s *Sandbox) try(in string) error {
	closed, err := os.MkdirTemp(in, "sandbox-")
	if err != nil {
		return err
	}
	defer os.RemoveAll(closed)
	if closed, err = filepath.Abs(closed); err != nil {
		return err
	}
	dir := filepath.Join(closed, "open")
	if err := os.Mkdir(dir, 0o755); err != nil {
		return err
	}
	if err := os.Chmod(dir, 0o755); err != nil { // whatever the umask is
		return err
	}
	user := s.NewUser()
	if err := os.Lchown(dir, int(user), int(user)); err != nil {
		return err
	}
	plan, err := s.Prepare(Access{Read: []string{dir}, User: user})
	if err != nil {
		return err
	}
	defer plan.Close()
	err = runOnNewThread(func() error {
		_, err := plan.ForkExec([]string{dir + "/absent"}, &syscall.ProcAttr{Dir: dir, Sys: &syscall.SysProcAttr{}})
		return err
	})
	if errors.Is(err, unix.ENOENT) {
		return nil
	}
	return fmt.Errorf("start a process in the sandbox: %w", err)
}
