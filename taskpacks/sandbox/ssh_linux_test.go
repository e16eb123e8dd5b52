package sandbox

import (
	"fmt"
	"os"
	"testing"

	"golang.org/x/sys/unix"
)

// TestSSHStarts gives ssh settings like those of RHEL, in a mount namespace, and runs it as an ordinary user.
func TestSSHStarts(t *testing.T) {
	if os.Geteuid() == testUID {
		s, dir := mustOpen(t, Config{}), t.TempDir()
		a := Access{Read: []string{dir}, ReadOnly: []Shown{{dir, "/pytasks-test"}}}
		check(t, s, a, map[string]bool{"list:/pytasks-test": true, "ssh:connecttimeout 17": true})
		return
	}
	needUsers(t)
	dir := publicFolder(t)
	for name, text := range map[string]string{
		"ssh/ssh_config":   "Include /etc/ssh/d/*.conf absent\n",
		"ssh/d/a.conf":     "Match final all\n\tinclude = \"the policy\"\n",
		"policies/ssh.txt": "ConnectTimeout 17\nInclude /etc/ssh/empty\n",
		"ssh/empty":        "",
		"passwd":           fmt.Sprintf("ann:x:%d:%d::/nonexistent:/bin/sh\n", testUID, testGID),
	} {
		must(t, os.WriteFile(write(t, dir+"/"+name), []byte(text), 0o644))
	}
	must(t, os.Symlink("/opt/ssh.txt", dir+"/ssh/the policy"))
	again := repeatAsUser(t)
	must(t, runOnNewThread(func() error {
		if err := unix.Unshare(unix.CLONE_NEWNS); err != nil {
			return err
		}
		err := unix.Mount("", "/", "", unix.MS_REC|unix.MS_SLAVE, "")
		for _, m := range []mount{{"/ssh", "/etc/ssh"}, {"/policies", "/opt"}, {"/passwd", "/etc/passwd"}} {
			if err == nil {
				err = unix.Mount(dir+m.what, m.where, "", unix.MS_BIND, "")
			}
		}
		if err != nil {
			return err
		}
		return again.run()
	}))
}
