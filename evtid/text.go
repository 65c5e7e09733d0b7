package evtid

import (
	"encoding/binary"
	"encoding/json"
	"math/bits"
	"slices"
)

const digits = "0123456789ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz"

// notDigit marks a byte that is not a base62 digit.
const notDigit = 0xFF

// digitValue maps a byte to its base62 value, or to notDigit.
var digitValue = func() (t [256]byte) {
	for i := range t {
		t[i] = notDigit
	}
	for i := range len(digits) {
		t[digits[i]] = byte(i)
	}
	return t
}()

// text lets the parsers accept both strings and byte slices without copying.
type text interface{ ~string | ~[]byte }

// Parse parses the string form of an ID, which is "EVT" followed by exactly 11 base62 digits. On
// failure it returns a [*ParseError] that wraps the first of [ErrMalformed], [ErrOverflow] and
// [ErrWrongKind] that applies.
func Parse[T text](s T) (ID, error) { return parseBrand(s, Brand) }

// parseBrand is like Parse, but requires the given prefix instead of "EVT".
func parseBrand[T text](s T, brand string) (ID, error) {
	v, reason, err := parse(s)
	if err != nil {
		return ID{}, &ParseError{Input: string(s), Reason: reason, Err: err}
	}
	if string(s[:brandLen]) != brand {
		return ID{}, &ParseError{Input: string(s), Reason: "must begin with " + brand, Err: ErrWrongKind}
	}
	return fromPayload(v), nil
}

// ValidBranded returns a [*ParseError] unless s is a well-formed ID. Unlike [Parse], it accepts any
// three upper-case letters as the prefix, as in "JOB0KHTOWnGLuC".
func ValidBranded[T text](s T) error {
	if _, reason, err := parse(s); err != nil {
		return &ParseError{Input: string(s), Reason: reason, Err: err}
	}
	return nil
}

func parse[T text](s T) (v uint64, reason string, err error) {
	if len(s) != Len {
		return 0, "must be 14 bytes long", ErrMalformed
	}
	for i := range brandLen {
		if s[i] < 'A' || s[i] > 'Z' {
			return 0, "must begin with three letters A-Z", ErrMalformed
		}
	}
	// Ten base62 digits stay below 2^60, so only the last digit needs an overflow check.
	for i := brandLen; i < Len-1; i++ {
		d := digitValue[s[i]]
		if d == notDigit {
			return 0, "the last 11 bytes must be 0-9, A-Z or a-z", ErrMalformed
		}
		v = v*62 + uint64(d)
	}
	last := digitValue[s[Len-1]]
	if last == notDigit {
		return 0, "the last 11 bytes must be 0-9, A-Z or a-z", ErrMalformed
	}
	if v > (MaxSnowflake-uint64(last))/62 {
		return 0, "the value exceeds 2^63-1", ErrOverflow
	}
	return v*62 + uint64(last), "", nil
}

// AppendTo appends the 14 bytes of [ID.String] to dst, and returns the extended slice. It appends
// nothing for the zero ID, and allocates only if dst lacks the capacity.
func (id ID) AppendTo(dst []byte) []byte {
	if id.IsZero() {
		return dst
	}
	n := len(dst)
	dst = append(dst, Brand+"00000000000"...)
	putBase62(dst[n+brandLen:], id.Snowflake())
	return dst
}

// String returns the ID in a form such as "EVT0KHTOWnGLuC", or "" for the zero ID.
func (id ID) String() string {
	var buf [Len]byte
	return string(id.AppendTo(buf[:0]))
}

// AppendEntry appends the Redis entry ID (see [ID.Entry]) to dst, and returns the extended slice.
// It does not allocate if dst has 22 bytes of spare capacity, and may overwrite all 22 bytes even
// if the result is shorter.
func (id ID) AppendEntry(dst []byte) []byte {
	if id.IsZero() {
		return append(dst, "0-0"...)
	}
	n := len(dst)
	dst = slices.Grow(dst, entryRoom)
	out := dst[n : n+entryRoom]
	putMillis(out, uint64(id.UnixMilli()))
	out[millisLen] = '-'
	return dst[:n+millisLen+1+putTail(out[millisLen+1:], uint32(id.Snowflake()&maxTail))]
}

// Entry returns the ID in the form that Redis commands such as XRANGE use, for example
// "1769526697641-0". It returns "0-0" for the zero ID.
func (id ID) Entry() string {
	var buf [24]byte
	return string(id.AppendEntry(buf[:0]))
}

// ParseEntry parses a Redis entry ID, such as "1769526697641-0". It returns the zero ID for "0-0".
//
// ParseEntry returns [ErrMalformed] unless s is two decimal numbers without leading zeros, joined
// by a dash. It returns [ErrOverflow] if the timestamp is outside EpochMillis..MaxMillis or the
// second number needs more than 22 bits. Only other Redis clients write such entries.
func ParseEntry[T text](s T) (ID, error) {
	ms, tail, ok := cutEntry(s)
	switch {
	case !ok:
		return ID{}, &ParseError{Input: string(s), Reason: "a Redis entry ID must be two decimal numbers joined by '-'", Err: ErrMalformed}
	case ms == 0 && tail == 0:
		return ID{}, nil
	case ms < uint64(EpochMillis) || ms > uint64(MaxMillis) || tail > maxTail:
		return ID{}, &ParseError{Input: string(s), Reason: "this Redis entry ID has no equivalent evtlog ID", Err: ErrOverflow}
	}
	return fromPayload((ms-uint64(EpochMillis))<<tailBits | tail), nil
}

func cutEntry[T text](s T) (ms, tail uint64, ok bool) {
	for i := range len(s) {
		if s[i] == '-' {
			ms, okMS := parseDecimal(s[:i])
			tail, okTail := parseDecimal(s[i+1:])
			return ms, tail, okMS && okTail
		}
	}
	return 0, 0, false
}

func parseDecimal[T text](s T) (v uint64, ok bool) {
	if len(s) == 0 || s[0] == '0' && len(s) > 1 {
		return 0, false
	}
	for i := range len(s) {
		d := s[i] - '0'
		if d > 9 || v > (1<<64-1-uint64(d))/10 {
			return 0, false
		}
		v = v*10 + uint64(d)
	}
	return v, true
}

// AppendText implements [encoding.TextAppender], using the same form as [ID.String].
func (id ID) AppendText(dst []byte) ([]byte, error) { return id.AppendTo(dst), nil }

// MarshalText implements [encoding.TextMarshaler], using the same form as [ID.String]. JSON
// therefore encodes an ID as a string rather than as a 63-bit number, which JavaScript would round.
func (id ID) MarshalText() ([]byte, error) { return id.AppendTo(nil), nil }

// UnmarshalText implements [encoding.TextUnmarshaler]. It accepts the same input as [Parse], and
// also decodes empty text as the zero ID.
func (id *ID) UnmarshalText(b []byte) error {
	if len(b) == 0 {
		*id = ID{}
		return nil
	}
	return id.set(Parse(b))
}

// set stores v unless there is an error.
func (id *ID) set(v ID, err error) error {
	if err != nil {
		return err
	}
	*id = v
	return nil
}

// UnmarshalJSON implements [json.Unmarshaler]. It accepts the ID's string form or, for
// compatibility with other systems, its numeric value. A JSON null leaves the ID unchanged.
func (id *ID) UnmarshalJSON(b []byte) error {
	if string(b) == "null" {
		return nil
	}
	if len(b) > 0 && b[0] != '"' {
		v, ok := parseDecimal(b)
		if !ok {
			return &ParseError{Input: string(b), Reason: "a numeric ID must be a non-negative 63-bit integer", Err: ErrMalformed}
		}
		return id.set(FromSnowflake(v))
	}
	var s string
	if err := json.Unmarshal(b, &s); err != nil {
		return err
	}
	return id.UnmarshalText([]byte(s))
}

// The functions below format IDs quickly. Formatting one digit at a time makes each division wait
// for the previous quotient, so they instead split a number into independent 32-bit parts, and look
// up two digits at a time in a table.

const (
	// pair62 is 62^2, and five62 is 62^5.
	pair62 = 62 * 62
	five62 = pair62 * pair62 * 62

	// millisLen is the number of decimal digits in every ID's timestamp.
	millisLen = 13
	// entryRoom is the number of bytes that AppendEntry may write: the timestamp, a dash, and the
	// eight bytes that putTail writes.
	entryRoom = millisLen + 1 + 8
)

// pairs62 and pairs10 map a number to its two ASCII digits in base 62 and base 10. The first digit
// is in the low byte.
var (
	pairs62 = [pair62]uint16(pairsOf(digits))
	pairs10 = [100]uint16(pairsOf(digits[:10]))
)

func pairsOf(digits string) []uint16 {
	table := make([]uint16, 0, len(digits)*len(digits))
	for _, first := range []byte(digits) {
		for _, second := range []byte(digits) {
			table = append(table, uint16(first)|uint16(second)<<8)
		}
	}
	return table
}

// putBase62 writes v as 11 base62 digits.
func putBase62(dst []byte, v uint64) {
	_ = dst[10]
	rest := v / five62
	dst[0] = digits[rest/five62]
	putFive62(dst[1:6], uint32(rest%five62))
	putFive62(dst[6:11], uint32(v%five62))
}

func putFive62(dst []byte, v uint32) {
	_ = dst[4]
	dst[0] = digits[v/pair62/pair62]
	binary.LittleEndian.PutUint16(dst[1:], pairs62[v/pair62%pair62])
	binary.LittleEndian.PutUint16(dst[3:], pairs62[v%pair62])
}

// putMillis writes ms as 13 decimal digits.
func putMillis(dst []byte, ms uint64) {
	_ = dst[millisLen-1]
	high, low := uint32(ms/1e8), uint32(ms%1e8)
	dst[0] = '0' + byte(high/1e4)
	binary.LittleEndian.PutUint32(dst[1:], fourDigits(high%1e4))
	binary.LittleEndian.PutUint64(dst[5:], eightDigits(low))
}

// putTail writes v, which must be below 100,000,000, in decimal without leading zeros, and returns
// the number of digits. It always overwrites eight bytes of dst.
func putTail(dst []byte, v uint32) int {
	all := eightDigits(v)
	// Count the leading zero digits. Setting bit 56 keeps the last digit even if v is 0.
	zeros := bits.TrailingZeros64(all^'0'*0x0101010101010101|1<<56) / 8
	binary.LittleEndian.PutUint64(dst, all>>(8*zeros))
	return 8 - zeros
}

// eightDigits returns v as eight ASCII decimal digits, packed in little-endian order.
func eightDigits(v uint32) uint64 {
	return uint64(fourDigits(v/1e4)) | uint64(fourDigits(v%1e4))<<32
}

func fourDigits(v uint32) uint32 {
	return uint32(pairs10[v/100]) | uint32(pairs10[v%100])<<16
}
