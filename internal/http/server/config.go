package server

import (
	"errors"
	"fmt"
	"net"
	"os"
	"reflect"
	"slices"
	"strings"
	"time"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/archive"
	"github.com/evtlog/evtlog/internal/admin/datadir"
	"github.com/evtlog/evtlog/internal/codec/timearg"
	"github.com/evtlog/evtlog/internal/http/httpio"
	"github.com/evtlog/evtlog/internal/storage/replicaapi"
	"github.com/evtlog/evtlog/keyspace"
	"github.com/evtlog/evtlog/runtime"
)

// Config is the YAML configuration of "evtlog serve". An environment variable can override each
// key, for example EVTLOG_HTTP_LISTEN for http.listen. Lists use YAML syntax, as in
// EVTLOG_STREAMS='[{name: shop/orders, keep_last: 1000}]'.
type Config struct {
	// Data is the data directory, which holds the archive file and, by default, the bucket. The
	// directory records which Redis and bucket it was used with.
	Data      datadir.Dir `yaml:"data"`
	Redis     Redis       `yaml:"redis"`
	Streams   []Stream    `yaml:"streams"`
	Consumers []Consumer  `yaml:"consumers"`
	Archive   Archive     `yaml:"archive"`
	HTTP      HTTP        `yaml:"http"`
	Health    Health      `yaml:"health"`
	// MaxStreams stops requests from creating streams once this many are served through patterns.
	// The default is 1000.
	MaxStreams int `yaml:"max_streams"`
	// StopTimeout limits a graceful shutdown. The default is 20s.
	StopTimeout timearg.Duration `yaml:"stop_timeout"`
}

// Redis configures the connection to Redis.
type Redis struct {
	// URL is a redis://, rediss:// or unix:// URL. Default redis://127.0.0.1:6379, or with
	// Config.Data the in-process Redis.
	URL string `yaml:"url"`
}

// Stream configures one stream, or all streams that match a pattern.
type Stream struct {
	// Name is queue/name, such as shop/orders, or the Redis key of an existing stream. A pattern
	// such as shop/* covers every stream in that queue that has no entry of its own. Such a stream
	// is created by its first POST or PUT.
	Name evtlog.StreamName `yaml:"name"`
	// KeepLast or KeepFor limits the records that stay in Redis, by count or by age (such as 7d).
	// By default all records stay, except that the in-process Redis keeps at most 1,000.
	KeepLast int64            `yaml:"keep_last"`
	KeepFor  timearg.Duration `yaml:"keep_for"`
	// Durability determines whether an append waits for the archive: commit (the default) or batch:N. It needs an archive.
	Durability Durability `yaml:"durability"`
	// Expire is the age at which records are deleted from all tiers. It needs an archive.
	Expire timearg.Duration `yaml:"expire"`
	// IdempotencyWindow is how long an Idempotency-Key is remembered. Default 5m.
	IdempotencyWindow timearg.Duration `yaml:"idempotency_window"`
	// Strict makes an append fail with 409 if another process has appended a higher ID in the
	// meantime. By default the record is given a new ID instead.
	Strict bool `yaml:"strict"`
	// ReadOnly means that other programs append to and trim the stream.
	ReadOnly bool `yaml:"read_only"`
	// ExternalArchive declares that another process archives the stream, in an archive that this
	// server cannot access.
	ExternalArchive bool `yaml:"external_archive"`
}

func (s Stream) retention() evtlog.Keep {
	return evtlog.Keep{Last: s.KeepLast, For: time.Duration(s.KeepFor)}
}

// Archive configures durable storage for records. At most one of File and Nodes may be set. If
// neither is set, records that are trimmed from Redis are lost.
type Archive struct {
	// File is the path of an existing archive file. Only one process can use it.
	File string `yaml:"file"`
	// Nodes are the addresses of an archive cluster.
	Nodes []string `yaml:"nodes"`
	// Cluster is the name of the cluster that Nodes must belong to. It is required with Nodes.
	Cluster string `yaml:"cluster"`
	// Token authenticates this server to the nodes, and must allow appending.
	Token string `yaml:"token"`
	// CA, Cert and Key are files for TLS to the nodes.
	CA   string `yaml:"ca"`
	Cert string `yaml:"cert"`
	Key  string `yaml:"key"`
	// Bucket, UploadEvery and Local set the fields of the same names in history.Config.
	Bucket      string           `yaml:"bucket"`
	UploadEvery timearg.Duration `yaml:"upload_every"`
	Local       timearg.Duration `yaml:"local"`
}

func (a Archive) configured() bool { return a.File != "" || len(a.Nodes) > 0 }

// HTTP configures the port that serves clients.
type HTTP struct {
	// Listen is host:port, by default 127.0.0.1:4437. A non-loopback address requires Tokens.
	Listen string `yaml:"listen"`
	// Cert and Key are the paths of the TLS certificate and its key. They are reloaded on SIGHUP.
	Cert string `yaml:"cert"`
	Key  string `yaml:"key"`
	// Tokens is the path of the token file (see [ReadTokens]). It is reloaded on SIGHUP.
	Tokens string `yaml:"tokens"`
	// Origins lists the origins that may send cross-origin (CORS) requests.
	Origins []string `yaml:"origins"`
	// Console serves the web console at /console/. With Tokens, log in there with any
	// user name and, as password, a token for all streams. Default false, or with Config.Data true.
	Console *bool `yaml:"console"`
	// MaxLive limits the concurrent long polls and event streams. The default is 10000.
	MaxLive int `yaml:"max_live"`
}

func (h HTTP) hasConsole() bool { return h.Console != nil && *h.Console }

func (h HTTP) scheme() string {
	if h.Cert != "" {
		return "https"
	}
	return "http"
}

const cleartextWarning = "tokens are sent in cleartext; set http.cert and http.key, or run the server behind a TLS proxy"

func (h HTTP) cleartextTokens() bool { return h.Cert == "" && !httpio.IsLoopback(h.Listen) }

// Health is the port for /livez, /readyz and /metrics, without TLS or tokens.
type Health struct {
	// Listen is host:port. Default 127.0.0.1:4438; "off" for none.
	Listen string `yaml:"listen"`
}

// Load reads the configuration file at path, unless path is empty, and then applies environment
// variables and defaults. environ has the signature of [os.LookupEnv].
func Load(path string, environ func(string) (string, bool)) (Config, error) {
	var c Config
	if path != "" {
		text, err := os.ReadFile(path)
		if err != nil {
			return c, fmt.Errorf("cannot read the configuration file: %w", err)
		}
		if err := decodeYAML(text, &c); err != nil {
			return c, &evtlog.ConfigError{Field: path, Reason: err.Error(), Hint: "see examples/serve.yaml for all keys", Err: err}
		}
	}
	if err := applyEnvironment(&c, environ); err != nil {
		return c, err
	}
	return c.withDefaults(), nil
}

func (c Config) withDefaults() Config {
	if c.Data == "" {
		defaultTo(&c.Redis.URL, "redis://127.0.0.1:6379")
	}
	defaultTo(&c.HTTP.Listen, "127.0.0.1:4437")
	defaultTo(&c.Health.Listen, "127.0.0.1:4438")
	defaultTo(&c.StopTimeout, timearg.Duration(20*time.Second))
	return c
}

func defaultTo[T comparable](v *T, value T) {
	var zero T
	if *v == zero {
		*v = value
	}
}

// validate checks the rules that runtime and httplog do not check.
func (c Config) validate() error {
	for _, check := range []func() error{c.checkStreams, c.checkConsumers, c.checkArchive, c.checkPorts} {
		if err := check(); err != nil {
			return err
		}
	}
	if c.StopTimeout < 0 {
		return configError("stop_timeout", c.StopTimeout.String(), "must not be negative", "omit it to use the default")
	}
	return nil
}

func configError(field, value, reason, hint string) error {
	return &evtlog.ConfigError{Field: field, Value: value, Reason: reason, Hint: hint}
}

func (c Config) checkStreams() error {
	for i, s := range c.Streams {
		if err := checkSelector(s.Name); err != nil && strings.Contains(string(s.Name), "*") { // the runtime checks names
			return configError(fmt.Sprintf("streams[%d]", i), string(s.Name), err.Error(), "")
		}
		if c.shadowedByRoute(s) {
			return configError(fmt.Sprintf("streams[%d]", i), string(s.Name), "the name is reserved for one of the server's own endpoints", "choose another name")
		}
		if s.ExternalArchive && c.Archive.configured() {
			return configError(fmt.Sprintf("streams[%d]", i), string(s.Name), "external_archive is only for a server without an archive", "remove external_archive, or serve the stream from a separate server")
		}
		if err := s.retention().Check(); err != nil {
			return &evtlog.ConfigError{Field: fmt.Sprintf("streams[%d]", i), Value: string(s.Name), Reason: err.Error(), Hint: "set at most one of keep_last and keep_for", Err: err}
		}
	}
	switch {
	case len(c.Streams) == 0:
		return configError("streams", "", "at least one stream is required", "name the streams to serve, for example: evtlog serve --data DIR shop/orders")
	case c.HTTP.hasConsole() && slices.ContainsFunc(c.Streams, func(s Stream) bool { return strings.HasPrefix(string(s.Name), "console/") }):
		return configError("http.console", "true", "streams named console/* conflict with the console's URL path", "rename the streams, or set http.console to false")
	case c.MaxStreams < 0:
		return configError("max_streams", fmt.Sprint(c.MaxStreams), "must not be negative", "omit it to use the default")
	case c.MaxStreams > 0 && len(c.patternQueues()) == 0:
		return configError("max_streams", fmt.Sprint(c.MaxStreams), "applies only to stream patterns, but no pattern is configured", "add a pattern such as shop/* to streams, or remove max_streams")
	}
	return nil
}

func (c Config) checkArchive() error {
	switch {
	case c.Data != "" && (c.Archive.File != c.Data.Archive() || len(c.Archive.Nodes) > 0):
		return configError("data", string(c.Data), "a data directory contains its own archive", "set only one of data, archive.file and archive.nodes")
	case c.Archive.File != "" && len(c.Archive.Nodes) > 0:
		return configError("archive", c.Archive.File, "archive.file and archive.nodes cannot both be set", "remove one of them")
	case len(c.Archive.Nodes) > 0 && c.Archive.Cluster == "":
		return configError("archive.cluster", "", "required when archive.nodes is set", "set it to the --cluster of the nodes")
	case len(c.Archive.Nodes) == 0 && c.Archive.Cluster != "":
		return configError("archive.nodes", "", "required when archive.cluster is set", "list the archive nodes")
	case len(c.Archive.Nodes) == 0 && c.Archive.CA+c.Archive.Cert+c.Archive.Key != "":
		return configError("archive.nodes", "", "required when archive.ca, archive.cert or archive.key is set", "list the archive nodes, or remove the TLS settings")
	case c.Archive.Bucket != "" && !c.Archive.configured():
		return configError("archive.bucket", "", "a bucket requires an archive", "set archive.file or archive.nodes")
	case c.Archive.Bucket == "" && c.Data == "" && (c.Archive.UploadEvery != 0 || c.Archive.Local != 0):
		return configError("archive.bucket", "", "required when archive.upload_every or archive.local is set", "configure a bucket, or remove those settings")
	}
	return nil
}

func (c Config) checkPorts() error {
	if err := replicaapi.CheckPaths(c.HTTP.Cert, c.HTTP.Key); err != nil {
		return configError("http.cert or http.key", "", err.Error(), "")
	}
	switch {
	case (c.HTTP.Cert == "") != (c.HTTP.Key == ""):
		return configError("http.cert", c.HTTP.Cert, "TLS requires a certificate and its private key", "set both http.cert and http.key")
	case c.HTTP.Tokens == "" && !httpio.IsLoopback(c.HTTP.Listen):
		return configError("http.listen", c.HTTP.Listen, "without tokens, anyone who can reach this address could read and append", "set http.tokens, or listen on 127.0.0.1")
	case c.Health.Listen == c.HTTP.Listen && !strings.HasSuffix(c.HTTP.Listen, ":0"):
		return configError("health.listen", c.Health.Listen, "must differ from http.listen", `choose another port, or "off"`)
	case c.Health.Listen == "off":
		return checkListen("http.listen", c.HTTP.Listen)
	}
	return errors.Join(checkListen("http.listen", c.HTTP.Listen), checkListen("health.listen", c.Health.Listen))
}

// checkListen returns an error if an address is not host:port.
func checkListen(field, address string) error {
	_, port, err := net.SplitHostPort(address)
	if err == nil {
		_, err = net.LookupPort("tcp", port)
	}
	if err != nil {
		return &evtlog.ConfigError{Field: field, Value: address, Reason: err.Error(), Hint: "use the form host:port, such as 127.0.0.1:4437", Err: err}
	}
	return nil
}

// applyEnvironment overrides c with the non-empty environment variables. Its errors omit the
// values, which may contain secrets.
func applyEnvironment(c *Config, environ func(string) (string, bool)) error {
	for _, k := range configKeys(reflect.ValueOf(c).Elem(), "") {
		text, ok := environ(k.variable())
		if !ok || text == "" {
			continue
		}
		if k.value.Kind() == reflect.String {
			k.value.SetString(text)
			continue
		}
		k.value.SetZero()
		if err := decodeYAML([]byte(text), k.value.Addr().Interface()); err != nil {
			return &evtlog.ConfigError{Field: "$" + k.variable(), Reason: err.Error(), Hint: fmt.Sprintf("use the same YAML syntax as for %s in the configuration file", k.path), Err: err}
		}
	}
	return nil
}

// configKey is one key of the file, such as http.listen.
type configKey struct {
	path  string
	value reflect.Value
}

// variable returns the name in the environment.
func (k configKey) variable() string {
	return "EVTLOG_" + strings.ToUpper(strings.ReplaceAll(k.path, ".", "_"))
}

// configKeys lists the keys of a configuration struct recursively. A list counts as one key.
func configKeys(v reflect.Value, prefix string) (all []configKey) {
	for i := range v.NumField() {
		path := prefix + v.Type().Field(i).Tag.Get("yaml")
		if field := v.Field(i); field.Kind() == reflect.Struct {
			all = append(all, configKeys(field, path+".")...)
		} else {
			all = append(all, configKey{path, field})
		}
	}
	return all
}

// A pattern such as shop/* matches all streams in one queue, the namespace before the slash. A
// selector is either a stream name or a pattern. Streams, consumers and tokens are configured with
// selectors.

func isPattern(name evtlog.StreamName) bool { return strings.HasSuffix(string(name), "/*") }

// matches reports whether selector matches stream. A pattern never matches a dead-letter stream, or
// the names "." and "..", which clients remove from URLs.
func matches(selector, stream evtlog.StreamName) bool {
	if !isPattern(selector) || selector.Queue() != stream.Queue() {
		return selector == stream
	}
	name := strings.TrimPrefix(string(stream), stream.Queue()+"/")
	return selector == stream || !stream.IsDead() && name != "." && name != ".."
}

// checkSelector checks a name or a pattern. It rejects any other *, which would be taken literally.
func checkSelector(selector evtlog.StreamName) error {
	switch {
	case strings.Contains(strings.TrimSuffix(string(selector), "/*"), "*"):
		return errors.New("the wildcard * must be the whole name after the slash, as in shop/*")
	case isPattern(selector):
		return keyspace.CheckQueue(selector.Queue())
	}
	return selector.Check()
}

// exampleName returns a stream name that selector matches.
func exampleName(selector evtlog.StreamName) evtlog.StreamName {
	if isPattern(selector) {
		return evtlog.StreamName(selector.Queue() + "/example")
	}
	return selector
}

// streamSettings returns the entry for the named stream, or else that of the matching pattern. ok
// is false if the stream is not served.
func (c Config) streamSettings(name evtlog.StreamName) (s Stream, ok bool) {
	i := slices.IndexFunc(c.Streams, func(s Stream) bool { return s.Name == name })
	if i < 0 {
		i = slices.IndexFunc(c.Streams, func(s Stream) bool { return matches(s.Name, name) })
	}
	if i < 0 {
		return Stream{}, false
	}
	s = c.Streams[i]
	s.Name = name
	return s, true
}

// declaredStreams returns the sorted names, excluding patterns, that appear in Streams or
// Consumers.
func (c Config) declaredStreams() (names []evtlog.StreamName) {
	for _, s := range c.Streams {
		names = append(names, s.Name)
	}
	for _, consumer := range c.Consumers {
		names = append(names, consumer.Stream)
	}
	slices.Sort(names)
	return slices.DeleteFunc(slices.Compact(names), isPattern)
}

// patternQueues returns the queues of the patterns.
func (c Config) patternQueues() (queues []string) {
	for _, s := range c.Streams {
		if isPattern(s.Name) {
			queues = append(queues, s.Name.Queue())
		}
	}
	return queues
}

// withDataDefaults applies the defaults that a data directory implies.
func (c Config) withDataDefaults() Config {
	if c.Data == "" {
		return c
	}
	defaultTo(&c.Archive.File, c.Data.Archive())
	defaultTo(&c.HTTP.Console, new(true))
	return c
}

func (c Config) dataOptions() datadir.Options {
	return datadir.Options{Purpose: datadir.Serve, Redis: c.Redis.URL, History: c.Archive.history()}
}

// inProcess reports whether the server uses the in-process Redis.
func (c Config) inProcess() bool { return c.Data != "" && c.Redis.URL == "" }

// config converts s to a runtime configuration. A pattern is replaced by an example name, so that
// its settings can be validated.
func (s Stream) config(store archive.Archive) runtime.StreamConfig {
	return runtime.StreamConfig{
		Name: exampleName(s.Name), ReadOnly: s.ReadOnly, Strict: s.Strict, Archive: store, Durability: runtime.Durability(s.Durability),
		Retention: s.retention(), Expire: time.Duration(s.Expire), IdempotencyWindow: time.Duration(s.IdempotencyWindow),
		ExternalArchive: s.ExternalArchive,
	}
}
