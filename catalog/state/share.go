package state

import (
	"cmp"
	"fmt"
	"maps"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/catalog/internal/tree"
)

// A pool is a limited resource that accounts share; see Envelope.Account. An account may hold at
// most shareFactor times the amount that is still free (Choudhury and Hahne, "Dynamic queue length
// thresholds for shared-memory packet switches", 1998). No account is limited until four fifths of
// the pool are in use, and some room always remains for an account that holds little.
type pool uint8

const shareFactor = 4

const (
	// These pools hold the bytes of client records and their stored results.
	clientPool pool = iota
	zooKeeperPool
	// bulkPool holds the bytes of large znode writes and results. It is separate because the node
	// releases them promptly, so a write can wait for room.
	bulkPool
	// These pools count the clients that own keys, and the ZooKeeper sessions.
	sessionPool
	zooKeeperSessionPool
	// serverCountPool counts the tablet servers. Its accounts are their owners.
	serverCountPool
	// These pools hold the bytes of the rows that can use a reserve when their quota is full: tablet
	// servers, session keys and ephemeral znodes.
	serverReserve
	lockReserve
	ephemeralReserve
	pools
)

var poolNames = [serverReserve]string{
	clientPool:           "bytes for client records and their results",
	zooKeeperPool:        "bytes for ZooKeeper sessions and their results",
	bulkPool:             "bytes for large ZooKeeper writes",
	sessionPool:          "sessions with keys",
	zooKeeperSessionPool: "ZooKeeper sessions",
	serverCountPool:      "tablet server records",
}

// poolUsage is the usage of one pool.
type poolUsage struct {
	total    int64
	accounts tree.Map[string, int64] // zero values are omitted
}

func (u *poolUsage) add(gen uint64, account string, n int64) {
	if n != 0 {
		u.total += n
		addTo(&u.accounts, gen, account, n)
	}
}

func (u *poolUsage) equal(o *poolUsage) bool {
	return u.total == o.total && maps.Equal(maps.Collect(tree.All(&u.accounts)), maps.Collect(tree.All(&o.accounts)))
}

// These constants give the sizes of the pools that hold bytes, as fractions of the quota with a
// minimum.
const (
	clientFraction  = 8
	minClientBytes  = 16 << 20
	reserveFraction = 32
	minReserveBytes = 1 << 20
)

func reserveFor(quota int64) int64 { return max(quota/reserveFraction, minReserveBytes) }

// freeCapacity returns the unused capacity of a pool, which may be negative.
func (s *State) freeCapacity(p pool) int64 {
	total := s.usage.pools[p].total
	quota := s.Quota()
	reserve := reserveFor(quota)
	switch {
	case p == sessionPool:
		return MaxSessions - total
	case p == zooKeeperSessionPool:
		return MaxZooKeeperSessions - total
	case p == serverCountPool:
		return maxServers - total
	case p == ephemeralReserve: // rows use a reserve only to the extent that their quota is exceeded
		return reserve - min(total, max(0, s.usage.Znodes-s.ZnodeQuota()))
	case p >= serverReserve:
		excess := max(0, -s.room())
		ownExcess := max(0, excess-s.excessOfOthers(p, quota))
		return reserve - min(total, ownExcess)
	case quota == 0:
		return int64(catalog.MaxLimits().Bytes)
	}
	return max(quota/clientFraction, minClientBytes) - total
}

// excessOfOthers returns by how much the rows outside a reserve may be exceeding the quota.
func (s *State) excessOfOthers(p pool, quota int64) int64 {
	of := func(p pool) int64 { return min(s.usage.pools[p].total, reserveFor(quota)) }
	znodes := min(s.usage.Znodes, quota/minTenantFraction+of(ephemeralReserve))
	return znodes + of(serverReserve) + of(lockReserve) - of(p)
}

// share returns how much of a pool an account holds, and whether it may take n more.
func (s *State) share(p pool, account string, n int64) (held int64, ok bool) {
	held, _ = tree.Get(&s.usage.pools[p].accounts, account)
	return held, held+n <= shareFactor*(s.freeCapacity(p)-n)
}

// checkShare returns an error with the given code unless an account may take n more of a pool.
func (s *State) checkShare(code catalog.Code, p pool, account string, n int64) *catalog.Error {
	held, ok := s.share(p, account, n)
	if ok {
		return nil
	}
	free := s.freeCapacity(p)
	limit := max(0, free+held) * shareFactor / (shareFactor + 1)
	return rejectLimit(code, uint64(limit), uint64(held+n),
		"account %q holds %d of %d %s and needs %d more, but its share is %d",
		account, held, free+s.usage.pools[p].total, poolNames[p], n, limit)
}

// accountOf returns the account of a client, or "" if the client does not exist.
func (s *State) accountOf(id catalog.ClientID) string {
	if c, ok := tree.Get(&s.clients, id); ok {
		return c.Account
	}
	return ""
}

// smallResult is the size up to which the result of a znode write does not count toward bulkPool.
const smallResult = 2 << 10

// resultPool returns the pool for a client's result of the given size.
func (c *Client) resultPool(size int64) pool {
	switch {
	case !c.ZooKeeper():
		return clientPool
	case size > smallResult:
		return bulkPool
	}
	return zooKeeperPool
}

// checkResultBudget returns ErrBusy if a client must acknowledge its results before another result
// can be stored. A client's oldest outstanding sequence number is always admitted, so every client
// makes progress.
func (s *State) checkResultBudget(c *Client, sequence uint64) *catalog.Error {
	if sequence == c.Watermark+1 || s.usage.Clients < minClientBytes/2 {
		return nil
	}
	err := s.checkShare(catalog.ErrBusy, c.resultPool(0), c.Account, resultBytes)
	if err != nil {
		err.Message += "; acknowledge results or close unused clients"
		err.Reason = catalog.ReasonUnacknowledged
	}
	return err
}

// checkBulk returns ErrBusy if a large znode write must wait for others. An account's only large
// write may exceed the pool, so that writes of any size make progress.
func (s *State) checkBulk(account string, bytes int64) *catalog.Error {
	if bytes <= smallResult {
		return nil
	}
	if held, _ := s.share(bulkPool, account, 0); held == 0 && s.freeCapacity(bulkPool) > 0 {
		return nil
	}
	return s.checkShare(catalog.ErrBusy, bulkPool, account, bytes)
}

// Shortages describes each limit on sessions, stored results or tablet servers of which more than
// three quarters are in use. A description names the account that uses the most.
func (s *State) Shortages() (out []string) {
	for p, what := range poolNames {
		u := &s.usage.pools[p]
		free := s.freeCapacity(pool(p))
		if u.total <= 3*free {
			continue
		}

		var largest string
		var most int64
		for account, n := range tree.All(&u.accounts) {
			if n > most {
				largest = account
				most = n
			}
		}

		out = append(out, fmt.Sprintf("%d of %d %s are in use, %d of them by %s", u.total, u.total+free, what, most,
			cmp.Or(largest, "the embedding application")))
	}
	return out
}
