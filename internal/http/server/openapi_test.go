//go:build tooltests

package server

import (
	"cmp"
	"context"
	"fmt"
	"io"
	"net/http"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/getkin/kin-openapi/openapi3"
	"github.com/getkin/kin-openapi/openapi3filter"
	"github.com/getkin/kin-openapi/routers"

	"github.com/evtlog/evtlog/internal/admin/datadir"
)

// exchange is a request, and the status of its reply. The default token may do everything.
type exchange struct {
	status             int
	line, body, header string
}

func TestOpenAPIDescribesTheHandler(t *testing.T) {
	t.Parallel()
	s := start(t, Config{
		Data: datadir.Dir(t.TempDir()), Streams: []Stream{{Name: "a/b"}, {Name: "new/*"}, {Name: "theirs", ReadOnly: true}},
		HTTP: HTTP{Tokens: writeTempFile(t, reader+" read theirs\n"+writer+" append\n"+operator+" admin")},
	})
	doc, err := openapi3.NewLoader().LoadFromData([]byte(get(t, s.URL()+openAPIPath)))
	if err == nil {
		err = doc.Validate(t.Context())
	}
	if err != nil {
		t.Fatal(err)
	}
	const stranger, limited = "Authorization: none", "Authorization: Bearer " + reader
	seen := map[string]bool{"GET 204": true, "POST 408": true, "POST 409": true, "POST 424": true, "POST 504": true} // each needs a timeout or a fault; httplog tests them
	check := func(all ...exchange) {
		for _, e := range all {
			if err := e.check(t.Context(), doc, s.URL()); err != nil {
				t.Errorf("%s %s: %.600v", e.line, e.header, err)
			}
			seen[fmt.Sprint(strings.Fields(e.line)[0], " ", e.status)] = true
		}
	}
	check([]exchange{
		{304, "GET /a/b", "", `If-None-Match: "EVT00000000000:EVT00000000000:0:true"`},
		{204, "POST /a%2Fb?key=ada&if-last=-1&wait=archive", `[{"n":1},null]`, "Idempotency-Key: 1"},
		{204, "POST /a/b?key=ada", `[{"n":1},null]`, "Idempotency-Key: 1"},
		{422, "POST /a/b?key=ada", "1", "Idempotency-Key: 1"},
		{204, "POST /a/b?records=true", `[{"fields":{"a":"b"}},{"fields_base64":[["YQ==","/w=="]]}]`, ""},
		{400, "POST /a/b?wait=long", "1", ""},
		{401, "POST /a/b", "1", stranger},
		{403, "POST /a/b", "1", limited},
		{404, "POST /other", "1", ""},
		{405, "POST /theirs", "1", ""},
		{400, "POST /a/b", "1", "Producer-Id: p"},
		{415, "POST /a/b", "1", "Content-Type: text/plain"},
		{201, "PUT /new/stream", "[]", ""},
		{200, "PUT /a/b", "[]", ""},
		{409, "PUT /a/b", "1", ""},
		{412, "POST /a/b?key=ada&if-last=-1", "1", ""},
		{413, "POST /a/b?if-last=-1", "[" + strings.Repeat("1,", 500) + "1]", ""},
		{200, "HEAD /a/b?key=ada", "", ""},
		{200, "GET /a/b?from=1h&to=now", "", ""},
		{200, "GET /a/b?offset=-1&live=long-poll&cursor=1&key=ada", "", ""},
		{200, "GET /a/b?live=sse", "", "Last-Event-ID: -1"},
		{200, "GET /a/b?limit=1", "", ""},
		{400, "GET /a/b?live=yes", "", ""},
		{401, "GET /a/b", "", stranger},
		{403, "GET /a/b", "", limited},
		{404, "GET /other", "", ""},
		{410, "GET /a/b?offset=EVT90000000000", "", ""},
		{200, "GET /backup.tar", "", "Authorization: Bearer " + operator},
		{403, "GET /backup.tar", "", ""},
		{401, "GET /backup.tar", "", limited},
	}...)
	s.streams.Drain()
	_ = s.rt.Stop(t.Context())
	check(exchange{503, "GET /a/b?offset=-1&live=long-poll", "", ""}, exchange{503, "POST /a/b", "1", ""})

	for method, op := range doc.Paths.Value("/{stream}").Operations() {
		for status := range op.Responses.Map() {
			if status != "default" && !seen[method+" "+status] {
				t.Errorf("no %s was given the documented status %s", method, status)
			}
		}
	}
}

// check sends the request, and compares the reply and an accepted request with the document.
func (e exchange) check(ctx context.Context, doc *openapi3.T, url string) error {
	method, target, _ := strings.Cut(e.line, " ")
	req, err := http.NewRequestWithContext(ctx, method, url+target, strings.NewReader(e.body))
	if err != nil {
		return err
	}
	req.Header = http.Header{"Content-Type": {"application/json"}, "Authorization": {"Bearer " + writer}}
	for line := range strings.Lines(e.header) {
		name, value, _ := strings.Cut(strings.TrimSpace(line), ": ")
		req.Header.Set(name, value)
	}
	item := cmp.Or(doc.Paths.Value(req.URL.Path), doc.Paths.Value("/{stream}"))
	in := &openapi3filter.RequestValidationInput{
		Options: &openapi3filter.Options{AuthenticationFunc: openapi3filter.NoopAuthenticationFunc},
		Request: req, PathParams: map[string]string{"stream": req.URL.Path[1:]},
		Route: &routers.Route{Spec: doc, PathItem: item, Method: method, Operation: item.GetOperation(method)},
	}
	if err := openapi3filter.ValidateRequest(ctx, in); err != nil && e.status < 400 {
		return err
	}
	req.Close = true
	res, err := http.DefaultClient.Do(req)
	if err != nil {
		return err
	}
	defer res.Body.Close()
	documented := in.Route.Operation.Responses.Status(e.status)
	if res.StatusCode != e.status || documented == nil {
		text, _ := io.ReadAll(res.Body)
		return fmt.Errorf("got %s, want a documented %d: %s", res.Status, e.status, text)
	}
	for name := range res.Header {
		if strings.HasPrefix(name, "Stream-") && documented.Value.Headers[name] == nil {
			return fmt.Errorf("the header %s is not documented", name)
		}
	}
	media := res.Header.Get("Content-Type")
	opaque := media != "application/json" && documented.Value.Content.Get(media) != nil
	return openapi3filter.ValidateResponse(ctx, &openapi3filter.ResponseValidationInput{
		RequestValidationInput: in, Status: res.StatusCode, Header: res.Header, Body: res.Body,
		Options: &openapi3filter.Options{ExcludeResponseBody: opaque},
	})
}

func TestOpenAPIHasTheParametersThatTheHandlerReads(t *testing.T) {
	t.Parallel()
	names := func(pattern string, text []byte) (all []string) {
		for _, m := range regexp.MustCompile(pattern).FindAllSubmatch(text, -1) {
			all = append(all, string(m[1]))
		}
		slices.Sort(all)
		return slices.Compact(all)
	}
	var source []byte
	files, _ := filepath.Glob("../../../httplog/*.go")
	for _, name := range append(files, "../adminapi/operations.go") {
		if text, _ := os.ReadFile(name); !strings.HasSuffix(name, "_test.go") {
			source = append(source, text...)
		}
	}
	read := names(`(?:query|Query\(\))(?:\.Get\(|\.Has\(|\[)"([\w-]+)"`, source)
	if documented := names(`name: (\S+)\s+in: query`, openAPI); !slices.Equal(read, documented) {
		t.Errorf("the handler reads %s, and the document has %s", read, documented)
	}
}
