package datadir

import (
	"errors"
	"fmt"
	"io/fs"
	"unsafe"

	"golang.org/x/sys/windows"
)

// ownerOf returns 0, because Windows has no numeric user IDs.
func ownerOf(fs.FileInfo) int { return 0 }

// restrictToUser replaces the folder's access control list (ACL) with one that admits only this
// process's user, the system and the administrators. New files in the folder inherit the list.
func restrictToUser(folder string) error {
	token, err := windows.GetCurrentProcessToken().GetTokenUser()
	if err != nil {
		return err
	}
	user := token.User.Sid
	if err := setACL(folder, "D:P(A;OICI;FA;;;SY)(A;OICI;FA;;;BA)(A;OICI;FA;;;"+user.String()+")"); err != nil {
		return fmt.Errorf("cannot set the permissions of %s: %w; remove it, or use NTFS", folder, err)
	}
	actual, err := windows.GetNamedSecurityInfo(folder, windows.SE_FILE_OBJECT, windows.OWNER_SECURITY_INFORMATION|windows.DACL_SECURITY_INFORMATION)
	if err != nil {
		return fmt.Errorf("cannot read the permissions of %s: %w; remove it, or use NTFS", folder, err)
	}
	if !isPrivate(actual, user) {
		return fmt.Errorf("%s is accessible to other users; remove it, or use NTFS", folder)
	}
	return nil
}

// setACL sets a folder's ACL, which is given in the Security Descriptor Definition Language. It
// avoids SetNamedSecurityInfo, because Wine's version adds the entries of the parent folder.
func setACL(folder, acl string) error {
	descriptor, err := windows.SecurityDescriptorFromString(acl)
	if err != nil {
		return err
	}
	name, err := windows.UTF16PtrFromString(folder)
	if err != nil {
		return err
	}
	handle, err := windows.CreateFile(name, windows.GENERIC_READ|windows.WRITE_DAC, windows.FILE_SHARE_READ|windows.FILE_SHARE_WRITE,
		nil, windows.OPEN_EXISTING, windows.FILE_FLAG_BACKUP_SEMANTICS, 0)
	if err != nil {
		return err
	}
	err = windows.SetKernelObjectSecurity(handle, windows.DACL_SECURITY_INFORMATION, descriptor)
	return errors.Join(err, windows.CloseHandle(handle))
}

// isPrivate reports whether a security descriptor names only trusted accounts. That includes the
// owner, who can always change the ACL.
func isPrivate(descriptor *windows.SECURITY_DESCRIPTOR, user *windows.SID) bool {
	if descriptor == nil {
		return false
	}
	isTrusted := func(account *windows.SID) bool {
		return account.Equals(user) || account.IsWellKnown(windows.WinLocalSystemSid) || account.IsWellKnown(windows.WinBuiltinAdministratorsSid)
	}
	owner, _, _ := descriptor.Owner()
	acl, _, _ := descriptor.DACL()
	if owner == nil || acl == nil { // without an ACL, everyone has access
		return false
	}
	for i := range uint32(acl.AceCount) {
		var entry *windows.ACCESS_ALLOWED_ACE
		if err := windows.GetAce(acl, i, &entry); err != nil {
			return false
		}
		if !isTrusted((*windows.SID)(unsafe.Pointer(&entry.SidStart))) {
			return false
		}
	}
	return isTrusted(owner)
}
