package tables

import (
	"context"
	"fmt"
	"slices"
	"strings"

	"github.com/spf13/pflag"

	pb "github.com/stavedb/stave/api/stave/v1"
	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/cmd/internal/cli/command"
	"github.com/stavedb/stave/internal/base/bytesize"
	"github.com/stavedb/stave/internal/base/plural"
	"github.com/stavedb/stave/internal/base/shellquote"
	"github.com/stavedb/stave/internal/protocol/sizing"
	"github.com/stavedb/stave/internal/protocol/wire"
)

// noTarget is the value of --target-bucket-size that removes the target.
const noTarget = "none"

// targetHelp is part of the help of each command that has targetFlags.
const targetHelp = `With --target-bucket-size, Stave compares the sizes that tablet servers report with the
target. If the table is automatically partitioned, Stave rescales it when the busy ones of its
recent past partitions miss the target by over a factor of 1.5. The count stays between
--min-buckets and --max-buckets, and only applies to new partitions. For existing rows, for
other tables, and for tables whose lake must be changed too, Stave only gives advice, in
'stave table get' and 'stave health'. It never reshards by itself. A manual rescale must be
within the range, and lasts until three partitions with its count are finished.`

// targetFlags are the flags that set the properties of a catalog.SizeTarget.
type targetFlags struct {
	size                   *string
	minBuckets, maxBuckets *int32
}

func (t *targetFlags) define(f *pflag.FlagSet) {
	command.OptionalFlag(f, f.StringVar, &t.size, "target-bucket-size", "",
		"`SIZE` of a bucket, as a whole number with a unit such as 512MiB or 2GB, or "+noTarget)
	command.OptionalFlag(f, f.Int32Var, &t.minBuckets, "min-buckets", 0,
		"lowest bucket count for the target (0 is no limit)")
	command.OptionalFlag(f, f.Int32Var, &t.maxBuckets, "max-buckets", 0,
		"highest bucket count for the target (0 lets Stave choose up to 1,024)")
}

// apply adds the flags to the properties that a request sets and resets. It returns the new list to reset.
func (t *targetFlags) apply(set map[string]string, reset []string) ([]string, error) {
	changes, err := t.changes()
	if err != nil {
		return nil, err
	}

	for _, c := range changes {
		_, isSet := set[c.key]
		switch {
		case isSet || slices.Contains(reset, c.key):
			return nil, command.Usagef("--%s cannot be combined with another change of the property %s", c.flag, c.key)
		case c.value == "":
			reset = append(reset, c.key)
		default:
			set[c.key] = c.value
		}
	}
	return reset, nil
}

// propertyChange is the effect of a flag on a property. An empty value removes the property.
type propertyChange struct{ flag, key, value string }

func (t *targetFlags) changes() (changes []propertyChange, err error) {
	const sizeFlag = "target-bucket-size"
	if t.size != nil && *t.size == noTarget {
		if t.minBuckets != nil || t.maxBuckets != nil {
			return nil, command.Usagef("--%s %s cannot be combined with --min-buckets or --max-buckets", sizeFlag, noTarget)
		}
		return []propertyChange{
			{flag: sizeFlag, key: catalog.PropTargetSize},
			{flag: sizeFlag, key: catalog.PropMinBuckets},
			{flag: sizeFlag, key: catalog.PropMaxBuckets},
		}, nil
	}

	if t.size != nil {
		if _, err := bytesize.Parse(*t.size); err != nil {
			return nil, command.Usagef("invalid --%s %q: %s, or %s", sizeFlag, *t.size, err, noTarget)
		}
		changes = append(changes, propertyChange{flag: sizeFlag, key: catalog.PropTargetSize, value: *t.size})
	}

	for _, limit := range []struct {
		flag, key string
		count     *int32
	}{
		{flag: "min-buckets", key: catalog.PropMinBuckets, count: t.minBuckets},
		{flag: "max-buckets", key: catalog.PropMaxBuckets, count: t.maxBuckets},
	} {
		if limit.count == nil {
			continue
		}
		if *limit.count < 0 {
			return nil, command.Usagef("invalid --%s %d: must be at least 0", limit.flag, *limit.count)
		}

		change := propertyChange{flag: limit.flag, key: limit.key}
		if *limit.count > 0 {
			change.value = command.IntText(*limit.count)
		}
		changes = append(changes, change)
	}
	return changes, nil
}

// targetOf returns the target of a table, and whether Stave rescales the table for it.
func targetOf(row *pb.Table) (target catalog.SizeTarget, hasTarget, isAutomatic bool) {
	t := &catalog.Table{
		Properties: wire.PropertiesFromProto(row.GetProperties()), PartitionKeys: row.GetPartitionKeys(),
		BucketKeys: row.GetBucketKeys(),
	}
	target, hasTarget = t.SizeTarget()
	return target, hasTarget, hasTarget && sizing.IsManaged(t)
}

// targetText returns "" if the table has no target.
func targetText(t *pb.Table) string {
	target, hasTarget, isAutomatic := targetOf(t)
	if !hasTarget {
		return ""
	}

	parts := []string{bytesize.Format(target.Bytes)}
	if target.MinBuckets > 0 {
		parts = append(parts, "at least "+plural.Count(target.MinBuckets, "bucket"))
	}
	if target.MaxBuckets > 0 {
		parts = append(parts, "at most "+plural.Count(target.MaxBuckets, "bucket"))
	}

	mode := "advice only"
	if isAutomatic {
		mode = "rescaled automatically"
	}
	return strings.Join(parts, ", ") + " (" + mode + ")"
}

// readTableSize returns nil if the size is not available. Only the leader has sizes, and a table can be read without one.
func readTableSize(
	ctx context.Context, inv *command.Invocation, conn *command.Connection, r *pb.TableResponse,
) *pb.TableSizeResponse {
	if r.GetHeader().GetLeader().GetNodeId() == "" {
		return nil
	}

	ctx, cancel := context.WithTimeout(ctx, command.ConnectTimeout)
	defer cancel()

	t := r.GetTable()
	size, err := conn.Catalog.GetTableSize(ctx, &pb.GetTableSizeRequest{
		Consistency: inv.ReadConsistency(), Table: t.GetPath(), TableId: new(t.GetTableId()),
	})
	if err != nil {
		inv.Notice("the size of %s is unknown: %s", t.GetPath(), err)
		return nil
	}
	return size
}

// addSizeRows describes the size of a table, which may be nil, and how it relates to the target.
func addSizeRows(g *command.Grid, t *pb.Table, size *pb.TableSizeResponse) {
	addUnlessEmpty := func(name, text string) {
		if text != "" {
			g.Add(name, text)
		}
	}

	g.Add("size", tableSizeText(size))
	addUnlessEmpty("target bucket size", targetText(t))
	addUnlessEmpty("decision", size.GetDecision())
	addUnlessEmpty("last automatic rescale", size.GetLastRescale())
	for _, advice := range size.GetAdvice() {
		g.Add("advice", advice)
	}
}

func tableSizeText(size *pb.TableSizeResponse) string {
	known := uint64(size.GetKnownBuckets())
	unknown := uint64(size.GetUnknownBuckets())
	switch {
	case known == 0 && unknown == 0:
		return command.UnknownSize
	case known == 0:
		return fmt.Sprintf("%s (%s not reported)", command.UnknownSize, plural.Count(unknown, "bucket"))
	}

	total := bytesize.Format(size.GetKnownBytes())
	text := fmt.Sprintf("%s in %s, the largest has %s",
		total, plural.Count(known, "bucket"), bytesize.Format(size.GetLargestBucketBytes()))
	if unknown > 0 {
		text += fmt.Sprintf("; the size of %s is unknown", plural.Count(unknown, "more bucket"))
	}
	return text
}

// sizedTable is the JSON output of 'stave table get': the response of GetTable, with that of GetTableSize in the
// additional field "size". The field is omitted if the size is not available.
type sizedTable struct {
	table *pb.TableResponse
	size  *pb.TableSizeResponse
}

// MarshalJSON implements json.Marshaler.
func (s sizedTable) MarshalJSON() ([]byte, error) {
	table, err := wire.AppendJSON(nil, s.table)
	if err != nil || s.size == nil {
		return table, err
	}
	size, err := wire.AppendJSON(nil, s.size)
	if err != nil {
		return nil, err
	}

	// Decoding and encoding the object would change the order of its fields.
	fields := strings.TrimSuffix(string(table), "}")
	return fmt.Appendf(nil, `%s,"size":%s}`, fields, size), nil
}

// noteManualCount explains how long a manual rescale lasts if Stave also rescales the table.
func noteManualCount(inv *command.Invocation, t *pb.Table) {
	if _, _, isAutomatic := targetOf(t); isAutomatic {
		inv.Notice("%s has a target bucket size, so Stave may change a manual count once three partitions with it are "+
			"finished; to keep the count, run %s",
			t.GetPath(), shellquote.Stave("table alter", t.GetPath()).Flag("target-bucket-size", noTarget).Inline())
	}
}
