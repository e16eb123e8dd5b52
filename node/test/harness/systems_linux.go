package harness

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"unsafe"

	"golang.org/x/sys/unix"

	"pytasks/node/test/libraries"
	"pytasks/taskpacks/sandbox"
)

// OrdinaryUser is the user and the group of nodes that are not root, if the test is.
const OrdinaryUser = 10001

// System imitates the limits of a kind of machine. A real node inherits them, with all of its tasks.
type System struct {
	Name    string
	IsRoot  bool
	Refused []Refusal
	Caps    []int  // all that root has; nil means those of the test
	Unit    string // a service in the repository, whose limits apply, too

	// These say what a node should find there.
	IsBlind     bool // the kernel does not report writes
	Translates  bool // workers have their folder at another path
	HasLandlock bool
}

// Refusal makes a system call fail. With Bits, it does so only if the argument number Arg has one of them.
type Refusal struct {
	Call      uint32
	Errno     unix.Errno
	Arg, Bits uint32
}

func refuse(errno unix.Errno, calls ...uint32) (all []Refusal) {
	for _, call := range calls {
		all = append(all, Refusal{Call: call, Errno: errno})
	}
	return all
}

func noMounts() []Refusal {
	return refuse(unix.EPERM,
		unix.SYS_MOUNT, unix.SYS_OPEN_TREE, unix.SYS_MOVE_MOUNT, unix.SYS_FSOPEN, unix.SYS_MOUNT_SETATTR)
}

// noNamespaces also refuses clone3, because a filter cannot read its flags.
func noNamespaces() []Refusal {
	const all = unix.CLONE_NEWUSER | unix.CLONE_NEWNS | unix.CLONE_NEWPID | unix.CLONE_NEWNET | unix.CLONE_NEWIPC |
		unix.CLONE_NEWUTS | unix.CLONE_NEWCGROUP
	return []Refusal{
		{unix.SYS_CLONE, unix.EPERM, 0, all}, {unix.SYS_UNSHARE, unix.EPERM, 0, all},
		{Call: unix.SYS_SETNS, Errno: unix.EPERM}, {Call: unix.SYS_CLONE3, Errno: unix.ENOSYS},
	}
}

// Systems returns those that labs have. Ubuntu does not limit root, and the service never runs as root.
func Systems() []*System {
	rhel := append(refuse(unix.ENOSYS, unix.SYS_LANDLOCK_CREATE_RULESET, unix.SYS_OPENAT2, unix.SYS_CLONE3),
		Refusal{unix.SYS_SECCOMP, unix.EINVAL, 1, unix.SECCOMP_FILTER_FLAG_NEW_LISTENER})
	docker := slices.Concat(noNamespaces(), noMounts(), refuse(unix.EPERM,
		unix.SYS_UNSHARE, unix.SYS_KEYCTL, unix.SYS_IO_URING_SETUP, unix.SYS_KCMP, unix.SYS_PIDFD_GETFD))
	dockerCaps := []int{
		unix.CAP_AUDIT_WRITE, unix.CAP_CHOWN, unix.CAP_DAC_OVERRIDE, unix.CAP_FOWNER, unix.CAP_FSETID, unix.CAP_KILL,
		unix.CAP_MKNOD, unix.CAP_NET_BIND_SERVICE, unix.CAP_NET_RAW, unix.CAP_SETFCAP, unix.CAP_SETGID, unix.CAP_SETPCAP,
		unix.CAP_SETUID, unix.CAP_SYS_CHROOT,
	}
	return []*System{
		{Name: "rhel8", Refused: rhel, IsBlind: true},
		{Name: "rhel8-root", IsRoot: true, Refused: rhel, IsBlind: true},
		{Name: "ubuntu24", Refused: noMounts(), Translates: true, HasLandlock: true},
		{Name: "docker", Refused: docker, Translates: true, HasLandlock: true},
		{Name: "docker-root", IsRoot: true, Refused: docker, Caps: dockerCaps, Translates: true, HasLandlock: true},
		{Name: "service", Unit: "deploy/pytasks.service", Translates: true, HasLandlock: true},
	}
}

// ChosenSystem returns the one of Systems that NODE_SYSTEM names, or nil if that is not set.
func ChosenSystem(t *testing.T) *System {
	t.Helper()
	name, names := os.Getenv("NODE_SYSTEM"), []string{}
	for _, s := range Systems() {
		if names = append(names, s.Name); s.Name == name {
			return s
		}
	}
	if name != "" {
		t.Fatalf("NODE_SYSTEM is %q, want one of %s", name, strings.Join(names, ", "))
	}
	return nil
}

// startOnSystem starts p.Cmd under the limits of p.System, or else of ChosenSystem.
func (p *Process) startOnSystem() error {
	s := p.System
	if s == nil {
		s = ChosenSystem(p.T)
	}
	switch {
	case s == nil:
		return p.Cmd.Start()
	case s.IsRoot && os.Geteuid() != 0:
		p.T.Skip("needs root")
	case !s.IsRoot && os.Geteuid() == 0:
		if err := p.giveAway(); err != nil {
			return err
		}
	}
	refused, umask := s.Refused, -1
	if s.Unit != "" {
		refused, umask = limitsOfUnit(p.T, s.Unit)
	}
	started := make(chan error)
	sandbox.OnNewThread(func() {
		err := errors.Join(p.showLibraries(s), restrictThread(refused, s.Caps, umask))
		if err == nil {
			err = p.Cmd.Start()
		}
		started <- err
	})
	return <-started
}

// giveAway makes the node run as OrdinaryUser, who gets its folder and all of the test's t.TempDir.
func (p *Process) giveAway() error {
	home, tokens := filepath.Join(p.Dir, "home"), filepath.Join(os.Getenv("XDG_RUNTIME_DIR"), "pytasks")
	err := errors.Join(os.MkdirAll(home, 0o700), os.MkdirAll(tokens, 0o700), os.Chmod(filepath.Dir(p.Program), 0o755))
	for _, dir := range []string{p.Dir, filepath.Dir(p.T.TempDir())} {
		_ = filepath.WalkDir(dir, func(path string, _ fs.DirEntry, _ error) error { // other nodes may be removing files
			_ = os.Lchown(path, OrdinaryUser, OrdinaryUser)
			return nil
		})
	}
	// The test's command lines accept the node's token only in a folder of their own user.
	token := "local_" + p.URL[strings.LastIndexByte(p.URL, ':')+1:]
	os.Remove(filepath.Join(tokens, token))
	err = errors.Join(err, os.Symlink(filepath.Join(home, "pytasks", token), filepath.Join(tokens, token)))
	p.Cmd.Env = slices.Concat(p.Cmd.Env,
		[]string{"HOME=" + home, "XDG_RUNTIME_DIR=" + home, "PATH=/usr/local/bin:/usr/bin:/bin"}, p.Env)
	if p.Cmd.SysProcAttr == nil {
		p.Cmd.SysProcAttr = &syscall.SysProcAttr{}
	}
	p.Cmd.SysProcAttr.Credential = &syscall.Credential{Uid: OrdinaryUser, Gid: OrdinaryUser}
	return err
}

// showLibraries lets OrdinaryUser reach the Python with real libraries, if the node's flags name it. That is in root's
// home, so the current thread gets an empty one with only this folder.
func (p *Process) showLibraries(s *System) error {
	home, folder := os.Getenv("HOME"), libraries.Folder()
	if s.IsRoot || os.Geteuid() != 0 || !strings.HasPrefix(folder, home+"/") ||
		!strings.Contains(strings.Join(p.Cmd.Args, " "), folder) {
		return nil
	}
	if err := unix.Unshare(unix.CLONE_NEWNS); err != nil {
		return err
	}
	if err := unix.Mount("", "/", "", unix.MS_REC|unix.MS_SLAVE, ""); err != nil {
		return err
	}
	tree, err := unix.OpenTree(unix.AT_FDCWD, folder, unix.OPEN_TREE_CLONE|unix.OPEN_TREE_CLOEXEC)
	if err != nil {
		return err
	}
	defer unix.Close(tree)
	return errors.Join(unix.Mount("tmpfs", home, "tmpfs", 0, "mode=755"), os.MkdirAll(folder, 0o755),
		unix.MoveMount(tree, "", unix.AT_FDCWD, folder, unix.MOVE_MOUNT_F_EMPTY_PATH))
}

// restrictThread limits the current thread for good. A umask of -1 changes nothing.
func restrictThread(refused []Refusal, caps []int, umask int) error {
	if umask >= 0 {
		if err := unix.Unshare(unix.CLONE_FS); err != nil {
			return err
		}
		unix.Umask(umask)
	}
	for c := range unix.CAP_LAST_CAP + 1 {
		if caps != nil && !slices.Contains(caps, c) {
			_ = unix.Prctl(unix.PR_CAPBSET_DROP, uintptr(c), 0, 0, 0) // this kernel may not know it
		}
	}
	if refused == nil {
		return nil
	}
	const load = unix.BPF_LD | unix.BPF_W | unix.BPF_ABS
	var program []unix.SockFilter
	for _, r := range refused {
		var rest []unix.SockFilter
		if r.Bits != 0 {
			rest = []unix.SockFilter{{Code: load, K: 16 + 8*r.Arg}, {Code: unix.BPF_JMP | unix.BPF_JSET, K: r.Bits, Jf: 1}}
		}
		rest = append(rest, unix.SockFilter{Code: unix.BPF_RET, K: unix.SECCOMP_RET_ERRNO | uint32(r.Errno)})
		test := []unix.SockFilter{{Code: load}, {Code: unix.BPF_JMP | unix.BPF_JEQ, K: r.Call, Jf: uint8(len(rest))}}
		program = slices.Concat(program, test, rest)
	}
	program = append(program, unix.SockFilter{Code: unix.BPF_RET, K: unix.SECCOMP_RET_ALLOW})
	if err := unix.Prctl(unix.PR_SET_NO_NEW_PRIVS, 1, 0, 0, 0); err != nil {
		return err
	}
	text := unix.SockFprog{Len: uint16(len(program)), Filter: &program[0]}
	_, _, errno := unix.Syscall(unix.SYS_SECCOMP, unix.SECCOMP_SET_MODE_FILTER, 0, uintptr(unsafe.Pointer(&text)))
	if errno != 0 {
		return errno
	}
	return nil
}

// listRefused prints the numbers of the system calls that systemd knows, and that its arguments do not allow.
const listRefused = `
import ctypes, subprocess, sys
groups = {}
for group in subprocess.check_output(["systemd-analyze", "syscall-filter"], text=True).split("\n\n"):
    words = [line.strip() for line in group.splitlines() if "#" not in line]
    if words:
        groups[words[0]] = words[1:]
def expand(names):
    return {call for name in names for call in (expand(groups[name]) if name[0] == "@" else [name])}
resolve = ctypes.CDLL("libseccomp.so.2").seccomp_syscall_resolve_name
numbers = [resolve(name.encode()) for name in expand(["@known"]) - expand(["@default", *sys.argv[1:]])]
print(*(number for number in numbers if number >= 0))
`

// limitsOfUnit returns the system calls that systemd refuses to a service, and its umask. It leaves out the mounts.
func limitsOfUnit(t *testing.T, unit string) (refused []Refusal, umask int) {
	t.Helper()
	if _, err := exec.LookPath("systemd-analyze"); err != nil {
		t.Skip("no systemd-analyze on the PATH")
	}
	text, err := os.ReadFile(filepath.Join(Repository(t), unit))
	if err != nil {
		t.Fatal(err)
	}
	args := []string{"-c", listRefused}
	for line := range strings.Lines(string(text)) {
		switch key, value, _ := strings.Cut(strings.TrimSpace(line), "="); {
		case key == "SystemCallFilter":
			args = append(args, strings.Fields(value)...)
		case key == "RestrictNamespaces" && value == "yes":
			refused = append(refused, noNamespaces()...)
		case key == "RestrictSUIDSGID" && value == "yes": // a filter cannot read the mode that openat2 gets
			refused = append(refused, Refusal{Call: unix.SYS_OPENAT2, Errno: unix.ENOSYS},
				Refusal{unix.SYS_FCHMOD, unix.EPERM, 1, unix.S_ISUID | unix.S_ISGID},
				Refusal{unix.SYS_FCHMODAT, unix.EPERM, 2, unix.S_ISUID | unix.S_ISGID})
		case key == "UMask":
			_, err = fmt.Sscanf(value, "%o", &umask)
		}
	}
	out, listErr := exec.Command("python3", args...).Output()
	if err = errors.Join(err, listErr); err != nil {
		t.Fatalf("read the limits of %s: %v", unit, err)
	}
	for word := range strings.FieldsSeq(string(out)) {
		call, _ := strconv.Atoi(word)
		refused = append(refused, refuse(unix.EPERM, uint32(call))...)
	}
	return refused, umask
}
