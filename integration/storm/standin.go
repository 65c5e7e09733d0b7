package main

import (
	"context"
	"path/filepath"

	"github.com/evtlog/evtlog/internal/devredis"
)

// The stand-in lives in the first worker, the host, which calls embedded.Start. It freezes and ends with that
// process. The other workers reach its socket through their proxies.

const (
	// standIn is the persistence of a plan without a redis-server.
	standIn = "stand-in"
	// standInKeep is how many archived records of a stream the stand-in keeps at most.
	standInKeep = 1000
)

// standInIsChosen reports whether EVTLOG_REDIS_SERVER names the stand-in.
func standInIsChosen() bool { return devredis.Binary() == standIn }

// hasServer reports whether Redis is a process of its own, with all commands of redis-server.
func hasServer(s setup) bool { return s.persistence != standIn }

// dataDir returns the directory of the host.
func (s *storm) dataDir() string { return filepath.Join(s.dir, "data") }

// cause causes a fault. One that hits the host also hits Redis, and the end of the host is a total loss.
func (s *storm) cause(ctx context.Context, f fault, e *entry) error {
	if hasServer(s.setup) {
		return f.do(ctx, s, e)
	}
	host := s.workers[0]
	before := host.incarnation()
	err := f.do(ctx, s, e)
	if e.Hits == host.name {
		e.Hits = ""
	}
	if host.incarnation() != before {
		e.Since = everything
	}
	return err
}
