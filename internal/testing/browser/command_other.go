//go:build tooltests && !linux

package browser

import "os/exec"

func prepare(*exec.Cmd) {}
