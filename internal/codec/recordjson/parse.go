package recordjson

import (
	"bytes"
	"encoding/base64"
	"encoding/json"
	"errors"
	"fmt"
	"math"
	"slices"
	"strconv"
	"strings"
	"unicode/utf16"
	"unicode/utf8"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/evtid"
	"github.com/evtlog/evtlog/internal/codec/jsonscan"
)

// A Parser converts one JSON value to the fields of a record. [ParseEvent] and [ParseRecord] are
// Parsers.
type Parser func(text []byte) ([]evtlog.Field, error)

// ParseEvent validates and compacts any JSON value, and returns it as a single "data" field.
func ParseEvent(text []byte) ([]evtlog.Field, error) {
	fields, _, err := parse(text, readEvent)
	return fields, err
}

// ParseRecord parses an object in the format of [Record], and returns the key, the data and the
// other fields, in that order. It ignores the members "id" and "at", because appending the fields
// assigns a new ID.
func ParseRecord(text []byte) ([]evtlog.Field, error) {
	fields, _, err := parse(text, readFields)
	return fields, err
}

// ParseStored is like [ParseRecord], but is meant for records that a server returns. It does not
// limit the number of fields, because another Redis client may have written the record.
func ParseStored(text []byte) ([]evtlog.Field, error) {
	fields, _, err := parse(text, func(s *jsonscan.Scanner) ([]evtlog.Field, error) {
		fields, _, err := readRecord(s, math.MaxInt)
		return fields, err
	})
	return fields, err
}

// ParseEvents applies [ParseEvent] to each element of a JSON array. Any other value is treated as a
// batch of one.
func ParseEvents(text []byte) ([][]evtlog.Field, error) { return parseBatch(text, readEvent) }

// ParseRecords applies [ParseRecord] to each element of a JSON array. Any other value is treated as
// a batch of one.
func ParseRecords(text []byte) ([][]evtlog.Field, error) { return parseBatch(text, readFields) }

// ParsePage parses a JSON array of records from a server's response, including their IDs.
func ParsePage(text []byte) ([]evtlog.Record, error) {
	records, _, err := parse(text, readPage)
	return records, err
}

// ParseLines parses newline-delimited JSON, skipping blank lines.
func ParseLines(text []byte, parse Parser) (batch [][]evtlog.Field, err error) {
	number := 0
	for line := range bytes.Lines(text) {
		number++
		if IsBlank(line) {
			continue
		}
		if len(batch) == MaxBatch {
			return nil, ErrLongBatch
		}
		fields, err := parse(bytes.TrimSuffix(line, []byte("\n")))
		if err != nil {
			return nil, fmt.Errorf("line %d: %w", number, err)
		}
		batch = append(batch, fields)
	}
	return batch, nil
}

// MaxBatch is the maximum number of records in one input, which bounds memory use. The limit is
// high because a Durable Streams client batches up to 1 MiB of events, however small they are.
const MaxBatch = 200_000

// ErrLongBatch is returned when the input of ParseEvents, ParseRecords or ParseLines contains more
// than [MaxBatch] records.
var ErrLongBatch = fmt.Errorf("batch contains more than %d records; split it into smaller batches", MaxBatch)

// parse calls read to scan text, and checks that the whole text is valid JSON. For invalid JSON or
// UTF-8, line is the 1-based line number of the error; otherwise it is 0.
func parse[T any](text []byte, read func(*jsonscan.Scanner) (T, error)) (result T, line int, err error) {
	text = trimBOM(text)
	s := jsonscan.New(string(text))
	value, err := read(s)
	if err == nil && s.Done() && utf8.Valid(text) {
		return value, 0, nil
	}
	if line, invalid := findInvalid(text); invalid != nil {
		return result, line, invalid
	}
	return result, 0, err
}

// fieldsReader reads the next value as the fields of one record.
type fieldsReader func(*jsonscan.Scanner) ([]evtlog.Field, error)

func parseBatch(text []byte, read fieldsReader) ([][]evtlog.Field, error) {
	batch, line, err := parse(text, read.batch)
	if line > 0 {
		return nil, fmt.Errorf("line %d: %w", line, err)
	}
	return batch, err
}

// batch calls read for each element of an array, or once if the next value is not an array.
func (read fieldsReader) batch(s *jsonscan.Scanner) (batch [][]evtlog.Field, err error) {
	if s.Peek() != '[' {
		fields, err := read(s)
		return [][]evtlog.Field{fields}, err
	}
	for i := range s.Elements() {
		if i == MaxBatch {
			return nil, ErrLongBatch
		}
		fields, err := read(s)
		if err != nil {
			return nil, fmt.Errorf("element %d of the array: %w", i+1, err)
		}
		batch = append(batch, fields)
	}
	return batch, nil
}

func readEvent(s *jsonscan.Scanner) ([]evtlog.Field, error) {
	return []evtlog.Field{evtlog.F(evtlog.DataField, s.Value())}, nil
}

func readFields(s *jsonscan.Scanner) ([]evtlog.Field, error) {
	fields, _, err := readRecord(s, evtlog.MaxFields)
	return fields, err
}

func readPage(s *jsonscan.Scanner) (records []evtlog.Record, err error) {
	if s.Peek() != '[' {
		return nil, fmt.Errorf("%.40s is not an array", s.Value())
	}
	for range s.Elements() {
		fields, quotedID, err := readRecord(s, math.MaxInt) // records from other Redis clients may exceed evtlog.MaxFields
		if err != nil {
			return nil, err
		}
		id, err := evtid.Parse(strings.Trim(quotedID, `"`))
		if err != nil {
			return nil, err
		}
		records = append(records, evtlog.Record{ID: id, Fields: fields})
	}
	return records, nil
}

// readRecord reads an object in the format of [Record], and returns its fields and its still-quoted
// ID.
func readRecord(s *jsonscan.Scanner, maxFields int) (fields []evtlog.Field, id string, err error) {
	var key, data, rest []evtlog.Field
	err = eachMember(s, func(name string) (err error) {
		switch name {
		case "id":
			id = s.Value()
		case "at":
			s.Value()
		case evtlog.KeyField:
			key, err = appendText(key, name, s.Value(), maxFields)
			if err != nil {
				return err
			}
			return evtlog.CheckKey(key[0].Value)
		case evtlog.DataField:
			data, err = appendField(data, evtlog.DataField, s.Value(), maxFields)
		case "fields":
			err = eachMember(s, func(name string) (err error) {
				rest, err = appendText(rest, name, s.Value(), maxFields)
				return err
			})
		case "fields_base64":
			rest, err = appendBinary(rest, s, maxFields)
		default:
			err = errors.New("unknown name")
		}
		return err
	})
	if err != nil {
		return nil, "", fmt.Errorf(`invalid record: %w; use the form {"key":"text","data":EVENT,"fields":{"name":"text"}}, omitting the parts that you do not need`, err)
	}
	return slices.Concat(key, data, rest), id, nil
}

// IsBlank reports whether text contains only white space, ignoring a leading byte order mark.
func IsBlank(text []byte) bool { return len(bytes.Trim(trimBOM(text), " \t\r\n")) == 0 }

func trimBOM(text []byte) []byte { return bytes.TrimPrefix(text, []byte("\ufeff")) }

// findInvalid describes why text is not a single valid JSON value, and returns the 1-based line
// number of the problem. It returns a nil error for valid input.
func findInvalid(text []byte) (line int, err error) {
	if !utf8.Valid(text) {
		at := firstInvalid(text)
		line, column := position(text, at)
		return line, fmt.Errorf("invalid UTF-8 at byte %d (%#x); convert the input to UTF-8", column, text[at])
	}
	syntax, ok := errors.AsType[*json.SyntaxError](json.Unmarshal(text, new(json.RawMessage)))
	if !ok {
		return 0, nil
	}
	line, column := position(text, max(int(syntax.Offset)-1, 0))
	return line, fmt.Errorf("invalid JSON at byte %d: %w", column, syntax)
}

// firstInvalid returns the offset of the first byte that is not UTF-8.
func firstInvalid(text []byte) (at int) {
	for {
		r, size := utf8.DecodeRune(text[at:])
		if r == utf8.RuneError && size <= 1 {
			return at
		}
		at += size
	}
}

// position converts a byte offset to a 1-based line number and byte column.
func position(text []byte, at int) (line, column int) {
	return bytes.Count(text[:at], []byte("\n")) + 1, at - bytes.LastIndexByte(text[:at], '\n')
}

// eachMember calls visit for each member of a JSON object in order, including duplicates. visit
// must consume the member's value.
func eachMember(s *jsonscan.Scanner, visit func(name string) error) error {
	if s.Peek() != '{' {
		return fmt.Errorf("%.40s is not an object", s.Value())
	}
	for quoted := range s.Members() {
		name, err := unquote(quoted)
		if err != nil {
			return err
		}
		if err := visit(name); err != nil {
			return fmt.Errorf("property %.40q: %w", name, err)
		}
	}
	return nil
}

// appendText decodes value, which must be a JSON string, and appends it as a field.
func appendText(fields []evtlog.Field, name, value string, maxFields int) ([]evtlog.Field, error) {
	text, err := unquote(value)
	if err != nil {
		return nil, err
	}
	return appendField(fields, name, text, maxFields)
}

// appendField appends a field, or fails if there are already maxFields. The limit is enforced
// during parsing, because a short field occupies several times more memory than its JSON text.
func appendField(fields []evtlog.Field, name, value string, maxFields int) ([]evtlog.Field, error) {
	if len(fields) == maxFields {
		return nil, fmt.Errorf("a record can have at most %d fields", maxFields)
	}
	return append(fields, evtlog.F(name, value)), nil
}

// unquote decodes a JSON string, and fails for any other JSON value. It always returns a copy, so
// that a key stored in an index does not keep the whole request in memory.
func unquote(value string) (text string, err error) {
	if !strings.HasPrefix(value, `"`) {
		return "", fmt.Errorf("%.40s is not a string", value)
	}
	if !strings.Contains(value, `\`) {
		return strings.Clone(value[1 : len(value)-1]), nil
	}
	if err := checkSurrogates(value); err != nil {
		return "", err
	}
	err = json.Unmarshal([]byte(value), &text)
	return text, err
}

// appendBinary reads the value of the member fields_base64, and appends its fields.
func appendBinary(fields []evtlog.Field, s *jsonscan.Scanner, maxFields int) ([]evtlog.Field, error) {
	if s.Peek() != '[' {
		return nil, fmt.Errorf("%.40s is not a list of [name, value] in base64", s.Value())
	}
	for i := range s.Elements() {
		pair, err := readPair(s)
		if err != nil {
			return nil, fmt.Errorf("element %d is not [name, value] in base64: %w", i+1, err)
		}
		fields, err = appendField(fields, pair[0], pair[1], maxFields)
		if err != nil {
			return nil, err
		}
	}
	return fields, nil
}

var errNoPair = errors.New("expected an array of two strings")

// readPair reads an array of two strings in base64, and decodes them.
func readPair(s *jsonscan.Scanner) (pair [2]string, err error) {
	count := 0
	for range s.Elements() {
		if count == len(pair) {
			return pair, errNoPair
		}
		text, err := unquote(s.Value())
		if err != nil {
			return pair, err
		}
		decoded, err := base64.StdEncoding.DecodeString(text)
		if err != nil {
			return pair, err
		}
		pair[count] = string(decoded)
		count++
	}
	if count < len(pair) {
		return pair, errNoPair
	}
	return pair, nil
}

// checkSurrogates rejects a JSON string that contains an unpaired UTF-16 surrogate, which
// encoding/json would silently replace with U+FFFD.
func checkSurrogates(quoted string) error {
	for rest := quoted; rest != ""; {
		first, after := cutEscape(rest)
		if utf16.IsSurrogate(first) {
			second, afterPair := cutEscape(after) // at least the closing quote follows
			if utf16.DecodeRune(first, second) == utf8.RuneError {
				return fmt.Errorf("%s is half of a surrogate pair", strings.TrimSuffix(rest, after))
			}
			after = afterPair
		}
		rest = after
	}
	return nil
}

// cutEscape removes the first escape sequence or plain byte from a part of a valid JSON string. code is
// the number in a \uXXXX sequence, and otherwise 0.
func cutEscape(text string) (code rune, rest string) {
	switch {
	case text[0] != '\\':
		return 0, text[1:]
	case text[1] != 'u':
		return 0, text[2:]
	}
	number, _ := strconv.ParseUint(text[2:6], 16, 16) // the scanner has checked the digits
	return rune(number), text[6:]
}
