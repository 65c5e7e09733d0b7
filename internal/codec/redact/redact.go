// Package redact removes credentials from URLs before they are printed.
//
// The package does no I/O.
package redact

import (
	"regexp"
	"slices"
	"strings"
)

const mask = "xxxxx"

// urlPattern matches a scheme and the rest of its word, without the punctuation that ends a quotation or
// clause. One slash is enough, because a URL that was taken for a path has lost the other.
var urlPattern = regexp.MustCompile(`([a-zA-Z][a-zA-Z0-9+.-]+://?)(\S*[^\s"',:;)])`)

// publicParameters are the parameters of Redis and S3 URLs that contain no secret.
var publicParameters = []string{"ca", "db", "endpoint", "password_file", "region", "server_name"}

// URLs masks the login, the fragment and unknown parameters of each URL in a text, which may be just a URL.
//
// It does not use net/url, because the URLs in errors are often malformed, typically by a special character
// in the password. In doubt it masks too much. A URL ends at white space, so code that rejects a
// malformed URL should still avoid quoting it.
func URLs(text string) string {
	return urlPattern.ReplaceAllStringFunc(text, func(url string) string {
		parts := urlPattern.FindStringSubmatch(url)
		return parts[1] + afterScheme(parts[2])
	})
}

func afterScheme(rest string) string {
	end := strings.IndexAny(rest+"?", "?#")
	place, tail := rest[:end], rest[end:]
	if strings.Contains(tail, "@") { // the password may be on either side of the question mark
		return mask
	}
	hasHost := !strings.HasPrefix(place, "/")
	if at := strings.LastIndexByte(place, '@'); at >= 0 && hasHost {
		place = mask + place[at:]
	}
	if tail == "" || isPublicQuery(tail) {
		return place + tail
	}
	return place + tail[:1] + mask
}

func isPublicQuery(tail string) bool {
	for parameter := range strings.SplitSeq(strings.TrimPrefix(tail, "?"), "&") {
		name, value, _ := strings.Cut(parameter, "=")
		if !slices.Contains(publicParameters, name) || strings.ContainsAny(value, "%?#;") {
			return false
		}
	}
	return true
}
