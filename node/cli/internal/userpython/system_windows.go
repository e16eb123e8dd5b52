package userpython

import (
	"os"
	"os/exec"
	"syscall"

	"golang.org/x/sys/windows"
)

const pythonName = "python"

// programFolders has the top of an environment, because conda puts python.exe there.
var programFolders = []string{"Scripts", ""}

// working returns the first interpreter that starts, or "". What is on the PATH may be a launcher, a batch file of pyenv,
// or a stand-in that only points to the Microsoft Store.
func working(first string) string {
	for _, name := range []string{first, "python3", "py"} {
		out, err := exec.Command(name, "-I", "-c", "import sys; sys.stdout.buffer.write(sys.executable.encode())").Output()
		if _, absent := os.Lstat(string(out)); err == nil && absent == nil {
			return string(out)
		}
	}
	return ""
}

// isTrusted reports whether a folder belongs to this user or to the administrators. Anybody can create C:\Temp\.venv.
func isTrusted(dir string) bool {
	security, err := windows.GetNamedSecurityInfo(dir, windows.SE_FILE_OBJECT, windows.OWNER_SECURITY_INFORMATION)
	if err != nil {
		return false
	}
	owner, _, _ := security.Owner()
	me, err := windows.GetCurrentProcessToken().GetTokenUser()
	return owner != nil && err == nil && (owner.Equals(me.User.Sid) ||
		owner.IsWellKnown(windows.WinBuiltinAdministratorsSid) || owner.IsWellKnown(windows.WinLocalSystemSid))
}

func ownGroup() *syscall.SysProcAttr {
	return &syscall.SysProcAttr{CreationFlags: windows.CREATE_NEW_PROCESS_GROUP}
}

// interrupt sends Ctrl-Break, because Windows cannot send Ctrl-C to one group.
func interrupt(p *os.Process) error {
	return windows.GenerateConsoleCtrlEvent(windows.CTRL_BREAK_EVENT, uint32(p.Pid))
}
