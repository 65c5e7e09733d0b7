package httplog

import (
	"bytes"
	"compress/gzip"
	"errors"
	"fmt"
	"io"
	"mime"
	"net/http"
	"net/url"
	"os"
	"regexp"
	"strings"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/internal/codec/recordjson"
)

const (
	jsonType   = "application/json"
	ndjsonType = "application/x-ndjson"
	// formType is the content type that curl -d sets.
	formType = "application/x-www-form-urlencoded"

	// mediumBody is reserved for a large body until it turns out to be longer.
	mediumBody = 1 << 20
)

// format is what the headers and parameters of a request say about its body.
type format struct {
	// media is the content type without its parameters, "" if the request has none.
	media string
	gzip  bool
	// lines is true if each line is one value. records is true if the values have the form that a GET returns.
	lines, records bool
	// cloudEvent is nil unless the request is a CloudEvent in binary mode, for which media and lines are not set.
	cloudEvent *cloudEvent
}

func unsupportedType(what string) error {
	return &rejection{http.StatusUnsupportedMediaType, fmt.Errorf(
		"%s is not supported; send UTF-8 as %s, as a type that ends in +json, or as %s", what, jsonType, ndjsonType)}
}

// parseFormat rejects a body that the handler cannot read, before it is read.
func parseFormat(head http.Header, query url.Values) (f format, err error) {
	switch encoding := strings.Join(head.Values("Content-Encoding"), ", "); strings.ToLower(encoding) {
	case "", "identity":
	case "gzip", "x-gzip":
		f.gzip = true
	default:
		return f, &rejection{http.StatusUnsupportedMediaType, fmt.Errorf("the content encoding %.60s is not supported; send gzip, or no encoding", encoding)}
	}
	if value := query.Get("records"); value != "" && value != "true" && value != "1" {
		return f, badRequest("records=%.40s: write ?records, or leave it out to append events", value)
	}
	f.records = query.Has("records")
	f.cloudEvent, err = parseCloudEvent(head)
	switch {
	case err != nil:
		return f, err
	case f.cloudEvent != nil && f.records:
		return f, badRequest("ce- headers describe one event; send it without ?records")
	case f.cloudEvent != nil: // its data may have any content type
		return f, nil
	}
	f.media, err = parseMedia(contentTypeOf(head))
	if err != nil {
		return f, err
	}
	switch f.media {
	case "", jsonType, formType:
	case ndjsonType, "application/ndjson", "application/jsonl":
		f.lines = true
	default:
		if !strings.HasSuffix(f.media, "+json") {
			return f, unsupportedType(fmt.Sprintf("the content type %.60s", f.media))
		}
	}
	return f, nil
}

func contentTypeOf(head http.Header) string { return strings.Join(head.Values("Content-Type"), ", ") }

// parseMedia returns a content type without its parameters.
func parseMedia(contentType string) (string, error) {
	if contentType == "" || contentType == jsonType {
		return contentType, nil
	}
	media, parameters, err := mime.ParseMediaType(contentType)
	if err != nil {
		return "", unsupportedType(fmt.Sprintf("the content type %.60s", contentType))
	}
	switch charset := strings.ToLower(parameters["charset"]); charset {
	case "", "utf-8", "utf8", "us-ascii":
		return media, nil
	default:
		return "", unsupportedType(fmt.Sprintf("the charset %.60s", charset))
	}
}

// formStart matches the first name of a form. No JSON text begins like that.
var formStart = regexp.MustCompile(`^[\w%+.-][\w%+.\[\]-]*=`)

// parse returns the records of a body that is not compressed. An empty body or array has none.
func (f format) parse(body []byte) (batch [][]evtlog.Field, err error) {
	switch {
	case f.media == formType && formStart.Match(body):
		return nil, unsupportedType("a form")
	case f.cloudEvent != nil:
		batch, err = f.cloudEvent.parse(body)
	case recordjson.IsBlank(body):
		return nil, nil
	case f.lines && f.records:
		batch, err = recordjson.ParseLines(body, recordjson.ParseRecord)
	case f.lines:
		batch, err = recordjson.ParseLines(body, recordjson.ParseEvent)
	case f.records:
		batch, err = recordjson.ParseRecords(body)
	default:
		batch, err = recordjson.ParseEvents(body)
	}
	switch {
	case errors.Is(err, recordjson.ErrLongBatch):
		return nil, &rejection{http.StatusRequestEntityTooLarge, err}
	case err != nil:
		return nil, badRequest("%w", err)
	}
	return batch, nil
}

// readRecords returns the records in the body of a request, and reserves their memory.
func (h *Handler) readRecords(w http.ResponseWriter, r *http.Request, f format, memory *reservation) ([][]evtlog.Field, error) {
	buf := h.buffers.get(int(min(r.ContentLength, smallBody)) + 1 + bytes.MinRead)
	defer h.buffers.put(buf) // the records are copies
	body, err := readAll(buf, http.MaxBytesReader(w, r.Body, h.opts.MaxBody), r.ContentLength, h.opts.MaxBody, memory)
	if err != nil {
		return nil, bodyError(err)
	}
	leave, err := h.decoders.enter(r.Context(), f.gzip || len(body) > smallBody)
	if err != nil {
		return nil, err
	}
	defer leave()
	if f.gzip {
		body, err = gunzip(body, h.opts.MaxBody, memory)
		if err != nil {
			return nil, err
		}
	}
	batch, err := f.parse(body)
	if err != nil {
		return nil, err
	}
	return batch, memory.resize(decodedSize(body, batch))
}

// readAll reads up to limit bytes, into buf if they fit, and reserves their memory first. length is -1 if it
// is not known. A longer input is an [*http.MaxBytesError].
func readAll(buf []byte, in io.Reader, length, limit int64, memory *reservation) ([]byte, error) {
	if length < 0 {
		length = limit
	}
	// A client has to send the bytes of one step before it reserves the next. Middleware may make a
	// body longer than its length.
	steps := []int64{min(smallBody, length), min(mediumBody, length), length, limit}
	body := bytes.NewBuffer(buf)
	for _, step := range steps {
		size := min(step, limit)
		if err := memory.resize(size); err != nil {
			return nil, err
		}
		body.Grow(int(size) - body.Len() + 1 + bytes.MinRead)
		_, err := body.ReadFrom(io.LimitReader(in, size+1-int64(body.Len())))
		if err != nil || int64(body.Len()) <= size {
			return body.Bytes(), err
		}
	}
	return nil, &http.MaxBytesError{Limit: limit}
}

// gunzip unpacks a body. It stops at the limit, however much the body would yield.
func gunzip(packed []byte, limit int64, memory *reservation) (body []byte, err error) {
	in, err := gzip.NewReader(bytes.NewReader(packed))
	if err == nil {
		body, err = readAll(nil, in, -1, limit, memory)
	}
	_, tooLarge := errors.AsType[*http.MaxBytesError](err)
	switch {
	case tooLarge:
		return nil, &rejection{http.StatusRequestEntityTooLarge, fmt.Errorf("the unpacked body is too large; send at most %d bytes", limit)}
	case err == nil, errors.Is(err, errBusy):
		return body, err
	}
	return nil, badRequest("the body is not valid gzip (%w); correct it, or leave out Content-Encoding", err)
}

// bodyError returns the rejection for an error of reading a body.
func bodyError(err error) error {
	var tooLarge *http.MaxBytesError
	switch {
	case errors.Is(err, errBusy):
		return err
	case errors.As(err, &tooLarge):
		return &rejection{http.StatusRequestEntityTooLarge, fmt.Errorf("the body is too large; send at most %d bytes", tooLarge.Limit)}
	case errors.Is(err, os.ErrDeadlineExceeded):
		return &rejection{http.StatusRequestTimeout, errors.New("the body came too slowly, and nothing was appended; repeat the request")}
	}
	return badRequest("the body is incomplete, and nothing was appended; repeat the request")
}
