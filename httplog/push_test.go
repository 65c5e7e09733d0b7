package httplog_test

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"
	"time"

	webhooks "github.com/standard-webhooks/standard-webhooks/libraries/go"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/evtlogtest"
	"github.com/evtlog/evtlog/httplog"
)

func ExamplePush() {
	secret := "whsec_" + strings.Repeat("demo", 8)
	worker := httptest.NewServer(http.HandlerFunc(func(_ http.ResponseWriter, r *http.Request) {
		body, _ := io.ReadAll(r.Body)
		webhook, _ := webhooks.NewWebhook(secret)
		fmt.Println(r.Header.Get("Evtlog-Stream"), "signed:", webhook.Verify(body, r.Header) == nil)
	}))
	defer worker.Close()

	handler, err := httplog.Push(worker.URL, secret) // for Group.Consume
	if err != nil {
		panic(err)
	}
	_ = handler(context.Background(), evtlogtest.Delivery("shop/orders", evtlog.F("data", `{"total":12.5}`)))
	// Output: shop/orders signed: true
}

func TestPushMapsStatusToHandlerResult(t *testing.T) {
	t.Parallel()
	for _, tc := range []struct {
		status           int
		retryAfter, want string
	}{
		{204, "", "ok"}, {422, "", "dead"}, {400, "", "failed"}, {302, "", "failed"}, {0, "", "failed"}, {503, "soon", "failed"},
		{429, "7", "7s"}, {429, "99999999999999", "1h0m0s"}, {503, time.Now().AddDate(1, 0, 0).Format(http.TimeFormat), "1h0m0s"},
	} {
		worker := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			if tc.status == 0 {
				panic(http.ErrAbortHandler)
			}
			if r.URL.Path != "/login" {
				w.Header().Set("Location", "/login")
				w.Header().Set("Retry-After", tc.retryAfter)
				w.WriteHeader(tc.status)
			}
		}))
		push, _ := httplog.Push(worker.URL+"/hidden", "")
		got, err := "ok", push(t.Context(), evtlogtest.Delivery("q/s"))
		if retry, ok := errors.AsType[*evtlog.RetryError](err); ok {
			got = retry.After.String()
		} else if errors.As(err, new(*evtlog.DeadError)) {
			got = "dead"
		} else if err != nil {
			got = "failed"
		}
		if got != tc.want || strings.Contains(fmt.Sprint(err), "hidden") {
			t.Errorf("%+v: %s, %v", tc, got, err)
		}
		worker.Close()
	}
}

func TestWebhookIDIsReusedOnlyForRedelivery(t *testing.T) {
	t.Parallel()
	ids := make(chan string, 1)
	worker := httptest.NewServer(http.HandlerFunc(func(_ http.ResponseWriter, r *http.Request) { ids <- r.Header.Get("Webhook-Id") }))
	defer worker.Close()
	push, _ := httplog.Push(worker.URL, "")
	d := evtlogtest.Delivery("orders")
	idOf := func(stream evtlog.StreamName, group string) string {
		d.Stream, d.Group, d.Attempts = stream, group, d.Attempts+1
		if err := push(t.Context(), d); err != nil {
			t.Fatal(err)
		}
		return <-ids
	}
	first, retry, stream, group := idOf("orders", "mail"), idOf("orders", "mail"), idOf("payments", "mail"), idOf("orders", "bill")
	if retry != first || stream == first || group == first {
		t.Errorf("first %s, repeated %s, in another stream %s, for another group %s", first, retry, stream, group)
	}
}
