package wire

import (
	"crypto/sha256"
	"encoding/base64"
	"encoding/binary"
	"slices"
	"strings"

	"github.com/evtlog/evtlog"
)

// IsReserved reports whether f is a field that evtlog added to a record for its own use.
func IsReserved(f evtlog.Field) bool { return strings.HasPrefix(f.Name, evtlog.ReservedPrefix) }

// HideReserved returns fields without the reserved fields, and does not modify its argument.
//
// Every storage tier stores reserved fields like any other field, so each path that passes records
// to users must call HideReserved. These paths are package logreader, the followers' buffers and
// the consumers.
func HideReserved(fields []evtlog.Field) []evtlog.Field {
	switch i := slices.IndexFunc(fields, IsReserved); {
	case i < 0:
		return fields
	case i < len(fields)-1:
		return slices.DeleteFunc(slices.Clone(fields), IsReserved)
	case i == 0:
		return nil
	default:
		return fields[:i:i]
	}
}

const (
	idempotencyTagField = evtlog.ReservedPrefix + "once"
	// hashLen and digestLen are lengths in base64 characters.
	hashLen, digestLen = 24, 16

	// ErasedDigest replaces the digest of an append whose records were erased. It matches any records.
	ErasedDigest = "================"

	// MaxIdempotencyTagBytes is the maximum size of [IdempotencyTag.Field]. [evtlog.CheckSize]
	// exempts a reserved field of this size from the record limit.
	MaxIdempotencyTagBytes = 128
)

// IdempotencyTag identifies an append that used an idempotency key. It is stored as the last field
// of the append's last record, so that idempotency keys can be restored from the archive.
type IdempotencyTag struct {
	// Hash is a hash of the idempotency key. Digest also covers the records, to detect reuse of the
	// key with different content.
	Hash, Digest string
}

// NewIdempotencyTag returns the tag for an append of records. key is the record key to which
// idempotencyKey is scoped, or "" for the whole stream.
func NewIdempotencyTag(key, idempotencyKey string, records []evtlog.Record) IdempotencyTag {
	var buf [512]byte // avoids an allocation for most appends
	text := append(buf[:0], key...)
	text = append(text, 0)
	text = append(text, idempotencyKey...)
	hash := shortSum(text, hashLen)
	for _, r := range records {
		text = binary.AppendUvarint(text, uint64(len(r.Fields)))
		for _, f := range r.Fields {
			text = appendLengthPrefixed(appendLengthPrefixed(text, f.Name), f.Value)
		}
	}
	return IdempotencyTag{Hash: hash, Digest: shortSum(text, digestLen)}
}

func appendLengthPrefixed(dst []byte, s string) []byte {
	return append(binary.AppendUvarint(dst, uint64(len(s))), s...)
}

// shortSum returns the first n characters of the SHA-256 of text, in base64url. n is at most hashLen.
func shortSum(text []byte, n int) string {
	sum := sha256.Sum256(text)
	var encoded [hashLen]byte
	base64.RawURLEncoding.Encode(encoded[:], sum[:n/4*3])
	return string(encoded[:n])
}

// Field encodes the tag as a reserved record field.
func (tag IdempotencyTag) Field() evtlog.Field {
	return evtlog.F(idempotencyTagField, tag.Hash+"."+tag.Digest)
}

// ParseIdempotencyTag returns the tag in the last field of r. ok is false if r has no valid tag.
func ParseIdempotencyTag(r evtlog.Record) (tag IdempotencyTag, ok bool) {
	if len(r.Fields) == 0 || r.Fields[len(r.Fields)-1].Name != idempotencyTagField {
		return IdempotencyTag{}, false
	}
	tag.Hash, tag.Digest, _ = strings.Cut(r.Fields[len(r.Fields)-1].Value, ".")
	return tag, len(tag.Hash) == hashLen && len(tag.Digest) == digestLen
}
