package httpio

import (
	"fmt"
	"net"
	"net/http"
	"net/url"
	"strings"
)

// Loopback reports whether a host, with or without a port, can only mean this machine.
func Loopback(address string) bool {
	host := (&url.URL{Host: address}).Hostname()
	return strings.EqualFold(host, "localhost") || net.ParseIP(host).IsLoopback()
}

// LoopbackOnly rejects requests for any other host, with hint as the next step. A server without
// a login needs it even on a loopback address: any web page can point its own name at 127.0.0.1
// (DNS rebinding).
func LoopbackOnly(next http.Handler, hint string) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if !Loopback(r.Host) {
			http.Error(w, fmt.Sprintf("the host %q is not localhost or a loopback address; %s", r.Host, hint), http.StatusForbidden)
			return
		}
		next.ServeHTTP(w, r)
	})
}
