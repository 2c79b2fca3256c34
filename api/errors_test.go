package api

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"strconv"
	"testing"

	"github.com/google/go-cmp/cmp"
	"google.golang.org/genproto/googleapis/rpc/errdetails"
	spb "google.golang.org/genproto/googleapis/rpc/status"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/routing"
)

// wire passes an error through the gRPC status encoding.
func wire(t *testing.T, err error) error {
	t.Helper()
	st := StatusFromError(err)
	b, err := proto.Marshal(st.Proto())
	if err != nil {
		t.Fatal(err)
	}
	var received spb.Status
	if err := proto.Unmarshal(b, &received); err != nil {
		t.Fatal(err)
	}
	return ErrorFromStatus(status.FromProto(&received))
}

// Every error code has exactly one row in the error table. Each code is sent with its number and is
// decoded as the same sentinel error.
func TestErrorTable_EveryCode(t *testing.T) {
	rows := errorRows[:]
	var listed []catalog.Code
	for _, r := range rows {
		listed = append(listed, r.Code)
	}

	if diff := cmp.Diff(catalog.Codes(), listed); diff != "" {
		t.Fatalf("the table does not list every code once, in order (-codes +table):\n%s", diff)
	}

	for _, r := range rows {
		if r.Code == catalog.Done {
			continue
		}

		t.Run(fmt.Sprintf("%d %s", r.Code, r.Code.String()), func(t *testing.T) {
			want := &catalog.Error{Code: r.Code, Message: "some message", Limit: 1, Size: 2, Current: 3}
			st := StatusFromError(want)
			if st.Code() != r.Status || r.Status == codes.OK {
				t.Errorf("gRPC status = %v, want %v", st.Code(), r.Status)
			}

			info, ok := st.Details()[0].(*errdetails.ErrorInfo)
			if !ok || info.GetDomain() != "stave" || info.GetReason() != r.Code.String() ||
				info.GetMetadata()["code"] != strconv.Itoa(int(r.Code)) {
				t.Errorf("ErrorInfo = %v, want the Stave domain and the name and number of the code", info)
			}

			got := wire(t, want)
			if !errors.Is(got, r.Code) || CodeOf(got) != r.Code || RetryOf(got) != r.Retry {
				t.Errorf("decoded error %v has code %d and retry class %v, want the code and class from the error table", got,
					CodeOf(got), RetryOf(got))
			}

			var rejection *catalog.Error
			if errors.As(got, &rejection) {
				if diff := cmp.Diff(want, rejection); diff != "" {
					t.Error(diff)
				}
			} else if r.Code != catalog.ErrNotLeader {
				t.Errorf("decoded error has unexpected type %T", got)
			}

			if again := ErrorFromProto(ErrorToProto(want)); !errors.Is(again, r.Code) {
				t.Errorf("error after a stream round trip = %v, want the original code", again)
			}
		})
	}
}

// The error table has the same names, numbers and retry behavior as Fluss.
func TestErrorTable_Vectors(t *testing.T) {
	text, err := os.ReadFile("../testdata/vectors/errors.json")
	if err != nil {
		t.Fatal(err)
	}

	var vectors struct {
		Rows []struct {
			Code            catalog.Code
			Name            string
			Retriable       bool
			InvalidMetadata bool `json:"invalid_metadata"`
		}
	}

	if err := json.Unmarshal(text, &vectors); err != nil || len(vectors.Rows) == 0 {
		t.Fatalf("cannot load the test vectors: got %d rows, error %v", len(vectors.Rows), err)
	}

	for _, v := range vectors.Rows {
		r := lookupError(v.Code)
		if v.Code != catalog.Done && r.Code.String() != v.Name {
			t.Errorf("name of code %d = %s, want %s", v.Code, r.Code, v.Name)
		}

		want := RetryNone
		switch {
		case v.InvalidMetadata:
			want = RetryRefresh
		case v.Retriable:
			want = RetryBackoff
		}

		if r.Retry != want {
			t.Errorf("retry class of %s = %v, want %v", v.Name, r.Retry, want)
		}
	}
}

// A write whose outcome is unknown gets the gRPC status UNKNOWN, because middleware would retry
// UNAVAILABLE.
func TestErrorTable_OutcomeUnknown(t *testing.T) {
	st := StatusFromError(fmt.Errorf("propose RescaleTable: %w: %w", catalog.ErrOutcomeUnknown, context.DeadlineExceeded))
	if st.Code() != codes.Unknown {
		t.Errorf("gRPC status = %v, want Unknown", st.Code())
	}
	if err := ErrorFromStatus(st); !errors.Is(err, catalog.ErrOutcomeUnknown) {
		t.Errorf("ErrorFromStatus() = %v, want ErrOutcomeUnknown", err)
	}
}

// Typed errors keep their fields in a round trip and unwrap to their code.
func TestErrors_Typed(t *testing.T) {
	tests := []struct {
		name string
		err  error
		code catalog.Code
	}{
		{"leader", &catalog.NotLeaderError{Leader: "n2", Addr: "h:7401", Message: "m"}, catalog.ErrNotLeader},
		{"no leader", &catalog.NotLeaderError{}, catalog.ErrNotLeader},
		{"stale", &routing.StaleError{Table: "shop.orders", Count: 8, Message: "m"}, catalog.ErrStaleMetadata},
		{"compacted", &catalog.CompactedError{Oldest: 0, Message: "m"}, catalog.ErrCompacted},
		{"restored", &catalog.RestoredError{Incarnation: catalog.Incarnation{Number: 5}}, catalog.ErrRestored},
		{"conflict", &catalog.Error{
			Code: catalog.ErrVersionConflict, Message: "m", Current: 1 << 63,
		}, catalog.ErrVersionConflict},
	}

	for _, tt := range tests {
		t.Run(tt.name, func(t *testing.T) {
			got := wire(t, tt.err)
			if diff := cmp.Diff(tt.err, got); diff != "" {
				t.Error(diff)
			}
			if !errors.Is(got, tt.code) {
				t.Errorf("decoded error %v does not wrap %v", got, tt.code)
			}
			wrapped := wire(t, fmt.Errorf("step: %w", tt.err))
			if !errors.Is(wrapped, tt.code) || CodeOf(wrapped) != tt.code {
				t.Errorf("wrapped error %v lost its code", wrapped)
			}
		})
	}
}

// When a stale route error from a tablet server is decoded, it contains the current layout of the
// partition or unpartitioned table.
func TestErrors_StaleRoute(t *testing.T) {
	for _, id := range []catalog.PartitionID{7, routing.NoPartition} {
		rejected := &routing.StaleError{
			Incarnation: catalog.Incarnation{Number: 4, Random: 5}, Revision: 12, Bucket: routing.TableBucket{
				Table: 3, Partition: id, Bucket: 1,
			},
			Table: "d.t", Partition: "p", Sent: 4, Count: 2, Epoch: 6,
		}
		want := new(*rejected)
		want.Message = rejected.Bucket.String() + " was routed with 4 buckets, but the count is 2 (layout epoch 6)"
		if diff := cmp.Diff(error(want), wire(t, rejected)); diff != "" {
			t.Errorf("(-want +got):\n%s", diff)
		}
	}
}

// Errors from other sources are not mistaken for Stave errors.
func TestErrors_Foreign(t *testing.T) {
	unavailable := ErrorFromStatus(status.New(codes.Unavailable, "connection refused"))
	if errors.Is(unavailable, catalog.ErrUnavailable) || !errors.Is(unavailable, catalog.ErrNetwork) ||
		RetryOf(unavailable) != RetryElsewhere {
		t.Errorf("transport error = %v with retry class %v, want ErrNetwork and RetryElsewhere", unavailable,
			RetryOf(unavailable))
	}

	foreign, err := status.New(codes.NotFound, "x").WithDetails(&errdetails.ErrorInfo{
		Domain: "other", Reason: "TABLE_NOT_EXIST",
	})
	if err != nil {
		t.Fatal(err)
	}
	if got := ErrorFromStatus(foreign); errors.Is(got, catalog.ErrTableNotExist) {
		t.Errorf("error from another domain was decoded as a Stave error: %v", got)
	}

	for _, want := range []error{context.Canceled, context.DeadlineExceeded} {
		if got := wire(t, fmt.Errorf("read: %w", want)); !errors.Is(got, want) {
			t.Errorf("error after a round trip = %v, want %v", got, want)
		}
	}

	if got := StatusFromError(errors.New("surprise")); got.Code() != codes.Unknown {
		t.Errorf("status of an error without a code = %v, want Unknown", got)
	}
	if StatusFromError(nil).Code() != codes.OK || ErrorFromStatus(nil) != nil {
		t.Error("a nil error did not round-trip as status OK")
	}

	newer, err := status.New(codes.Aborted, "x").WithDetails(&errdetails.ErrorInfo{
		Domain: "stave", Reason: "NEWER", Metadata: map[string]string{"code": "1999"},
	})
	if err != nil {
		t.Fatal(err)
	}
	if got := ErrorFromStatus(newer); CodeOf(got) != 1999 || RetryOf(got) != RetryNone {
		t.Errorf("an unknown code from a newer node was decoded incorrectly: %v", got)
	}
}

func TestErrorToProto_WrappedErrorHasOneName(t *testing.T) {
	sent := fmt.Errorf("%w", &catalog.Error{Code: catalog.ErrUnavailable, Message: "no leader"})
	if got, want := wire(t, sent).Error(), "UNAVAILABLE: no leader"; got != want {
		t.Errorf("received error = %q, want %q", got, want)
	}
}
