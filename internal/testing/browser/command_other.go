//go:build !linux

package browser

import "os/exec"

func prepare(*exec.Cmd) {}
