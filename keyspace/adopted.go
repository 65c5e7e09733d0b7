package keyspace

import "strings"

// adoptedPrefix begins the keys that evtlog adds to an adopted stream.
const adoptedPrefix = "emq:@:"

// Adopted reports whether the name is the Redis key itself. That is so if it has no '/', except
// for a dead stream.
func (s StreamName) Adopted() bool {
	return !strings.Contains(string(s), "/") && !s.IsDead()
}

// base returns the beginning of all keys that evtlog makes for the stream. It has the slot of Key.
func (s StreamName) base() string {
	name := string(s)
	if strings.Contains(name, "/") {
		return StreamPrefix(s.Queue()) + s.Name()
	}
	if source, dead := strings.CutSuffix(name, deadSuffix); dead {
		return StreamName(source).base() + deadSuffix
	}
	if hashTag(name) == name {
		return adoptedPrefix + "{" + name + "}"
	}
	return adoptedPrefix + "/" + name + "/" // the name has no slash, so "a", "{a}" and "{a}:b" share no key
}

// StreamOf is the inverse of [StreamName.Key]. ok is false if no valid name has the key.
func StreamOf(key string) (name StreamName, ok bool) {
	name = StreamName(key)
	if rest, found := strings.CutPrefix(key, "emq:{"); found {
		name = StreamName(strings.Replace(rest, "}:stream:", "/", 1))
	} else if rest, found := strings.CutPrefix(key, adoptedPrefix); found {
		source, dead, tagged := strings.Cut(strings.TrimPrefix(rest, "/"), "/")
		if !tagged {
			source, dead, _ = strings.Cut(strings.TrimPrefix(rest, "{"), "}")
		}
		name = StreamName(source + dead)
	}
	return name, name.Check() == nil && name.Key() == key
}

// checkKey applies the rule for the name of an adopted stream.
func checkKey(key string) error {
	switch {
	case strings.HasPrefix(key, "emq:"):
		return &NameError{Kind: kindStream, Value: key, Reason: "keys that begin with emq: are evtlog's own; write queue/name, as in shop/orders"}
	case hashTag(key) == key && strings.ContainsAny(key, "{}"):
		return &NameError{Kind: kindStream, Value: key, Reason: "braces are allowed only in a key with a hash tag, as in {shop}:orders"}
	}
	return checkPrintable(kindStream, key)
}
