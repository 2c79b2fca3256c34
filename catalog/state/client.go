package state

import (
	"cmp"
	"iter"
	"slices"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/catalog/internal/rowhash"
	"github.com/stavedb/stave/catalog/internal/tree"
	"github.com/stavedb/stave/internal/syscmd"
)

// These constants are the limits for clients and sessions.
const (
	// MaxClients is the maximum number of client records, excluding ZooKeeper sessions. A process
	// has one for its writes and one for each session, so this is twice what ten thousand processes need.
	MaxClients = 40_000
	// MaxSessions limits the number of clients that own session keys, so that half of MaxClients
	// remains for other clients. maxSessionKeys limits the number of keys per session, because a
	// single command must delete all of a session's keys.
	MaxSessions    = MaxClients / 2
	maxSessionKeys = 128
)

// Client is the record of a registered client. It also serves as a session: keys can be attached to
// it, and are deleted atomically with the record.
type Client struct {
	ID catalog.ClientID
	// Watermark is the sequence number up to which the client has acknowledged all results.
	Watermark uint64
	// ActiveTime is the lease clock time of the client's last command or renewal.
	ActiveTime catalog.Millis
	// ActiveRevision is the revision of that command or renewal.
	ActiveRevision catalog.Revision
	// Name is the name that the client registered with.
	Name string
	// TTL is the time, on the lease clock, after which an inactive client expires.
	TTL catalog.Millis
	// Owner is the principal that registered the client. It is empty if authentication is disabled.
	Owner string
	// Account is the Envelope.Account that the client's results, keys and znodes count toward.
	Account string
	// PasswordHash is only set for a ZooKeeper session.
	PasswordHash []byte
	// Parts holds the data of an incomplete write, which the session has sent in WriteZnodesPart commands.
	Parts [][]byte `hash:"-"`
	// Reserved is the WriteZnodesPart.Reserve of that write.
	Reserved uint32
	// Imported is true while PasswordHash belongs to a password from ZooKeeper.
	Imported bool
	// Replacements holds the concatenated hashes of the passwords that were offered to an imported session;
	// see AttachSession.
	Replacements []byte
	// AwaitsLoginSince is the lease clock time from which only clients that had yet to log in have been active.
	AwaitsLoginSince catalog.Opt[catalog.Millis] `since:"2"`
	partsHash        uint64                      // cached, because every renewal hashes the record
	// results holds the stored results for sequence numbers above the watermark.
	results tree.Map[uint64, *storedResult]
	gen     uint64 // generation of the owning transaction, which may modify the record in place
	hashed         // the hash excludes the results, which are hashed individually
}

// storedResult is an immutable result with its cached hash.
type storedResult struct {
	catalog.Result
	hash uint64
}

// Results returns an iterator over the client's sequences and their stored results, in
// sequence order.
func (c *Client) Results() iter.Seq2[uint64, catalog.Result] {
	return func(yield func(uint64, catalog.Result) bool) {
		tree.Scan(&c.results, func(seq uint64, r *storedResult) bool { return yield(seq, r.Result) })
	}
}

// Result returns the stored result of a sequence number that the client has not acknowledged yet.
func (c *Client) Result(sequence uint64) (catalog.Result, bool) {
	r, ok := tree.Get(&c.results, sequence)
	if !ok {
		return catalog.Result{}, false
	}
	return r.Result, true
}

// admit deduplicates a command (Raft dissertation, section 6.3). For a new command, it returns the
// client record in which to store the result. For a retry, it returns the stored result. Errors
// from admit are not stored in the client record.
func (tx *Txn) admit(env Envelope) (client *Client, known *catalog.Result, err *catalog.Error) {
	if env.Client == 0 {
		if env.Sequence != 0 || env.Ack != 0 {
			return nil, nil, reject(catalog.ErrInvalidArgument,
				"sequence %d and ack %d of client 0 must both be 0", env.Sequence, env.Ack)
		}
		return nil, nil, nil
	}

	c, ok := tx.ownClient(env.Client)
	if !ok {
		return nil, nil, reject(catalog.ErrClientExpired, "client %d is not registered or has expired", env.Client)
	}
	if c.ZooKeeper() && env.Actor != ZooKeeperActor {
		return nil, nil, reject(catalog.ErrInvalidArgument,
			"client %d is a ZooKeeper session and cannot be used with this API", env.Client)
	}
	if env.Sequence == 0 {
		return nil, nil, reject(catalog.ErrInvalidArgument, "sequence number of client %d is 0, want at least 1", env.Client)
	}

	c = tx.touch(c, env)
	if env.Sequence <= c.Watermark {
		return nil, nil, &catalog.Error{
			Code: catalog.ErrAlreadyAcknowledged, Current: c.Watermark,
			Message: "sequence " + utoa(env.Sequence) + " of client " + utoa(uint64(env.Client)) +
				" is at or below its watermark " + utoa(c.Watermark),
		}
	}

	if r, ok := tree.Get(&c.results, env.Sequence); ok {
		return nil, &r.Result, nil
	}
	if env.Sequence-c.Watermark > syscmd.ClientWindow {
		return nil, nil, &catalog.Error{
			Code: catalog.ErrBusy, Limit: syscmd.ClientWindow, Size: env.Sequence - c.Watermark,
			Message: "sequence " + utoa(env.Sequence) + " of client " + utoa(uint64(env.Client)) + " is more than " +
				utoa(syscmd.ClientWindow) + " above its watermark " + utoa(c.Watermark),
		}
	}

	if err := c.checkOrder(env.Sequence); err != nil {
		return nil, nil, err
	}
	if err := tx.state.checkResultBudget(c, env.Sequence); err != nil {
		return nil, nil, err
	}
	return c, nil, nil
}

// ownClient returns a client record. It returns false if the record does not exist, or if the
// record belongs to another principal and the sender is not an operator. The ownership check is
// needed because client IDs are sequential and easy to guess.
func (tx *Txn) ownClient(id catalog.ClientID) (*Client, bool) {
	c, ok := tree.Get(&tx.state.clients, id)
	if !ok || c.Owner == "" || c.Owner == tx.actor || !tx.state.HasPrincipals() {
		return c, ok
	}
	p, _ := tree.Get(&tx.state.principals, tx.actor)
	return c, p.Allows(catalog.Operator, catalog.AllDatabases)
}

// touch updates a client's activity and watermark. It returns the transaction's own copy of the
// record.
func (tx *Txn) touch(c *Client, env Envelope) *Client {
	if c.gen != tx.state.gen {
		own := *c
		own.gen = tx.state.gen
		c = &own
		tree.Set(&tx.state.clients, tx.state.gen, c.ID, c)
	}

	tx.state.hash -= *rowhash.Of(c)
	c.ActiveTime = tx.state.cluster.Lease
	c.ActiveRevision = tx.rev
	c.AwaitsLoginSince = catalog.Opt[catalog.Millis]{}
	if env.Ack > c.Watermark {
		tx.forgetResults(c, env.Ack)
		c.Watermark = env.Ack
	}

	*rowhash.Of(c) = tx.hash.row(c)
	tx.state.hash += *rowhash.Of(c)
	return c
}

// updateClient modifies a record in place. The record must have been returned by touch.
func (tx *Txn) updateClient(c *Client, modify func(*Client)) {
	old := *c
	modify(c)
	account(tx, &old, c)
}

// forgetResults deletes the client's stored results up to the given sequence number.
func (tx *Txn) forgetResults(c *Client, upTo uint64) {
	n := 0
	for seq, r := range tree.All(&c.results) {
		if seq > upTo {
			break
		}
		tx.state.hash -= r.hash
		n++
		tx.overhead += tx.state.usage.addResult(tx.state.gen, c, &r.Result, -1)
	}

	if n == tree.Len(&c.results) { // the usual case, which needs no copy of the tree
		c.results = tree.Map[uint64, *storedResult]{}
		return
	}

	for range n {
		seq, _, _ := tree.First(&c.results)
		tree.Delete(&c.results, tx.state.gen, seq)
	}
}

// storeResult stores the result of an executed command.
func (tx *Txn) storeResult(c *Client, seq uint64, r catalog.Result) {
	stored := &storedResult{Result: r}
	stored.hash = tx.hash.result(c.ID, seq, &stored.Result)
	tx.state.hash += stored.hash
	tx.overhead += tx.state.usage.addResult(tx.state.gen, c, &stored.Result, 1)
	tree.Set(&c.results, tx.state.gen, seq, stored)
}

func (tx *Txn) registerClient(c syscmd.RegisterClient) (catalog.Result, *catalog.Error) {
	c.TTL = cmp.Or(c.TTL, catalog.ClientTTL)
	if err := checkClient(c.Name, c.TTL); err != nil {
		return catalog.Result{}, err
	}
	if tree.Len(&tx.state.clients)-tree.Len(&tx.state.znodes.sessions) >= MaxClients {
		tx.evictClients(MaxClients / 100)
	}
	id := tx.addClient(&Client{Name: c.Name, TTL: c.TTL, Owner: tx.actor, Account: tx.account})
	return catalog.Result{Changed: true, Client: id}, nil
}

func checkClient(name string, ttl catalog.Millis) *catalog.Error {
	if ttl < catalog.MinClientTTL || ttl > catalog.ClientTTL {
		return reject(catalog.ErrInvalidArgument, "client TTL %d ms is out of range %d..%d ms", ttl, catalog.MinClientTTL,
			catalog.ClientTTL)
	}
	return checkString("client name", name, maxNameBytes)
}

// addClient assigns the next ID to a new record, marks the record as active, and stores it.
func (tx *Txn) addClient(c *Client) catalog.ClientID {
	next := &tx.state.cluster.NextClient
	for tree.Has(&tx.state.clients, *next) || tree.Has(&tx.state.znodes.orphans, *next) {
		*next++ // an imported session has this ID
	}

	c.ID = tx.state.cluster.NextClient
	c.ActiveTime = tx.state.cluster.Lease
	c.ActiveRevision = tx.rev
	tx.state.cluster.NextClient++
	tx.putClient(c)
	return c.ID
}

func (tx *Txn) putClient(c *Client) {
	c.gen = tx.state.gen
	c.setParts(c.Parts, c.Reserved)
	account(tx, nil, c)
	tree.Set(&tx.state.clients, tx.state.gen, c.ID, c)
	if c.ZooKeeper() {
		tree.Set(&tx.state.znodes.sessions, tx.state.gen, c.ID, 0)
	}
}

// evictClients removes n clients. It starts with the account that has the most clients and
// removes that account's least recently active clients, so that one account cannot displace the
// others. Evicting in batches avoids a full scan for every registration. Sessions that own keys are
// kept; MaxSessions guarantees that there are enough other clients to evict.
func (tx *Txn) evictClients(n int) {
	all := make([]*Client, 0, tree.Len(&tx.state.clients))
	count := map[string]int{}
	for _, c := range tree.All(&tx.state.clients) {
		if !tree.Has(&tx.state.sessions, c.ID) && !c.ZooKeeper() {
			all = append(all, c)
			count[c.Account]++
		}
	}

	slices.SortFunc(all, func(a, b *Client) int {
		return cmp.Or(cmp.Compare(count[b.Account], count[a.Account]), cmp.Compare(a.ActiveRevision, b.ActiveRevision),
			cmp.Compare(a.ID, b.ID))
	})

	tx.addWork(int64(tree.Len(&tx.state.clients)) * 256)
	for _, c := range all[:n] {
		tx.deleteClient(c)
	}
}

func (tx *Txn) unregisterClient(c syscmd.UnregisterClient) (catalog.Result, *catalog.Error) {
	row, ok := tx.ownClient(c.ID)
	switch {
	case ok && row.ZooKeeper() && tx.state.cluster.Import.Active():
		return catalog.Result{}, tx.state.checkNotImporting()
	case ok:
		tx.deleteClient(row)
	case row != nil:
		return catalog.Result{}, catalog.SessionExpired(c.ID)
	}
	return catalog.Result{Changed: ok}, nil
}

// ClientActivity identifies a client and its last activity as seen by the proposer.
type ClientActivity struct {
	ID             catalog.ClientID
	ActiveRevision catalog.Revision
}

// ExpireClients removes clients and their session keys. It skips a client that has been active
// since the given revision, or whose TTL has not elapsed. It stops after one step of work.
type ExpireClients struct{ Clients []ClientActivity }

func (tx *Txn) expireClients(c ExpireClients) (catalog.Result, *catalog.Error) {
	var r catalog.Result
	step := tx.startStep(stepBytes.Get())
	for _, a := range c.Clients {
		row, ok := tree.Get(&tx.state.clients, a.ID)
		if !ok || row.ActiveRevision != a.ActiveRevision || tx.state.Remaining(row, tx.state.cluster.Lease) > 0 {
			continue
		}
		r.Changed = true
		tx.deleteClient(row)
		if step.done() {
			break
		}
	}
	return r, nil
}

// deleteClient removes a client record, together with the client's session keys and ephemeral
// znodes.
func (tx *Txn) deleteClient(c *Client) {
	if c.ZooKeeper() {
		tx.closeZooKeeperSession(c)
	}

	keys, _ := tree.Get(&tx.state.sessions, c.ID)
	for _, k := range keys {
		v, _ := tree.Get(&tx.state.kv, k)
		tx.deleteKeyValue(v)
	}

	for _, r := range tree.All(&c.results) {
		tx.state.hash -= r.hash
		size := tx.state.usage.addResult(tx.state.gen, c, &r.Result, -1)
		tx.addWork(size)
	}

	account(tx, c, nil)
	tree.Delete(&tx.state.clients, tx.state.gen, c.ID)
}

func (tx *Txn) cancelWrite(c syscmd.CancelWrite) (catalog.Result, *catalog.Error) {
	tx.discardParts()
	if c.Rejection.Code != catalog.Done {
		return catalog.Result{}, &c.Rejection
	}
	return catalog.Result{}, reject(catalog.ErrCanceled, "the write was canceled before it was executed")
}

// Remaining returns how much longer a client may be inactive at the given time on the lease clock.
func (s *State) Remaining(c *Client, now catalog.Millis) catalog.Millis {
	switch im := &s.cluster.Import; {
	case !c.ZooKeeper():
		return c.ActiveTime + s.GrantedTTL(c) - now
	case im.Active():
		return c.TTL
	default:
		return max(c.ActiveTime, catalog.Millis(im.FinishTime)) + c.TTL - now
	}
}

// ExpiredClients returns the clients that have been inactive for their TTL, up to the given limit.
func (s *State) ExpiredClients(now catalog.Millis, limit int) (due []ClientActivity) {
	for c := range s.Clients() {
		if s.Remaining(c, now) <= 0 {
			due = append(due, ClientActivity{ID: c.ID, ActiveRevision: c.ActiveRevision})
		}
		if len(due) >= limit {
			break
		}
	}
	return due
}
