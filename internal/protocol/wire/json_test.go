package wire

import (
	"bytes"
	"encoding/json"
	"fmt"
	"testing"

	pb "github.com/stavedb/stave/api/stave/v1"
	"github.com/stavedb/stave/catalog"
)

func TestWriteJSON(t *testing.T) {
	for _, tt := range []struct {
		value any
		want  string
	}{
		{
			&pb.Counter{Name: "<a> \x1b\u009b", Next: 1<<64 - 1},
			`{"name":"<a> \u001b\u009b","next":"18446744073709551615","mod_revision":"0"}`,
		},
		{[]JSONMessage{{&pb.Lease{ServerId: 1}}}, `[{"server_id":1,"incarnation":"0"}]`},
		{ErrorJSON(fmt.Errorf("create: %w", catalog.ErrBusy)), `{"error":{"code":"BUSY","message":"create: BUSY"}}`},
		{
			ErrorJSON(&catalog.Error{
				Code: catalog.ErrTooLarge, Message: "m", Reason: catalog.ReasonTokenLimit, Current: 1, Limit: 2, Size: 3, Row: 4,
			}),
			`{"error":{"code":"TOO_LARGE","message":"m","reason":"TOKEN_LIMIT","current":"1","limit":"2","size":"3","row":"4"}}`,
		},
		{ErrorJSON(&catalog.CompactedError{Message: "m"}), `{"error":{"code":"COMPACTED","message":"m","oldest_revision":"0"}}`},
	} {
		var b bytes.Buffer
		if err := WriteJSON(&b, tt.value); err != nil || b.String() != tt.want+"\n" {
			t.Errorf("WriteJSON() wrote %s with error %v, want %s", b.String(), err, tt.want)
		}
	}
}

// The CLI and the HTTP API encode a message identically, apart from whitespace.
func TestWriteJSON_MatchesHTTP(t *testing.T) {
	table := TableToProto(sampleTable())
	body, err := JSONOptions().Marshal(table)
	if err != nil {
		t.Fatal(err)
	}
	var got, want bytes.Buffer
	if err := json.Compact(&want, body); err != nil {
		t.Fatal(err)
	}
	if err := WriteJSON(&got, table); err != nil || got.String() != want.String()+"\n" {
		t.Errorf("WriteJSON() wrote %s with error %v, want %s", got.String(), err, want.String())
	}
}

// Stored strings cannot send control sequences to the terminal that displays the JSON.
func TestWriteJSON_Controls(t *testing.T) {
	in := "\x1b[2J\u009b2J £ é\u0085"
	var b bytes.Buffer
	if err := WriteJSON(&b, in); err != nil {
		t.Fatal(err)
	}
	var back string
	if err := json.Unmarshal(b.Bytes(), &back); err != nil || back != in ||
		b.String() != `"\u001b[2J\u009b2J £ é\u0085"`+"\n" {
		t.Errorf("WriteJSON wrote %q, which decodes to %q with error %v; want an escaped string that round-trips",
			b.String(), back, err)
	}
}

func sampleTable() *catalog.Table {
	return &catalog.Table{
		ID: 1<<53 + 1, Path: "shop.orders", Comment: "a < b & \"c\"", NextColumn: 3,
		Schemas: []catalog.Schema{
			{ID: 1, Columns: []catalog.Column{
				{ID: 0, Name: "id", Type: "BIGINT NOT NULL"}, {ID: 1, Name: "dt", Type: "STRING NOT NULL"},
			}},
			{ID: 2, Columns: []catalog.Column{
				{ID: 0, Name: "id", Type: "BIGINT NOT NULL"},
				{ID: 1, Name: "dt", Type: "STRING NOT NULL"},
				{ID: 2, Name: "note", Type: "STRING", Comment: "free"},
			}},
		},
		PrimaryKey: []string{"id", "dt"}, PartitionKeys: []string{"dt"}, BucketKeys: []string{"id"},
		Buckets: 8, Epoch: 1, LegacyCount: catalog.Some[int32](4),
		History: []catalog.LayoutEntry{
			{Epoch: 0, Buckets: 4, Revision: 10, UpdateTime: 1000}, {Epoch: 1, Buckets: 8, Revision: 12, UpdateTime: 2000},
		},
		Replication: 3,
		Properties:  []catalog.Property{{Key: "table.log.ttl", Value: "7 d"}, {Key: "table.replication.factor", Value: "3"}},
		CreateTime:  1000, UpdateTime: 2000, CreateRevision: 10, Revision: 12,
	}
}
