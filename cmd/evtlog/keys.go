package main

import (
	"fmt"
	"slices"

	"github.com/spf13/cobra"
	"github.com/tidwall/gjson"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/internal/recordjson"
)

// keyFlag adds --key.
func keyFlag(cmd *cobra.Command, key *string, help string) {
	cmd.Flags().StringVar(key, "key", "", help)
	before(cmd, func() error { return named("key", *key, evtlog.CheckKey) })
}

// withKey returns a parser that adds a key to each record: the given one, or the value at a path
// in its event. If both are "", it returns parse.
func withKey(parse recordjson.Parser, key, path string) recordjson.Parser {
	if key == "" && path == "" {
		return parse
	}
	return func(text []byte) ([]evtlog.Field, error) {
		fields, err := parse(text)
		record, key := evtlog.Record{Fields: fields}, key
		if err == nil && path != "" {
			key, err = keyAt(record, path)
		}
		switch own, has := record.Get(evtlog.KeyField); {
		case err != nil:
			return nil, err
		case !has:
			return slices.Insert(fields, 0, evtlog.F(evtlog.KeyField, key)), nil
		case own != key:
			return nil, fmt.Errorf("the record has the key %.40q, not %q; remove its key, or leave out the flag", own, key)
		}
		return fields, nil
	}
}

// keyAt returns the string at a path in the event, or the digits of the number there.
func keyAt(r evtlog.Record, path string) (string, error) {
	event, _ := r.Get(evtlog.DataField)
	switch value := gjson.Get(event, path); value.Type {
	case gjson.String:
		return value.Str, evtlog.CheckKey(value.Str)
	case gjson.Number:
		return value.Raw, evtlog.CheckKey(value.Raw)
	default:
		return "", fmt.Errorf("--key-from: the event has no string or number at %s; correct the line or the path", path)
	}
}
