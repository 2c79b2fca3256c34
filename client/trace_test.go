package client_test

import (
	"testing"
	"testing/synctest"

	"github.com/google/go-cmp/cmp"
	sdktrace "go.opentelemetry.io/otel/sdk/trace"
	"go.opentelemetry.io/otel/sdk/trace/tracetest"
	"go.opentelemetry.io/otel/trace"

	"github.com/stavedb/stave"
	pb "github.com/stavedb/stave/api/stave/v1"
	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/client"
)

// spanAncestry returns the name of the given span, followed by the names of its ancestors
// from parent to root.
func spanAncestry(spans tracetest.SpanStubs, name string) (names []string) {
	at := spans[0].SpanContext.SpanID()
	for _, s := range spans {
		if s.Name == name {
			at = s.SpanContext.SpanID()
		}
	}

	for found := true; found; {
		found = false
		for _, s := range spans {
			if s.SpanContext.SpanID() == at {
				names = append(names, s.SpanKind.String()+" "+s.Name)
				at = s.Parent.SpanID()
				found = true
				break
			}
		}
	}
	return names
}

// A single trace covers a write from the caller's span to the Raft proposal. A client without a
// tracer adds no trace context to its calls.
func TestTracing_OneTrace(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		seen := tracetest.NewInMemoryExporter()
		tp := sdktrace.NewTracerProvider(sdktrace.WithSyncer(seen))
		c := newCluster(t, func(c *stave.Config) { c.TracerProvider = tp })
		whole := []string{
			"internal propose PutKV", "server stave.v1.KV/Put", "client stave.v1.KV/Put",
			"internal call stave.v1.KV/Put", "internal job",
		}

		for _, tc := range []struct {
			name string
			opts []client.Option
			do   bool
			want []string
		}{
			{"stub", []client.Option{client.WithTracerProvider(tp)}, false, whole},
			{"Do", []client.Option{client.WithTracerProvider(tp)}, true, whole},
			{"none", nil, false, []string{"internal propose PutKV", "server stave.v1.KV/Put"}},
		} {
			cl := c.client(tc.opts...)
			kv := pb.NewKVClient(cl)
			if _, err := kv.Put(t.Context(), &pb.PutRequest{Key: "before"}); err != nil { // the client registers
				t.Fatal(err)
			}

			synctest.Wait()
			seen.Reset()
			ctx, job := tp.Tracer("test").Start(t.Context(), "job", trace.WithNewRoot())
			var err error
			if tc.do {
				_, err = cl.Do(ctx, catalog.PutKV{Key: "k"})
			} else {
				_, err = kv.Put(ctx, &pb.PutRequest{Key: "k"})
			}
			if err != nil {
				t.Fatal(err)
			}

			job.End()
			synctest.Wait()
			spans := seen.GetSpans()
			if d := cmp.Diff(tc.want, spanAncestry(spans, "propose PutKV")); d != "" {
				t.Errorf("%s: ancestors of the proposal span (-want +got): %s", tc.name, d)
			}
			if traced := len(tc.opts) > 0; traced {
				for _, s := range spans {
					if s.SpanContext.TraceID() != job.SpanContext().TraceID() {
						t.Errorf("span %s has a different trace ID than the caller's span", s.Name)
					}
				}
			}
		}
	})
}
