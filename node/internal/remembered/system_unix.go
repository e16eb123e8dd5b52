//go:build unix

package remembered

import (
	"cmp"
	"io"
	"io/fs"
	"os"
	"os/exec"
	"os/user"
	"path/filepath"
	"strconv"
	"strings"
	"syscall"

	"pytasks/node/internal/local"
)

const settingsVariable = "HOME"

// settingsDir returns the folder for the settings of this user's programs, or "".
func settingsDir(getenv func(string) string) string {
	home := getenv(settingsVariable)
	if home == "" && os.Getenv(settingsVariable) == "" { // otherwise the caller hides it on purpose
		home = homeOfAccount()
	}
	if home == "" {
		return ""
	}
	return filepath.Join(home, ".config")
}

// homeOfAccount returns "" for a user without an account, as in some containers.
func homeOfAccount() string {
	if account, err := user.Current(); err == nil {
		return account.HomeDir
	}
	// Without the C library, Go does not find the accounts of LDAP.
	entry, _ := exec.Command("/usr/bin/getent", "passwd", strconv.Itoa(os.Getuid())).Output()
	if fields := strings.Split(string(entry), ":"); len(fields) == 7 {
		return fields[5]
	}
	return ""
}

// whenFree calls f. Only Windows has to wait for other programs that use a file.
func whenFree(f func() error) error { return f() }

// AnnounceDev makes the clients of this user prefer a node to their current cluster, until stop is called. The file is
// locked, so that it also stops counting if this process is killed.
func AnnounceDev(tokenDir, url string) (stop func(), err error) {
	if err := local.MakeOwnDir(tokenDir); err != nil {
		return nil, err
	}
	file, err := os.CreateTemp(tokenDir, "dev-")
	if err != nil {
		return nil, err
	}
	stop = func() { _, _ = os.Remove(file.Name()), file.Close() }
	if _, err = file.WriteString(url); err == nil {
		err = syscall.Flock(int(file.Fd()), syscall.LOCK_EX)
	}
	if err != nil {
		stop()
	}
	return stop, err
}

// runningDev returns a URL that was passed to AnnounceDev, or "".
func runningDev(tokenDir string) (url string) {
	if local.CheckOwnDir(tokenDir) != nil {
		return ""
	}
	names, _ := fs.Glob(os.DirFS(tokenDir), "dev-*") // fails only for a bad pattern
	for _, name := range names {
		if file, err := os.Open(filepath.Join(tokenDir, name)); err == nil {
			if syscall.Flock(int(file.Fd()), syscall.LOCK_SH|syscall.LOCK_NB) == syscall.EWOULDBLOCK {
				text, _ := io.ReadAll(io.LimitReader(file, maxFile))
				url = cmp.Or(url, string(text))
			}
			file.Close()
		}
	}
	return url
}
