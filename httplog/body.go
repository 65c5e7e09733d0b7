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

	// mediumBodyBytes is the intermediate step in which readAll reserves memory.
	mediumBodyBytes = 1 << 20
)

// bodyFormat describes how a request body is encoded, according to its headers and parameters.
type bodyFormat struct {
	// mediaType is the Content-Type without parameters, or "" if the header is missing.
	mediaType string
	gzip      bool
	// isNDJSON is true if each line of the body is one JSON value.
	isNDJSON bool
	// fullRecords is true if the values are records as a GET returns them, and not bare events.
	fullRecords bool
	// cloudEvent is set only for a CloudEvent in binary mode. mediaType and isNDJSON are then
	// unset.
	cloudEvent *cloudEvent
}

func unsupportedType(what string) error {
	return &statusError{http.StatusUnsupportedMediaType, fmt.Errorf(
		"%s is not supported; send UTF-8 with the content type %s, %s or a type ending in +json", what, jsonType, ndjsonType)}
}

// parseFormat determines the format of a request body, and rejects unsupported formats.
func parseFormat(head http.Header, query url.Values) (f bodyFormat, err error) {
	switch encoding := strings.Join(head.Values("Content-Encoding"), ", "); strings.ToLower(encoding) {
	case "", "identity":
	case "gzip", "x-gzip":
		f.gzip = true
	default:
		return f, &statusError{http.StatusUnsupportedMediaType, fmt.Errorf("content encoding %.60q is not supported; send the body uncompressed or with gzip", encoding)}
	}
	if value := query.Get("records"); value != "" && value != "true" && value != "1" {
		return f, badRequest("invalid records parameter %.40q; use ?records without a value, or omit it to append plain events", value)
	}
	f.fullRecords = query.Has("records")
	f.cloudEvent, err = parseCloudEvent(head)
	switch {
	case err != nil:
		return f, err
	case f.cloudEvent != nil && f.fullRecords:
		return f, badRequest("CloudEvents (ce-) headers cannot be combined with ?records; omit the parameter")
	case f.cloudEvent != nil: // its data may have any content type
		return f, nil
	}
	f.mediaType, err = parseMediaType(contentTypeOf(head))
	if err != nil {
		return f, err
	}
	switch f.mediaType {
	case "", jsonType, formType:
	case ndjsonType, "application/ndjson", "application/jsonl":
		f.isNDJSON = true
	default:
		if !strings.HasSuffix(f.mediaType, "+json") {
			return f, unsupportedType(fmt.Sprintf("content type %.60q", f.mediaType))
		}
	}
	return f, nil
}

func contentTypeOf(head http.Header) string { return strings.Join(head.Values("Content-Type"), ", ") }

// parseMediaType strips the parameters from a content type. It rejects any charset other than UTF-8
// or ASCII.
func parseMediaType(contentType string) (string, error) {
	if contentType == "" || contentType == jsonType {
		return contentType, nil
	}
	media, parameters, err := mime.ParseMediaType(contentType)
	if err != nil {
		return "", unsupportedType(fmt.Sprintf("content type %.60q", contentType))
	}
	switch charset := strings.ToLower(parameters["charset"]); charset {
	case "", "utf-8", "utf8", "us-ascii":
		return media, nil
	default:
		return "", unsupportedType(fmt.Sprintf("charset %.60q", charset))
	}
}

// formStart matches the leading "name=" of a URL-encoded form, which is never valid JSON.
var formStart = regexp.MustCompile(`^[\w%+.-][\w%+.\[\]-]*=`)

// parse decodes an uncompressed body into records. An empty body or array yields no records.
func (f bodyFormat) parse(body []byte) (batch [][]evtlog.Field, err error) {
	switch {
	case f.mediaType == formType && formStart.Match(body):
		return nil, unsupportedType("form data")
	case f.cloudEvent != nil:
		batch, err = f.cloudEvent.parse(body)
	case recordjson.IsBlank(body):
		return nil, nil
	case f.isNDJSON && f.fullRecords:
		batch, err = recordjson.ParseLines(body, recordjson.ParseRecord)
	case f.isNDJSON:
		batch, err = recordjson.ParseLines(body, recordjson.ParseEvent)
	case f.fullRecords:
		batch, err = recordjson.ParseRecords(body)
	default:
		batch, err = recordjson.ParseEvents(body)
	}
	switch {
	case errors.Is(err, recordjson.ErrLongBatch):
		return nil, &statusError{http.StatusRequestEntityTooLarge, err}
	case err != nil:
		return nil, badRequest("%w", err)
	}
	return batch, nil
}

// readRecords reads and decodes the request body, and resizes memory to cover the decoded records.
func (h *Handler) readRecords(w http.ResponseWriter, r *http.Request, f bodyFormat, memory *reservation) ([][]evtlog.Field, error) {
	buf := h.buffers.get(int(min(r.ContentLength, smallBodyBytes)) + 1 + bytes.MinRead)
	defer h.buffers.put(buf) // the records are copies
	body, err := readAll(buf, http.MaxBytesReader(w, r.Body, h.opts.MaxBody), r.ContentLength, h.opts.MaxBody, memory)
	if err != nil {
		return nil, bodyError(err)
	}
	release, err := h.decoders.acquire(r.Context(), f.gzip || len(body) > smallBodyBytes)
	if err != nil {
		return nil, err
	}
	defer release()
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

// readAll reads all of in, reusing buf if possible and reserving memory before using it. length is
// the expected size, or -1 if unknown. If the input exceeds limit bytes, readAll returns an
// [*http.MaxBytesError].
func readAll(buf []byte, in io.Reader, length, limit int64, memory *reservation) ([]byte, error) {
	if length < 0 {
		length = limit
	}
	// Reserve memory in steps, so that a client cannot exhaust the budget merely by announcing a
	// large body. The last step is needed because middleware can make a body exceed its
	// Content-Length.
	steps := []int64{min(smallBodyBytes, length), min(mediumBodyBytes, length), length, limit}
	body := bytes.NewBuffer(buf)
	for _, step := range steps {
		size := min(step, limit)
		if err := memory.resize(size); err != nil {
			return nil, err
		}
		body.Grow(int(size) - body.Len() + 1 + bytes.MinRead)
		_, err := body.ReadFrom(io.LimitReader(in, size+1-int64(body.Len())))
		if err != nil {
			return body.Bytes(), err
		}
		if int64(body.Len()) <= size {
			return body.Bytes(), nil
		}
	}
	return nil, &http.MaxBytesError{Limit: limit}
}

// gunzip decompresses a body, and rejects it as soon as the output exceeds limit bytes.
func gunzip(compressed []byte, limit int64, memory *reservation) (body []byte, err error) {
	in, err := gzip.NewReader(bytes.NewReader(compressed))
	if err == nil {
		body, err = readAll(nil, in, -1, limit, memory)
	}
	_, tooLarge := errors.AsType[*http.MaxBytesError](err)
	switch {
	case tooLarge:
		return nil, &statusError{http.StatusRequestEntityTooLarge, fmt.Errorf("the decompressed request body is too large; send at most %d bytes", limit)}
	case err == nil:
		return body, nil
	case errors.Is(err, errBusy):
		return body, err
	}
	return nil, badRequest("the request body is not valid gzip: %w; compress the body, or omit Content-Encoding", err)
}

// bodyError attaches an HTTP status to an error from reading a request body.
func bodyError(err error) error {
	var tooLarge *http.MaxBytesError
	switch {
	case errors.Is(err, errBusy):
		return err
	case errors.As(err, &tooLarge):
		return &statusError{http.StatusRequestEntityTooLarge, fmt.Errorf("the request body is too large; send at most %d bytes", tooLarge.Limit)}
	case errors.Is(err, os.ErrDeadlineExceeded):
		return &statusError{http.StatusRequestTimeout, errors.New("nothing was appended: timed out reading the request body; retry the request")}
	}
	return badRequest("nothing was appended: the request body is incomplete; retry the request")
}
