package server

import (
	"fmt"
	"strings"

	"github.com/evtlog/evtlog/internal/privateredis"
)

// withData fills in the keys that Data stands for.
func (c Config) withData() Config {
	if c.Data == "" {
		return c
	}
	defaultTo(&c.Archive.File, c.Data.Archive())
	defaultTo(&c.Archive.Bucket, c.Data.History())
	c.HTTP.Console = true
	return c
}

// private reports whether the server runs a Redis of its own. The URL may also come from a
// variable that was exported for the other commands.
func (c Config) private() bool { return c.Data != "" && c.Data.IsPrivate(c.Redis.URL) }

// private returns the server's own Redis, or nil.
func (s *Server) private() *privateredis.Redis {
	if s.directory == nil {
		return nil
	}
	return s.directory.Private()
}

func (s *Server) embedded() bool { return s.private() != nil && s.private().Program == "" }

// Describe says what the server runs on, what survives a crash, and how clients reach it.
func (s *Server) Describe() string {
	var b lines
	fmt.Fprintf(&b, "serving %s\n\n", s.URL())
	s.describeRedis(&b)
	s.cfg.describeStreams(&b, s.embedded())
	b.WriteString("\n")
	if s.cfg.HTTP.Console {
		b.add("console", "%s%s", s.URL(), consolePath)
	}
	first := s.cfg.Streams[0]
	if !first.ReadOnly {
		b.add("append", `curl -d '{"hello":"world"}' %s/%s`, s.URL(), first.Name)
	}
	b.add("read", "evtlog replay %s --server %s", first.Name, s.URL())
	if s.private() != nil {
		b.add("groups", "EVTLOG_REDIS_URL=%s (this user only)", s.private().URL)
	}
	if s.health != nil {
		b.add("metrics", "http://%s/metrics", s.health.address)
	}
	return b.String()
}

func (s *Server) describeRedis(b *lines) {
	switch {
	case s.embedded():
		b.add("redis", "embedded, because no redis-server 7.0.5 or later is installed")
		b.add("crash", "every record acknowledged over HTTP survives: the reply waits for the archive")
		b.add("", "groups end with this process; install redis-server to keep them")
	case s.private() != nil:
		b.add("redis", "a private %s, with its append-only file in %s", s.private().Program, s.cfg.Data)
		b.add("crash", "every acknowledged record survives, and so do the groups: each write is synced")
	case s.cfg.Archive.configured():
		b.add("redis", "%s", s.redisHosts)
		b.add("crash", "archived records survive; newer ones and the groups are as durable as that Redis")
	default:
		b.add("redis", "%s", s.redisHosts)
		b.add("crash", "records and groups are as durable as that Redis; there is no archive")
	}
}

// lines is text in two columns.
type lines struct{ strings.Builder }

func (b *lines) add(label, format string, args ...any) {
	fmt.Fprintf(b, "%-8s %s\n", label, fmt.Sprintf(format, args...))
}
