package catalog

import "testing"

// withOther returns the registration of a server that comes back with another directory.
func withOther(id ServerID) RegisterServer {
	return RegisterServer{ID: id, DirectoryID: "other", Listeners: []string{"h:1"}, TTL: 10_000}
}

// A server that comes back with another directory has none of its old data: it leaves every ISR, whether or not other
// members are live. It is refused while no other server has the data.
func TestRegisterServer_OtherDirectory(t *testing.T) {
	h, ref := oneBucket(t, 3, 0, 1)
	h.env.Lease += 10_000
	h.must(ExpireServers{Servers: []Expiry{lease(h, 0), lease(h, 1)}})
	h.wantBucket(ref, NoServer, 1, ids(0, 1), ids(0, 1))
	h.must(withOther(0))
	h.wantBucket(ref, NoServer, 1, ids(1), ids(0, 1))
	h.refused(ErrServerIDInUse, withOther(1), "directory "+dirOf(1), "1 buckets", "abandon")
	h.must(RegisterServer{ID: 1, DirectoryID: dirOf(1), Listeners: []string{"h:1"}, TTL: 10_000})
	h.wantBucket(ref, 1, 2, ids(1), ids(0, 1))
}

// If such a server registers before its lease was marked expired, a replica that has the data becomes leader of its
// buckets.
func TestRegisterServer_OtherDirectoryOfLeader(t *testing.T) {
	h, ref := oneBucket(t, 3, 0, 1)
	h.env.Lease += 10_000
	h.must(withOther(0))
	h.wantBucket(ref, 1, 1, ids(1), ids(0, 1))
}

// A server that was unregistered with Abandon is not in the ISR when it comes back, if another server has the data, even
// one that is down.
func TestUnregisterServer_AbandonLeavesISR(t *testing.T) {
	h, ref := oneBucket(t, 3, 0, 1)
	h.env.Lease += 10_000
	h.must(ExpireServers{Servers: []Expiry{lease(h, 0), lease(h, 1)}})
	if res := h.must(UnregisterServer{ID: 0, Abandon: true}); res.Count != 0 {
		t.Errorf("the data of %d buckets was given up, want none: server 1 has it", res.Count)
	}
	h.must(withOther(0))
	h.wantBucket(ref, NoServer, 1, ids(1), ids(0, 1))
}
