package command

import (
	"fmt"
	"slices"
	"strconv"
	"strings"
	"time"
	"unicode"

	pb "github.com/stavedb/stave/api/stave/v1"
	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/internal/base/bytesize"
	"github.com/stavedb/stave/internal/protocol/wire"
)

// BucketCells formats the state of a bucket as table cells.
func BucketCells(b *pb.BucketState) (leader, isr, replicas string) {
	leader = "none"
	if b.Leader != nil {
		leader = IntText(b.GetLeader())
	}
	if b.GetYield() {
		leader += " (yielding)"
	}
	return leader, ListText(namesOf(b.GetIsr(), IntText)), ListText(namesOf(b.GetReplicas(), IntText))
}

// namesOf returns the name of each row.
func namesOf[R any](rows []R, name func(R) string) []string {
	out := make([]string, len(rows))
	for i, row := range rows {
		out[i] = name(row)
	}
	return out
}

// OneLine escapes the unprintable characters in s, for use in a table cell or a message. Otherwise,
// a user who writes a key could send control sequences to the terminal of anyone who reads it.
func OneLine(s string) string {
	isPlain := !strings.ContainsFunc(s, func(r rune) bool { return r < ' ' || r > '~' })
	if isPlain {
		return s
	}

	var out strings.Builder
	for _, r := range s {
		if unicode.IsPrint(r) {
			out.WriteRune(r)
		} else {
			out.WriteString(strings.Trim(strconv.QuoteRune(r), "'"))
		}
	}
	return out.String()
}

// EnumText returns the name of an enum value in lower case, without the type prefix. For the zero
// value, it returns the given fallback string.
func EnumText[E interface {
	~int32
	fmt.Stringer
}](value E, unspecified string) string {
	if value == 0 {
		return unspecified
	}
	prefix := strings.TrimSuffix(E(0).String(), "UNSPECIFIED")
	return strings.ToLower(strings.TrimPrefix(value.String(), prefix))
}

// ListText formats a list as a comma-separated table cell.
func ListText(list []string) string { return strings.Join(list, ",") }

// PropertiesText formats properties as comma-separated KEY=VALUE pairs.
func PropertiesText(list []catalog.Property) string {
	out := make([]string, len(list))
	for i, p := range list {
		out[i] = p.Key + "=" + p.Value
	}
	return ListText(out)
}

// OrDash returns *v, or "-" if v is nil.
func OrDash[T any](v *T) any {
	if v == nil {
		return "-"
	}
	return *v
}

// SpecText formats the spec of a partition as KEY=VALUE/..., in the order of the table's partition
// keys. If t is nil, the keys are in alphabetical order.
func SpecText(t *pb.Table, p *pb.Partition) string {
	spec := wire.PropertiesFromProto(p.GetSpec())
	if len(spec) == 0 {
		return p.GetName()
	}
	keys := t.GetPartitionKeys()
	slices.SortStableFunc(spec, func(a, b catalog.Property) int {
		return slices.Index(keys, a.Key) - slices.Index(keys, b.Key)
	})
	return strings.ReplaceAll(PropertiesText(spec), ",", "/")
}

// RebalanceStatusText formats the status of a rebalance.
func RebalanceStatusText(r *pb.Rebalance) string { return EnumText(r.GetStatus(), "not_started") }

// IntText formats an ID or a count.
func IntText(n int32) string { return strconv.FormatInt(int64(n), 10) }

// UnknownSize stands for a size that has not been reported.
const UnknownSize = "unknown"

// SizeText formats a size of the API, which is nil if it is unknown.
func SizeText(bytes *int64) string {
	if bytes == nil {
		return UnknownSize
	}
	return bytesize.Format(*bytes)
}

// Millis converts a duration of the API.
func Millis(n int64) time.Duration { return time.Duration(n) * time.Millisecond }

// TagText formats the tag of a tablet server, as commands accept it.
func TagText(s *pb.Server) string { return strings.ReplaceAll(EnumText(s.GetTag(), "none"), "_", "-") }

// ServerState returns "live" only for a server that is in normal service.
func ServerState(s *pb.Server) string {
	switch {
	case !s.GetLive():
		return "expired"
	case s.GetShuttingDown():
		return "draining"
	case s.GetTag() != pb.ServerTag_SERVER_TAG_UNSPECIFIED:
		return TagText(s)
	}
	return "live"
}

// The tags of tablet servers, as commands accept them.
const (
	TagPermanent = "permanent-offline"
	TagTemporary = "temporary-offline"
)
