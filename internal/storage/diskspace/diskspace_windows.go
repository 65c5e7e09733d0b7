package diskspace

import (
	"fmt"

	"golang.org/x/sys/windows"
)

// Of returns the capacity of the file system that contains dir.
func Of(dir string) (Space, error) {
	var space Space
	name, err := windows.UTF16PtrFromString(dir)
	if err == nil {
		err = windows.GetDiskFreeSpaceEx(name, &space.Free, &space.Size, nil)
	}
	if err != nil {
		return Space{}, fmt.Errorf("cannot determine the free space in %s: %w", dir, err)
	}
	return space, nil
}
