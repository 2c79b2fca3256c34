package state

import (
	"slices"
	"strings"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/catalog/internal/tree"
)

// A permission names a database, and a name can be used again. A drop therefore marks the permissions on the database
// as leftovers. They stay valid, so that their holders can read the dropped rows, and undrop or recreate the database.
// Once the name is in use again, they are either ordinary permissions of that database, or revoked.
//
// A principal that is first granted the name after the drop belongs to the next database, and gets an exclusion.

func creationOf(d *catalog.Database) catalog.Creation {
	return catalog.Creation{Revision: d.CreateRevision, Time: d.CreateTime}
}

// hasExactly reports whether r is one of the permissions of p, which may be nil.
func hasExactly(p *catalog.Principal, r catalog.Permission) bool {
	if p == nil {
		return false
	}
	_, found := slices.BinarySearchFunc(p.Permissions, r, comparePermissions)
	return found
}

// hasAnyOn reports whether p has a permission on exactly the given database.
func hasAnyOn(p *catalog.Principal, database string) bool {
	at, _ := slices.BinarySearchFunc(p.Permissions, catalog.Permission{Database: database}, comparePermissions)
	return at < len(p.Permissions) && p.Permissions[at].Database == database
}

// maxHolderBytes limits the principals that one command rewrites, which costs their size twice.
const maxHolderBytes = maxAtomicWork / 2

// findHolders returns the principals whose permissions a change of databases affects, or an error if one command cannot
// rewrite them. It reads all principals, so a command calls it at most once. It finds none without strict access.
func (tx *Txn) findHolders(isAffected func(*catalog.Principal) bool) ([]*catalog.Principal, *catalog.Error) {
	if !tx.state.HasStrictAccess() {
		return nil, nil
	}

	var holders []*catalog.Principal
	var size int64
	for p := range tx.state.Principals() {
		tx.addWork(readRowWork)
		if !isAffected(p) {
			continue
		}

		// Leftovers do not count, so that they cannot prevent the undrop.
		size += sizeOf(&catalog.Principal{Name: p.Name, Permissions: p.Permissions, Tokens: p.Tokens})
		if size > maxHolderBytes {
			return nil, reject(catalog.ErrInvalidArgument,
				"one command cannot update the permissions of all principals that were granted this database; "+
					"it can update the first %d, so revoke the permissions on it from %s on", len(holders), p.Name)
		}
		holders = append(holders, p)
	}
	return holders, nil
}

// markLeftovers accompanies the drop of a database.
func (tx *Txn) markLeftovers(d *catalog.Database, holders []*catalog.Principal) {
	for _, holder := range holders {
		p := *holder
		p.Leftovers = slices.Clip(p.Leftovers)
		for _, r := range p.Permissions {
			if r.Database == d.Name {
				p.Leftovers = append(p.Leftovers, catalog.Leftover{Permission: r, Database: creationOf(d)})
			}
		}
		tx.putPrincipal(&p)
	}
}

// addDatabase stores a database whose name is free.
func (tx *Txn) addDatabase(d *catalog.Database) *catalog.Error {
	holders, err := tx.findHolders(func(p *catalog.Principal) bool { return len(p.Leftovers) > 0 && hasAnyOn(p, d.Name) })
	if err != nil {
		return err
	}

	tx.putDatabase(nil, d)
	tx.settleAddedNames(holders)
	return nil
}

// settleImportedNames follows the addition of any number of databases.
func (tx *Txn) settleImportedNames() *catalog.Error {
	isTaken := func(l catalog.Leftover) bool {
		tx.addWork(readRowWork)
		return tree.Has(&tx.state.databases, l.Permission.Database)
	}
	holders, err := tx.findHolders(func(p *catalog.Principal) bool { return slices.ContainsFunc(p.Leftovers, isTaken) })
	if err != nil {
		return err
	}

	tx.settleAddedNames(holders)
	return nil
}

// settleAddedNames follows the addition of databases. The leftovers of other databases with their names are revoked,
// unless the actor is one of the holders, who then recreate their own database.
func (tx *Txn) settleAddedNames(holders []*catalog.Principal) {
	isRecreated := map[string]bool{}
	if actor, ok := tx.state.Principal(tx.actor); ok {
		for _, l := range actor.Leftovers {
			isRecreated[l.Permission.Database] = true
		}
	}

	for _, holder := range holders {
		tx.settleLeftovers(holder, func(l catalog.Leftover) leftoverFate {
			tx.addWork(readRowWork)
			d, exists := tx.state.Database(l.Permission.Database)
			switch {
			case !exists:
				return leftoverWaits
			case l.Database == creationOf(d), isRecreated[d.Name]:
				return leftoverApplies
			}
			return leftoverRevoked
		})
	}
}

// restoreLeftovers adapts the current permissions, which a restore keeps, to the restored databases. A permission that
// belongs to another database with the same name only stays if the snapshot has it too.
func (tx *Txn) restoreLeftovers(now, snapshot *State) {
	if !now.HasStrictAccess() {
		return
	}

	for _, current := range slices.Collect(tx.state.Principals()) {
		// The restore drops all current databases.
		p := *current
		p.Leftovers = slices.Clip(p.Leftovers)
		for _, r := range p.Permissions {
			if d, exists := now.Database(r.Database); exists {
				p.Leftovers = append(p.Leftovers, catalog.Leftover{Permission: r, Database: creationOf(d)})
			}
		}
		tx.putPrincipal(&p)

		earlier, _ := snapshot.Principal(p.Name)
		tx.settleLeftovers(&p, func(l catalog.Leftover) leftoverFate {
			d, exists := snapshot.Database(l.Permission.Database)
			switch {
			case !exists:
				return leftoverWaits
			case l.Database == creationOf(d), hasExactly(earlier, l.Permission):
				return leftoverApplies
			}
			return leftoverRevoked
		})
	}
}

type leftoverFate uint8

const (
	leftoverWaits leftoverFate = iota
	leftoverApplies
	leftoverRevoked
)

func (tx *Txn) settleLeftovers(old *catalog.Principal, fateOf func(catalog.Leftover) leftoverFate) {
	p := *old
	p.Leftovers = nil
	for _, l := range old.Leftovers {
		switch fateOf(l) {
		case leftoverWaits:
			p.Leftovers = append(p.Leftovers, l)
		case leftoverApplies:
		case leftoverRevoked:
			p.Permissions = withoutPermission(p.Permissions, l.Permission)
			p.Revision = tx.rev
		}
	}

	switch {
	case len(p.Permissions) == 0:
		tx.deletePrincipal(p.Name)
	case len(p.Leftovers) < len(old.Leftovers):
		tx.putPrincipal(&p)
	}
}

func withoutPermission(list []catalog.Permission, gone catalog.Permission) []catalog.Permission {
	return slices.DeleteFunc(slices.Clone(list), func(r catalog.Permission) bool { return r == gone })
}

// withoutLeftover returns nil instead of an empty list, which keeps the row's encoding at feature level 1.
func withoutLeftover(list []catalog.Leftover, gone catalog.Permission) (rest []catalog.Leftover) {
	for _, l := range list {
		if l.Permission != gone {
			rest = append(rest, l)
		}
	}
	return rest
}

// exclusionsAfterGrant returns the exclusions that p has once it is granted a new permission on a database.
func (tx *Txn) exclusionsAfterGrant(p *catalog.Principal, database string) (list []catalog.Exclusion) {
	for _, e := range p.Exclusions {
		if hasAnyOn(p, e.Database) {
			list = append(list, e)
		}
	}
	if !tx.state.HasStrictAccess() || hasAnyOn(p, database) {
		return list
	}

	var lastDrop catalog.Opt[catalog.Millis]
	for d := range tx.state.keptWithPrefix(namePrefix(database, "")) {
		tx.addWork(readRowWork)
		lastDrop = catalog.Some(max(lastDrop.V, d.DropTime))
	}
	if lastDrop.Set {
		list = append(list, catalog.Exclusion{Database: database, DropTime: lastDrop.V})
	}
	return list
}

// IsExcluded reports whether a role of p, which may be nil, does not extend to what was dropped at the given path and
// time, because that belongs to a former database.
func IsExcluded(p *catalog.Principal, role catalog.Role, path string, dropTime catalog.Millis) bool {
	return isFormer(p, databaseOf(path), dropTime) && !p.Allows(role, catalog.AllDatabases)
}

func isFormer(p *catalog.Principal, database string, dropTime catalog.Millis) bool {
	return p != nil && slices.ContainsFunc(p.Exclusions, func(e catalog.Exclusion) bool {
		return e.Database == database && dropTime <= e.DropTime
	})
}

func databaseOf(path string) string {
	database, _, _ := strings.Cut(path, ".")
	return database
}

// DatabaseFor returns the database in which p, which may be nil, needs a role to use a table that exists or was dropped.
// That is catalog.AllDatabases if the table is unknown, or belongs to a former database.
func (s *State) DatabaseFor(p *catalog.Principal, id catalog.TableID) string {
	if d, isDropped := tree.Get(&s.droppedTables, id); isDropped {
		if isFormer(p, databaseOf(d.Path), d.DropTime) {
			return catalog.AllDatabases
		}
		return databaseOf(d.Path)
	}
	if t, exists := s.TableByID(id); exists {
		return t.Database()
	}
	return catalog.AllDatabases
}

// excludesActor is IsExcluded for an undrop or a purge.
func (tx *Txn) excludesActor(path string, dropTime catalog.Millis) bool {
	actor, _ := tx.state.Principal(tx.actor)
	return IsExcluded(actor, catalog.Admin, path, dropTime)
}
