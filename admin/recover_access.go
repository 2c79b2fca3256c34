package admin

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"slices"
	"time"

	pb "github.com/stavedb/stave/api/stave/v1"
	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/catalog/state"
	"github.com/stavedb/stave/internal/base/plural"
	"github.com/stavedb/stave/internal/protocol/wire"
	"github.com/stavedb/stave/snapshots"
)

// A recovery forgets revocations like any other write, and only the operator knows of them. So the operator confirms the
// access list before anything is restored, and what is not confirmed is never valid in the recovered cluster.

// Access is what a principal can do after a recovery.
type Access struct {
	Principal   string
	Permissions []catalog.Permission
	// TokenIDs identifies the tokens that have not expired.
	TokenIDs []string

	isInitial bool // the access list has not changed since the cluster was created
}

func accessOf(p *pb.Principal) Access {
	access := Access{Principal: p.GetName(), isInitial: p.GetModRevision() == 0}
	for _, permission := range p.GetPermissions() {
		access.Permissions = append(access.Permissions, wire.PermissionFromProto(permission))
	}
	for _, t := range p.GetTokens() {
		if time.Now().UnixMilli() < t.GetExpireTimeMs() {
			access.TokenIDs = append(access.TokenIDs, t.GetTokenId())
		}
	}
	return access
}

func accessIn(st *state.State) (list []Access) {
	for p := range st.Principals() {
		list = append(list, accessOf(wire.PrincipalToProto(p)))
	}
	return list
}

// accessPlan is the access list that a recovery ends with.
type accessPlan struct {
	principals []Access
	// isRestored is true if the list is that of the restored state, and false if the cluster keeps its own.
	isRestored bool
}

func (a *Admin) planAccess(ctx context.Context, cluster *pb.ClusterState, source Source) (accessPlan, error) {
	restored := accessPlan{isRestored: true}
	if source.principals != nil {
		restored.principals = *source.principals
	}

	if cluster.GetAwaitsRestore() {
		return restored, nil
	}

	own, err := retryValue(ctx, a, "list the permissions", a.listPrincipals)
	if errors.Is(err, catalog.ErrSecurityDisabled) {
		return accessPlan{}, nil
	}
	hasInitialAccess := len(own) == 0 || own[0].isInitial
	if hasInitialAccess && len(restored.principals) > 0 {
		return restored, err
	}
	return accessPlan{principals: own}, err
}

func (a *Admin) listPrincipals(ctx context.Context) (list []Access, err error) {
	stream, err := pb.NewAccessClient(a.client).ListPrincipals(ctx, &pb.ListPrincipalsRequest{})
	if err != nil {
		return nil, err
	}

	for {
		chunk, err := stream.Recv()
		if errors.Is(err, io.EOF) {
			return list, nil
		}
		if err != nil {
			return nil, err
		}
		for _, p := range chunk.GetPrincipals() {
			list = append(list, accessOf(p))
		}
	}
}

// changes returns the commands that grant Recovery.Operator and apply Recovery.Revoke, and the names that match nothing.
func (p accessPlan) changes(r Recovery) (commands []catalog.Command, unknown []string) {
	if r.Operator != "" {
		operator := catalog.Permission{Role: catalog.Operator, Database: catalog.AllDatabases}
		commands = append(commands, catalog.Grant{Principal: r.Operator, Permission: operator})
	}

	for _, name := range r.Revoke {
		found := len(commands)
		for _, access := range p.principals {
			if access.Principal == name {
				commands = append(commands, catalog.Revoke{Principal: name})
			} else if slices.Contains(access.TokenIDs, name) {
				commands = append(commands, catalog.Revoke{Principal: access.Principal, TokenID: name})
			}
		}
		if len(commands) == found {
			unknown = append(unknown, name)
		}
	}
	return commands, unknown
}

// checkNames rejects a mistyped name, which would leave its access valid.
func (p accessPlan) checkNames(r Recovery) error {
	if _, unknown := p.changes(r); len(unknown) > 0 {
		return invalidf("cannot revoke %.16q, which is neither a principal nor a token ID of the recovered state", unknown[0])
	}
	return nil
}

// confirmAccess applies the operator's decision, and returns the source to restore.
func (a *Admin) confirmAccess(ctx context.Context, p accessPlan, source Source, r Recovery) (Source, error) {
	if len(p.principals) > 0 && !r.AccessConfirmed {
		return Source{}, &catalog.Error{
			Code: catalog.ErrInvalidArgument, Reason: ReasonAccessUnconfirmed,
			Message: fmt.Sprintf("the permissions and tokens of %s may have been revoked after %s, "+
				"and nothing was changed; review and confirm them", plural.Count(len(p.principals), "principal"), source.Name),
		}
	}

	commands, _ := p.changes(r)
	if p.isRestored && len(commands) > 0 {
		return withAccessChanges(source, commands)
	}
	return source, a.changeAccess(ctx, commands)
}

// repeatAccessChanges applies the operator's decision to a cluster that needs no restore. An earlier call may have done so.
func (a *Admin) repeatAccessChanges(ctx context.Context, r Recovery) error {
	if len(r.Revoke) == 0 && r.Operator == "" {
		return nil
	}
	own, err := retryValue(ctx, a, "list the permissions", a.listPrincipals)
	if err != nil {
		return err
	}

	commands, unknown := accessPlan{principals: own}.changes(r)
	for _, name := range unknown {
		a.reportf("%.16q is neither a principal nor a token ID, so it has no access", name)
	}
	return a.changeAccess(ctx, commands)
}

func (a *Admin) changeAccess(ctx context.Context, commands []catalog.Command) error {
	for _, c := range commands {
		if _, err := a.client.Do(ctx, c); err != nil {
			return fmt.Errorf("change the access list: %w", err)
		}
	}
	return nil
}

func withAccessChanges(source Source, commands []catalog.Command) (Source, error) {
	if _, err := source.Snapshot.Seek(0, io.SeekStart); err != nil {
		return Source{}, fmt.Errorf("read %s: %w", source.Name, err)
	}
	loaded, err := snapshots.ReadUnverified(source.Snapshot, state.CurrentLevel) // ReadSource has verified it
	if err != nil {
		return Source{}, fmt.Errorf("read %s: %w", source.Name, err)
	}

	revoked, rejection := loaded.State.WithAccessChanges(commands)
	if rejection != nil && rejection.Reason == catalog.ReasonOperatorRequired {
		return Source{}, &catalog.Error{
			Code: catalog.ErrInvalidArgument, Reason: ReasonOperatorUnnamed,
			Message: fmt.Sprintf("that revokes the last operator of %s, and nothing was changed; name a new one", source.Name),
		}
	}
	if rejection != nil {
		return Source{}, rejection
	}
	var edited bytes.Buffer
	if err := snapshots.Write(&edited, snapshots.Content{State: revoked}); err != nil {
		return Source{}, fmt.Errorf("revoke access in %s: %w", source.Name, err)
	}
	source.Snapshot = bytes.NewReader(edited.Bytes())
	return source, nil
}
