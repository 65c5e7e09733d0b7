package redisconn

import (
	"crypto/tls"
	"errors"
	"reflect"
	"strings"
	"testing"
	"time"

	"github.com/evtlog/evtlog"
)

func TestParseURL(t *testing.T) {
	t.Parallel()
	for _, c := range []struct {
		url  string
		want endpoint
	}{
		{"redis://", endpoint{network: "tcp", seeds: []string{"127.0.0.1:6379"}}},
		{"redis://r.example", endpoint{network: "tcp", seeds: []string{"r.example:6379"}}},
		{"redis://r.example:1/7", endpoint{network: "tcp", seeds: []string{"r.example:1"}, db: 7}},
		{"redis://[::1]:2/", endpoint{network: "tcp", seeds: []string{"[::1]:2"}}},
		{"redis://:pw@h/0", endpoint{network: "tcp", seeds: []string{"h:6379"}, password: "pw"}},
		{"redis://u:p%40%2F%3F@h", endpoint{network: "tcp", seeds: []string{"h:6379"}, user: "u", password: "p@/?"}},
		{"rediss://h:3", endpoint{network: "tcp", seeds: []string{"h:3"}, tls: true}},
		{"unix:///run/r.sock", endpoint{network: "unix", seeds: []string{"/run/r.sock"}}},
		{"unix://u:pw@/run/r.sock?db=4", endpoint{network: "unix", seeds: []string{"/run/r.sock"}, user: "u", password: "pw", db: 4}},
	} {
		if got, err := parseURL(c.url); err != nil || !reflect.DeepEqual(got, c.want) {
			t.Errorf("%s: got %+v, %v", c.url, got, err)
		}
	}
}

func TestURLErrorsContainNoSecrets(t *testing.T) {
	t.Parallel()
	const secret = "hunter2"
	for _, url := range []string{
		"hunter2", "hunter2:6379", "http://:hunter2@h", "redis:hunter2", "redis://hunter2@h",
		"redis://u:@h", "redis://:hunter2/x@h", "redis://:hunter2?x@h", "redis://:hunter2#x@h/1",
		"redis://h/hunter2", "redis://h/-1", "redis://h/99999999999", "redis://h?hunter2=1", "redis://h?",
		"redis://u/hunter2@h", "redis://:hunter2 @h", "redis://:hunter2%zz@h", "redis://h:hunter2",
		"unix://hunter2/r.sock", "unix://", "unix:///r.sock?hunter2=1", "unix:///r.sock?db=hunter2", "unix:///r.sock#hunter2",
		"redis+sentinel://h/m?sentinel_password=hunter2%zz", "rediss://h?ca=/a;hunter2", "unix:///r.sock?db=1&db=2", "redis://h?password_file=",
	} {
		_, err := parseURL(url)
		var config *evtlog.ConfigError
		if !errors.As(err, &config) || config.Field != "URL" {
			t.Errorf("%s: got %v", url, err)
			continue
		}
		if strings.Contains(err.Error(), secret) {
			t.Errorf("%s: the error tells the secret: %v", url, err)
		}
	}
}

func TestURLErrorExplainsMissingScheme(t *testing.T) {
	t.Parallel()
	for _, url := range []string{"127.0.0.1:6379", "localhost:6379", "localhost", "/run/r.sock"} {
		if _, err := parseURL(url); err == nil || !strings.Contains(err.Error(), "the scheme is missing; use the form redis://host:port/database") {
			t.Errorf("%s: got %v", url, err)
		}
	}
}

func TestConfigDefaults(t *testing.T) {
	t.Parallel()
	cfg := Config{}.withDefaults()
	if cfg.URL != DefaultURL || cfg.ClientName != DefaultClientName || cfg.DialTimeout != DefaultDialTimeout ||
		cfg.CommandTimeout != DefaultCommandTimeout || cfg.PoolSize != DefaultPoolSize || cfg.Dialer == nil || cfg.Logger == nil {
		t.Fatalf("defaults: %+v", cfg)
	}
	if _, err := cfg.validate(); err != nil {
		t.Fatal(err)
	}
	own := Config{URL: "redis://h", ClientName: "n", DialTimeout: 1, CommandTimeout: 2, PoolSize: 3}.withDefaults()
	if own.URL != "redis://h" || own.ClientName != "n" || own.DialTimeout != 1 || own.CommandTimeout != 2 || own.PoolSize != 3 {
		t.Fatalf("given values changed: %+v", own)
	}
}

func TestConfigNamesTheField(t *testing.T) {
	t.Parallel()
	for field, cfg := range map[string]Config{
		"URL":            {URL: "x"},
		"TLS":            {TLS: &tls.Config{}},
		"DialTimeout":    {DialTimeout: -1},
		"CommandTimeout": {CommandTimeout: time.Microsecond},
		"PoolSize":       {PoolSize: -1},
	} {
		_, err := Open(t.Context(), cfg)
		var config *evtlog.ConfigError
		if !errors.As(err, &config) || config.Field != field || !strings.Contains(err.Error(), field) {
			t.Errorf("%s: got %v", field, err)
		}
	}
}

func TestRoleName(t *testing.T) {
	t.Parallel()
	if got := roleName("my app", "writer:cm/fe ed\n\u00fc"); got != "my_app:writer:cm/fe_ed___" {
		t.Fatalf("got %q", got)
	}
}
