// Package tracing uses OpenTelemetry to link the span that appends a record to the spans that later
// process it. Append with [Tracer.Append], and wrap consumer handlers with [Tracer.Handler].
//
// The trace context is stored in the record, in the W3C fields traceparent and tracestate. It
// therefore survives restarts and archiving, and consumers in other languages can read it.
//
// Span names and attributes follow OpenTelemetry's semantic conventions for messaging, which are
// still in development and may change.
package tracing

import (
	"context"
	"fmt"
	"slices"

	"go.opentelemetry.io/otel"
	"go.opentelemetry.io/otel/attribute"
	"go.opentelemetry.io/otel/codes"
	"go.opentelemetry.io/otel/propagation"
	"go.opentelemetry.io/otel/trace"

	"github.com/evtlog/evtlog"
)

// Tracer creates spans for appends and consumer handlers. The zero value is ready to use, with
// OpenTelemetry's global provider.
type Tracer struct {
	// Provider creates the spans. Nil means [otel.GetTracerProvider].
	Provider trace.TracerProvider
}

// Log is the part of a stream that [Tracer.Append] uses. *runtime.Stream implements it.
type Log interface {
	// Name returns the name of the stream.
	Name() evtlog.StreamName
	// Append appends one record and returns its ID.
	Append(ctx context.Context, fields ...evtlog.Field) (evtlog.ID, error)
}

// Append calls log.Append within a span named "publish <stream>", and adds the span's trace context
// to the record. If fields already contains a traceparent, the fields are appended unchanged.
func (t Tracer) Append(ctx context.Context, log Log, fields ...evtlog.Field) (evtlog.ID, error) {
	ctx, span := t.start(ctx, "publish", "send", log.Name(), trace.WithSpanKind(trace.SpanKindProducer))
	defer span.End()
	id, err := log.Append(ctx, withTraceContext(ctx, fields)...)
	if !id.IsZero() {
		span.SetAttributes(attribute.String("messaging.message.id", id.String()))
	}
	recordError(span, err)
	return id, err
}

// Handler returns a handler that calls next within a span named "process <stream>", linked to the
// span that appended the record. Any error from next, including a request to retry, marks the span
// as failed.
func (t Tracer) Handler(next evtlog.Handler) evtlog.Handler {
	return func(ctx context.Context, d evtlog.Delivery) error {
		options := []trace.SpanStartOption{
			trace.WithSpanKind(trace.SpanKindConsumer),
			trace.WithAttributes(
				attribute.String("messaging.message.id", d.ID.String()),
				attribute.String("messaging.consumer.group.name", d.Group),
				attribute.Int("evtlog.delivery.attempt", d.Attempts),
			),
		}
		if link := Link(d.Record); link.SpanContext.IsValid() {
			options = append(options, trace.WithLinks(link))
		}
		ctx, span := t.start(ctx, "process", "process", d.Stream, options...)
		defer span.End()
		err := next(ctx, d)
		recordError(span, err)
		return err
	}
}

// Link returns a link to the span that appended a record. Add it to the span in which you read
// the record back. Its SpanContext is invalid if the record has no trace context.
func Link(r evtlog.Record) trace.Link {
	ctx := propagation.TraceContext{}.Extract(context.Background(), carrier{&r.Fields})
	return trace.LinkFromContext(ctx, attribute.String("messaging.message.id", r.ID.String()))
}

func (t Tracer) start(ctx context.Context, name, operation string, stream evtlog.StreamName, options ...trace.SpanStartOption) (context.Context, trace.Span) {
	provider := t.Provider
	if provider == nil {
		provider = otel.GetTracerProvider()
	}
	options = append(options, trace.WithAttributes(
		attribute.String("messaging.system", "redis"),
		attribute.String("messaging.operation.name", name),
		attribute.String("messaging.operation.type", operation),
		attribute.String("messaging.destination.name", string(stream)),
	))
	return provider.Tracer("github.com/evtlog/evtlog").Start(ctx, name+" "+string(stream), options...)
}

func recordError(span trace.Span, err error) {
	if err != nil {
		span.SetAttributes(attribute.String("error.type", fmt.Sprintf("%T", err)))
		span.SetStatus(codes.Error, err.Error())
	}
}

// withTraceContext returns a copy of fields with the trace context of ctx appended, unless fields
// already contains a traceparent.
func withTraceContext(ctx context.Context, fields []evtlog.Field) []evtlog.Field {
	fields = slices.Clone(fields)
	if (carrier{&fields}).Get("traceparent") == "" {
		propagation.TraceContext{}.Inject(ctx, carrier{&fields})
	}
	return fields
}

// carrier lets a propagator read and write the fields of a record.
type carrier struct{ fields *[]evtlog.Field }

// Get implements propagation.TextMapCarrier.
func (c carrier) Get(key string) string {
	value, _ := evtlog.Record{Fields: *c.fields}.Get(key)
	return value
}

// Set implements propagation.TextMapCarrier.
func (c carrier) Set(key, value string) { *c.fields = append(*c.fields, evtlog.F(key, value)) }

// Keys implements propagation.TextMapCarrier.
func (c carrier) Keys() []string {
	keys := make([]string, len(*c.fields))
	for i, f := range *c.fields {
		keys[i] = f.Name
	}
	return keys
}
