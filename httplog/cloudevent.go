package httplog

import (
	"net/http"
	"net/url"
	"slices"
	"strings"
	"unicode/utf8"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/internal/codec/recordjson"
)

const (
	contentTypeField = "ce-datacontenttype"
	// opaqueDataField stores data that is not JSON. [evtlog.DataField] cannot, because readers would
	// print a text such as "42\n" as a JSON number, without its white space.
	opaqueDataField = "ce-data"
)

// cloudEvent holds the headers of a CloudEvent (https://cloudevents.io) in binary mode, in which
// the attributes are sent as ce- headers and the data as the body. The structured and batched modes
// need no special handling, because their bodies are ordinary JSON events.
type cloudEvent struct {
	// attributes are the ce- headers. Their prefix is kept, because the field "id" is reserved.
	attributes []evtlog.Field
	// contentType describes the data. It is "" if the sender has declared no type.
	contentType string
}

// parseCloudEvent parses the ce- headers of a request. It returns nil if there are no attributes.
func parseCloudEvent(head http.Header) (*cloudEvent, error) {
	var attributes []evtlog.Field
	contentType := contentTypeOf(head)
	for name, values := range head {
		if !strings.HasPrefix(name, "Ce-") {
			continue
		}
		name = strings.ToLower(name)
		value := decodeAttribute(values[0])
		switch {
		case len(values) > 1:
			return nil, badRequest("header %.40s must appear only once", name)
		case !utf8.ValidString(value):
			return nil, badRequest("header %.40s is not valid UTF-8; send the value as percent-encoded UTF-8", name)
		case name == opaqueDataField:
			return nil, badRequest("header %s is not a CloudEvents attribute; send the event's data as the request body", name)
		case name == contentTypeField:
			contentType = value
		default:
			attributes = append(attributes, evtlog.F(name, value))
		}
	}
	if attributes == nil {
		return nil, nil
	}
	return &cloudEvent{attributes: attributes, contentType: contentType}, nil
}

// decodeAttribute removes the percent-encoding of a header. Many senders do not encode, so a value
// that cannot be decoded stays as it is.
func decodeAttribute(header string) string {
	value, err := url.PathUnescape(header)
	if err != nil {
		return header
	}
	return value
}

// parse returns a batch of one record: the event's data, if any, followed by its attributes sorted by name.
func (e *cloudEvent) parse(body []byte) ([][]evtlog.Field, error) {
	data, contentType, err := e.parseData(body)
	if err != nil {
		return nil, err
	}
	fields := slices.Concat(data, e.attributes)
	if contentType != "" {
		fields = append(fields, evtlog.F(contentTypeField, contentType))
	}
	slices.SortFunc(fields[len(data):], func(a, b evtlog.Field) int { return strings.Compare(a.Name, b.Name) })
	return [][]evtlog.Field{fields}, nil
}

// parseData returns the field for the body, and the content type to store with that field.
func (e *cloudEvent) parseData(body []byte) (data []evtlog.Field, contentType string, err error) {
	switch {
	case len(body) == 0:
		return nil, e.contentType, nil
	case isJSONType(e.contentType):
		data, err = recordjson.ParseEvent(body)
		return data, e.contentType, err
	case e.contentType == "", e.contentType == formType: // curl -d labels JSON as a form
		data, err = recordjson.ParseEvent(body)
		if err == nil {
			return data, "", nil
		}
	}
	return []evtlog.Field{evtlog.F(opaqueDataField, string(body))}, e.contentType, nil
}

// isJSONType reports whether a content type declares one JSON value in UTF-8.
func isJSONType(contentType string) bool {
	media, err := parseMediaType(contentType)
	return err == nil && (media == jsonType || strings.HasSuffix(media, "+json"))
}
