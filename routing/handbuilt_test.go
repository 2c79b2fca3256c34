package routing_test

import (
	"bytes"
	"errors"
	"testing"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/catalog/datatype"
	"github.com/stavedb/stave/internal/testing/testkit"
	"github.com/stavedb/stave/routing"
)

// The columns and tables in this file come from the caller, so the catalog has not validated them.

func TestKeyEncoder_SpellingOfTypeDoesNotChangeKey(t *testing.T) {
	encode := func(t *testing.T, columnType datatype.Type, value string) []byte {
		t.Helper()
		columns := []catalog.Column{{Name: "k", Type: columnType}}
		row, err := routing.RowFromJSON(columns, []byte(`{"k":`+value+`}`))
		testkit.NoError(t, err)
		encoder, err := routing.NewKeyEncoder(routing.FormatFluss, columns)
		testkit.NoError(t, err)
		key, err := encoder.Append(nil, row)
		testkit.NoError(t, err)
		return key
	}

	for _, tt := range []struct {
		spelling, canonical datatype.Type
		value               string
	}{
		{"TIMESTAMP", "TIMESTAMP(6)", `"2024-01-05T03:25:45"`},
		{"DECIMAL(5, 2)", "DECIMAL(5,2)", `14`},
		{"DECIMAL( 20,0)", "DECIMAL(20,0)", `14`},
		{"TIMESTAMP(3) WITH LOCAL TIME ZONE", "TIMESTAMP_LTZ(3)", `"2024-01-05T03:25:45+01:00"`},
		{"varchar(3)", "STRING", `"abc"`},
	} {
		t.Run(string(tt.spelling), func(t *testing.T) {
			got := encode(t, tt.spelling, tt.value)
			want := encode(t, tt.canonical, tt.value)
			if !bytes.Equal(got, want) {
				t.Errorf("key = %x, want %x as for %s", got, want, tt.canonical)
			}
		})
	}
}

func TestKeyEncoder_RejectsInvalidType(t *testing.T) {
	for _, columnType := range []datatype.Type{"DECIMAL(99,2)", "TIMESTAMP(x)", "INT ARRAY"} {
		if _, err := routing.NewKeyEncoder(routing.FormatFluss, []catalog.Column{{Name: "k", Type: columnType}}); err == nil {
			t.Errorf("NewKeyEncoder() accepted %s", columnType)
		}
	}
}

func TestNewLayout_RejectsTableWithoutSchema(t *testing.T) {
	if _, err := routing.NewLayout(catalog.Incarnation{}, 1, &catalog.Table{Buckets: 4}, nil, nil); err == nil {
		t.Error("NewLayout() succeeded, want an error")
	}
}

func TestRouteAny_RejectsAssignedBucketOutOfRange(t *testing.T) {
	table := &catalog.Table{Buckets: 4, Schemas: []catalog.Schema{{Columns: []catalog.Column{{Name: "k", Type: "INT"}}}}}
	layout, err := routing.NewLayout(catalog.Incarnation{}, 1, table, nil, nil)
	testkit.NoError(t, err)

	for _, bucket := range []int32{-1, 4} {
		assign := func(*routing.LayoutPartition) (int32, error) { return bucket, nil }
		_, err := layout.RouteAny([]routing.Value{routing.Int(1)}, &routing.Scratch{}, assign)
		if !errors.Is(err, catalog.ErrInvalidArgument) {
			t.Errorf("bucket %d: error = %v, want ErrInvalidArgument", bucket, err)
		}
	}
}
