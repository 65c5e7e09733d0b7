// Package redact masks credentials in URLs, so that errors and logs do not reveal them.
package redact

import (
	"regexp"
	"slices"
	"strings"
)

const mask = "xxxxx"

// urlPattern matches a URL up to the next white space, excluding trailing punctuation. It accepts a
// single slash after the scheme, because a URL that was mistaken for a file path has had its
// slashes collapsed.
var urlPattern = regexp.MustCompile(`([a-zA-Z][a-zA-Z0-9+.-]+://?)(\S*[^\s"',:;)])`)

// publicParameters are the parameters of Redis and S3 URLs that contain no secret.
var publicParameters = []string{"ca", "db", "endpoint", "password_file", "region", "server_name"}

// URLs returns text with the user information, fragment and unrecognized query parameters of every
// URL masked.
//
// URLs does not use net/url, because the URLs in error messages are often malformed, typically by a
// special character in the password. When a URL is ambiguous, URLs masks more rather than less. It
// cannot handle a password that contains white space, so callers should still avoid quoting a URL
// that they know to be malformed.
func URLs(text string) string {
	return urlPattern.ReplaceAllStringFunc(text, func(url string) string {
		parts := urlPattern.FindStringSubmatch(url)
		return parts[1] + maskAfterScheme(parts[2])
	})
}

func maskAfterScheme(rest string) string {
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
