// Package freeport finds addresses for servers that have to know them before they start.
package freeport

import (
	"errors"
	"fmt"
	"math/rand/v2"
	"net"
	"sync"
	"time"
)

// claims keeps the sockets of claim open until the process ends.
var claims sync.Map

// Address returns a loopback address with a port on which nothing listens. The port also stays
// free while a server restarts: it is below those that systems give to outgoing connections,
// and no other call returns it, in any process, while this process runs.
func Address() (string, error) {
	var failed error
	for range 20 {
		address := fmt.Sprintf("127.0.0.1:%d", 10_000+rand.IntN(20_000))
		err := claim(address)
		if err == nil {
			return address, nil
		}
		failed = errors.Join(failed, err)
	}
	return "", fmt.Errorf("find a free port: %w", failed)
}

// claim locks a port by binding the UDP port with the same number, and checks that the TCP port is
// free. It checks by dialling, because a child process that is being forked could briefly inherit a
// listener.
func claim(address string) error {
	lock, err := net.ListenPacket("udp", address)
	if err != nil {
		return err
	}
	if conn, err := net.DialTimeout("tcp", address, time.Second); err == nil {
		return errors.Join(fmt.Errorf("%s is in use", address), conn.Close(), lock.Close())
	}
	claims.Store(address, lock)
	return nil
}
