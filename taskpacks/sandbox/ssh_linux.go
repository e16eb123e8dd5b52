package sandbox

import (
	"errors"
	"os"
	"path/filepath"
	"regexp"
	"strconv"
	"strings"

	"golang.org/x/sys/unix"
)

// In the helper's user namespace, the files of root belong to nobody. ssh does not start unless each file that its
// settings include belongs to root or to the user. So the process gets copies of its own.

const sshFolder = "/etc/ssh"

// sshInclude matches a line with the keyword Include, and sshWord one of its patterns.
var sshInclude, sshWord = regexp.MustCompile(`(?im)^[ \t]*include[ \t=]+(.*)`), regexp.MustCompile(`"[^"]*"|\S+`)

// findIncluded adds the files that some settings of ssh include, also indirectly, with their contents.
func findIncluded(settings []byte, found map[string][]byte) {
	for _, line := range sshInclude.FindAllSubmatch(settings, -1) {
		for _, pattern := range sshWord.FindAllString(string(line[1]), -1) {
			if pattern = strings.Trim(pattern, `"'`); !filepath.IsAbs(pattern) {
				pattern = filepath.Join(sshFolder, pattern)
			}
			paths, _ := filepath.Glob(pattern)
			for _, path := range paths {
				// ssh must still refuse a file that others can change.
				if info, err := os.Stat(path); err != nil || info.Mode()&(os.ModeType|0o022) != 0 || found[path] != nil {
					continue
				}
				if text, err := os.ReadFile(path); err == nil {
					found[path] = text
					findIncluded(text, found)
				}
			}
		}
	}
}

// copySSHSettings mounts the copies over the included files.
func copySSHSettings() error {
	settings, _ := os.ReadFile(sshFolder + "/ssh_config")
	files, mounts := map[string][]byte{}, map[string]int{}
	if findIncluded(settings, files); len(files) == 0 {
		return nil
	}
	// Before Linux 6.15, only a file system that is mounted somewhere can be the source of a mount.
	err := unix.Mount("pytasks", sshFolder, "tmpfs", 0, "")
	if err != nil {
		return err
	}
	for path, text := range files {
		own := filepath.Join(sshFolder, strconv.Itoa(len(mounts)))
		unwritten := os.WriteFile(own, text, 0o444)
		fd, unopened := unix.OpenTree(unix.AT_FDCWD, own, unix.OPEN_TREE_CLONE|unix.OPEN_TREE_CLOEXEC)
		mounts[path], err = fd, errors.Join(err, unwritten, unopened)
	}
	err = errors.Join(err, unix.Unmount(sshFolder, unix.MNT_DETACH))
	for path, fd := range mounts { // the helper's exec closes them
		err = errors.Join(err, unix.MoveMount(fd, "", unix.AT_FDCWD, path, unix.MOVE_MOUNT_F_EMPTY_PATH|unix.MOVE_MOUNT_T_SYMLINKS))
	}
	return err
}
