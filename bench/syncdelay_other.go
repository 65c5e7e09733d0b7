//go:build !linux

package main

import "errors"

func delaySyncs(func() error) (int, error) {
	return 0, errors.New("delaying syncs needs Linux; select other rows with -only")
}
