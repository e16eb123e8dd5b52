package local

import (
	"cmp"
	"io/fs"
	"os"
	"unsafe"

	"golang.org/x/sys/windows"
)

// CreatePrivate creates a new file that only this user can access.
func CreatePrivate(path string) (*os.File, error) {
	var file windows.Handle
	err := create(path, "", func(name *uint16, access *windows.SecurityAttributes) (err error) {
		file, err = windows.CreateFile(name, windows.GENERIC_WRITE, 0, access, windows.CREATE_NEW,
			windows.FILE_ATTRIBUTE_NORMAL, 0)
		return err
	})
	if err != nil {
		return nil, err
	}
	return os.NewFile(uintptr(file), path), nil
}

func makePrivateDir(dir string) error { return create(dir, "OICI", windows.CreateDirectory) }

// create calls f with an ACL that names only this user, and takes nothing over from the folder. Windows ignores modes.
// inheritance has the flags of that entry, in SDDL.
func create(path, inheritance string, f func(*uint16, *windows.SecurityAttributes) error) error {
	user, err := windows.GetCurrentProcessToken().GetTokenUser()
	if err != nil {
		return err
	}
	sid := user.User.Sid.String()
	descriptor, err1 := windows.SecurityDescriptorFromString("O:" + sid + "D:P(A;" + inheritance + ";FA;;;" + sid + ")")
	name, err2 := windows.UTF16PtrFromString(path)
	if err = cmp.Or(err1, err2); err == nil {
		access := windows.SecurityAttributes{SecurityDescriptor: descriptor}
		access.Length = uint32(unsafe.Sizeof(access))
		err = f(name, &access)
	}
	if err != nil {
		return &fs.PathError{Op: "create", Path: path, Err: err}
	}
	return nil
}

// isPrivate reports whether the owner and all who have access are this user, or else can read every file anyway.
func isPrivate(path string, _ fs.FileInfo) bool {
	user, err1 := windows.GetCurrentProcessToken().GetTokenUser()
	descriptor, err2 := windows.GetNamedSecurityInfo(path, windows.SE_FILE_OBJECT,
		windows.OWNER_SECURITY_INFORMATION|windows.DACL_SECURITY_INFORMATION)
	if err1 != nil || err2 != nil {
		return false
	}
	isTrusted := func(sid *windows.SID) bool {
		return sid.Equals(user.User.Sid) || sid.IsWellKnown(windows.WinLocalSystemSid) ||
			sid.IsWellKnown(windows.WinBuiltinAdministratorsSid)
	}
	owner, _, _ := descriptor.Owner()
	list, _, _ := descriptor.DACL()
	if owner == nil || list == nil || !isTrusted(owner) { // without a list, everyone has access
		return false
	}
	for i := range uint32(list.AceCount) {
		var entry *windows.ACCESS_ALLOWED_ACE
		if windows.GetAce(list, i, &entry) != nil ||
			entry.Header.AceType != windows.ACCESS_DENIED_ACE_TYPE && !isTrusted((*windows.SID)(unsafe.Pointer(&entry.SidStart))) {
			return false
		}
	}
	return true
}
