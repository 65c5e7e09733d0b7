// Package signals provides the Unix process control that tests use to inject faults. On Windows,
// those tests compile, but sending a signal returns an error.
package signals

import "os"

// KillSelf ends this process as a crash would. It does not return.
func KillSelf() {
	self, err := os.FindProcess(os.Getpid())
	if err == nil {
		err = self.Kill()
	}
	if err != nil {
		panic(err)
	}
	select {}
}
