package httplog

import (
	"bytes"
	"compress/gzip"
	"encoding/json"
	"errors"
	"io"
	"net/http"
	"net/http/httptest"
	"strconv"
	"strings"
	"testing"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/internal/codec/wire"
	"github.com/evtlog/evtlog/internal/redis/redislog"
	"github.com/evtlog/evtlog/internal/testing/archivetest"
	"github.com/evtlog/evtlog/runtime"
)

func gzipped(text string) string {
	var out bytes.Buffer
	w := gzip.NewWriter(&out)
	_, _ = io.WriteString(w, text)
	_ = w.Close()
	return out.String()
}

func TestBodyFormatsAndEncodingsAreValidated(t *testing.T) {
	t.Parallel()
	s := newSite(t, Options{MaxBody: 100_000})
	const contentType, encoding = "Content-Type", "Content-Encoding"
	whole := gzipped(`"cut"`)
	for name, c := range map[string]struct {
		body    string
		headers []string
		status  int
		text    string
	}{
		"a bomb":              {gzipped(strings.Repeat(" ", 2<<20) + "1"), []string{encoding, "gzip"}, 413, "decompressed request body is too large"},
		"one byte too many":   {gzipped(strings.Repeat(" ", 100_000) + "1"), []string{encoding, "gzip"}, 413, "at most 100000"},
		"gzip that is cut":    {whole[:len(whole)-2], []string{encoding, "gzip"}, 400, "not valid gzip"},
		"bytes behind gzip":   {whole + "[1]", []string{encoding, "gzip"}, 400, "not valid gzip"},
		"no gzip":             {`1`, []string{encoding, "gzip"}, 400, "not valid gzip"},
		"brotli":              {`1`, []string{encoding, "br"}, 415, `"br" is not supported; send the body uncompressed or with gzip`},
		"two encodings":       {gzipped(gzipped(`1`)), []string{encoding, "gzip, gzip"}, 415, "or with gzip"},
		"text":                {`1`, []string{contentType, "text/plain"}, 415, "application/json, application/x-ndjson or a type ending in +json"},
		"no type":             {`1`, []string{contentType, "/"}, 415, "application/json"},
		"another charset":     {`1`, []string{contentType, "application/json; charset=utf-16"}, 415, "utf-16"},
		"a form":              {`events=%5B%7B%7D%5D`, []string{contentType, formType}, 415, "form data"},
		"a wrong line":        {"1\n\n{\n2", []string{contentType, ndjsonType}, 400, "line 3"},
		"no lines":            {"\n\n", []string{contentType, ndjsonType}, 400, "empty"},
		"data in a header":    {``, []string{"ce-id", "7", "ce-data", "1"}, 400, "as the request body"},
		"a binary attribute":  {`1`, []string{"ce-id", "%ff"}, 400, "not valid UTF-8"},
		"a wrong CloudEvent":  {`{`, []string{contentType, jsonType, "ce-id", "7"}, 400, "invalid JSON"},
		"a sequence":          {`1`, []string{"Stream-Seq", "1"}, 400, "not supported"},
		"the end of a stream": {``, []string{"Stream-Closed", "true"}, 400, "instead of closing"},
	} {
		s.do("POST", "/cm/feed", c.body, c.headers...).want(t, name, c.status, c.text)
	}
	s.do("POST", "/cm/feed?records", `{}`, "ce-id", "7").want(t, "a CloudEvent as records", 400, "cannot be combined")
	s.wantLength(0)

	s.do("POST", "/cm/feed", gzipped(strings.Repeat(" ", 99_999)+"1"), encoding, "gzip").want(t, "the limit", 204, "")
	s.do("POST", "/cm/feed", gzipped("[2, 3]\r\n\n")+gzipped(`{"n": 4}`), encoding, "gzip", contentType, ndjsonType).want(t, "lines", 204, "")
	s.do("POST", "/cm/feed?records", `{"key":"a","data":5}`+"\n", contentType, ndjsonType).want(t, "lines of records", 204, "")
	s.wantEvents("/cm/feed?", `[1,[2,3],{"n":4},5]`)
	if used := s.h.requestBudget.used.Load(); used != 0 {
		t.Errorf("%d bytes are still reserved", used)
	}
}

func TestACloudEventKeepsItsAttributes(t *testing.T) {
	t.Parallel()
	s := newSite(t, Options{})
	s.do("POST", "/cm/feed?key=ada", `[1, 2]`, "Content-Type", "application/geo+json", "ce-id", "7", "CE-Type", "caf%C3%A9+1", "ce-rate", "5%").want(t, "an array", 204, "")
	s.do("POST", "/cm/feed", "", "ce-id", "8").want(t, "no data", 204, "")
	all := s.get("/cm/feed")
	all.want(t, "an array", 200, `"key":"ada","data":[1,2],"fields":{"ce-datacontenttype":"application/geo+json","ce-id":"7","ce-rate":"5%","ce-type":"café+1"}}`)
	all.want(t, "no data", 200, `Z","fields":{"ce-id":"8"}}]`)
}

func TestALongBatchIsAppendedInParts(t *testing.T) {
	t.Parallel()
	s := newSite(t, Options{})
	long := numbers(0, 1200)
	s.do("POST", "/cm/feed?if-last=-1", long).want(t, "a condition", 413, "split the batch")
	s.do("POST", "/cm/feed?records&key=a", "["+strings.Repeat("{},", 600)+`{"key":"b"}]`).want(t, "a wrong last record", 400, "record 601")
	s.wantLength(0)
	first := s.do("POST", "/cm/feed", long, "Idempotency-Key", "1")
	first.wantHeader(t, "1,200 records", 204, "Idempotent-Replayed", "")
	retry := s.do("POST", "/cm/feed", long, "Idempotency-Key", "1")
	retry.wantHeader(t, "a retry", 204, "Idempotent-Replayed", "true")
	retry.wantHeader(t, "a retry", 204, "Stream-Next-Offset", first.next())
	s.do("POST", "/cm/feed", numbers(0, 1100), "Idempotency-Key", "1").want(t, "another end", 422, "different records")
	s.wantEvents("/cm/feed?", long)

	half := `"` + strings.Repeat("x", 1<<19-len(`data""`)) + `"` // two fit into an atomic append, but not with their key
	s.do("POST", "/cm/feed?key=ada", "["+half+","+half+"]").want(t, "two large records", 204, "")
	s.wantLength(1202)
}

func TestRetryOfLargeBatchIsComparedAsAWhole(t *testing.T) {
	t.Parallel()
	s := newSite(t, Options{})
	for i, c := range []struct{ first, second int }{{500, 700}, {1000, 1100}, {700, 500}} {
		path, first, second := "/cm/feed?key="+strconv.Itoa(i), numbers(0, c.first), numbers(0, c.second)
		s.do("POST", path, first, "Idempotency-Key", "a").want(t, "the first request", 204, "")
		s.do("POST", path, second, "Idempotency-Key", "a").want(t, "another length", 422, `"a"`)
		s.wantEvents(path, first)
	}
	s.redis.Do("DEL", redislog.IdempotencyKey(s.log.Name(), wire.NewIdempotencyTag("2", "a", nil).Hash))
	s.do("POST", "/cm/feed?key=2", numbers(0, 600), "Idempotency-Key", "a").want(t, "after the first part has expired", 424, `"a"`)
}

func TestRetryCompletesPartiallyAppendedBatch(t *testing.T) {
	t.Parallel()
	s := newSite(t, Options{})
	secondPart := redislog.IdempotencyKey(s.log.Name(), wire.NewIdempotencyTag("", "1\x001", nil).Hash)
	s.redis.Do("SET", secondPart, "damaged")
	s.do("POST", "/cm/feed", numbers(0, 600), "Idempotency-Key", "1").want(t, "a failure", 504, "the first 500 records were appended")
	s.redis.Do("DEL", secondPart)
	s.do("POST", "/cm/feed", numbers(0, 600), "Idempotency-Key", "1").wantHeader(t, "the retry", 204, "Idempotent-Replayed", "")
	s.wantEvents("/cm/feed?", numbers(0, 600))

	plain := &appendRequest{r: httptest.NewRequest("POST", "/cm/feed", nil)}
	err := s.h.partialAppendError(plain, appendResult{lastIDs: s.append(1), records: 500, newRecords: 500}, errors.New("redis at 10.0.0.1 is unavailable"))
	if status, _ := statusOf(err); status != 424 || strings.Contains(publicText(err), "10.0.0.1") {
		t.Errorf("without a key: %d %v, want a status that no client repeats", status, err)
	}
}

func TestPut(t *testing.T) {
	t.Parallel()
	var s *site
	s = newSite(t, Options{Open: func(r *http.Request, name evtlog.StreamName) (*runtime.Stream, bool, error) {
		if stream := s.rt.Stream(name); stream != nil {
			return stream, false, nil
		}
		stream, err := s.rt.Open(r.Context(), runtime.StreamConfig{Name: name})
		return stream, true, err
	}})
	s.do("PUT", "/cm/new", "", "Content-Type", "text/plain").want(t, "text", 415, jsonType)
	s.do("PUT", "/cm/new", "", "Stream-TTL", "60").want(t, "a time to live", 400, "expire")
	s.do("PUT", "/cm/new", "", "Stream-Forked-From", "/cm/feed").want(t, "a fork", 400, "instead of forking")
	s.do("PUT", "/cm/new", "[]", "Content-Type", jsonType).wantHeader(t, "a new stream", 201, "Stream-Next-Offset", firstOffset)
	s.do("PUT", "/cm/new", "").wantHeader(t, "an existing stream", 200, "Content-Type", jsonType)
	first := s.do("PUT", "/cm/new", "[1,2]")
	s.do("PUT", "/cm/new", "[1,2]").wantHeader(t, "a retry", 200, "Stream-Next-Offset", first.next())
	s.do("PUT", "/cm/new", "3").want(t, "other records", 409, "with POST")
	s.wantEvents("/cm/new?", "[1,2]")
	s.append(1)
	s.do("PUT", "/cm/feed", "3").want(t, "a stream with records", 409, "with POST")
	s.wantLength(1)
}

// wantHeader checks the status and one header.
func (a reply) wantHeader(t *testing.T, what string, status int, name, value string) {
	t.Helper()
	if a.status != status || a.head.Get(name) != value {
		t.Errorf("%s: %d %q with %s %q, want %d with %q", what, a.status, a.body, name, a.head.Get(name), status, value)
	}
}

// numbers returns a JSON array of the integers in [first, end).
func numbers(first, end int) string {
	var all []int
	for n := first; n < end; n++ {
		all = append(all, n)
	}
	text, _ := json.Marshal(all)
	return string(text)
}

// wantEvents compares all events of a log with a JSON array. The path has a query.
func (s *site) wantEvents(path, want string) {
	s.t.Helper()
	var records []struct{ Data json.RawMessage }
	whole := s.get(path+"&offset=-1", "Sec-Fetch-Mode", "cors")
	if err := json.Unmarshal([]byte(whole.body), &records); err != nil {
		s.t.Fatalf("%d %.200s: %v", whole.status, whole.body, err)
	}
	var events []string
	for _, r := range records {
		events = append(events, string(r.Data))
	}
	if got := "[" + strings.Join(events, ",") + "]"; got != want {
		s.t.Errorf("%s has %d events, %.200s, want %.200s", path, len(events), got, want)
	}
}

func TestLargestRecordWithIdempotencyKeyIsArchived(t *testing.T) {
	t.Parallel()
	s := newSite(t, Options{})
	if _, err := s.rt.Open(t.Context(), runtime.StreamConfig{Name: "cm/kept", Archive: archivetest.NewMemory(), Durability: runtime.Batch(10_000)}); err != nil {
		t.Fatal(err)
	}
	event := `"` + strings.Repeat("x", evtlog.MaxRecordBytes-len(`data""`)) + `"`
	s.do("POST", "/cm/kept?wait=archive", event, "Idempotency-Key", "1").want(t, "the largest record", 204, "")
}
