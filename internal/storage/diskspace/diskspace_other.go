//go:build !linux && !darwin && !windows

package diskspace

import "errors"

// Of returns [errors.ErrUnsupported] on this system.
func Of(string) (Space, error) { return Space{}, errors.ErrUnsupported }
