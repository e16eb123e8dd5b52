package userpython

import (
	"os"
	"syscall"

	"golang.org/x/sys/windows"
)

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
