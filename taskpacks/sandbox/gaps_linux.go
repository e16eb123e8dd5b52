package sandbox

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"

	"golang.org/x/sys/unix"
)

// Gaps says in sentences without a full stop what tasks can do although they should not, or cannot
// do although they should, and how to change that.
func (s *Sandbox) Gaps() []string {
	if s == nil {
		return nil
	}
	return s.gaps
}

func (s *Sandbox) addGap(format string, args ...any) {
	s.gaps = append(s.gaps, fmt.Sprintf(format, args...))
}

// findGaps fills s.gaps. noUsers says why tasks have no users of their own, and noUVM that loadUVM
// has failed.
func (s *Sandbox) findGaps(noUsers error, noUVM bool) {
	switch {
	case s.account != nil:
		s.findAccountGaps()
	case !s.users.enabled():
		s.findSameUserGaps(noUsers)
	case s.landlock.version == 0:
		s.addGap("tasks can read files that all users of the machine may read, because %s", s.landlock.missing())
	case !s.usesLandlock(true):
		s.addGap("tasks can read files that all users of the machine may read, including the code of other packs, " +
			"and write where all may write, because the Landlock of this kernel would forbid renaming files between folders: " +
			"use Linux 5.19 or later, or --isolation require to use Landlock anyway")
	}
	for _, file := range s.replaceable() {
		s.addGap("tasks can delete or replace %s, because it is in a folder of --task-write: move it elsewhere", file)
	}
	restricted := s.usesLandlock(!s.tasksShareUser())
	if restricted && s.landlock.blocksRenames() {
		s.addGap("tasks cannot rename or link files from one folder to another (Invalid cross-device link), " +
			"because the Landlock of this kernel forbids it: use Linux 5.19 or later, " +
			"or run the node as root, without --task-user, --task-read and --isolation require")
	}
	if s.noMapping != nil {
		s.addGap("each worker gets its own copy of the files in its folder that not all users may read, because the node "+
			"cannot map the owners of files (%v): use Linux 5.12 or later, and a data directory on ext4, XFS or Btrfs", s.noMapping)
	}
	if noUVM {
		s.addGap("tasks cannot use CUDA, because /dev/nvidia-uvm is missing and the node cannot load its module: " +
			"run `nvidia-modprobe -u -c=0` as root after each boot, before the node starts")
	}
	if s.cfg.GPUs && restricted && s.couldChangeKernel() {
		s.addGap("tasks cannot use CUDA, because it writes to /proc, and as root they could change the kernel's " +
			"settings there: run the node as another user, or give it all capabilities")
	}
}

// replaceable returns the private files that are inside a folder of Config.Write. Open accepts
// that if tasks have users of their own, because they cannot read such a file.
func (s *Sandbox) replaceable() (files []string) {
	for _, path := range s.cfg.Private {
		folder := s.resolve(filepath.Dir(path))
		info, err := os.Stat(folder)
		isShared := slices.ContainsFunc(s.cfg.Write, func(write string) bool { return contains(s.resolve(write), folder) })
		if err == nil && isShared && info.Mode()&os.ModeSticky == 0 {
			files = append(files, path)
		}
	}
	return files
}

// findSameUserGaps finds the gaps of tasks that run as the node's user.
func (s *Sandbox) findSameUserGaps(noUsers error) {
	if !errors.Is(noUsers, errNotRoot) {
		s.addGap("tasks run as root, without its privileges, because %v", noUsers)
	}
	switch {
	case s.landlock.version == 0:
		s.addGap("tasks can read the files of the node, including the cluster's secret, because %s", s.landlock.missing())
	case !s.seccomp && s.landlock.ignoresTruncate():
		s.addGap("tasks can stop the node and empty its files, because the kernel has no seccomp filters")
	case !s.seccomp:
		s.addGap("tasks can stop the node, because the kernel has no seccomp filters")
	case s.landlock.scoped&unix.LANDLOCK_SCOPE_SIGNAL == 0:
		s.addGap("tasks can stop the node and each other: use Linux 6.12 with its latest fixes, or run the node as root")
	}
	for _, socket := range s.openSockets(uint32(os.Geteuid()), unix.Access) {
		s.addGap("tasks can use %s like the user who runs the node, and start programs outside of the sandbox with it: "+
			"run the node as a service or in a container", socket)
	}
}

// findAccountGaps finds the gaps of tasks that run as the account of Config.User.
func (s *Sandbox) findAccountGaps() {
	a := s.account
	switch {
	case s.landlock.version == 0:
		s.addGap("tasks can use all files and processes of the account %s, including those of other tasks, because %s",
			a.name, s.landlock.missing())
	case !s.seccomp:
		s.addGap("tasks can stop the processes of the account %s and empty its files, "+
			"because the kernel has no seccomp filters", a.name)
	case s.landlock.scoped&unix.LANDLOCK_SCOPE_SIGNAL == 0:
		s.addGap("tasks can stop each other and the other processes of the account %s: "+
			"use Linux 6.12 with its latest fixes, or do without --task-user", a.name)
	}
	for _, socket := range s.openSockets(a.uid, a.access) {
		s.addGap("tasks can use %s like the account %s, and start programs outside of the sandbox with it: "+
			"give --task-user an account that cannot use this socket", socket, a.name)
	}
}

// openSockets returns sockets through which the tasks of a user can control other programs. access
// checks the rights of that user.
func (s *Sandbox) openSockets(uid uint32, access func(path string, mode uint32) error) (found []string) {
	if s.landlock.version >= landlockSockets {
		return nil
	}
	for _, socket := range []string{
		fmt.Sprintf("/run/user/%d/bus", uid), fmt.Sprintf("/run/user/%d/systemd/private", uid),
		"/run/docker.sock", "/run/podman/podman.sock", "/run/containerd/containerd.sock",
	} {
		if access(socket, unix.W_OK) == nil {
			found = append(found, socket)
		}
	}
	return found
}

var (
	// denied matches how the C library, Go and Node.js say that a file has another owner.
	denied = regexp.MustCompile(`(?i)permission denied|operation not permitted`)
	// deniedFile matches such errors that are about a file even if they name none, unlike the refusals
	// of servers.
	deniedFile = regexp.MustCompile(`\[Errno 13\]|: [Pp]ermission denied\s*$|\bEACCES\b|` +
		`readonly database|unable to open database file`)
	// absolutePath matches the start of an absolute path.
	absolutePath = regexp.MustCompile("(^|[ ('\"`‘])/")
	// reporter matches the path of a shell or script that reports an error: "/bin/sh: 1: ".
	reporter = regexp.MustCompile(`(^|: )/\S+: (\d+: |line \d+: )`)
	// namedPath matches an absolute path in quotes, before a colon, or as a word.
	namedPath = regexp.MustCompile(`"(/[^"]*)|['‘](/[^'’]*)|(?:^| )(/[^:]*): |[ (](/[^\s:,)]*)`)
	// systemFolders have the files that programs try on their own, and that nobody should open to tasks.
	systemFolders = []string{"/bin", "/dev", "/etc", "/lib", "/proc", "/run", "/sbin", "/sys", "/usr"}
)

// Hint returns a sentence without a full stop that explains an error of a task, or "" if the sandbox
// is not a likely cause. text is the error's message, or what the task printed last.
func (s *Sandbox) Hint(text string) string {
	if s == nil {
		return ""
	}
	lower := strings.ToLower(text)
	switch {
	case strings.Contains(text, "--task-user"): // here and below, the runner for Python has already explained it
		return ""
	case s.users.enabled() && s.account == nil && s.deniedInShared(text):
		return "This node runs as root, so each process of a task has a user of its own, and cannot change a file " +
			"in a --task-write folder that another user created. To run all tasks as one account, start the node " +
			"with --task-user NAME, and give the files to that account"
	case s.account != nil && s.deniedInShared(text):
		return "On this node, tasks run as the account of --task-user, " + s.account.name + ". It needs rights to the " +
			"files in a --task-write folder, and not only to the folder"
	case s.usesLandlock(!s.tasksShareUser()) && s.landlock.blocksRenames() &&
		(strings.Contains(lower, "cross-device link") || strings.Contains(text, "EXDEV")):
		return "Before Linux 5.19, the sandbox cannot allow renaming or linking a file from one folder to another. " +
			"Copy it instead, as shutil.move and mv do, or use a newer kernel"
	case s.tasksShareUser() && s.seccomp && s.landlock.ignoresTruncate() &&
		strings.Contains(lower, "function not implemented") && strings.Contains(lower, "truncate"):
		return "Before Linux 6.2, the sandbox cannot allow truncating a file by its name. " +
			"Open it for writing and use ftruncate, or use a newer kernel"
	case strings.Contains(text, "--task-write"):
		return ""
	}
	for line := range strings.Lines(text) {
		if hint := s.hintForPath(reporter.ReplaceAllString(line, " ")); hint != "" {
			return hint
		}
	}
	return ""
}

// hintForPath explains a line of an error about a path that the operator has not opened to tasks.
func (s *Sandbox) hintForPath(line string) string {
	isDenied := strings.Contains(strings.ToLower(line), "permission denied")
	if !isDenied && !strings.Contains(line, "No such file") || s.landlock.version == 0 && !s.users.enabled() {
		return ""
	}
	for _, match := range namedPath.FindAllStringSubmatch(line, 4) {
		path := filepath.Clean(strings.Join(match[1:], ""))
		start, _, isPattern := strings.Cut(path, "*") // a shell keeps a pattern if it cannot list the folder
		if isPattern {
			path = filepath.Dir(start + "*")
		}
		if isInside(slices.Concat(systemFolders, s.cfg.Private, s.cfg.Write), path) || s.system.isPrivate(path) ||
			!isDenied && isInside(s.cfg.Read, path) {
			continue
		}
		// The answer must not tell a task what is in a folder that it cannot enter.
		isHidden := s.hides(path)
		if !isDenied && !isHidden && !(isPattern && isDir(path)) {
			continue
		}
		folder := filepath.Dir(path)
		switch {
		case folder == "/tmp" && !isDir(path):
			return "The node's sandbox does not contain /tmp. Use $TMPDIR, or open a folder to tasks with " +
				"`pytasks up --shared PATH`, --task-read or --task-write"
		case s.hasPrivate(path): // Open would refuse it
			folder = filepath.Join(path, "SUBFOLDER")
		case isPattern || !isHidden && isDir(path) || s.hasPrivate(folder):
			folder = path
		}
		hint := fmt.Sprintf("The node's sandbox denies access to %s. To open it to tasks, run `pytasks up --shared %[1]s`, "+
			"or start the nodes with --task-read or --task-write", quote(folder))
		if !s.tasksShareUser() {
			hint += ". If only its owner may use it, also pass --task-user OWNER"
		}
		return hint
	}
	return ""
}

func (s *Sandbox) hasPrivate(folder string) bool {
	return folder == "/" || slices.ContainsFunc(s.cfg.Private, func(private string) bool { return contains(folder, private) })
}

// hides reports whether a path is inside of a folder that exists, and that the users of tasks cannot enter.
func (s *Sandbox) hides(path string) bool {
	files := &s.users.files
	if s.account != nil {
		files = &s.account.files
	}
	if !s.users.enabled() || files.isOpen == nil {
		return false
	}
	files.mu.Lock()
	closed := files.obstacle(path)
	files.mu.Unlock()
	return isDir(closed)
}

// deniedInShared reports whether a line of text is a permission error that may be about a file in
// Config.Write. SQLite names no file, and a relative path could be anywhere.
func (s *Sandbox) deniedInShared(text string) bool {
	if len(s.cfg.Write) == 0 {
		return false
	}
	for line := range strings.Lines(text) {
		named := func(path string) bool { return strings.Contains(line, path) || strings.Contains(line, s.resolve(path)) }
		if denied.MatchString(line) && slices.ContainsFunc(s.cfg.Write, named) ||
			deniedFile.MatchString(line) && !absolutePath.MatchString(reporter.ReplaceAllString(line, " ")) {
			return true
		}
	}
	return false
}
