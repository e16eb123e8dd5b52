package sandbox

import (
	"errors"
	"fmt"
	"io"
	"os"
	"strconv"
	"syscall"

	"golang.org/x/sys/unix"
)

// This file gives its sandbox to a process that a template forks. That has the template's user and filter. It enters its
// own mounts with chroot, because setns would need CAP_SYS_ADMIN, and the template runs the code of a user.

// Entrance is what a fork needs to enter the sandbox of a Plan.
type Entrance struct {
	Root    *os.File // for chroot; nil if it keeps the template's
	Ruleset *os.File // of Landlock; nil without that

	namespace *os.File // keeps the mounts below Root
}

// hasMounts reports whether the process has mounts of its own.
func (p *Plan) hasMounts() bool { return p != nil && (p.user != 0 || p.view != nil) }

// Entrance replaces ForkExec. The caller must close the result when the process has ended.
//
// Access.Tmp must belong to the node until then, with the mode 0755. The node makes folders in it, and a link of the
// template must not lead it elsewhere.
func (p *Plan) Entrance() (e *Entrance, err error) {
	e = &Entrance{}
	switch {
	case !p.hasMounts():
	case p.hasHelper():
		err = e.openHelper(*p.view)
	default:
		err = runOnNewThread(func() error {
			if err := p.enterFiles(p.view); err != nil {
				return err
			}
			// The next fork may get the same file, for which its template has a rule.
			p.passwd = ""
			return errors.Join(p.attachCache(), e.open("/proc/thread-self"))
		})
		if uid, gid := p.s.Owner(p.user); err == nil {
			err = errors.Join(os.Chmod(p.tmp, 0o700), os.Lchown(p.tmp, uid, gid))
		}
	}
	if err != nil {
		e.Close()
		return nil, fmt.Errorf("prepare the files of a fork: %w", err)
	}
	if p != nil && p.ruleset >= 0 {
		e.Ruleset, p.ruleset = os.NewFile(uintptr(p.ruleset), "ruleset"), -1
	}
	return e, nil
}

// open takes the files of a thread, given by its folder in /proc.
func (e *Entrance) open(thread string) (err error) {
	if e.namespace, err = os.Open(thread + "/ns/mnt"); err == nil {
		e.Root, err = os.OpenFile(thread+"/root", unix.O_PATH, 0)
	}
	return err
}

// openHelper takes the files of a helper that only mounts.
func (e *Entrance) openHelper(v view) error {
	ends, err := unix.Socketpair(unix.AF_UNIX, unix.SOCK_STREAM|unix.SOCK_CLOEXEC, 0)
	if err != nil {
		return err
	}
	ours := os.NewFile(uintptr(ends[0]), "helper")
	defer ours.Close()
	v.Stays = true
	pid, err := v.startHelper(nil, syscall.ProcAttr{Files: []uintptr{uintptr(ends[1])}, Sys: &syscall.SysProcAttr{}}, -1)
	unix.Close(ends[1])
	if err != nil {
		return err
	}
	helper, _ := os.FindProcess(pid) // cannot fail on this system
	defer helper.Wait()
	defer helper.Kill()
	if _, err := io.ReadFull(ours, make([]byte, 1)); err != nil {
		return fmt.Errorf("the helper cannot mount: %w", err)
	}
	return e.open("/proc/" + strconv.Itoa(pid))
}

// stay is the helper's side of openHelper.
func stay() error {
	if _, err := os.Stdin.Write([]byte{0}); err != nil {
		return err
	}
	_, err := io.Copy(io.Discard, os.Stdin)
	return err
}

// keepChroot leaves the current thread, and the programs that it starts, only the privilege for chroot.
func keepChroot() error {
	header := unix.CapUserHeader{Version: unix.LINUX_CAPABILITY_VERSION_3}
	const only = 1 << unix.CAP_SYS_CHROOT
	caps := [2]unix.CapUserData{{Effective: only, Permitted: only, Inheritable: only}}
	if err := unix.Capset(&header, &caps[0]); err != nil {
		return err
	}
	return unix.Prctl(unix.PR_CAP_AMBIENT, unix.PR_CAP_AMBIENT_RAISE, unix.CAP_SYS_CHROOT, 0, 0)
}

// Close releases the entrance.
func (e *Entrance) Close() {
	for _, f := range []*os.File{e.Root, e.Ruleset, e.namespace} {
		f.Close() // it may be nil
	}
}
