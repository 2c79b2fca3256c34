package zkmigrate

import (
	"context"
	"fmt"
	"slices"
	"strings"

	pb "github.com/stavedb/stave/api/stave/v1"
	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/catalog/znode"
)

// verdict states whether a client of the target can have an identity. The zero value means that it can.
type verdict struct {
	// problem explains why no client can have the identity, and what to do about it.
	problem string
	// invalid is true if the target cannot even store the identity in an ACL.
	invalid bool
	// unknown is true if the target does not reveal whether a client can have the identity.
	unknown bool
}

// checkACLs fails if no client of the target can satisfy an ACL entry. One such entry is enough, because
// the other entries usually grant less, or belong to other applications. It adds the entries that it
// allows or cannot check to the report.
func (j *job) checkACLs(ctx context.Context, to *Stave, r *Report) error {
	status, err := pb.NewClusterClient(to.Client).Status(ctx, &pb.StatusRequest{})
	if err != nil {
		return fmt.Errorf("read the target: %w", withoutCode(err))
	}

	verdicts := map[znode.Identity]verdict{znode.Anyone: {}}
	var unusable, unknown []string
	for _, z := range slices.Concat(j.ancestors, j.source.list) {
		for _, entry := range z.acl {
			id := entry.Identity
			if id.Scheme == znode.SchemeDigest { // it needs no configuration, and must not be printed
				continue
			}

			v, ok := verdicts[id]
			if !ok {
				v = staveVerdict(status.GetZookeeperIdentities(), id)
				verdicts[id] = v
			}

			name := fmt.Sprintf("%q", id.Scheme+":"+id.ID)
			reject := func(override string) error {
				return rejectf(catalog.ErrInvalidArgument, "cannot copy znode %s with the ACL entry %s: %s, or change the ACL "+
					"in the source%s (nothing was written)", z.path, name, v.problem, override)
			}
			switch {
			case v.invalid:
				return reject("")
			case v.problem != "" && !j.AllowUnusableACLs:
				return reject(", or pass --allow-unusable-acls")
			case v.problem != "":
				unusable = append(unusable, z.path+": "+name)
			case v.unknown:
				unknown = append(unknown, z.path+": "+name)
			}
		}
	}

	r.addLoss("access through these ACL entries, until the target can authenticate their identities", unusable)
	r.addLoss("possibly access through these ACL entries: check that clients have the same addresses, users and "+
		"certificates on the target", unknown)
	return nil
}

// staveVerdict checks an identity against those that Stave's status lists as available.
func staveVerdict(available []string, id znode.Identity) (v verdict) {
	switch {
	case !id.Valid():
		v.invalid = true
		v.problem = "Stave only supports valid world, digest, ip, sasl and x509 entries; copy another subtree"
	case id.Scheme == znode.SchemeIP:
		v.unknown = true
	case id.Scheme == znode.SchemeX509 && !slices.Contains(available, id.Scheme):
		v.problem = "Stave does not verify certificates of ZooKeeper clients; give it a TLS port with their CA"
	case id.Scheme == znode.SchemeSASL && !slices.Contains(available, id.Scheme+":"+id.ID):
		v.problem = "Stave has no such SASL user"
		if strings.Contains(id.ID, "@") {
			v.problem += " and does not support Kerberos"
		}
		v.problem += "; add the user to its --zookeeper-jaas-file"
	}
	return v
}
