package server

import (
	"cmp"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/evtlog/evtlog/archive"
	"github.com/evtlog/evtlog/httplog"
	"github.com/evtlog/evtlog/internal/admin/datadir"
	"github.com/evtlog/evtlog/internal/codec/redact"
	"github.com/evtlog/evtlog/internal/codec/timearg"
	"github.com/evtlog/evtlog/internal/redis/redislog"
)

// Check validates the configuration and returns a summary for "evtlog serve --check". It reads the
// files that the configuration refers to, but opens no connections.
func (c Config) Check() (string, error) {
	c = c.withDataDefaults()
	if err := c.validate(); err != nil {
		return "", err
	}
	s := secrets{cfg: c.HTTP}
	if err := s.load(); err != nil {
		return "", err
	}
	redis, err := c.describeRedis()
	if err != nil {
		return "", err
	}
	if err := c.checkComponents(); err != nil {
		return "", err
	}
	if c.Data != "" {
		c.Archive.Bucket, err = datadir.Check(c.Data, c.dataOptions())
		if err != nil {
			return "", err
		}
	}
	var b columnWriter
	address := c.HTTP.scheme() + "://" + c.HTTP.Listen
	who := "(no authentication, open to all users of this host)"
	if tokens := s.tokens.Load(); tokens != nil {
		who = fmt.Sprintf("(authentication required, tokens: %d)", len(*tokens))
	}
	b.add("http", "%s %s", address, who)
	if c.HTTP.cleartextTokens() {
		b.add("warning", cleartextWarning)
	}
	if c.HTTP.hasConsole() {
		b.add("console", "%s%s", address, consolePath)
	}
	if c.Health.Listen != "off" {
		b.add("health", "http://%s/readyz", c.Health.Listen)
	}
	b.add("redis", "%s", redis)
	c.describeStreams(&b)
	return b.String(), nil
}

func (c Config) describeRedis() (string, error) {
	if c.inProcess() {
		return "the in-process Redis", nil
	}
	return c.Redis.describe()
}

func (c Config) describeStreams(b *columnWriter) {
	for _, stream := range c.Streams {
		stream = c.effective(stream)
		b.add("stream", "%s %s", stream.Name, stream.describe(c.Archive))
		if c.Archive.configured() && !stream.ReadOnly {
			b.add("", "%s", stream.Durability.describe())
		}
		if c.inProcess() && stream.Durability.isBatch() {
			b.add("warning", "a crash loses acknowledged records of %s that are not yet archived", stream.Name)
		}
		if isPattern(stream.Name) && !stream.ReadOnly {
			b.add("", "streams are created by their first append or PUT, up to %d across all patterns", cmp.Or(c.MaxStreams, defaultMaxStreams))
		}
		if stream.Expire > 0 {
			b.add("expire", "records of %s are permanently deleted after %s", stream.Name, time.Duration(stream.Expire))
		}
	}
	for _, consumer := range c.Consumers {
		b.add("push", "%s", consumer.describe())
	}
	if c.Archive.Bucket != "" {
		b.add("bucket", "long-term history is stored as Parquet in %s", c.Archive.Bucket)
	}
}

// effective returns the settings of a stream after the defaults and limits of the in-process Redis are applied.
func (c Config) effective(stream Stream) Stream {
	if !c.inProcess() {
		return stream
	}
	cfg := datadir.InProcessDefaults(stream.config(nil))
	stream.KeepLast = cfg.Retention.Last
	stream.KeepFor = timearg.Duration(cfg.Retention.For)
	return stream
}

// checkComponents runs the validation that the runtime, the handler and the archive perform at
// startup.
func (c Config) checkComponents() error {
	var unopened archive.Archive
	if c.Archive.configured() {
		unopened = struct{ archive.Archive }{}
	}
	for i, s := range c.Streams {
		if err := s.config(unopened).Check(); err != nil {
			return fmt.Errorf("streams[%d]: %w", i, err)
		}
		if slices.ContainsFunc(c.Streams[:i], func(other Stream) bool { return other.Name == s.Name }) {
			return fmt.Errorf("streams[%d]: stream %s is declared twice; remove one declaration", i, s.Name)
		}
	}
	if _, err := httplog.New(nil, httplog.Options{Authorize: httplog.Public, Origins: c.HTTP.Origins, MaxLive: c.HTTP.MaxLive}); err != nil {
		return fmt.Errorf("http: %w", err)
	}
	if c.Data != "" {
		return nil // Start creates the directories
	}
	return c.Archive.check()
}

// describe returns only the hosts: any other part of the URL may hold a password.
func (r Redis) describe() (string, error) {
	addresses, err := redislog.Config{URL: r.URL}.Addresses()
	if err != nil {
		return "", fmt.Errorf("redis.url: %w", err)
	}
	return strings.Join(addresses, ", "), nil
}

func (s Stream) describe(a Archive) string {
	if s.ReadOnly {
		return "is read-only: this server does not append to it or trim it"
	}
	switch {
	case s.ExternalArchive:
		return "is archived and trimmed by another process"
	case s.KeepLast > 0:
		return fmt.Sprintf("keeps the last %d records in Redis%s", s.KeepLast, a.describe())
	case s.KeepFor > 0:
		return fmt.Sprintf("keeps the records of the last %s in Redis%s", s.KeepFor, a.describe())
	}
	return "keeps all records in Redis" + a.describe()
}

// describe returns a clause that names the archive, or "" if no archive is configured.
func (a Archive) describe() string {
	switch {
	case a.File != "":
		return " and is archived to " + a.File
	case len(a.Nodes) > 0:
		return " and is archived to the nodes " + strings.Join(a.Nodes, ", ")
	}
	return ""
}

// Describe returns the startup banner, which lists the server's storage, its crash guarantees and
// example commands.
func (s *Server) Describe() string {
	var b columnWriter
	fmt.Fprintf(&b, "serving %s\n\n", s.URL())
	s.describeRedis(&b)
	s.cfg.describeStreams(&b)
	b.WriteString("\n")
	if s.cfg.HTTP.hasConsole() {
		b.add("console", "%s%s", s.URL(), consolePath)
	}
	first := s.cfg.Streams[0]
	first.Name = exampleName(first.Name)
	if !first.ReadOnly {
		curl := "curl"
		if s.cfg.HTTP.Tokens != "" {
			curl += ` -H "Authorization: Bearer $EVTLOG_TOKEN"`
		}
		b.add("append", `%s -d '{"hello":"world"}' %s/%s`, curl, s.URL(), first.Name)
	}
	b.add("read", "evtlog replay %s --server %s", first.Name, s.URL())
	if s.directory != nil {
		b.add("inspect", "evtlog doctor --data %s", s.cfg.Data)
	}
	if s.health != nil {
		b.add("metrics", "http://%s/metrics", s.health.address)
	}
	return b.String()
}

func (s *Server) describeRedis(b *columnWriter) {
	switch {
	case s.cfg.inProcess():
		b.add("redis", "%s", s.directory.DescribeRedis())
		b.add("crash", "%s", s.describeSurvival("archived records survive a crash, but newer records are lost even if acknowledged"))
		b.add("", "groups and idempotency keys are restored, and recent records may be redelivered")
	case s.cfg.Archive.configured(), !slices.ContainsFunc(s.cfg.Streams, func(s Stream) bool { return !s.ExternalArchive }):
		b.add("redis", "%s", s.redisHosts)
		b.add("crash", "%s", s.describeSurvival("archived records, groups and idempotency keys survive a crash, and newer records are as durable as your Redis"))
	default:
		b.add("redis", "%s", s.redisHosts)
		b.add("crash", "no archive is configured, so records and groups are only as durable as your Redis")
	}
}

// describeSurvival returns the guarantee of commit durability if the server writes every stream with it, and otherwise the weaker one.
func (s *Server) describeSurvival(weaker string) string {
	for _, stream := range s.cfg.Streams {
		if stream.ReadOnly || stream.ExternalArchive || stream.Durability.isBatch() {
			return weaker
		}
	}
	return "every acknowledged record survives a crash"
}

// columnWriter builds text with a label column, and redacts credentials in URLs.
type columnWriter struct{ strings.Builder }

func (b *columnWriter) add(label, format string, args ...any) {
	fmt.Fprintf(b, "%-8s %s\n", label, redact.URLs(fmt.Sprintf(format, args...)))
}
