package datadir

import (
	"strings"
	"testing"

	"golang.org/x/sys/windows"
)

func parseDescriptor(t *testing.T, text string) *windows.SECURITY_DESCRIPTOR {
	t.Helper()
	descriptor, err := windows.SecurityDescriptorFromString(text)
	if err != nil {
		t.Fatal(err)
	}
	return descriptor
}

// In the text of a security descriptor, WD is everyone, SY the system and BA the administrators.
func TestSocketFolderIsClosedToOtherUsers(t *testing.T) {
	folder := t.TempDir()
	if err := setACL(folder, "D:(A;OICI;FA;;;WD)"); err != nil {
		t.Fatal(err)
	}
	if err := makePrivateFolder(folder); err != nil {
		t.Fatal(err)
	}
	got, err := windows.GetNamedSecurityInfo(folder, windows.SE_FILE_OBJECT, windows.DACL_SECURITY_INFORMATION)
	if err != nil || strings.Contains(got.String(), ";WD)") {
		t.Errorf("the folder has the permissions %s, %v", got, err)
	}
}

func TestFolderOfAnotherUserIsNotPrivate(t *testing.T) {
	const me, other = "S-1-5-21-1-2-3-1000", "S-1-5-21-1-2-3-1001"
	user, _ := windows.StringToSid(me)
	for text, want := range map[string]bool{
		"O:BAD:(A;;FA;;;SY)(A;;FA;;;" + me + ")": true,
		"O:BAD:(A;;FA;;;SY)(A;;FR;;;WD)":         false,
		"O:" + other + "D:(A;;FA;;;SY)":          false,
		"O:BA":                                   false,
	} {
		if got := isPrivate(parseDescriptor(t, text), user); got != want {
			t.Errorf("%s: private is %t", text, got)
		}
	}
}
