package server

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"regexp"
	"strings"

	"go.yaml.in/yaml/v3"
)

// decodeYAML strictly decodes one YAML document, which may be empty. It rejects input that would
// otherwise be ignored, such as unknown keys. Its errors never quote a value, because any value may
// be a misplaced secret.
func decodeYAML(text []byte, into any) error {
	d := yaml.NewDecoder(bytes.NewReader(text))
	d.KnownFields(true)
	err := d.Decode(into)
	if errors.Is(err, io.EOF) {
		return nil
	}
	if err != nil {
		return redactYAMLError(err)
	}
	for {
		var next any
		err := d.Decode(&next)
		if errors.Is(err, io.EOF) {
			return nil
		}
		isEmptyDocument := err == nil && next == nil
		if !isEmptyDocument {
			return errors.New("multiple YAML documents (separated by ---) are not supported")
		}
	}
}

var plainKey = regexp.MustCompile(`^[A-Za-z_.-]{1,24}$`)

// printableKey names a key in an error. It quotes only a plain word: in {secret:value}, YAML reads
// the value as a part of the key.
func printableKey(key string) string {
	if plainKey.MatchString(key) {
		return "key " + key
	}
	return "key (is there a space after each colon?)"
}

// The messages of the YAML library that quote the input.
var (
	unknownKey  = regexp.MustCompile(`(?s)^(line \d+): field (.*) not found in type `)
	repeatedKey = regexp.MustCompile(`(?s)^(line \d+): mapping key "(.*)" already defined `)
	wrongType   = regexp.MustCompile(`(?s)^(line \d+): cannot unmarshal .* into (.*)$`)
	wrongSyntax = regexp.MustCompile(`^yaml: (unknown anchor|anchor|cannot decode|invalid map key)`)
)

// redactYAMLError replaces an error that quotes the input by an error that does not.
func redactYAMLError(err error) error {
	if wrongSyntax.MatchString(err.Error()) {
		return errors.New("a value that starts with a special YAML character such as * or ! must be put in quotes")
	}
	typeErr, ok := errors.AsType[*yaml.TypeError](err)
	if !ok {
		return err
	}
	var messages []string
	for _, message := range typeErr.Errors {
		messages = append(messages, redactYAMLMessage(message))
	}
	return errors.New(strings.Join(messages, ", "))
}

func redactYAMLMessage(message string) string {
	if m := unknownKey.FindStringSubmatch(message); m != nil {
		return fmt.Sprintf("%s: unknown %s", m[1], printableKey(m[2]))
	}
	if m := repeatedKey.FindStringSubmatch(message); m != nil {
		return fmt.Sprintf("%s: duplicate %s", m[1], printableKey(m[2]))
	}
	if m := wrongType.FindStringSubmatch(message); m != nil {
		return fmt.Sprintf("%s: the value must be of type %s", m[1], m[2])
	}
	line, _, _ := strings.Cut(message, ":")
	return line + ": invalid value"
}
