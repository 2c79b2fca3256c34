package state

import (
	"errors"
	"slices"
	"testing"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/internal/syscmd"
	"github.com/stavedb/stave/internal/testing/testkit"
)

// keysOf scans all keys and returns those that belong to a session.
func (h *history) keysOf(id catalog.ClientID) (keys []string) {
	for v := range h.last.KeyValues("") {
		if v.Session == id {
			keys = append(keys, v.Key)
		}
	}
	return keys
}

// The command that closes a session also deletes its keys, and watchers receive all the deletions
// in one event.
func TestSession_CloseDeletesKeys(t *testing.T) {
	for name, end := range map[string]func(*history, catalog.ClientID) catalog.Command{
		"closed": func(_ *history, id catalog.ClientID) catalog.Command { return syscmd.UnregisterClient{ID: id} },
		"expired": func(h *history, id catalog.ClientID) catalog.Command {
			h.env.Lease += catalog.MinClientTTL
			return ExpireClients{Clients: h.last.ExpiredClients(h.env.Lease, 10)}
		},
	} {
		t.Run(name, func(t *testing.T) {
			h := newHistory(t)
			other := h.client()
			id := catalog.ClientID(h.firstID(syscmd.RegisterClient{TTL: catalog.MinClientTTL}))
			h.must(catalog.PutKV{Key: "b", Session: id})
			h.must(catalog.Txn{
				Ops: []catalog.Op{
					{Key: "a", Session: id},
					{Key: "c", Session: id},
					{Key: "others", Session: other},
					{Key: "nobody's"},
				},
			})

			reload(t, h.last)
			res, event := h.try(end(h, id))
			if !res.Changed || event == nil || len(event.Changes) != 3 {
				t.Fatalf("got result %+v and event %+v, want an event with 3 changes", res, event)
			}

			for i, key := range []string{"a", "b", "c"} {
				if v, ok := event.Changes[i].Before.(*catalog.KeyValue); !ok || v.Key != key || event.Changes[i].After != nil {
					t.Errorf("change %d is %+v, want the deletion of %s", i, event.Changes[i], key)
				}
			}

			if n := h.last.Counts().Keys; n != 2 {
				t.Errorf("%d keys are left, want 2", n)
			}
			h.mustReject(catalog.ErrSessionExpired, catalog.PutKV{Key: "late", Session: id}, "session "+utoa(uint64(id)))
		})
	}
}

// A key belongs to the session specified by its last write.
func TestSession_LastWriteDecides(t *testing.T) {
	h := newHistory(t)
	a := h.client()
	b := h.client()
	for _, session := range []catalog.ClientID{a, a, b, 0, b} {
		h.must(catalog.PutKV{Key: "k", Session: session})
		if v, _ := h.last.KeyValue("k"); v.Session != session {
			t.Fatalf("session of the key = %d, want %d", v.Session, session)
		}
	}

	h.must(catalog.PutKV{Key: "k"})
	h.must(syscmd.UnregisterClient{ID: b})
	if _, ok := h.last.KeyValue("k"); !ok {
		t.Error("the key was deleted with a session that no longer owned it")
	}
}

// A renewal extends a session just as a command does. It emits no event and does not revive an
// expired session.
func TestSession_Renewal(t *testing.T) {
	h := newHistory(t)
	id := catalog.ClientID(h.firstID(syscmd.RegisterClient{TTL: catalog.MinClientTTL}))
	h.must(catalog.PutKV{Key: "k", Session: id})
	for range 3 {
		h.env.Lease += catalog.MinClientTTL - 1
		if _, event := h.try(RenewLeases{Clients: []catalog.ClientID{id, 77}}); event != nil {
			t.Errorf("a renewal emitted event %+v, want no event", event)
		}
		if err := h.last.SessionError(id, h.rev); err != nil {
			t.Error(err)
		}
	}

	if err := h.last.SessionError(id, h.rev+1); err == nil {
		t.Error("the session was extended without a renewal")
	}

	h.env.Lease += catalog.MinClientTTL
	h.must(ExpireClients{Clients: h.last.ExpiredClients(h.env.Lease, 10)})
	h.mustNotChange(RenewLeases{Clients: []catalog.ClientID{id}})
	if err := h.last.SessionError(id, h.rev); errors.Is(err, catalog.ErrClientExpired) || err == nil {
		t.Errorf("renewing an expired session returned %v, "+
			"want an error that is distinct from the expiry of the calling client", err)
	}
}

// There are limits on the number of keys per session, and on the number of sessions that own keys.
// Existing keys are not counted twice.
func TestSession_Limits(t *testing.T) {
	h := newHistory(t)
	id := h.client()
	var ops []catalog.Op
	for i := range maxSessionKeys {
		ops = append(ops, catalog.Op{Key: "k" + utoa(uint64(i)), Session: id})
	}

	h.must(catalog.Txn{Ops: ops})
	h.must(catalog.Txn{Ops: ops})
	h.must(catalog.PutKV{Key: "k0", Session: id})
	h.mustReject(catalog.ErrTooLarge, catalog.PutKV{Key: "more", Session: id}, "129 keys", "128")
	h.must(catalog.DeleteKV{Key: "k0"})
	h.mustReject(catalog.ErrTooLarge, catalog.Txn{Ops: []catalog.Op{{Key: "x", Session: id}, {Key: "y", Session: id}}},
		"129 keys")
	h.must(catalog.PutKV{Key: "more", Session: id})
}

// Sessions that own keys are never evicted to make room for new clients. The session limit is low
// enough that there is always another client to evict.
func TestSession_MaxSessions(t *testing.T) {
	testkit.Slow(t)
	tx := New().Begin()
	rev := catalog.Revision(0)
	account := "greedy"
	apply := func(cmd catalog.Command) catalog.Result {
		rev++
		r, _ := tx.Apply(rev, Envelope{Account: account}, cmd)
		return r
	}

	const share = MaxSessions * 4 / 5
	for id := range catalog.ClientID(share) {
		apply(syscmd.RegisterClient{})
		r := apply(catalog.PutKV{Key: utoa(uint64(id)), Value: make([]byte, 1000), Session: id + 1})
		if r.Rejection.Code != catalog.Done {
			t.Fatal(r.Err())
		}
	}

	for range 2 * MaxClients {
		if r := apply(syscmd.RegisterClient{}); r.Rejection.Code != catalog.Done {
			t.Fatal(r.Err())
		}
	}

	newest := tx.View().cluster.NextClient - 1
	oneMore := catalog.PutKV{Key: "one more", Session: newest}
	if r := apply(oneMore); r.Rejection.Code != catalog.ErrTooLarge || r.Rejection.Limit != share {
		t.Errorf("write beyond the account's share returned %+v, want ErrTooLarge", r)
	}

	account = "other"
	apply(syscmd.RegisterClient{})
	if r := apply(catalog.PutKV{Key: "one more", Session: newest + 1}); r.Rejection.Code != catalog.Done {
		t.Errorf("another account got no session: %v", r.Err())
	}

	s := tx.Publish()
	if n := s.Counts(); n.Keys != share+1 || n.Clients > MaxClients {
		t.Errorf("got %d keys and %d clients, want %d keys and at most %d clients", n.Keys, n.Clients,
			share+1, MaxClients)
	}
	if err := s.Check(); err != nil {
		t.Error(err)
	}

	// All sessions reach their TTL at the same time, but a command stops after one step.
	expire := ExpireClients{Clients: s.ExpiredClients(2*catalog.ClientTTL, MaxClients)}
	tx.Apply(rev+1, Envelope{Lease: 2 * catalog.ClientTTL}, expire)
	left := tx.View().Counts().Clients
	if tx.work > stepBytes.Get()+2000 || left == 0 || left == len(expire.Clients) {
		t.Errorf("%d of %d clients remain after %d units of work", left, len(expire.Clients), tx.work)
	}
}

// A restore closes all sessions and deletes their keys.
func TestSession_Restore(t *testing.T) {
	h := newHistory(t)
	id := h.client()
	h.must(catalog.PutKV{Key: "lock", Session: id})
	h.must(catalog.PutKV{Key: "stays"})
	s := h.last.Restorable()
	if err := s.Check(); err != nil {
		t.Error(err)
	}

	if _, ok := s.KeyValue("lock"); ok || s.Counts().Keys != 1 {
		t.Errorf("%d keys were restored, want only the key that has no session", s.Counts().Keys)
	}
	if keys := h.keysOf(id); !slices.Equal(keys, []string{"lock"}) {
		t.Errorf("the source state has unexpected keys %q", keys)
	}
}
