// Package wire has the field that evtlog adds to a record, and hides it from readers.
//
// Redis, the archive and the bucket store such a field like any other, so copies keep it. Records
// reach a user through logreader, the buffers of followers, or a consumer. Those three call [HideReserved].
package wire

import (
	"crypto/sha256"
	"encoding/base64"
	"encoding/binary"
	"slices"
	"strings"

	"github.com/evtlog/evtlog"
)

// IsReserved reports whether the name of a field is reserved.
func IsReserved(f evtlog.Field) bool { return strings.HasPrefix(f.Name, evtlog.ReservedPrefix) }

// HideReserved returns the fields that readers show. It does not modify fields.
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
	onceField = evtlog.ReservedPrefix + "once"
	// hashLen and digestLen count the characters of base64.
	hashLen, digestLen = 24, 16

	// MaxIdempotencyTagBytes is the largest size of [IdempotencyTag.Field]. [evtlog.CheckSize] does not count that many bytes.
	MaxIdempotencyTagBytes = 128
)

// IdempotencyTag identifies an append with an idempotency key. Its last record has it as the last field.
type IdempotencyTag struct {
	// Hash stands for the idempotency key, and Digest for the records.
	Hash, Digest string
	// Producer and Next are set if an idempotent producer has sent the records. Producer is its
	// [ProducerHash], and Next its position after the append.
	Producer, Next string
}

// ProducerHash stands for the name of a producer. key is the scope of the name, "" for the stream.
func ProducerHash(key, name string) string { return shortSum([]byte(key+"\x00"+name), hashLen) }

// NewIdempotencyTag returns the Once of an append. key is the scope of the idempotency key, "" for the stream.
func NewIdempotencyTag(key, idempotencyKey string, records []evtlog.Record) IdempotencyTag {
	var buf [512]byte // most appends fit, and then allocate nothing here
	text := append(buf[:0], key...)
	text = append(text, 0)
	text = append(text, idempotencyKey...)
	hash := shortSum(text, hashLen)
	for _, r := range records {
		text = binary.AppendUvarint(text, uint64(len(r.Fields)))
		for _, f := range r.Fields {
			text = appendCounted(appendCounted(text, f.Name), f.Value)
		}
	}
	return IdempotencyTag{Hash: hash, Digest: shortSum(text, digestLen)}
}

func appendCounted(dst []byte, s string) []byte {
	return append(binary.AppendUvarint(dst, uint64(len(s))), s...)
}

// shortSum returns the first n characters of the SHA-256 of text, in base64url. n is at most hashLen.
func shortSum(text []byte, n int) string {
	sum := sha256.Sum256(text)
	var encoded [hashLen]byte
	base64.RawURLEncoding.Encode(encoded[:], sum[:n/4*3])
	return string(encoded[:n])
}

// Field returns the field that stores o.
func (o IdempotencyTag) Field() evtlog.Field {
	value := o.Hash + "." + o.Digest
	if o.Producer != "" {
		value += " " + o.Producer + "." + o.Next
	}
	return evtlog.F(onceField, value)
}

// ParseIdempotencyTag returns the Once of a stored record. ok is false if the record has no valid one.
func ParseIdempotencyTag(r evtlog.Record) (o IdempotencyTag, ok bool) {
	if len(r.Fields) == 0 || r.Fields[len(r.Fields)-1].Name != onceField {
		return IdempotencyTag{}, false
	}
	once, producer, _ := strings.Cut(r.Fields[len(r.Fields)-1].Value, " ")
	o.Hash, o.Digest, _ = strings.Cut(once, ".")
	o.Producer, o.Next, _ = strings.Cut(producer, ".")
	return o, len(o.Hash) == hashLen && len(o.Digest) == digestLen
}
