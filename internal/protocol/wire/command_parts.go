package wire

import (
	"errors"
	"fmt"
	"maps"
	"slices"
	"strconv"

	"google.golang.org/protobuf/types/known/structpb"

	pb "github.com/stavedb/stave/api/stave/v1"
	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/catalog/datatype"
)

func createTableFromProto(r *pb.CreateTableRequest) catalog.CreateTable {
	return catalog.CreateTable{
		Table: r.GetTable(), Comment: r.GetComment(), Columns: convertEach(r.GetColumns(), newColumnFromProto),
		PrimaryKey: r.GetPrimaryKey(), PartitionKeys: r.GetPartitionKeys(), BucketKeys: r.GetBucketKeys(),
		Buckets: optFromProto[int32](r.Buckets), Properties: PropertiesFromProto(r.GetProperties()),
		CustomProperties: PropertiesFromProto(r.GetCustomProperties()), IfNotExists: r.GetIfNotExists(),
		ReplicationFactor: r.GetReplicationFactor(),
	}
}

func newColumnFromProto(c *pb.NewColumn) catalog.NewColumn {
	return catalog.NewColumn{Name: c.GetName(), Type: datatype.Type(c.GetType()), Comment: c.GetComment()}
}

func newColumnToProto(c catalog.NewColumn) *pb.NewColumn {
	return &pb.NewColumn{Name: c.Name, Type: string(c.Type), Comment: c.Comment}
}

// specsFromProto converts the partition specs of a request. A value that is not a string, an integer or
// a boolean is rejected with ErrInvalidArgument.
func specsFromProto(in []*structpb.Struct) ([]catalog.PartitionSpec, error) {
	var out []catalog.PartitionSpec
	for i, p := range in {
		var spec catalog.PartitionSpec
		for _, key := range slices.Sorted(maps.Keys(p.GetFields())) {
			text, err := partitionValue(p.GetFields()[key])
			if err != nil {
				value := "a list or an object" // do not format the value, which could take seconds
				if v := p.GetFields()[key]; v.GetListValue() == nil && v.GetStructValue() == nil {
					value = v.String()
				}
				return nil, invalid(fmt.Sprintf("partitions[%d].%s", i, key), value, "a string, an integer or a boolean")
			}
			spec = append(spec, catalog.Property{Key: key, Value: text})
		}
		out = append(out, spec)
	}
	return out, nil
}

func partitionValue(v *structpb.Value) (string, error) {
	switch k := v.GetKind().(type) {
	case *structpb.Value_StringValue:
		return k.StringValue, nil
	case *structpb.Value_BoolValue:
		return strconv.FormatBool(k.BoolValue), nil
	case *structpb.Value_NumberValue:
		n := int64(k.NumberValue)
		isInteger := float64(n) == k.NumberValue
		if isInteger && -maxExact <= n && n <= maxExact {
			return strconv.FormatInt(n, 10), nil
		}
	}
	return "", errPartitionValue
}

// maxExact is the largest safe integer in a float64. Above it, different integers can round to the
// same value.
const maxExact = 1<<53 - 1

var errPartitionValue = errors.New("unsupported partition value")

// SpecToProto converts a partition spec for CreatePartitionsRequest and DropPartitionsRequest.
func SpecToProto(s catalog.PartitionSpec) *structpb.Struct {
	out := &structpb.Struct{Fields: make(map[string]*structpb.Value, len(s))}
	for _, p := range s {
		out.Fields[p.Key] = structpb.NewStringValue(p.Value)
	}
	return out
}

func replicasFromProto(b *pb.BucketReplicas) []catalog.ServerID {
	return convertInts[catalog.ServerID](b.GetServers())
}

func replicasToProto(r []catalog.ServerID) *pb.BucketReplicas {
	return &pb.BucketReplicas{Servers: convertInts[int32](r)}
}

// PermissionFromProto converts a permission. An unknown role becomes 0xff, which the catalog rejects.
func PermissionFromProto(p *pb.Permission) catalog.Permission {
	role := p.GetRole()
	if role < 0 || role > pb.Role_ROLE_OPERATOR {
		role = 0xff
	}

	r := catalog.Permission{Role: catalog.Role(role), Database: p.GetDatabase()}
	if p != nil && p.KeyPrefix != nil {
		r.KeyPrefix = catalog.Some(p.GetKeyPrefix())
	}
	return r
}

func permissionToProto(r catalog.Permission) *pb.Permission {
	p := &pb.Permission{Role: pb.Role(r.Role), Database: r.Database}
	if r.KeyPrefix.Set {
		p.KeyPrefix = &r.KeyPrefix.V
	}
	return p
}
