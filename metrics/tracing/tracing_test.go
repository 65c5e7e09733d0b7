package tracing_test

import (
	"context"
	"errors"
	"testing"
	"time"

	sdk "go.opentelemetry.io/otel/sdk/trace"
	"go.opentelemetry.io/otel/sdk/trace/tracetest"
	"go.opentelemetry.io/otel/trace"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/evtid"
	"github.com/evtlog/evtlog/internal/testing/archivetest"
	"github.com/evtlog/evtlog/internal/testing/fixture"
	"github.com/evtlog/evtlog/internal/testing/redistest"
	"github.com/evtlog/evtlog/metrics/tracing"
	"github.com/evtlog/evtlog/runtime"
)

// The span of a handler, and that of a reader of the archive, are in traces of their own. Both
// link to the span that appended the record.
func TestHandlerAndArchiveReaderLinkToAppendSpan(t *testing.T) {
	spans := tracetest.NewSpanRecorder()
	tracer := tracing.Tracer{Provider: sdk.NewTracerProvider(sdk.WithSpanProcessor(spans))}
	handled := make(chan evtlog.Delivery, 1)
	rt, err := fixture.StartForTest(t.Context(), fixture.Process{
		Redis:   runtime.Redis{URL: redistest.Start(t).URL()},
		Streams: []runtime.StreamConfig{{Name: "cm/feed", Retention: evtlog.KeepLast(1), Archive: archivetest.NewMemory(), Durability: runtime.Commit}},
		Consumers: []fixture.Consumer{{
			Stream: "cm/feed", Group: "g", ConsumerConfig: runtime.ConsumerConfig{Name: "m", RetryMin: time.Minute, RetryMax: time.Minute},
			Handler: tracer.Handler(func(_ context.Context, d evtlog.Delivery) error {
				select {
				case handled <- d:
				default: // the first delivery is enough
				}
				return errors.New("declined")
			}),
		}},
	})
	if err != nil {
		t.Fatal(err)
	}
	log := rt.Stream("cm/feed")
	first, err := tracer.Append(t.Context(), log, evtlog.F("event", "paid"))
	if err != nil {
		t.Fatal(err)
	}
	<-handled
	for range 3 { // so that the first record leaves Redis
		if _, err := log.Append(t.Context()); err != nil {
			t.Fatal(err)
		}
	}
	if err := log.ArchiveAndTrim(t.Context()); err != nil {
		t.Fatal(err)
	}
	var link trace.Link
	for r, err := range log.Read(t.Context(), evtlog.Window{To: first}) {
		if err != nil || r.Source != evtlog.Archived {
			t.Fatal(r.Source, err)
		}
		link = tracing.Link(r)
	}
	if err := rt.Stop(context.Background()); err != nil {
		t.Fatal(err)
	}
	var publish, process sdk.ReadOnlySpan
	for _, s := range spans.Ended() {
		switch s.Name() {
		case "publish cm/feed":
			publish = s
		case "process cm/feed":
			if len(s.Links()) > 0 {
				process = s
			}
		}
	}
	if publish == nil || process == nil {
		t.Fatalf("spans: %v", spans.Ended())
	}
	if got := process.Links()[0].SpanContext.SpanID(); got != publish.SpanContext().SpanID() {
		t.Errorf("the handler is linked to span %s", got)
	}
	if got := link.SpanContext.TraceID(); got != publish.SpanContext().TraceID() {
		t.Errorf("the archived record leads to trace %s", got)
	}
	if process.Status().Description != "declined" {
		t.Errorf("the failed handler's span says %+v", process.Status())
	}
}

func TestAppendKeepsExistingTraceContext(t *testing.T) {
	tracer := tracing.Tracer{Provider: sdk.NewTracerProvider()}
	log := &recording{}
	own := evtlog.F("traceparent", "00-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-01")
	if _, err := tracer.Append(t.Context(), log, own); err != nil {
		t.Fatal(err)
	}
	if len(log.fields) != 1 || log.fields[0] != own {
		t.Errorf("appended %q", log.fields)
	}
}

type recording struct{ fields []evtlog.Field }

func (*recording) Name() evtlog.StreamName { return "cm/feed" }

func (r *recording) Append(_ context.Context, fields ...evtlog.Field) (id evtid.ID, err error) {
	r.fields = fields
	return id, nil
}
