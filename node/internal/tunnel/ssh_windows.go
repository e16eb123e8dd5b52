package tunnel

import (
	"cmp"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"syscall"
	"unsafe"

	"golang.org/x/sys/windows"
)

const (
	hasMasters = false
	needsLogin = "to log in without a question, add your public key to ~/.ssh/authorized_keys on that machine; " +
		"if the key has a passphrase, start the service ssh-agent and run `ssh-add`"
)

var beforeQuote = regexp.MustCompile(`(\\+)("|$)`)

// Start starts an ssh in a job. Windows then ends it with this program, and ends its ProxyCommand with it.
func Start(cmd *exec.Cmd) error {
	job, err := windows.CreateJobObject(nil, nil)
	if err != nil {
		return err
	}
	var limits windows.JOBOBJECT_EXTENDED_LIMIT_INFORMATION
	limits.BasicLimitInformation.LimitFlags = windows.JOB_OBJECT_LIMIT_KILL_ON_JOB_CLOSE
	_, err = windows.SetInformationJobObject(job, windows.JobObjectExtendedLimitInformation,
		uintptr(unsafe.Pointer(&limits)), uint32(unsafe.Sizeof(limits)))
	if err = cmp.Or(err, cmd.Start()); err != nil {
		_ = windows.CloseHandle(job)
		return err
	}
	// If these fail, ssh has ended already, or still ends when its input closes.
	const rights = windows.PROCESS_SET_QUOTA | windows.PROCESS_TERMINATE | windows.SYNCHRONIZE
	ssh, _ := windows.OpenProcess(rights, false, uint32(cmd.Process.Pid))
	_ = windows.AssignProcessToJobObject(job, ssh)
	go func() {
		_, _ = windows.WaitForSingleObject(ssh, windows.INFINITE)
		_, _ = windows.CloseHandle(job), windows.CloseHandle(ssh)
	}()
	return nil
}

// detach gives ssh a hidden console of its own, which gets no Ctrl-C. Without any, ssh would not wait for answers.
func detach(cmd *exec.Cmd) {
	cmd.SysProcAttr = &syscall.SysProcAttr{CreationFlags: windows.CREATE_NO_WINDOW}
}

// guard makes each ssh below cmd ask on the hidden console. It waits there until the login takes too long.
func guard(cmd *exec.Cmd, _ string) {
	cmd.Env = append(os.Environ(), "SSH_ASKPASS_REQUIRE=never", "DISPLAY=")
}

// usersAskpass returns "". If that program were cancelled, nothing could keep ssh from sending an empty password.
func usersAskpass() string { return "" }

// program returns the ssh on the PATH. For a bare name, Windows would search the current folder first.
func program() string {
	for _, dir := range filepath.SplitList(os.Getenv("PATH")) {
		if path, err := exec.LookPath(filepath.Join(dir, "ssh.exe")); err == nil && filepath.IsAbs(path) {
			return path
		}
	}
	return "ssh.exe" // os/exec reports that it is missing
}

// quote makes one word of a ProxyCommand, for CreateProcess and for the sh that the ssh of Git uses.
func quote(word string) string {
	return `"` + strings.ReplaceAll(beforeQuote.ReplaceAllString(word, "$1$1$2"), `"`, `\"`) + `"`
}
