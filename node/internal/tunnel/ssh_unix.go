//go:build unix

package tunnel

import (
	"cmp"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
)

const (
	hasMasters = true
	needsLogin = "to log in without a question, use a key (`ssh-copy-id`, `ssh-add`), or put `ControlMaster auto`, " +
		"`ControlPath ~/.ssh/master-%C` and `ControlPersist 8h` into ~/.ssh/config and log in once"
)

// askpassGuard ends an ssh that gets no answer to a question. It would go on with an empty password.
const askpassGuard = `#!/bin/sh
[ "$WRAPPED_ASKPASS" ] && "$WRAPPED_ASKPASS" "$@" && exit
case $SSH_ASKPASS_PROMPT$1 in none*|confirm*|"Enter passphrase"*) exit 1; esac
echo "Permission denied without an answer to:" $1 >&2; kill -9 $PPID
`

// Start starts an ssh, which ends when its input closes.
func Start(cmd *exec.Cmd) error { return cmd.Start() }

// detach keeps the terminal and its Ctrl-C away from ssh. Cancelling it also ends a ProxyCommand.
func detach(cmd *exec.Cmd) {
	cmd.SysProcAttr = &syscall.SysProcAttr{Setsid: true}
	cmd.Cancel = func() error { return syscall.Kill(-cmd.Process.Pid, syscall.SIGKILL) }
}

// guard keeps each ssh below cmd from sending a password that askpass has not given it.
func guard(cmd *exec.Cmd, askpass string) {
	cache, err := os.UserCacheDir()
	script := filepath.Join(cache, "pytasks", "askpass")
	if old, _ := os.ReadFile(script); err == nil && string(old) != askpassGuard {
		err = cmp.Or(os.MkdirAll(filepath.Dir(script), 0o700), os.WriteFile(script, []byte(askpassGuard), 0o700))
	}
	if _, denied := exec.LookPath(script); cmp.Or(err, denied) != nil {
		cmd.Err = &Error{cmp.Or(err, denied).Error(), "set XDG_CACHE_HOME to a folder that can hold programs"}
	}
	cmd.Env = append(os.Environ(), "SSH_ASKPASS="+script, "WRAPPED_ASKPASS="+askpass, "SSH_ASKPASS_REQUIRE=",
		"DISPLAY="+cmp.Or(os.Getenv("DISPLAY"), "none")) // without a display, ssh ignores SSH_ASKPASS
}

// usersAskpass returns the program that ssh would ask for a password, or "".
func usersAskpass() string {
	require := os.Getenv("SSH_ASKPASS_REQUIRE")
	if require == "never" || require != "force" && os.Getenv("DISPLAY")+os.Getenv("WAYLAND_DISPLAY") == "" {
		return ""
	}
	return os.Getenv("SSH_ASKPASS")
}

func program() string { return "ssh" }

// quote makes one word of a ProxyCommand, for sh, csh and fish.
func quote(word string) string { return "'" + strings.ReplaceAll(word, "'", `'"'"'`) + "'" }
