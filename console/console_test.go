package console

import (
	"bufio"
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"io"
	"net/http"
	"net/http/httptest"
	"net/url"
	"path/filepath"
	"strconv"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"go.uber.org/goleak"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/archive"
	"github.com/evtlog/evtlog/archive/archivefile"
	"github.com/evtlog/evtlog/evtid"
	"github.com/evtlog/evtlog/evtlogtest"
	"github.com/evtlog/evtlog/internal/redis/redislog"
	"github.com/evtlog/evtlog/internal/testing/fixture"
	"github.com/evtlog/evtlog/internal/testing/redistest"
	"github.com/evtlog/evtlog/internal/testing/wait"
	"github.com/evtlog/evtlog/runtime"
)

func TestMain(m *testing.M) { goleak.VerifyTestMain(m) }

// site is a console over a runtime with one stream that has an archive.
type site struct {
	*httptest.Server
	t     *testing.T
	redis *redistest.Server
	rt    *runtime.Runtime
	feed  *runtime.Stream
}

func newSite(t *testing.T, opts Options, handler evtlog.Handler) site {
	t.Helper()
	srv := redistest.Start(t)
	store, err := archivefile.Create(filepath.Join(t.TempDir(), "archive.db"))
	if err != nil {
		t.Fatal(err)
	}
	rt, err := fixture.StartForTest(t.Context(), fixture.Process{
		Redis:     runtime.Redis{URL: srv.URL()},
		Streams:   []runtime.StreamConfig{{Name: "cm/feed", Archive: store, Durability: runtime.Batch(1000), Retention: evtlog.KeepLast(30)}},
		Consumers: []fixture.Consumer{{Stream: "cm/feed", Group: "notify", ConsumerConfig: runtime.ConsumerConfig{Name: "notify-1", Start: evtlog.FromOldest, MaxDeliveries: 1}, Handler: handler}},
	})
	if err != nil {
		t.Fatal(err)
	}
	pages, err := New(rt, opts)
	if err != nil {
		t.Fatal(err)
	}
	mux := http.NewServeMux()
	mux.Handle("/ops/console/", http.StripPrefix("/ops/console", pages))
	web := httptest.NewServer(mux)
	t.Cleanup(func() {
		if err := rt.Stop(context.Background()); err != nil && srv.Running() { // without Redis, Stop cannot archive
			t.Error(err)
		}
		web.Close()
		if err := store.Close(); err != nil {
			t.Error(err)
		}
	})
	return site{Server: web, t: t, redis: srv, rt: rt, feed: rt.Stream("cm/feed")}
}

func acknowledge(context.Context, evtlog.Delivery) error { return nil }

// append appends n records and returns their IDs.
func (s site) append(n int) (ids []evtid.ID) {
	s.t.Helper()
	for i := range n {
		id, err := s.feed.Append(s.t.Context(), evtlog.F("event", "scored"), evtlog.F("n", strconv.Itoa(i)))
		if err != nil {
			s.t.Fatal(err)
		}
		ids = append(ids, id)
	}
	return ids
}

func (s site) get(path string, into any) (status int, text string) {
	s.t.Helper()
	res, err := s.Client().Get(s.URL + "/ops/console/" + path)
	if err != nil {
		s.t.Fatal(err)
	}
	defer res.Body.Close()
	body, err := io.ReadAll(res.Body)
	if err != nil {
		s.t.Fatal(err)
	}
	if into != nil && res.StatusCode == http.StatusOK {
		if err := json.Unmarshal(body, into); err != nil {
			s.t.Fatalf("%s: %v: %s", path, err, body)
		}
	}
	return res.StatusCode, string(body)
}

// readEvents passes each server-sent event to stop, until stop returns true.
func (s site) readEvents(path, lastID string, stop func(name, id, data string) bool) {
	s.t.Helper()
	ctx, cancel := context.WithTimeout(s.t.Context(), wait.Timeout)
	defer cancel()
	req, err := http.NewRequestWithContext(ctx, http.MethodGet, s.URL+"/ops/console/"+path, nil)
	if err != nil {
		s.t.Fatal(err)
	}
	req.Header.Set("Last-Event-ID", lastID)
	res, err := s.Client().Do(req)
	if err != nil {
		s.t.Fatal(err)
	}
	defer res.Body.Close()
	lines := bufio.NewScanner(res.Body)
	lines.Buffer(nil, 1<<20)
	var name, id string
	for lines.Scan() {
		key, value, _ := strings.Cut(lines.Text(), ": ")
		switch key {
		case "event":
			name = value
		case "id":
			id = value
		case "data":
			if stop(name, id, value) {
				return
			}
		}
	}
	s.t.Fatalf("the events of %s ended: %v", path, lines.Err())
}

func TestRecordsArePagedAndSearchedAcrossTiers(t *testing.T) {
	t.Parallel()
	s := newSite(t, Options{}, acknowledge)
	ids := s.append(100)
	if err := s.feed.ArchiveAndTrim(t.Context()); err != nil {
		t.Fatal(err)
	}
	ids = append(ids, s.append(10)...) // only in Redis
	span := url.Values{"stream": {"cm/feed"}, "from": {ids[0].Time().Format(time.RFC3339Nano)}, "to": {ids[109].Time().Format(time.RFC3339Nano)}}

	var first, second page
	if status, text := s.get("records?"+span.Encode(), &first); status != http.StatusOK {
		t.Fatalf("%d: %s", status, text)
	}
	if len(first.Records) != pageLen || first.Records[pageLen-1].ID != ids[70] {
		t.Errorf("the first page has %d records, and ends with %s", len(first.Records), first.Records[len(first.Records)-1].ID)
	}
	span.Set("before", first.Next)
	s.get("records?"+span.Encode(), &second)
	if len(second.Records) != pageLen || second.Records[0].ID != ids[69] {
		t.Errorf("the second page begins with %+v", second.Records[0])
	}
	span.Set("before", second.Next)
	second = page{}
	s.get("records?"+span.Encode(), &second)
	if len(second.Records) != 30 || second.Next != "" {
		t.Errorf("the last page has %d records and is followed by %q", len(second.Records), second.Next)
	}
	second = page{}
	s.get("records?stream=cm/feed&find=n%3D42", &second)
	if len(second.Records) != 1 || second.Records[0].ID != ids[42] {
		t.Errorf("n=42 finds %+v", second.Records)
	}

	var one struct {
		JSON string
		Kept string
	}
	s.get("record?stream=cm/feed&id="+ids[1].String(), &one)
	if !strings.HasSuffix(one.JSON, `Z","fields":{"event":"scored","n":"1"}}`) || one.Kept != "the archive" {
		t.Errorf("the record is %+v", one)
	}
	for path, want := range map[string]int{
		"records?stream=cm/other": 404, "records?stream=cm/feed&before=x": 400, "records?stream=cm/feed&from=x": 400,
		"records?stream=cm/feed&key=": 400,
		"record?stream=cm/feed&id=x":  400, "record?stream=cm/feed&id=EVT0000000000A": 404, "live?stream=cm/other": 404, "nothing": 404,
		"counts?stream=cm/feed&bars=501": 400,
	} {
		if status, text := s.get(path, nil); status != want {
			t.Errorf("%s gets %d: %s", path, status, text)
		}
	}
}

func TestLiveUpdatesResumeAfterReconnect(t *testing.T) {
	t.Parallel()
	s := newSite(t, Options{}, acknowledge)
	s.append(5)
	var last string
	var f frame
	s.readEvents("live?stream=cm/feed", "", func(name, id, data string) bool {
		if name != "frame" {
			return false
		}
		f = frame{}
		if err := json.Unmarshal([]byte(data), &f); err != nil {
			t.Fatal(err)
		}
		last = id
		return f.Total == 5 && len(f.Groups) == 1 && f.Groups[0].Lag == 0
	})
	if g := f.Groups[0]; g.Name != "notify" || !g.Known || g.Lag != 0 || len(g.Consumers) != 1 || g.Down {
		t.Errorf("the group is %+v", g)
	}
	s.append(2)
	s.readEvents("live?stream=cm/feed", last, func(name, _, data string) bool {
		if name != "frame" {
			return false
		}
		var next frame
		if err := json.Unmarshal([]byte(data), &next); err != nil {
			t.Fatal(err)
		}
		if next.First != f.Now/f.Step+1 {
			t.Errorf("after the frame of tick %d the page is sent sums from tick %d on", f.Now/f.Step, next.First)
		}
		return true
	})
}

func TestUnknownLagIsNeverZero(t *testing.T) {
	t.Parallel()
	s := newSite(t, Options{}, acknowledge)
	s.append(5)
	known := false
	s.readEvents("live", "", func(name, _, data string) bool {
		if name != "streams" {
			return false
		}
		var frames []frame
		if err := json.Unmarshal([]byte(data), &frames); err != nil {
			t.Fatal(err)
		}
		if len(frames) != 1 || len(frames[0].Groups) != 1 {
			return false
		}
		if g := frames[0].Groups[0]; g.Known && !known {
			known = true
			s.redis.Kill()
		} else if !g.Known {
			if g.Why == "" {
				t.Errorf("nothing says why: %+v", g)
			}
			return true
		}
		return false
	})
}

func TestDeadLetterIsListedAndRetriedOnce(t *testing.T) {
	t.Parallel()
	var failed atomic.Bool
	s := newSite(t, Options{Authorize: func(*http.Request, Action) error { return nil }}, func(context.Context, evtlog.Delivery) error {
		if failed.Swap(true) {
			return nil
		}
		return evtlog.Dead("no address")
	})
	ids := s.append(1)
	s.readEvents("live?stream=cm/feed", "", func(name, _, data string) bool {
		return name == "frame" && strings.Contains(data, `"dead":1`)
	})
	var letters []deadLetterRow
	s.get("dead?stream=cm/feed&group=notify", &letters)
	if len(letters) != 1 || letters[0].Origin != ids[0].String() || letters[0].Reason != "no address" {
		t.Fatalf("the dead letters are %+v", letters)
	}
	retry := Action{Do: Retry, Stream: "cm/feed", Group: "notify", DeadLetter: letters[0].ID, DryRun: true}
	if status, text := s.post(retry); status != http.StatusOK || !strings.Contains(text, "Other groups are not affected") {
		t.Errorf("a dry run of a retry: %d %s", status, text)
	}
	retry.DryRun = false
	if status, text := s.post(retry); status != http.StatusOK || !strings.Contains(text, "Queued for redelivery to notify") {
		t.Errorf("a retry: %d %s", status, text)
	}
	if status, text := s.post(retry); status != http.StatusConflict || !strings.Contains(text, "already retried") {
		t.Errorf("a second retry: %d %s", status, text)
	}
	s.readEvents("live?stream=cm/feed", "", func(name, _, data string) bool {
		return name == "frame" && strings.Contains(data, `"total":1`) && strings.Contains(data, `"dead":0`)
	})
}

func TestPagesLoadNothingFromElsewhere(t *testing.T) {
	t.Parallel()
	s := newSite(t, Options{}, acknowledge)
	res, err := s.Client().Get(s.URL + "/ops/console/")
	if err != nil {
		t.Fatal(err)
	}
	defer res.Body.Close()
	if got := res.Header.Get("Content-Security-Policy"); got != contentSecurityPolicy {
		t.Errorf("the policy is %q", got)
	}
	for _, pattern := range []string{"http://", "https://", "//cdn"} {
		if _, text := s.get("", nil); strings.Contains(text, pattern) {
			t.Errorf("the page names %s", pattern)
		}
	}
}

func TestNewRejectsNilRuntime(t *testing.T) {
	if _, err := New(nil, Options{}); err == nil {
		t.Error("a console without a runtime was made")
	}
}

func TestUnreachableRecordIsNotReportedAsMissing(t *testing.T) {
	t.Parallel()
	s := newSite(t, Options{}, acknowledge)
	path := "record?stream=cm/feed&id=" + s.append(1)[0].String()
	if err := s.feed.ArchiveAndTrim(wait.Context(t)); err != nil {
		t.Fatal(err)
	}
	id, err := s.feed.Admin().Watermark(t.Context())
	if err != nil {
		t.Fatal(err)
	}
	for _, c := range []struct {
		what  string
		floor archive.Floor
		want  int
	}{
		{"in a bucket that the program lacks", archive.Floor{Dropped: id}, http.StatusBadGateway},
		{"expired", archive.Floor{Deleted: id}, http.StatusNotFound},
	} {
		if err := s.feed.Admin().Archive().Drop(t.Context(), "cm/feed", c.floor); err != nil {
			t.Fatal(err)
		}
		s.redis.Do("XTRIM", s.feed.Name().Key(), "MAXLEN", "0")
		if status, text := s.get(path, nil); status != c.want {
			t.Errorf("a record that is %s: %d, want %d: %s", c.what, status, c.want, text)
		}
	}
}

// post sends an action and returns what the page would show.
func (s site) post(a Action, header ...string) (status int, text string) {
	s.t.Helper()
	body, err := json.Marshal(a)
	if err != nil {
		s.t.Fatal(err)
	}
	req, err := http.NewRequestWithContext(s.t.Context(), http.MethodPost, s.URL+"/ops/console/act", bytes.NewReader(body))
	if err != nil {
		s.t.Fatal(err)
	}
	for i := 0; i < len(header); i += 2 {
		req.Header.Set(header[i], header[i+1])
	}
	res, err := s.Client().Do(req)
	if err != nil {
		s.t.Fatal(err)
	}
	defer res.Body.Close()
	reply, err := io.ReadAll(res.Body)
	if err != nil {
		s.t.Fatal(err)
	}
	return res.StatusCode, string(reply)
}

func TestActionsAreAuthorizedAndReportTheirResult(t *testing.T) {
	t.Parallel()
	var asked []string
	s := newSite(t, Options{Authorize: func(r *http.Request, a Action) error {
		asked = append(asked, a.Do)
		if r.Header.Get("X-User") != "ada" {
			return errors.New("log in first")
		}
		return nil
	}}, acknowledge)
	s.append(5)
	s.readEvents("live?stream=cm/feed", "", func(name, _, data string) bool {
		return name == "frame" && strings.Contains(data, `"total":5`) && strings.Contains(data, `"lag":0,"known":true`)
	})
	pause := Action{Do: Pause, Stream: "cm/feed", Group: "notify"}
	if status, text := s.post(pause); status != http.StatusForbidden || !strings.Contains(text, "log in first") {
		t.Errorf("without a log-in: %d %s", status, text)
	}
	if status, text := s.post(pause, "X-User", "ada", "Sec-Fetch-Site", "cross-site"); status != http.StatusForbidden || len(asked) != 1 {
		t.Errorf("from another site: %d %s", status, text)
	}
	move := Action{Do: Move, Stream: "cm/feed", Group: "notify", To: "oldest", DryRun: true}
	for _, c := range []struct {
		action Action
		status int
		text   string
	}{
		{pause, http.StatusOK, "Paused"},
		{move, http.StatusOK, "This redelivers 5 records and skips no records"},
		{Action{Do: Move, Stream: "cm/feed", Group: "notify", To: "oldest"}, http.StatusOK, "Moved. This redelivers 5 records"},
		{Action{Do: Resume, Stream: "cm/feed", Group: "notify"}, http.StatusOK, "Resumed"},
		{Action{Do: Move, Stream: "cm/feed", Group: "notify", To: "soon"}, http.StatusConflict, "invalid position"},
		{Action{Do: Pause, Stream: "cm/feed", Group: "unknown"}, http.StatusConflict, "unknown"},
		{Action{Do: RetryNow, Stream: "cm/feed", Group: "notify"}, http.StatusConflict, "not pending"},
		{Action{Do: DeadLetterNow, Stream: "cm/feed", Group: "notify"}, http.StatusConflict, "not pending"},
		{Action{Do: RetryAll, Stream: "cm/feed", Group: "notify"}, http.StatusConflict, "no dead letters"},
		{Action{Do: RetryAll, Stream: "cm/feed"}, http.StatusConflict, "group name is required"},
		{Action{Do: "explode", Stream: "cm/feed"}, http.StatusConflict, "explode"},
		{Action{Do: Pause, Stream: "cm/other"}, http.StatusNotFound, "cm/other"},
	} {
		if status, text := s.post(c.action, "X-User", "ada"); status != c.status || !strings.Contains(text, c.text) {
			t.Errorf("%+v: %d %s", c.action, status, text)
		}
	}
}

func TestReadOnlyUnlessAuthorized(t *testing.T) {
	t.Parallel()
	s := newSite(t, Options{}, acknowledge)
	if status, text := s.post(Action{Do: Pause, Stream: "cm/feed", Group: "notify"}); status != http.StatusForbidden || !strings.Contains(text, "read-only") {
		t.Errorf("%d %s", status, text)
	}
	if _, page := s.get("", nil); strings.Contains(page, "data-change") {
		t.Error("the page offers changes")
	}
}

func TestConsoleTracksStreamsAsTheyOpenAndClose(t *testing.T) {
	t.Parallel()
	s := newSite(t, Options{}, acknowledge)
	later := evtlogtest.Open(t, s.rt, runtime.StreamConfig{Name: "cm/later"})
	evtlogtest.Consume(t, later.Group("g"), acknowledge, runtime.ConsumerConfig{})
	s.redis.Do("SADD", redislog.PausedKey(later.Name()), "g") // as another process pauses it
	s.readEvents("live?stream=cm/later", "", func(_, _, data string) bool { return strings.Contains(data, `"paused":true`) })
	err := later.Close(t.Context())
	if status, text := s.get("records?stream=cm/later", nil); err != nil || status != http.StatusNotFound {
		t.Errorf("after Close: %v, %d %s", err, status, text)
	}
}

func TestMisspeltDryRunChangesNothing(t *testing.T) {
	t.Parallel()
	s := newSite(t, Options{Authorize: func(*http.Request, Action) error { return nil }}, acknowledge)
	body := `{"do":"pause","stream":"cm/feed","group":"notify","dryrun":true}`
	res, err := s.Client().Post(s.URL+"/ops/console/act", "application/json", strings.NewReader(body))
	if err != nil {
		t.Fatal(err)
	}
	defer res.Body.Close()
	if res.StatusCode != http.StatusBadRequest {
		t.Errorf("the reply is %s", res.Status)
	}
}
