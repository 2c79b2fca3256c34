package wire

import (
	"fmt"
	"math"

	pb "github.com/stavedb/stave/api/stave/v1"
	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/catalog/datatype"
)

// DatabaseToProto converts a database to its message.
func DatabaseToProto(d *catalog.Database) *pb.Database {
	return &pb.Database{
		Name: d.Name, Comment: d.Comment, Properties: propertiesToProto(d.Properties), CreateTimeMs: int64(d.CreateTime),
		UpdateTimeMs:   int64(d.UpdateTime),
		CreateRevision: uint64(d.CreateRevision), ModRevision: uint64(d.Revision), Limits: LimitsToProto(d.Limits),
	}
}

// DatabaseFromProto converts a message to a database. Nil becomes an empty database.
func DatabaseFromProto(p *pb.Database) *catalog.Database {
	return &catalog.Database{
		Name: p.GetName(), Comment: p.GetComment(), Properties: PropertiesFromProto(p.GetProperties()),
		CreateTime: catalog.Millis(p.GetCreateTimeMs()), UpdateTime: catalog.Millis(p.GetUpdateTimeMs()),
		CreateRevision: catalog.Revision(p.GetCreateRevision()), Revision: catalog.Revision(p.GetModRevision()),
		Limits: limitsFromProto(p.GetLimits()),
	}
}

// TableToProto converts a table to its message.
func TableToProto(t *catalog.Table) *pb.Table {
	return &pb.Table{
		TableId: uint64(t.ID), Path: t.Path, Comment: t.Comment, Schemas: convertEach(t.Schemas, schemaToProto),
		NextColumnId: uint32(t.NextColumn),
		PrimaryKey:   t.PrimaryKey, PartitionKeys: t.PartitionKeys, BucketKeys: t.BucketKeys,
		BucketCount: t.Buckets, LayoutEpoch: uint64(t.Epoch), LegacyCount: optToProto[int32](t.LegacyCount),
		History:           convertEach(t.History, layoutEntryToProto),
		ReplicationFactor: t.Replication, Properties: propertiesToProto(t.Properties),
		CustomProperties: propertiesToProto(t.CustomProperties),
		Import:           importIDToProto(t.Import), Dropped: t.Dropped, CreateTimeMs: int64(t.CreateTime),
		UpdateTimeMs:   int64(t.UpdateTime),
		CreateRevision: uint64(t.CreateRevision), ModRevision: uint64(t.Revision), Assignment: placementToProto(t.Placement),
		PendingRescale: pendingRescaleToProto(t.PendingRescale), LastRescaleToken: uint64(t.LastRescaleToken),
		Returning: t.Returning,
		Reshard:   reshardToProto(t.Reshard), Origin: originToProto(t.Origin),
	}
}

// CompactTableToProto is like TableToProto, but gives the earlier schemas a column count instead of their columns. The
// message then has each column once, however many schemas the table has had. TableFromProto reverses that.
func CompactTableToProto(t *catalog.Table) *pb.Table {
	bare := *t
	bare.Schemas = nil
	out := TableToProto(&bare)

	current := t.Schema()
	for _, s := range t.Schemas {
		// A schema starts with the columns of the previous one, but an import can give them other comments.
		if s.ID == current.ID || !hasSameComments(s.Columns, current.Columns) {
			out.Schemas = append(out.Schemas, schemaToProto(s))
			continue
		}
		out.Schemas = append(out.Schemas, &pb.Schema{Id: uint32(s.ID), ColumnCount: new(uint32(len(s.Columns)))})
	}
	return out
}

func hasSameComments(earlier, current []catalog.Column) bool {
	for i := range earlier {
		if earlier[i].Comment != current[i].Comment {
			return false
		}
	}
	return true
}

// TableFromProto validates and converts a table. It rejects a table without a schema, because
// catalog.Table.Schema requires one.
func TableFromProto(p *pb.Table) (*catalog.Table, error) {
	if len(p.GetSchemas()) == 0 {
		return nil, invalid("table.schemas", "empty", "at least one schema")
	}

	t := uncheckedTableFromProto(p)
	current := t.Schema().Columns
	for i, s := range p.GetSchemas() {
		switch n := s.GetColumnCount(); {
		case s.ColumnCount == nil:
		case uint64(n) > uint64(len(current)):
			return nil, invalid("table.schemas.column_count", n, "at most the columns of the current schema")
		default:
			t.Schemas[i].Columns = current[:n:n]
		}
	}
	return t, nil
}

func uncheckedTableFromProto(p *pb.Table) *catalog.Table {
	t := &catalog.Table{
		ID: catalog.TableID(p.GetTableId()), Path: p.GetPath(), Comment: p.GetComment(),
		Schemas:    convertEach(p.GetSchemas(), schemaFromProto),
		NextColumn: catalog.ColumnID(p.GetNextColumnId()), PrimaryKey: p.GetPrimaryKey(),
		PartitionKeys: p.GetPartitionKeys(), BucketKeys: p.GetBucketKeys(), Buckets: p.GetBucketCount(),
		Epoch: catalog.Epoch(p.GetLayoutEpoch()), History: convertEach(p.GetHistory(), layoutEntryFromProto),
		Replication: p.GetReplicationFactor(),
		Properties:  PropertiesFromProto(p.GetProperties()), CustomProperties: PropertiesFromProto(p.GetCustomProperties()),
		Import: importIDFromProto(p.GetImport()), Dropped: p.GetDropped(), Returning: p.GetReturning(),
		CreateTime: catalog.Millis(p.GetCreateTimeMs()), UpdateTime: catalog.Millis(p.GetUpdateTimeMs()),
		CreateRevision: catalog.Revision(p.GetCreateRevision()), Revision: catalog.Revision(p.GetModRevision()),
		Placement: placementFromProto(p.GetAssignment()), PendingRescale: pendingRescaleFromProto(p.GetPendingRescale()),
		LastRescaleToken: catalog.Revision(p.GetLastRescaleToken()),
		Reshard:          ReshardFromProto(p.GetReshard()), Origin: originFromProto(p.GetOrigin()),
	}
	if p != nil {
		t.LegacyCount = optFromProto[int32](p.LegacyCount)
	}
	return t
}

func pendingRescaleToProto(p catalog.PendingRescale) *pb.PendingRescale {
	if p.IsZero() {
		return nil
	}
	return &pb.PendingRescale{Buckets: p.Buckets, Token: uint64(p.Token)}
}

func pendingRescaleFromProto(p *pb.PendingRescale) catalog.PendingRescale {
	return catalog.PendingRescale{Buckets: p.GetBuckets(), Token: catalog.Revision(p.GetToken())}
}

func schemaToProto(s catalog.Schema) *pb.Schema {
	return &pb.Schema{Id: uint32(s.ID), Columns: convertEach(s.Columns, func(c catalog.Column) *pb.Column {
		return &pb.Column{Id: uint32(c.ID), Name: c.Name, Type: string(c.Type), Comment: c.Comment}
	})}
}

func schemaFromProto(p *pb.Schema) catalog.Schema {
	return catalog.Schema{
		ID: catalog.SchemaID(p.GetId()),
		Columns: convertEach(p.GetColumns(), func(c *pb.Column) catalog.Column {
			return catalog.Column{
				ID: catalog.ColumnID(c.GetId()), Name: c.GetName(), Type: datatype.Type(c.GetType()), Comment: c.GetComment(),
			}
		}),
	}
}

func layoutEntryToProto(e catalog.LayoutEntry) *pb.LayoutEntry {
	return &pb.LayoutEntry{
		Epoch: uint64(e.Epoch), BucketCount: e.Buckets, Revision: uint64(e.Revision), UpdateTimeMs: int64(e.UpdateTime),
		PartitionBucketCount: e.PartitionBuckets, Estimate: estimateToProto(e.Estimate), Actor: e.Actor,
	}
}

func layoutEntryFromProto(p *pb.LayoutEntry) catalog.LayoutEntry {
	return catalog.LayoutEntry{
		Epoch: catalog.Epoch(p.GetEpoch()), Buckets: p.GetBucketCount(), Revision: catalog.Revision(p.GetRevision()),
		UpdateTime: catalog.Millis(p.GetUpdateTimeMs()), PartitionBuckets: p.GetPartitionBucketCount(),
		Estimate: estimateFromProto(p.GetEstimate()), Actor: p.GetActor(),
	}
}

func estimateToProto(e catalog.SizeEstimate) *pb.SizeEstimate {
	if e.IsZero() {
		return nil
	}
	return &pb.SizeEstimate{TargetBytes: e.TargetBytes, PartitionBytes: e.PartitionBytes, Partitions: e.Partitions}
}

func estimateFromProto(p *pb.SizeEstimate) catalog.SizeEstimate {
	return catalog.SizeEstimate{
		TargetBytes: p.GetTargetBytes(), PartitionBytes: p.GetPartitionBytes(), Partitions: p.GetPartitions(),
	}
}

func placementToProto(p *catalog.Placement) *pb.Assignment {
	if p == nil {
		return nil
	}
	out := &pb.Assignment{Buckets: make([]*pb.BucketState, p.Len())}
	for i := range out.Buckets {
		out.Buckets[i] = BucketStateToProto(p.Bucket(i))
	}
	return out
}

// BucketStateToProto converts the state and replicas of a bucket.
func BucketStateToProto(s catalog.Bucket) *pb.BucketState {
	b := &pb.BucketState{
		Replicas: convertInts[int32](s.Replicas), LeaderEpoch: int32(s.LeaderEpoch), BucketEpoch: int32(s.BucketEpoch),
		CoordinatorEpoch: int64(s.CoordinatorEpoch), Ready: s.Ready,
		Isr:    convertInts[int32](s.ISR),
		MinIsr: s.MinISR, AssignmentEpoch: int32(s.AssignmentEpoch), Yield: s.Yield,
		Degraded: s.Degraded, LossEpoch: int32(s.LossEpoch),
		Eligible: convertInts[int32](s.Eligible), Suspect: convertInts[int32](s.Suspect), Recovery: pb.Recovery(s.Recovery),
		Logs: convertEach(s.Logs, func(l catalog.LogEnd) *pb.LogEnd {
			return &pb.LogEnd{ServerId: int32(l.Server), Epoch: int32(l.Epoch), Offset: int64(l.Offset)}
		}),
	}
	if s.Leader != catalog.NoServer {
		b.Leader = new(int32(s.Leader))
	}
	return b
}

// BucketStateFromProto is the inverse of BucketStateToProto.
func BucketStateFromProto(b *pb.BucketState) catalog.Bucket {
	s := catalog.BucketState{
		Leader: catalog.NoServer, LeaderEpoch: catalog.LeaderEpoch(b.GetLeaderEpoch()),
		BucketEpoch:      catalog.BucketEpoch(b.GetBucketEpoch()),
		CoordinatorEpoch: catalog.CoordinatorEpoch(b.GetCoordinatorEpoch()), Ready: b.GetReady(),
		ISR:    convertInts[catalog.ServerID](b.GetIsr()),
		MinISR: b.GetMinIsr(), AssignmentEpoch: catalog.BucketEpoch(b.GetAssignmentEpoch()), Yield: b.GetYield(),
		Degraded: b.GetDegraded(), LossEpoch: catalog.LeaderEpoch(b.GetLossEpoch()),
		Eligible: convertInts[catalog.ServerID](b.GetEligible()), Suspect: convertInts[catalog.ServerID](b.GetSuspect()),
		Recovery: catalog.Recovery(b.GetRecovery()),
		Logs: convertEach(b.GetLogs(), func(l *pb.LogEnd) catalog.LogEnd {
			return catalog.LogEnd{
				Server: catalog.ServerID(l.GetServerId()), Epoch: catalog.LeaderEpoch(l.GetEpoch()),
				Offset: catalog.LogOffset(l.GetOffset()),
			}
		}),
	}
	if b != nil && b.Leader != nil {
		s.Leader = catalog.ServerID(b.GetLeader())
	}
	return catalog.Bucket{BucketState: s, Replicas: convertInts[catalog.ServerID](b.GetReplicas())}
}

// BucketHealthToProto converts the health of a bucket.
func BucketHealthToProto(h catalog.BucketHealth) pb.BucketHealth { return bucketHealths[h] }

var bucketHealths = [...]pb.BucketHealth{
	catalog.BucketHealthy:         pb.BucketHealth_BUCKET_HEALTH_HEALTHY,
	catalog.BucketUnderReplicated: pb.BucketHealth_BUCKET_HEALTH_UNDER_REPLICATED,
	catalog.BucketBelowMinISR:     pb.BucketHealth_BUCKET_HEALTH_BELOW_MIN_ISR,
	catalog.BucketLeaderless:      pb.BucketHealth_BUCKET_HEALTH_LEADERLESS,
}

// BucketToProto converts a bucket of state s to its message. The bucket belongs to partition p, or
// to table t if p is nil. Replicas must already be assigned to the bucket.
func BucketToProto(s Placements, t *catalog.Table, p *catalog.Partition, bucket int) *pb.Bucket {
	out := &pb.Bucket{Table: t.Path, TableId: uint64(t.ID), Bucket: int32(bucket)}
	placement := t.Placement
	ref := catalog.BucketRef{Table: t.ID, Bucket: catalog.BucketID(bucket)}
	if p != nil {
		out.Partition = p.Name
		out.PartitionId = new(uint64(p.ID))
		placement = p.Placement
		ref.Partition = catalog.Some(p.ID)
	}
	health, cause := s.BucketHealth(ref)
	out.Health = bucketHealths[health]
	out.Cause = cause
	out.State = BucketStateToProto(placement.Bucket(bucket))
	return out
}

func placementFromProto(p *pb.Assignment) *catalog.Placement {
	if p == nil {
		return nil
	}
	return catalog.NewPlacement(convertEach(p.GetBuckets(), BucketStateFromProto))
}

// PartitionToProto converts a partition to its message. The argument t is the partition's table. If
// t is not nil, the message includes the partition spec and, if known, the effective bucket count.
func PartitionToProto(t *catalog.Table, r *catalog.Partition) *pb.Partition {
	out := &pb.Partition{
		PartitionId: uint64(r.ID), TableId: uint64(r.Table), Name: r.Name, OwnBucketCount: r.Buckets, Legacy: r.Legacy,
		Imported:    r.Imported,
		LayoutEpoch: uint64(r.Epoch), CreateTimeMs: int64(r.CreateTime), CreateRevision: uint64(r.CreateRevision),
		ModRevision: uint64(r.Revision),
		Assignment:  placementToProto(r.Placement), Expiry: expiryToProto(r.Expiry),
		Reshard: reshardToProto(r.Reshard), Origin: originToProto(r.Origin),
	}
	if t == nil {
		if r.Buckets > 0 {
			out.BucketCount = &r.Buckets
		}
		return out
	}

	if n, err := catalog.EffectiveCount(t, r); err == nil {
		out.BucketCount = &n
	}

	out.Spec = propertiesToProto(t.Spec(r))
	return out
}

// PartitionFromProto converts a message to a partition, ignoring the fields that are derived from
// the table.
func PartitionFromProto(p *pb.Partition) *catalog.Partition {
	return &catalog.Partition{
		ID: catalog.PartitionID(p.GetPartitionId()), Table: catalog.TableID(p.GetTableId()), Name: p.GetName(),
		Buckets: p.GetOwnBucketCount(),
		Legacy:  p.GetLegacy(), Imported: p.GetImported(), Epoch: catalog.Epoch(p.GetLayoutEpoch()),
		CreateTime:     catalog.Millis(p.GetCreateTimeMs()),
		CreateRevision: catalog.Revision(p.GetCreateRevision()), Revision: catalog.Revision(p.GetModRevision()),
		Placement: placementFromProto(p.GetAssignment()), Expiry: expiryFromProto(p.GetExpiry()),
		Reshard: ReshardFromProto(p.GetReshard()), Origin: originFromProto(p.GetOrigin()),
	}
}

func expiryToProto(e *catalog.Expiry) *pb.Expiry {
	if e == nil {
		return nil
	}
	return &pb.Expiry{
		Seal: uint64(e.Seal), SealTimeMs: int64(e.SealTime), GraceTimeMs: int64(e.GraceTime),
		EndOffsets: convertEach(e.Ends, func(end catalog.LogPosition) int64 { return int64(end.Offset) }),
		EndEpochs:  convertEach(e.Ends, func(end catalog.LogPosition) int32 { return int32(end.Epoch) }),
	}
}

func expiryFromProto(p *pb.Expiry) *catalog.Expiry {
	if p == nil {
		return nil
	}

	var ends []catalog.LogPosition
	for i, offset := range p.GetEndOffsets() {
		var epoch *int32
		if i < len(p.GetEndEpochs()) {
			epoch = &p.EndEpochs[i]
		}
		ends = append(ends, positionFromProto(offset, epoch))
	}
	return &catalog.Expiry{
		Seal: catalog.Revision(p.GetSeal()), SealTime: catalog.Millis(p.GetSealTimeMs()),
		GraceTime: catalog.Millis(p.GetGraceTimeMs()), Ends: ends,
	}
}

// PastPartitionToProto converts the record of a dropped partition.
func PastPartitionToProto(p catalog.PastPartition) *pb.PastPartition {
	return &pb.PastPartition{TableId: uint64(p.Table), Name: p.Name, BucketCount: p.Buckets}
}

// PastPartitionFromProto is the inverse of PastPartitionToProto.
func PastPartitionFromProto(p *pb.PastPartition) catalog.PastPartition {
	return catalog.PastPartition{Table: catalog.TableID(p.GetTableId()), Name: p.GetName(), Buckets: p.GetBucketCount()}
}

// ServerToProto converts a tablet server record to its message.
func ServerToProto(v *catalog.Server) *pb.Server {
	return &pb.Server{
		ServerId: int32(v.ID), Incarnation: uint64(v.Incarnation), DirectoryId: v.DirectoryID,
		Listeners: v.Listeners, Rack: v.Rack,
		TtlMs: int64(v.TTL), RenewTimeMs: int64(v.RenewTime), RenewRevision: uint64(v.RenewRevision), Live: v.Live,
		ShuttingDown: v.ShuttingDown,
		Tag:          pb.ServerTag(v.Tag), RegisterTimeMs: int64(v.RegisterTime), Owner: v.Owner,
		ModRevision: uint64(v.Revision), Storage: storageToProto(v.Storage),
		Orphans: convertEach(v.Orphans, BucketRefToProto), Warnings: v.Warnings, Checkpoint: v.Checkpoint,
		Stalls: v.Stalls, StallTimeMs: int64(v.StallTime), Seen: uint64(v.Seen), Resigns: v.Resigns, Copies: v.Copies,
		Disk: diskToProto(v.Disk), NodeId: v.Node,
	}
}

func diskToProto(d catalog.Disk) *pb.Disk {
	if d == (catalog.Disk{}) {
		return nil
	}
	return &pb.Disk{
		Level: pb.DiskLevel(d.Level), Directory: d.Dir, SizeBytes: d.Size, FreeBytes: d.Free, ReserveBytes: d.Reserve,
	}
}

// diskFromProto turns a level that does not fit into its type into another unknown level.
func diskFromProto(p *pb.Disk) catalog.Disk {
	level := min(uint32(p.GetLevel()), math.MaxUint8)
	return catalog.Disk{
		Level: catalog.DiskLevel(level), Dir: p.GetDirectory(),
		Size: p.GetSizeBytes(), Free: p.GetFreeBytes(), Reserve: p.GetReserveBytes(),
	}
}

func storageToProto(s catalog.Storage) pb.ServerStorage {
	if s > catalog.StorageShared { // the record is from an old snapshot
		return pb.ServerStorage(catalog.StorageLocal)
	}
	return pb.ServerStorage(s)
}

// ServerFromProto validates and converts a tablet server record.
func ServerFromProto(p *pb.Server) (*catalog.Server, error) {
	if t := p.GetTag(); t < 0 || t > pb.ServerTag_SERVER_TAG_TEMPORARY_OFFLINE {
		return nil, invalid("server.tag", int32(t), "a known tag (0..2)")
	}

	return &catalog.Server{
		ID: catalog.ServerID(p.GetServerId()), Incarnation: catalog.ServerIncarnation(p.GetIncarnation()),
		DirectoryID: p.GetDirectoryId(),
		Listeners:   p.GetListeners(), Rack: p.GetRack(), TTL: catalog.Millis(p.GetTtlMs()),
		RenewTime:     catalog.Millis(p.GetRenewTimeMs()),
		RenewRevision: catalog.Revision(p.GetRenewRevision()), Live: p.GetLive(), ShuttingDown: p.GetShuttingDown(),
		Tag:          catalog.ServerTag(p.GetTag()),
		RegisterTime: catalog.Millis(p.GetRegisterTimeMs()), Owner: p.GetOwner(),
		Revision: catalog.Revision(p.GetModRevision()), Storage: catalog.Storage(p.GetStorage()),
		Orphans: convertEach(p.GetOrphans(), BucketRefFromProto), Warnings: p.GetWarnings(), Checkpoint: p.GetCheckpoint(),
		Stalls: p.GetStalls(), StallTime: catalog.Millis(p.GetStallTimeMs()),
		Seen: catalog.Revision(p.GetSeen()), Resigns: p.GetResigns(), Copies: p.GetCopies(),
		Disk: diskFromProto(p.GetDisk()), Node: p.GetNodeId(),
	}, nil
}

// KeyValueToProto converts a key-value pair to its message.
func KeyValueToProto(v *catalog.KeyValue) *pb.KeyValue {
	return &pb.KeyValue{
		Key: v.Key, Value: v.Value, Version: v.Version, CreateRevision: uint64(v.CreateRevision),
		ModRevision: uint64(v.Revision), UpdateTimeMs: int64(v.UpdateTime),
		Session: uint64(v.Session),
	}
}

// KeyValueFromProto converts a message to a key-value pair.
func KeyValueFromProto(p *pb.KeyValue) *catalog.KeyValue {
	return &catalog.KeyValue{
		Key: p.GetKey(), Value: p.GetValue(), Version: p.GetVersion(),
		CreateRevision: catalog.Revision(p.GetCreateRevision()),
		Revision:       catalog.Revision(p.GetModRevision()), UpdateTime: catalog.Millis(p.GetUpdateTimeMs()),
		Session: catalog.ClientID(p.GetSession()),
	}
}

// ObjectToProto converts a row of any kind. The tables function looks up the table of a partition,
// so that the message can include the effective bucket count. The function may be nil, and may
// return nil.
func ObjectToProto(o catalog.Object, tables func(catalog.TableID) *catalog.Table) (*pb.Object, error) {
	switch r := o.(type) {
	case *catalog.Cluster:
		return &pb.Object{Row: &pb.Object_Cluster{Cluster: ClusterToProto(r)}}, nil
	case *catalog.Database:
		return &pb.Object{Row: &pb.Object_Database{Database: DatabaseToProto(r)}}, nil
	case *catalog.Table:
		return &pb.Object{Row: &pb.Object_Table{Table: TableToProto(r)}}, nil
	case *catalog.Partition:
		var t *catalog.Table
		if tables != nil {
			t = tables(r.Table)
		}
		out := &pb.Object{Row: &pb.Object_Partition{Partition: PartitionToProto(t, r)}}
		if t != nil {
			out.TablePath = t.Path
		}
		return out, nil
	case *catalog.Server:
		return &pb.Object{Row: &pb.Object_Server{Server: ServerToProto(r)}}, nil
	case *catalog.Member:
		return &pb.Object{Row: &pb.Object_Member{Member: MemberToProto(r)}}, nil
	case *catalog.KeyValue:
		return &pb.Object{Row: &pb.Object_KeyValue{KeyValue: KeyValueToProto(r)}}, nil
	case *catalog.Counter:
		return &pb.Object{
			Row: &pb.Object_Counter{Counter: &pb.Counter{Name: r.Name, Next: r.Next, ModRevision: uint64(r.Revision)}},
		}, nil
	case *catalog.DroppedObject:
		return &pb.Object{Row: &pb.Object_Dropped{Dropped: droppedToProto(r)}}, nil
	case *catalog.Rebalance:
		return &pb.Object{Row: &pb.Object_Rebalance{Rebalance: rebalanceToProto(r)}}, nil
	case *catalog.Import:
		return &pb.Object{Row: &pb.Object_Import{Import: importRowToProto(r)}}, nil
	}
	return nil, fmt.Errorf("unsupported row type %T", o)
}

// ObjectFromProto validates and converts a row of any kind. It rejects an unset row.
func ObjectFromProto(p *pb.Object) (catalog.Object, error) {
	switch r := p.GetRow().(type) {
	case *pb.Object_Cluster:
		return clusterFromProto(r.Cluster), nil
	case *pb.Object_Database:
		return DatabaseFromProto(r.Database), nil
	case *pb.Object_Table:
		return asObject(TableFromProto(r.Table))
	case *pb.Object_Partition:
		return PartitionFromProto(r.Partition), nil
	case *pb.Object_Server:
		return asObject(ServerFromProto(r.Server))
	case *pb.Object_Member:
		return memberFromProto(r.Member), nil
	case *pb.Object_KeyValue:
		return KeyValueFromProto(r.KeyValue), nil
	case *pb.Object_Counter:
		c := r.Counter
		return &catalog.Counter{Name: c.GetName(), Next: c.GetNext(), Revision: catalog.Revision(c.GetModRevision())}, nil
	case *pb.Object_Dropped:
		return asObject(droppedFromProto(r.Dropped))
	case *pb.Object_Rebalance:
		return asObject(rebalanceFromProto(r.Rebalance))
	case *pb.Object_Import:
		return importRowFromProto(r.Import), nil
	}
	return nil, invalid("object.row", "not set", "one of the known rows")
}

// asObject returns o as a catalog.Object. On error, it returns a nil interface rather than a typed
// nil.
func asObject[T catalog.Object](o T, err error) (catalog.Object, error) {
	if err != nil {
		return nil, err
	}
	return o, nil
}
