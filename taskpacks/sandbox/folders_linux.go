package sandbox

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"syscall"

	"golang.org/x/sys/unix"
)

// This file deals with the files and folders of the operator: Config.Read and Config.Write.

// openFolders makes sure that tasks can use the operator's files and folders.
func (s *Sandbox) openFolders() error {
	private := s.findPrivate()
	for _, path := range s.cfg.Write { // first, so that a refused configuration changes nothing
		real := s.resolve(path)
		if i := slices.IndexFunc(private, func(secret string) bool { return contains(real, secret) }); i >= 0 {
			return fmt.Errorf("tasks cannot write to %s, because it contains %s, which is private; "+
				"use a folder inside of it", path, private[i])
		}
	}
	for _, path := range s.cfg.Write {
		if err := s.give(path, true); err != nil {
			return err
		}
	}
	for _, path := range s.cfg.Read {
		if err := s.give(path, false); err != nil {
			return err
		}
	}
	for _, path := range slices.Concat(s.cfg.Read, s.cfg.Write) {
		if isInside(private, s.resolve(path)) {
			s.exceptions = append(s.exceptions, s.resolve(path))
		}
	}
	return nil
}

// Shared returns the operator's files and folders, without links.
func (s *Sandbox) Shared() (paths []string) {
	if s == nil {
		return nil
	}
	for _, path := range slices.Concat(s.cfg.Read, s.cfg.Write) {
		paths = append(paths, s.resolve(path))
	}
	return paths
}

// resolve returns a path without symbolic links, or the path itself if it cannot be followed.
func (s *Sandbox) resolve(path string) (real string) {
	if s.account.orAsAccount(func() (err error) { real, err = realPath(path); return err }) != nil {
		return path
	}
	return real
}

// withoutDetours leaves out paths that have become links to something private since Open. A task
// can make one if it may write to the folder around the path.
func (s *Sandbox) withoutDetours(paths []string) []string {
	return slices.DeleteFunc(slices.Clone(paths), func(path string) bool {
		real := s.resolve(path)
		return s.system.isPrivate(real) && !slices.Contains(s.exceptions, real)
	})
}

// give makes sure that tasks can read a file or folder, or also write to it.
func (s *Sandbox) give(path string, write bool) error {
	var info fs.FileInfo
	if err := s.account.orAsAccount(func() (err error) { info, err = os.Stat(path); return err }); err != nil {
		return fmt.Errorf("files for tasks: %w", err)
	}
	needed, letters := fs.FileMode(unix.R_OK), "r"
	if write {
		needed, letters = needed|unix.W_OK, "rw"
	}
	if info.IsDir() {
		needed, letters = needed|unix.X_OK, letters+"x"
	}
	real := s.resolve(path)
	if os.Geteuid() != 0 || info.IsDir() && kernelFolder.MatchString(real) { // each file there has its own mode
		return nil
	}
	if a := s.account; a != nil {
		if err := a.access(path, uint32(needed)); err != nil {
			return fmt.Errorf("tasks cannot use %s, because they run as %s: %w; give that account the rights %s, "+
				"or use another folder", path, a.name, err, letters)
		}
		return nil
	}
	u, mode, stat := &s.users, info.Mode().Perm(), info.Sys().(*syscall.Stat_t)
	isPublic := info.Mode()&fs.ModeSticky != 0 // such as /tmp, where nobody may change files of others
	isSystem := systemPath.MatchString(real) || !info.IsDir() && !info.Mode().IsRegular()
	switch {
	case u.enabled() && write && !isPublic && !isSystem && share(real, info) == nil:
		return nil
	case mode&needed == needed:
		return nil
	case !u.enabled() && stat.Uid == 0 && mode>>6&needed == needed: // they are root, without its privileges
		return nil
	case u.enabled() && stat.Gid != 0 && mode>>3&needed == needed:
		u.groups = append(u.groups, stat.Gid)
		return nil
	}
	remedy := fmt.Sprintf("run: chmod o+%s %s", letters, quote(path))
	if write && isSystem {
		remedy = "the node does not change the owner of homes and of the system's files, so use a new folder"
	}
	if u.enabled() {
		remedy = "name an account that can with --task-user; otherwise, " + remedy
	}
	return fmt.Errorf("tasks cannot use %s, because they run as other users; %s", path, remedy)
}

// kernelFolder matches the folders in which the kernel shows its state and its devices.
var kernelFolder = regexp.MustCompile(`^/(proc|sys)(/|$)|^/dev(/(bus|char|dri|input|net|pts|snd|vfio)(/.*)?)?$`)

// systemPath matches what other programs rely on, so the node must not change its group or mode.
// For example, sshd refuses logins to a home that a group can write to.
var systemPath = regexp.MustCompile(`^/(` +
	`(bin|boot|etc|gnu|lib|lib32|lib64|libx32|nix|proc|sbin|snap|sys)(/.*)?|` +
	`usr(/local)?(/(bin|etc|games|include|lib|lib32|lib64|libexec|sbin)(/.*)?|/share|/src)?|` +
	`dev(/[^/]+)?|run(/[^/]+)?|run/(systemd|udev|user)/.*|` +
	`var(/(backups|cache|lib|local|lock|log|mail|opt|run|spool|tmp))?|` +
	`var/(cache|lib)/(apt|containerd|dnf|docker|dpkg|private|rpm|systemd)(/.*)?|var/spool/cron(/.*)?|` +
	`(var/)?home(/[^/]+)?|root|media|mnt|opt|srv|tmp|` +
	`)$`)

// share gives a file or folder to the group of all tasks. New files in such a folder belong to the
// group, too. So a task can change what another one has written, although each has a user of its
// own.
func share(path string, info fs.FileInfo) error {
	mode := info.Mode().Perm() | 0o060
	if info.IsDir() {
		mode |= 0o070 | fs.ModeSetgid
	}
	if err := os.Chown(path, -1, sharedGroup); err != nil {
		return err
	}
	return os.Chmod(path, mode)
}

// realPath returns a path without symbolic links. If its end does not exist yet, the error says
// so, and the path is where it will be.
func realPath(path string) (string, error) {
	real, err := filepath.EvalSymlinks(path)
	if errors.Is(err, fs.ErrNotExist) && filepath.Dir(path) != path {
		parent, _ := realPath(filepath.Dir(path))
		real = filepath.Join(parent, filepath.Base(path))
	} else if err != nil {
		real = path
	}
	return real, err
}

// plainWord matches text that a shell takes as it is.
var plainWord = regexp.MustCompile(`^[\w/.,:@+-]+$`)

// quote returns a path as a word of a shell command.
func quote(path string) string {
	if plainWord.MatchString(path) {
		return path
	}
	return "'" + strings.ReplaceAll(path, "'", `'\''`) + "'"
}
