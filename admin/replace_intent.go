package admin

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"

	"github.com/stavedb/stave/catalog"
)

// intentPrefix is followed by a node ID in the key of a replaceIntent.
const intentPrefix = "stave/replacements/"

// replaceIntent is what a replacement must know about a node that keeps its ID. The cluster forgets a member when it
// is removed, so this is recorded first.
type replaceIntent struct {
	RaftAddr string `json:"raft_address"`
	NonVoter bool   `json:"non_voter"`
	// OldDirectory tells the replaced node from its replacement.
	OldDirectory string `json:"old_directory"`
}

// recordIntent does not fail, because a cluster must be able to replace a node while it rejects keys, as it does when
// its quota is full.
func (a *Admin) recordIntent(ctx context.Context, id string, intent replaceIntent) {
	value, _ := json.Marshal(intent) // strings and booleans always encode
	err := a.retryWithKeys(ctx, "record the replacement of "+id, func(ctx context.Context) error {
		_, err := a.client.Put(ctx, intentPrefix+id, value)
		return err
	})
	if err == nil || ctx.Err() != nil {
		return
	}

	role := ""
	if intent.NonVoter {
		role = " as a non-voter"
	}
	a.reportf("the replacement was not recorded (%s); to resume after an interruption, specify %s=%s%s",
		err, id, intent.RaftAddr, role)
}

// readIntent returns the intent of a call that has removed a node, or nil. The member is nil if no node has that ID.
func (a *Admin) readIntent(ctx context.Context, id string, member *Member) (*replaceIntent, error) {
	var value []byte
	err := a.retryWithKeys(ctx, "read the replacement of "+id, func(ctx context.Context) (err error) {
		value, _, err = a.client.Get(ctx, intentPrefix+id)
		return err
	})
	if errors.Is(err, catalog.ErrKeyNotExist) || errors.Is(err, errNoKeys) {
		return nil, nil
	}
	if err != nil {
		return nil, err
	}

	var intent replaceIntent
	if err := json.Unmarshal(value, &intent); err != nil {
		return nil, fmt.Errorf("key %s does not describe a replacement: %w; delete it", intentPrefix+id, err)
	}
	if member != nil && !intent.isAbout(member) {
		return nil, nil
	}
	return &intent, nil
}

// isAbout reports whether a member is the replacement. A voter that is down needs a replacement of its own.
func (i *replaceIntent) isAbout(m *Member) bool {
	isOldNode := m.directory != "" && m.directory == i.OldDirectory
	isLostVoter := m.Voter && !m.Reachable
	return !isOldNode && !isLostVoter
}

// errNoKeys is the error of a step in a cluster that awaits a restore.
var errNoKeys = errors.New("the cluster has no keys until it is restored")

// retryWithKeys is Admin.retry for a step that uses keys. It does not wait for a restore, which may need the new node.
func (a *Admin) retryWithKeys(ctx context.Context, what string, step func(context.Context) error) error {
	return a.retry(ctx, what, func(ctx context.Context) error {
		status, err := a.latestStatus(ctx, false)
		if err != nil {
			return err
		}
		if status.GetCluster().GetAwaitsRestore() {
			return errNoKeys
		}
		return step(ctx)
	})
}

// deleteIntent does not fail, because the node has been replaced.
func (a *Admin) deleteIntent(ctx context.Context, id string) {
	err := a.retryWithKeys(ctx, "finish the replacement of "+id, func(ctx context.Context) error {
		return a.client.Delete(ctx, intentPrefix+id)
	})
	if err != nil && !errors.Is(err, errNoKeys) {
		a.reportf("key %s is no longer needed, but was not deleted: %s", intentPrefix+id, err)
	}
}
