package httplog

import (
	"io"
	"net/http"
	"net/http/httptest"
	"slices"
	"testing"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/internal/codec/recordjson"
)

func TestBinaryCloudEventKeepsItsBytesAndContentType(t *testing.T) {
	t.Parallel()
	s := newSite(t, Options{})
	for key, c := range map[string]struct{ contentType, body, field string }{
		"text":           {"text/plain", "héllo\r\n", "ce-data"},
		"text-like-json": {"text/plain", " [1, 2]\n", "ce-data"},
		"blank-text":     {"text/plain", "\ufeff \n", "ce-data"},
		"latin1":         {"text/plain; charset=ISO-8859-1", "caf\xe9", "ce-data"},
		"xml":            {"application/xml", `<a b="c">&amp;</a>`, "ce-data"},
		"protobuf":       {"application/protobuf", "\x08\x96\x01\x00\xff", "ce-data"},
		"ndjson":         {ndjsonType, "1\n2\n", "ce-data"},
		"form":           {formType, "a=1&b=2", "ce-data"},
		"utf16-json":     {"application/json; charset=utf-16", "\xff\xfe1\x00", "ce-data"},
		"untyped-bytes":  {"", "\x00\x01", "ce-data"},
		"untyped-json":   {"", `{"a":1}`, "data"},
		"json":           {jsonType, `{"a":1}`, "data"},
		"json-suffix":    {"application/geo+json; v=2", `[1]`, "data"},
	} {
		want := []evtlog.Field{evtlog.F("key", key), evtlog.F(c.field, c.body), evtlog.F("ce-datacontenttype", c.contentType), evtlog.F("ce-id", "7")}
		want = slices.DeleteFunc(want, func(f evtlog.Field) bool { return f.Value == "" })
		path := "/cm/feed?key=" + key
		s.do("POST", path, c.body, "Content-Type", c.contentType, "ce-id", "7").want(t, key, 204, "")
		s.do("POST", "/cm/feed?records", s.get(path).body).want(t, "an import of "+key, 204, "")
		records, err := recordjson.ParsePage([]byte(s.get(path).body))
		if err != nil {
			t.Fatal(err)
		}
		if len(records) != 2 {
			t.Fatalf("%s: %d records, want the event and its copy", key, len(records))
		}
		for how, got := range map[string][]evtlog.Field{"read": records[0].Fields, "imported": records[1].Fields, "pushed": pushedFields(t, records[0])} {
			if !slices.Equal(got, want) {
				t.Errorf("%s: %s %q, want %q", key, how, got, want)
			}
		}
	}
}

// pushedFields returns the fields that a worker decodes from the push of a record.
func pushedFields(t *testing.T, record evtlog.Record) []evtlog.Field {
	t.Helper()
	received := make(chan []evtlog.Field, 1)
	worker := httptest.NewServer(http.HandlerFunc(func(_ http.ResponseWriter, r *http.Request) {
		body, _ := io.ReadAll(r.Body)
		fields, _ := recordjson.ParseRecord(body)
		received <- fields
	}))
	defer worker.Close()
	push, err := Push(worker.URL, "")
	if err != nil {
		t.Fatal(err)
	}
	if err := push(t.Context(), evtlog.Delivery{Record: record}); err != nil {
		t.Fatal(err)
	}
	return <-received
}

func TestStructuredCloudEventsAreStoredUnchanged(t *testing.T) {
	t.Parallel()
	s := newSite(t, Options{})
	const (
		binary = `{"specversion":"1.0","id":"1","datacontenttype":"application/protobuf","data_base64":"CJYBAP8="}`
		xml    = `{"specversion":"1.0","id":"2","datacontenttype":"application/xml","data":"<a> b </a>\n"}`
	)
	s.do("POST", "/cm/feed", binary, "Content-Type", "application/cloudevents+json").want(t, "one event", 204, "")
	s.do("POST", "/cm/feed", "["+xml+","+binary+"]", "Content-Type", "application/cloudevents-batch+json").want(t, "a batch", 204, "")
	s.wantEvents("/cm/feed?", "["+binary+","+xml+","+binary+"]")
}
