package recordjson

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"regexp"
	"unicode/utf8"

	"github.com/evtlog/evtlog"
)

// A Parser returns the fields to append for one JSON text: ParseEvent or ParseRecord.
type Parser func(text []byte) ([]evtlog.Field, error)

// ParseEvent returns any JSON value as the field "data", compact and otherwise unchanged.
func ParseEvent(text []byte) ([]evtlog.Field, error) {
	value, _, err := compact(text)
	if err != nil {
		return nil, err
	}
	return []evtlog.Field{evtlog.F(evtlog.DataField, string(value))}, nil
}

// ParseRecord returns the fields of a printed record: key, data, then the others. It
// ignores id and at, because an append gives the record a new id.
func ParseRecord(text []byte) ([]evtlog.Field, error) {
	object, _, err := compact(text)
	if err != nil {
		return nil, err
	}
	var key, data, rest []evtlog.Field
	err = eachMember(object, func(name string, value []byte) (err error) {
		switch name {
		case "id", "at":
		case evtlog.KeyField:
			if key, err = appendText(key, name, value); err == nil {
				err = evtlog.CheckKey(key[0].Value)
			}
		case evtlog.DataField:
			data = append(data, evtlog.F(name, string(value)))
		case "fields":
			err = eachMember(value, func(name string, value []byte) (err error) {
				rest, err = appendText(rest, name, value)
				return err
			})
		case "fields_base64":
			rest, err = appendBinary(rest, value)
		default:
			err = errors.New("it is unknown")
		}
		return err
	})
	if err != nil {
		return nil, fmt.Errorf(`not a record: %w; write {"key":"text","data":EVENT,"fields":{"name":"text"}} or a part of that`, err)
	}
	return append(append(key, data...), rest...), nil
}

// ParseBatch parses each element of a JSON array, or else the one value of the text.
func ParseBatch(text []byte, parse Parser) ([][]evtlog.Field, error) {
	value, line, err := compact(text)
	if err != nil {
		return nil, fmt.Errorf("line %d: %w", line, err)
	}
	if value[0] != '[' {
		fields, err := parse(value)
		return [][]evtlog.Field{fields}, err
	}
	elements, err := splitArray(value)
	if err != nil {
		return nil, err
	}
	if len(elements) == 0 {
		return nil, errors.New("an empty array appends nothing; send [[]] if it is the event")
	}
	batch := make([][]evtlog.Field, len(elements))
	for i, element := range elements {
		if batch[i], err = parse(element); err != nil {
			return nil, fmt.Errorf("element %d of the array: %w", i+1, err)
		}
	}
	return batch, nil
}

// maxBatch limits an array to the records of one atomic append.
const maxBatch = 500

// ErrLongBatch is returned by ParseBatch for an array with too many elements.
var ErrLongBatch = fmt.Errorf("the array has more than %d elements; send it in parts", maxBatch)

// splitArray returns the elements of a valid JSON array.
func splitArray(array []byte) (elements []json.RawMessage, err error) {
	d := json.NewDecoder(bytes.NewReader(array))
	for _, err = d.Token(); err == nil && d.More(); {
		if len(elements) == maxBatch {
			return nil, ErrLongBatch
		}
		var element json.RawMessage
		err = d.Decode(&element)
		elements = append(elements, element)
	}
	return elements, err
}

// IsBlank reports whether text has only white space, after a byte order mark or not.
func IsBlank(text []byte) bool { return len(bytes.Trim(trimBOM(text), " \t\r\n")) == 0 }

func trimBOM(text []byte) []byte { return bytes.TrimPrefix(text, []byte("\ufeff")) }

// compact returns one JSON value without a byte order mark and white space. line is the
// place of the error, counted from 1.
func compact(text []byte) (value []byte, line int, err error) {
	text = trimBOM(text)
	if !utf8.Valid(text) {
		at := firstInvalid(text)
		line, column := position(text, at)
		return nil, line, fmt.Errorf("invalid UTF-8 at byte %d (%#x); convert the input to UTF-8", column, text[at])
	}
	var buf bytes.Buffer
	if err = json.Compact(&buf, text); err == nil {
		return buf.Bytes(), 0, nil
	}
	at := 0
	// The error of Compact has no offset, that of Unmarshal has one.
	if syntax, ok := errors.AsType[*json.SyntaxError](json.Unmarshal(text, new(any))); ok {
		at = max(int(syntax.Offset)-1, 0)
	}
	line, column := position(text, at)
	return nil, line, fmt.Errorf("invalid JSON at byte %d: %w", column, err)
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

// position returns the line of an offset and its byte in that line, both counted from 1.
func position(text []byte, at int) (line, column int) {
	return bytes.Count(text[:at], []byte("\n")) + 1, at - bytes.LastIndexByte(text[:at], '\n')
}

// eachMember visits the members of a JSON object in their order, repeated names included.
func eachMember(object []byte, visit func(name string, value []byte) error) error {
	dec := json.NewDecoder(bytes.NewReader(object))
	if first, err := dec.Token(); err != nil || first != json.Delim('{') {
		return fmt.Errorf("%.40s is not an object", object)
	}
	for dec.More() {
		start := dec.InputOffset()
		name, err := dec.Token()
		if err != nil {
			return err
		}
		var value json.RawMessage
		if err := errors.Join(checkSurrogates(object[start:dec.InputOffset()]), dec.Decode(&value)); err != nil {
			return err
		}
		if err := visit(name.(string), value); err != nil {
			return fmt.Errorf("member %.40q: %w", name, err)
		}
	}
	return nil
}

// appendText appends the field whose value is a JSON string.
func appendText(fields []evtlog.Field, name string, value []byte) ([]evtlog.Field, error) {
	var text *string
	if err := json.Unmarshal(value, &text); err != nil || text == nil {
		return nil, fmt.Errorf("%.40s is not a string", value)
	}
	return append(fields, evtlog.F(name, *text)), checkSurrogates(value)
}

// appendBinary appends the fields of the member fields_base64.
func appendBinary(fields []evtlog.Field, value []byte) ([]evtlog.Field, error) {
	var pairs [][][]byte
	if err := json.Unmarshal(value, &pairs); err != nil {
		return nil, fmt.Errorf("it is not a list of [name, value] in base64: %w", err)
	}
	for i, pair := range pairs {
		if len(pair) != 2 {
			return nil, fmt.Errorf("element %d is not [name, value]", i+1)
		}
		fields = append(fields, evtlog.F(string(pair[0]), string(pair[1])))
	}
	return fields, nil
}

// escapes matches a surrogate pair, half of one (the group), or the start of another escape.
var escapes = regexp.MustCompile(`(?i)\\ud[89ab]..\\ud[c-f]..|(\\ud[89a-f]..)|\\.`)

// checkSurrogates rejects a JSON string in which encoding/json would put U+FFFD.
func checkSurrogates(quoted []byte) error {
	for _, match := range escapes.FindAllSubmatch(quoted, -1) {
		if match[1] != nil {
			return fmt.Errorf("%s is half of a surrogate pair", match[1])
		}
	}
	return nil
}
