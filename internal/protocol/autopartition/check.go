package autopartition

import (
	"cmp"
	"fmt"

	"github.com/stavedb/stave/catalog"
)

// CheckCreate validates a user-created partition against the table's schedule. If auto partitioning
// is enabled, the value of the auto partition key must match the table's time format, and must be
// within the retention period or in the future. If auto partitioning is disabled but the table has
// a time format, only the format is checked. For any other table, every spec is accepted.
//
// The error is a *catalog.Error with code catalog.ErrPartitionSpecInvalid, or the error from
// catalog.PartitionName if the spec does not match the table's partition keys.
func CheckCreate(t *catalog.Table, spec catalog.PartitionSpec, wall catalog.Millis) error {
	return checkSpecs(t, []catalog.PartitionSpec{spec}, wall)
}

func checkSpecs(t *catalog.Table, specs []catalog.PartitionSpec, wall catalog.Millis) error {
	format, _ := catalog.PropertyValue(t.Properties, catalog.PropAutoFormat)
	hasTimeFormat := t.AutoPartitioned() || format != ""
	if !t.Partitioned() || !hasTimeFormat {
		return nil
	}

	s, err := NewStrategy(t)
	if err != nil {
		return invalidSpec("time format of table %s: %s", t.Path, err)
	}

	for _, spec := range specs {
		if err := s.checkSpec(t, spec, wall); err != nil {
			return err
		}
	}
	return nil
}

func (s *Strategy) checkSpec(t *catalog.Table, spec catalog.PartitionSpec, wall catalog.Millis) error {
	if _, err := catalog.PartitionName(t, spec, true); err != nil {
		return err
	}

	value := ""
	for _, p := range spec {
		if p.Key == s.Key {
			value = p.Value
		}
	}

	if _, err := s.Pattern.Parse(value); err != nil {
		return invalidSpec("partition value '%s' of auto partition key '%s' of table %s is not a valid time for unit %s "+
			"and format %s: %s",
			value, s.Key, t.Path, s.Pattern.Unit(), s.Pattern, err)
	}
	if !s.Enabled {
		return nil
	}

	if earliest, bounded := s.Earliest(wall); bounded && value < earliest {
		return invalidSpec("partition value '%s' of auto partition key '%s' of table %s is out-of-date: "+
			"the earliest retained partition is '%s' ('%s' is %d)",
			value, s.Key, t.Path, earliest, catalog.PropAutoRetention, s.Retention)
	}
	return nil
}

func invalidSpec(format string, args ...any) error {
	return &catalog.Error{Code: catalog.ErrPartitionSpecInvalid, Message: fmt.Sprintf(format, args...)}
}

// CheckCommand performs the checks that need a clock or a time zone, and that must therefore run on
// the leader instead of in the state machine. It validates new partitions as CheckCreate does, and
// rejects table properties with an unknown time zone, a schedule that does not fit the existing partitions, and changes
// that expire more partitions than the command allows. It accepts all other commands, including
// commands for tables that are not in st, and leaves their validation to the catalog.
func CheckCommand(st State, cmd catalog.Command, wall catalog.Millis) error {
	switch c := cmd.(type) {
	case catalog.Txn:
		for _, nested := range c.Commands() {
			if err := CheckCommand(st, nested, wall); err != nil {
				return err
			}
		}
	case catalog.CreateTable:
		return checkZones(c.Properties)
	case catalog.AlterTable:
		if err := checkZones(c.Set); err != nil {
			return err
		}
		return checkAlter(st, c, wall)
	case catalog.CreatePartitions:
		t, ok := st.Table(c.Table)
		if !ok {
			return nil
		}
		if c.TableID.Set && c.TableID.V != t.ID { // the command is for another table with the same path
			return nil
		}
		return checkSpecs(t, c.Specs, wall)
	}
	return nil
}

func checkAlter(st State, c catalog.AlterTable, wall catalog.Millis) error {
	t, ok := st.Table(c.Table)
	if !ok || len(c.Set)+len(c.Reset) == 0 || c.TableID.Or(t.ID) != t.ID {
		return nil
	}
	altered, ok := st.PreviewAlter(t, c)
	if !ok || !altered.AutoPartitioned() {
		return nil
	}

	s, err := NewStrategy(altered)
	if err != nil {
		return err
	}
	if !t.AutoPartitioned() {
		if err := s.checkExisting(st, t); err != nil {
			return err
		}
	}
	return s.checkExpiry(st, t, altered, wall, c.MaxExpired)
}

// checkExisting rejects a schedule that names partitions differently than the table's writers do. Their next rows would
// be rejected, and their partitions would never expire.
func (s *Strategy) checkExisting(st State, t *catalog.Table) error {
	for p := range st.Partitions(t.ID, "") {
		if p.Name == catalog.HistoricalPartition {
			continue
		}
		if _, err := s.Pattern.Parse(s.valueOf(p)); err != nil {
			return &catalog.Error{Code: catalog.ErrInvalidAlterTable, Message: fmt.Sprintf(
				"partition '%s' of table %s does not match the unit %s and the format %s; set '%s' and '%s' to match, "+
					"or drop the partition", p.Name, t.Path, s.Pattern.Unit(), s.Pattern, catalog.PropAutoUnit,
				catalog.PropAutoFormat)}
		}
	}
	return nil
}

// checkExpiry rejects a change that expires more partitions than allowed, or deletes them sooner. The receiver is the
// strategy of the altered table.
func (s *Strategy) checkExpiry(st State, t, altered *catalog.Table, wall catalog.Millis, allowed uint32) error {
	current, err := NewStrategy(t)
	if err != nil {
		return err
	}

	currentBound := current.expiryBound(wall)
	var count, sooner uint64
	var first, last string
	for p := range s.partitionsBetween(st, t, "", s.expiryBound(wall)) {
		hasExpired := s.valueOf(p) < currentBound
		if hasExpired && !st.DeletesSooner(t, altered, p) {
			continue
		}
		if hasExpired {
			sooner++
		}
		count++
		first = cmp.Or(first, p.Name)
		last = p.Name
	}

	if count <= uint64(allowed) {
		return nil
	}

	message := fmt.Sprintf("the change would delete %d of the partitions of table %s, from '%s' to '%s'",
		count, t.Path, first, last)
	switch {
	case t.LakeEnabled() && !altered.LakeEnabled():
		message += ", although the lake may lack their rows"
	case sooner > 0:
		message += fmt.Sprintf(", including %d that have expired and would lose part of their grace period", sooner)
	}
	return &catalog.Error{
		Code: catalog.ErrInvalidAlterTable, Reason: catalog.ReasonExpiryNotConfirmed, Limit: uint64(allowed), Size: count,
		Message: fmt.Sprintf("%s; the request confirms %d", message, allowed),
	}
}

func checkZones(props []catalog.Property) error {
	for _, p := range props {
		if p.Key == catalog.PropAutoZone {
			if err := CheckZone(p.Value); err != nil {
				return err
			}
		}
	}
	return nil
}
