package state

import (
	"testing"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/internal/syscmd"
)

// withNewDirectory returns the registration of a server that returns with a different directory ID.
func withNewDirectory(id catalog.ServerID) syscmd.RegisterServer {
	return syscmd.RegisterServer{ID: id, DirectoryID: "other", Listeners: []string{"h:1"}, TTL: 10_000}
}

// A server that returns with a different directory ID has lost its data, so it leaves every ISR
// whether or not other members are live. Its registration is rejected as long as no other server
// has the data.
func TestRegisterServer_OtherDirectory(t *testing.T) {
	h, ref := oneBucket(t, 3, 0, 1)
	h.env.Lease += 10_000
	h.must(ExpireServers{Servers: []Expiry{lease(h, 0), lease(h, 1)}})
	h.wantWaiting(ref, ids(0, 1), nil)
	h.must(withNewDirectory(0))
	h.wantWaiting(ref, ids(1), nil)
	h.mustReject(catalog.ErrServerIDInUse, withNewDirectory(1), "directory "+dirOf(1), "1 buckets", "recover")
	h.must(h.restarted(1))
	h.wantBucket(ref, 1, 2, ids(1), ids(0, 1))
}

// If a bucket leader registers with a different directory ID before its lease is marked as expired,
// a replica that has the data takes over.
func TestRegisterServer_OtherDirectoryOfLeader(t *testing.T) {
	h, ref := oneBucket(t, 3, 0, 1)
	h.env.Lease += 10_000
	h.must(withNewDirectory(0))
	h.wantBucket(ref, 1, 1, ids(1), ids(0, 1))
}

// A server is unregistered with Abandon, and later returns. It is not in the ISR if another server
// has the data, even if that other server is offline.
func TestUnregisterServer_AbandonLeavesISR(t *testing.T) {
	h, ref := oneBucket(t, 3, 0, 1)
	h.env.Lease += 10_000
	h.must(ExpireServers{Servers: []Expiry{lease(h, 0), lease(h, 1)}})
	if res := h.must(catalog.UnregisterServer{ID: 0, Abandon: true}); res.LostBuckets != 0 {
		t.Errorf("abandoned the data of %d buckets, want none because server 1 has it", res.LostBuckets)
	}
	h.must(withNewDirectory(0))
	h.wantWaiting(ref, ids(1), nil)
}
