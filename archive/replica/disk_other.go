//go:build !linux && !darwin

package replica

import "math"

// freeSpace is not known on this system; the disk then simply rejects writes.
func freeSpace(string) (uint64, error) { return math.MaxUint64, nil }
