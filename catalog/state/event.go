//nolint:revive // the Object methods are documented on the interface
package state

import "github.com/stavedb/stave/catalog"

// NewObject returns a pointer to an empty row of the given kind, or nil if the kind is unknown.
func NewObject(k catalog.ObjectKind) catalog.Object {
	if 0 < k && int(k) < len(rowKinds) {
		return rowKinds[k].make()
	}
	return nil
}
func (*Client) Object() catalog.ObjectKind { return catalog.ObjectClient }
func (*Znode) Object() catalog.ObjectKind  { return catalog.ObjectZnode }
