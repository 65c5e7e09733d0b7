package main

import (
	"cmp"
	"errors"
	"strings"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/internal/replica/api"
)

// fieldFlags has the flag that sets each field of a configuration, and the hint to use if the
// package's own names other fields.
var fieldFlags = map[string]struct{ flag, hint string }{
	"Redis.URL": {flag: "--redis or $EVTLOG_REDIS_URL"},
	"URL":       {flag: "--redis or $EVTLOG_REDIS_URL"},
	"data":      {flag: "--data"},
	"bucket":    {flag: "--bucket or archive.bucket"},
	"Dir":       {flag: "--dir"},
	"Name":      {flag: "--name"},
	"Cluster":   {flag: "--cluster"},
	"Peers":     {flag: "--peers"},
	"Advertise": {flag: "--advertise"},
	"Bootstrap": {"--bootstrap", "name the --peers to join, or give --bootstrap to found a cluster"},
	"Listen":    {"--listen", "give --tls-cert, --tls-key and --tls-ca, listen on 127.0.0.1, or give --allow-insecure-network"},
}

// withFlagNames returns text, which describes err. If err rejects a field that a flag sets, it
// returns the rejection of that flag instead.
func withFlagNames(text string, err error) string {
	e, ok := errors.AsType[*evtlog.ConfigError](err)
	if !ok || fieldFlags[e.Field].flag == "" || e.Field == "Name" && !errors.Is(e, api.ErrBadRequest) { // a stream has a Name too
		return text
	}
	named := *e
	named.Field, named.Hint = fieldFlags[e.Field].flag, cmp.Or(fieldFlags[e.Field].hint, e.Hint)
	return strings.TrimPrefix(named.Error(), "evtlog: ")
}
