package state

import (
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/internal/syscmd"
)

// The "as" method sets the client ID, sequence number and watermark for subsequent commands.
func (h *history) as(id catalog.ClientID, seq, ack uint64) *history {
	h.env.Client = id
	h.env.Sequence = seq
	h.env.Ack = ack
	return h
}

func (h *history) client() catalog.ClientID {
	h.t.Helper()
	h.as(0, 0, 0)
	return catalog.ClientID(h.firstID(syscmd.RegisterClient{Name: "test"}))
}

func (h *history) stored(id catalog.ClientID) []uint64 {
	var out []uint64
	if c, ok := h.last.Client(id); ok {
		for seq := range c.Results() {
			out = append(out, seq)
		}
	}
	return out
}

// Client IDs start at 1, and the ID of an expired client is not reused.
func TestClient_DenseIDs(t *testing.T) {
	h := newHistory(t)
	for want := catalog.ClientID(1); want <= 3; want++ {
		if got := h.client(); got != want {
			t.Errorf("client ID = %d, want %d", got, want)
		}
	}
	c, _ := h.last.Client(3)
	h.env.Lease += catalog.ClientTTL
	h.must(ExpireClients{Clients: []ClientActivity{{3, c.ActiveRevision}}})
	if got := h.client(); got != 4 {
		t.Errorf("client ID after a client expired = %d, want 4", got)
	}
}

// A duplicate command returns the original result, even if that result was a rejection or the state
// has changed in the meantime.
func TestClient_DuplicateGetsFirstResult(t *testing.T) {
	h := newHistory(t)
	id := h.client()
	h.orders(2)
	h.as(id, 1, 0)
	first := h.must(catalog.CreatePartitions{Table: "shop.orders", Specs: dt("a")})
	h.as(id, 2, 0)
	rejected := h.mustReject(catalog.ErrPartitionAlreadyExists,
		catalog.CreatePartitions{Table: "shop.orders", Specs: dt("a")})
	h.as(0, 0, 0).must(catalog.DropTable{Table: "shop.orders"})
	hash := h.last.hash
	got, ev := h.as(id, 1, 0).try(catalog.CreatePartitions{Table: "shop.orders", Specs: dt("a")})
	if d := cmp.Diff(first, got); d != "" || ev != nil {
		t.Errorf("retry of sequence 1 emitted event %v, want none; result diff: %s", ev, d)
	}

	if got, _ := h.as(id, 2, 0).try(catalog.PutKV{Key: "other"}); !cmp.Equal(rejected, got) {
		t.Errorf("result of retrying sequence 2 = %+v, want %+v", got, rejected)
	}
	if _, ok := h.last.KeyValue("other"); ok || h.last.hash == hash {
		t.Error("a retry was executed, or its activity was not recorded")
	}

	// Client records survive a copy of the state.
	if d := cmp.Diff([]uint64{1, 2}, h.stored(id)); d != "" {
		t.Error(d)
	}
	reload(t, h.last)
}

// Commands at or below the watermark are not executed and have no stored result.
func TestClient_Acknowledged(t *testing.T) {
	h := newHistory(t)
	id := h.client()
	put := catalog.PutKV{Key: "k"}
	for seq := uint64(1); seq <= 5; seq++ {
		h.as(id, seq, 0).must(put)
	}

	h.as(id, 6, 4).must(put)
	if d := cmp.Diff([]uint64{5, 6}, h.stored(id)); d != "" {
		t.Error(d)
	}

	for _, seq := range []uint64{1, 4} {
		res := h.as(id, seq, 0).mustReject(catalog.ErrAlreadyAcknowledged, put)
		if res.Rejection.Current != 4 {
			t.Errorf("watermark = %d, want 4", res.Rejection.Current)
		}
	}

	// A command whose watermark covers its own sequence number is not executed either.
	h.as(id, 9, 9).mustReject(catalog.ErrAlreadyAcknowledged, put)
	if v, _ := h.last.KeyValue("k"); v.Version != 6 || len(h.stored(id)) != 0 {
		t.Errorf("key version = %d, stored results = %v, want version 6 and no results", v.Version, h.stored(id))
	}

	h.as(id, 10, 2).must(put) // an older watermark is ignored
	if c, _ := h.last.Client(id); c.Watermark != 9 {
		t.Errorf("watermark = %d, want 9", c.Watermark)
	}
}

// Up to 4,096 sequence numbers above the watermark are accepted. The next one is rejected with BUSY
// and can be retried.
func TestClient_Window(t *testing.T) {
	h := newHistory(t)
	id := h.client()
	put := catalog.PutKV{Key: "k"}
	res := h.as(id, syscmd.ClientWindow+1, 0).mustReject(catalog.ErrBusy, put)
	if res.Rejection.Limit != syscmd.ClientWindow || res.Rejection.Size != syscmd.ClientWindow+1 {
		t.Errorf("rejection has Limit = %d and Size = %d, want the exceeded limit and that limit + 1",
			res.Rejection.Limit, res.Rejection.Size)
	}

	h.as(id, syscmd.ClientWindow, 0).must(put)
	h.as(id, syscmd.ClientWindow+1, 0).mustReject(catalog.ErrBusy, put)
	h.as(id, 1, 0).must(put)
	h.as(id, syscmd.ClientWindow+1, 1).must(put)
	h.as(id, 1<<64-1, 1).mustReject(catalog.ErrBusy, put)
	if d := cmp.Diff([]uint64{syscmd.ClientWindow, syscmd.ClientWindow + 1}, h.stored(id)); d != "" {
		t.Error(d)
	}
}

// A client may register with a TTL that is shorter than the default, as long as the TTL is within
// the limits.
func TestClient_TTL(t *testing.T) {
	h := newHistory(t)
	for _, bad := range []catalog.Millis{-1, 1, catalog.MinClientTTL - 1, catalog.ClientTTL + 1} {
		h.mustReject(catalog.ErrInvalidArgument, syscmd.RegisterClient{TTL: bad}, "TTL "+itoa(int64(bad)),
			itoa(int64(catalog.MinClientTTL)), itoa(int64(catalog.ClientTTL)))
	}

	long := h.client()
	short := catalog.ClientID(h.firstID(syscmd.RegisterClient{TTL: catalog.MinClientTTL}))
	expire := func() ExpireClients {
		var c ExpireClients
		for _, id := range []catalog.ClientID{long, short} {
			v, _ := h.last.Client(id)
			c.Clients = append(c.Clients, ClientActivity{id, v.ActiveRevision})
		}
		return c
	}

	h.env.Lease += catalog.MinClientTTL - 1
	h.mustNotChange(expire())
	h.as(short, 1, 0).must(catalog.PutKV{Key: "k"}) // a command resets the TTL
	h.as(0, 0, 0)
	h.env.Lease += catalog.MinClientTTL - 1
	h.mustNotChange(expire())
	h.env.Lease++
	h.must(expire())
	if _, ok := h.last.Client(short); ok {
		t.Error("the client with the short TTL did not expire")
	}

	if _, ok := h.last.Client(long); !ok {
		t.Error("the client with the default TTL expired")
	}
}

// Every command from an unknown or expired client is rejected.
func TestClient_Expired(t *testing.T) {
	h := newHistory(t)
	put := catalog.PutKV{Key: "k"}
	h.as(1, 1, 0).mustReject(catalog.ErrClientExpired, put, "client 1")
	id := h.client()
	h.as(id, 1, 0).must(put)
	c, _ := h.last.Client(id)
	seen := ClientActivity{id, c.ActiveRevision}
	h.as(0, 0, 0)
	h.env.Lease += catalog.ClientTTL - 1
	h.mustNotChange(ExpireClients{Clients: []ClientActivity{seen}}) // the client has not been idle long enough
	h.as(id, 2, 0).must(put)
	h.as(0, 0, 0)
	h.env.Lease += catalog.ClientTTL
	h.mustNotChange(ExpireClients{Clients: []ClientActivity{seen}}) // the client has been active since that revision
	c, _ = h.last.Client(id)
	res := h.must(ExpireClients{Clients: []ClientActivity{{id, c.ActiveRevision}, {id, c.ActiveRevision}, {77, 1}}})
	if !res.Changed {
		t.Error("ExpireClients did not expire the idle client")
	}

	for _, seq := range []uint64{1, 2, 3} {
		h.as(id, seq, 0).mustReject(catalog.ErrClientExpired, put)
	}

	if v, _ := h.last.KeyValue("k"); v.Version != 2 {
		t.Errorf("key version = %d, want 2", v.Version)
	}
}

// Commands from client 0 have no sequence numbers and are not deduplicated.
func TestClient_Zero(t *testing.T) {
	h := newHistory(t)
	for range 3 {
		h.must(catalog.PutKV{Key: "k"})
	}
	if v, _ := h.last.KeyValue("k"); v.Version != 3 {
		t.Errorf("key version = %d, want 3", v.Version)
	}
	h.as(0, 1, 0).mustReject(catalog.ErrInvalidArgument, catalog.PutKV{Key: "k"})
	h.as(0, 0, 1).mustReject(catalog.ErrInvalidArgument, catalog.PutKV{Key: "k"})
	id := h.client()
	h.as(id, 0, 0).mustReject(catalog.ErrInvalidArgument, catalog.PutKV{Key: "k"}, "sequence number of client 1 is 0")
}

// A registration beyond MaxClients evicts the clients that have been idle the longest. Their later
// commands are rejected and never executed.
func TestClient_EvictionAtLimit(t *testing.T) {
	tx := New().Begin()
	rev := catalog.Revision(0)
	apply := func(env Envelope, cmd catalog.Command) catalog.Result {
		rev++
		r, _ := tx.Apply(rev, env, cmd)
		return r
	}

	for range MaxClients {
		if r := apply(Envelope{}, syscmd.RegisterClient{}); r.Rejection.Code != catalog.Done {
			t.Fatal(r.Err())
		}
	}

	apply(Envelope{Client: 1, Sequence: 1}, catalog.PutKV{Key: "k"})
	r := apply(Envelope{}, syscmd.RegisterClient{})
	if r.Client != MaxClients+1 {
		t.Fatalf("registration beyond the limit returned %+v, want the next client ID", r)
	}
	if n := tx.View().Counts().Clients; n <= MaxClients-MaxClients/100 || n > MaxClients {
		t.Errorf("unexpected number of clients: %d", n)
	}

	for client, want := range map[catalog.ClientID]catalog.Code{1: catalog.Done, 2: catalog.ErrClientExpired, MaxClients: catalog.Done, MaxClients + 1: catalog.Done} {
		if r := apply(Envelope{Client: client, Sequence: 2}, catalog.PutKV{Key: "k"}); r.Rejection.Code != want {
			t.Errorf("write by client %d returned %v, want %v", client, r.Err(), want)
		}
	}

	if v, _ := tx.View().KeyValue("k"); v.Version != 4 {
		t.Errorf("key version = %d, want 4", v.Version)
	}
	if err := tx.Publish().Check(); err != nil {
		t.Error(err)
	}
}

// Ten thousand processes of one principal each have a registration and a session that holds a key.
func TestClient_LimitsAdmitFleet(t *testing.T) {
	const processes = 10_000
	tx := New().Begin()
	apply := func(cmd catalog.Command) catalog.Result {
		r, _ := tx.Apply(tx.View().Revision()+1, Envelope{Actor: "fleet", Account: "fleet"}, cmd)
		if r.Err() != nil {
			t.Fatal(r.Err())
		}
		return r
	}

	for i := range int64(processes) {
		apply(syscmd.RegisterClient{})
		session := apply(syscmd.RegisterClient{}).Client
		apply(catalog.PutKV{Key: itoa(i), Session: session})
	}

	if n := tx.View().Counts().Clients; n != 2*processes {
		t.Errorf("%d client records remain, want %d", n, 2*processes)
	}
	if shortages := tx.View().Shortages(); len(shortages) > 0 {
		t.Errorf("the fleet causes warnings: %v", shortages)
	}
}

// A principal that keeps registering clients does not evict the clients of other principals.
func TestClient_EvictionPerOwner(t *testing.T) {
	tx := New().Begin()
	rev := catalog.Revision(0)
	apply := func(env Envelope, cmd catalog.Command) catalog.Result {
		rev++
		r, _ := tx.Apply(rev, env, cmd)
		return r
	}

	apply(Envelope{Actor: "alice"}, syscmd.RegisterClient{})
	for range MaxClients + 1 {
		apply(Envelope{Actor: "eve"}, syscmd.RegisterClient{})
	}

	for client, want := range map[catalog.ClientID]catalog.Code{1: catalog.Done, 2: catalog.ErrClientExpired} {
		if r := apply(Envelope{Client: client, Sequence: 1}, catalog.PutKV{Key: "k"}); r.Rejection.Code != want {
			t.Errorf("write by client %d returned %v, want %v", client, r.Err(), want)
		}
	}
}

// A registration may evict the client that sent it. In that case the result is not stored.
func TestClient_EvictsItself(t *testing.T) {
	tx := New().Begin()
	apply := func(env Envelope) {
		if r, _ := tx.Apply(tx.View().Revision()+1, env, syscmd.RegisterClient{}); r.Rejection.Code != catalog.Done {
			t.Fatal(r.Err())
		}
	}

	apply(Envelope{Actor: "a"})
	apply(Envelope{Actor: "a"})
	for i := range MaxClients - 2 {
		apply(Envelope{Actor: "b" + itoa(int64(i))})
	}

	apply(Envelope{Actor: "a", Client: 1, Sequence: 1})
	if _, ok := tx.View().Client(1); ok {
		t.Error("the client was not evicted")
	}
	if err := tx.View().Check(); err != nil {
		t.Error(err)
	}
}

// An unregistered client leaves no rows behind, and its delayed commands are not executed.
func TestUnregisterClient(t *testing.T) {
	h := newHistory(t)
	id := h.client()
	h.as(id, 1, 0).must(catalog.PutKV{Key: "k"})
	h.as(0, 0, 0).must(syscmd.UnregisterClient{ID: id})
	h.mustNotChange(syscmd.UnregisterClient{ID: id})
	h.as(id, 1, 0).mustReject(catalog.ErrClientExpired, catalog.PutKV{Key: "k"})
	own := h.client()
	h.as(own, 1, 0).must(syscmd.UnregisterClient{ID: own})
	if n := h.last.Counts().Clients; n != 0 {
		t.Errorf("unexpected number of clients: %d", n)
	}
}

// A stored result is at most a kilobyte, and its message is valid UTF-8.
func TestResult_SizeLimit(t *testing.T) {
	h := newHistory(t)
	h.orders(1)
	for i := range 100 {
		h.create("shop.orders", utoa(uint64(100+i)))
	}

	for i := 0; i < 100; i += 2 {
		h.must(catalog.DropPartitions{Table: "shop.orders", Specs: dt(utoa(uint64(100 + i)))})
	}

	var specs []catalog.PartitionSpec
	for i := 1; i < 100; i += 2 {
		specs = append(specs, dt(utoa(uint64(100+i)))...)
	}

	res := h.must(catalog.CreatePartitions{Table: "shop.orders", Specs: specs, IfNotExists: true})
	if len(res.Partitions) != maxRanges || !res.Truncated {
		t.Errorf("result has %d ID ranges and Truncated = %v, want maxRanges and true", len(res.Partitions), res.Truncated)
	}

	res = h.mustReject(catalog.ErrInvalidDatabase, catalog.CreateDatabase{Name: strings.Repeat("é", 5000)})
	if len(res.Rejection.Message) > maxMessage || !strings.HasSuffix(res.Rejection.Message, "...") ||
		strings.ContainsRune(res.Rejection.Message, '\uFFFD') {
		t.Errorf("message has %d bytes, want it truncated at a character boundary: %q", len(res.Rejection.Message),
			res.Rejection.Message)
	}
}

// A command that was prepared under a different leader has no effect.
func TestFence(t *testing.T) {
	h := newHistory(t)
	h.must(NewTerm{Term: 3, Leader: "n1"})
	h.must(ActivateIncarnation{ClusterID: "c", Incarnation: catalog.Incarnation{Number: 100, Random: 1}})
	h.must(NewTerm{Term: 5, Leader: "n2"})
	for _, f := range []Fence{{100, 0}, {100, 2}, {99, 1}, {101, 1}} {
		h.env.Fence = catalog.Some(f)
		res := h.mustReject(catalog.ErrFenced, catalog.PutKV{Key: "k"}, "incarnation "+utoa(f.Incarnation))
		if res.Rejection.Current != 1 {
			t.Errorf("current epoch in the rejection = %d, want 1", res.Rejection.Current)
		}
	}

	h.env.Fence = catalog.Some(Fence{100, 1})
	h.must(catalog.PutKV{Key: "k"})
}

// An expired client record and an expired tablet server lease produce different errors.
func TestClientExpired(t *testing.T) {
	h := newPlacedHistory(t, 1, "1", 1)
	h.env.Lease = 10_000
	h.must(ExpireServers{Servers: []Expiry{lease(h, 0)}})
	ack := func(id catalog.ServerID, i catalog.ServerIncarnation) syscmd.AckDeletion {
		return syscmd.AckDeletion{Server: id, Incarnation: i, Objects: []syscmd.DeletionAck{{Table: 1}}}
	}
	for _, cmd := range []catalog.Command{ack(0, h.incarnation(0)), ack(7, 1), ack(7, 0), catalog.ElectLeaders{
		Reason: catalog.ElectControlledShutdown, Server: catalog.Some(catalog.ServerID(0)),
	}} {
		h.mustReject(catalog.ErrSessionExpired, cmd)
	}
	h.as(9, 1, 0).mustReject(catalog.ErrClientExpired, catalog.PutKV{Key: "k"})
}

// A command is either executed or canceled, depending on whether the command or its CancelWrite is
// applied first.
func TestCancelWrite(t *testing.T) {
	h := newHistory(t)
	id := h.client()
	done := h.as(id, 1, 0).must(catalog.PutKV{Key: "done"})
	if got, _ := h.as(id, 1, 0).try(syscmd.CancelWrite{}); !cmp.Equal(done, got) {
		t.Errorf("CancelWrite after the command was executed returned %+v, want %+v", got, done)
	}

	never := h.as(id, 2, 0).mustReject(catalog.ErrCanceled, syscmd.CancelWrite{})
	if got, _ := h.as(id, 2, 0).try(catalog.PutKV{Key: "never"}); !cmp.Equal(never, got) {
		t.Errorf("the command returned %+v after it was canceled, want %+v", got, never)
	}
	if _, ok := h.last.KeyValue("never"); ok {
		t.Error("a canceled write took effect")
	}
}

// Client IDs are easy to guess, so only an operator can use another principal's client ID to send a
// command, cancel a write or unregister the client.
func TestClient_OtherPrincipal(t *testing.T) {
	h := newHistory(t)
	h.must(
		catalog.Grant{
			Principal:  "root",
			Permission: catalog.Permission{Role: catalog.Operator, Database: catalog.AllDatabases},
		},
	)
	h.env.Actor = "alice"
	id := h.client()
	h.env.Actor = "dave"
	h.as(id, 1, 0).mustReject(catalog.ErrClientExpired, syscmd.CancelWrite{})
	h.as(0, 0, 0).mustReject(catalog.ErrSessionExpired, catalog.PutKV{Key: "k", Session: id})
	h.mustReject(catalog.ErrSessionExpired, syscmd.UnregisterClient{ID: id})
	h.env.Actor = "alice"
	h.as(id, 1, 0).must(catalog.PutKV{Key: "k", Session: id})
	h.env.Actor = "dave"
	h.as(0, 0, 0).mustReject(catalog.ErrSessionExpired, catalog.PutKV{Key: "k", Session: id})
	h.env.Actor = "root"
	if r := h.as(0, 0, 0).must(syscmd.UnregisterClient{ID: id}); !r.Changed {
		t.Error("an operator could not unregister a client")
	}
}
