package catalog

import (
	"cmp"
	"slices"
)

// admit checks a command against its client's record. It returns the record to
// write the result to, or the known result of a repeated sequence, or a refusal
// that is not stored.
func (tx *Txn) admit(env Envelope) (client *Client, known *Result, err *Error) {
	if env.Client == 0 {
		if env.Sequence != 0 || env.Ack != 0 {
			return nil, nil, refuse(ErrInvalidArgument, "sequence %d and ack %d of client 0 must both be 0", env.Sequence, env.Ack)
		}
		return nil, nil, nil
	}
	c, ok := tx.ownClient(env.Client)
	if !ok {
		return nil, nil, refuse(ErrSessionExpired, "client %d is not registered or has expired", env.Client)
	}
	if env.Sequence == 0 {
		return nil, nil, refuse(ErrInvalidArgument, "sequence of client %d is 0, sequences begin at 1", env.Client)
	}
	c = tx.touch(c, env)
	if env.Sequence <= c.Watermark {
		return nil, nil, &Error{
			Code: ErrAlreadyAcknowledged, Current: c.Watermark,
			Message: "sequence " + utoa(env.Sequence) + " of client " + utoa(uint64(env.Client)) + " is at or below its watermark " + utoa(c.Watermark),
		}
	}
	if r, ok := c.results.get(env.Sequence); ok {
		return nil, &r.Result, nil
	}
	if env.Sequence-c.Watermark > ClientWindow {
		return nil, nil, &Error{
			Code: ErrBusy, Limit: ClientWindow, Size: env.Sequence - c.Watermark,
			Message: "sequence " + utoa(env.Sequence) + " of client " + utoa(uint64(env.Client)) + " is more than " +
				utoa(ClientWindow) + " above its watermark " + utoa(c.Watermark),
		}
	}
	if err := tx.s.roomForResult(c, env.Sequence); err != nil {
		return nil, nil, err
	}
	return c, nil, nil
}

// ownClient returns a client's record. ok is false if there is none, or if another principal
// owns it and the sender of the command is not an operator: client ids are easy to guess, future
// ones included.
func (tx *Txn) ownClient(id ClientID) (*Client, bool) {
	c, ok := tx.s.clients.get(id)
	if !ok || c.Owner == "" || c.Owner == tx.actor || !tx.s.RequiresRights() {
		return c, ok
	}
	p, _ := tx.s.principals.get(tx.actor)
	return c, p.Allows(Operator, AllDatabases)
}

// touch returns the client's record, owned by the transaction, with its activity and
// watermark moved.
func (tx *Txn) touch(c *Client, env Envelope) *Client {
	if c.gen != tx.s.gen {
		own := *c
		own.gen = tx.s.gen
		c = &own
		tx.s.clients.set(tx.s.gen, c.ID, c)
	}
	tx.s.hash -= c.hash
	c.Active, c.ActiveAt = tx.s.cluster.Lease, tx.rev
	if env.Ack > c.Watermark {
		tx.forget(c, env.Ack)
		c.Watermark = env.Ack
	}
	c.hash = tx.hash.row(c)
	tx.s.hash += c.hash
	return c
}

// forget drops the stored results up to a sequence.
func (tx *Txn) forget(c *Client, upTo uint64) {
	for {
		seq, r, ok := c.results.first()
		if !ok || seq > upTo {
			return
		}
		tx.s.hash -= r.hash
		tx.charge(c, -resultSize(&r.Result))
		c.results.delete(tx.s.gen, seq)
	}
}

// record stores the result of an executed command.
func (tx *Txn) record(c *Client, seq uint64, r Result) {
	stored := &storedResult{Result: r}
	stored.hash = tx.hash.result(c.ID, seq, &stored.Result)
	tx.s.hash += stored.hash
	tx.charge(c, resultSize(&stored.Result))
	c.results.set(tx.s.gen, seq, stored)
}

func (tx *Txn) registerClient(c RegisterClient) (Result, *Error) {
	if err := checkText("client name", c.Name, maxNameBytes); err != nil {
		return Result{}, err
	}
	if c.TTL != 0 && (c.TTL < MinClientTTL || c.TTL > ClientTTL) {
		return Result{}, refuse(ErrInvalidArgument, "ttl %d ms of a client is not in %d..%d ms", c.TTL, MinClientTTL, ClientTTL)
	}
	if tx.s.clients.len() >= MaxClients {
		tx.evictClients(MaxClients / 100)
	}
	id := tx.s.cluster.NextClient
	tx.s.cluster.NextClient++
	row := &Client{ID: id, Active: tx.s.cluster.Lease, ActiveAt: tx.rev, Name: c.Name, TTL: cmp.Or(c.TTL, ClientTTL), Owner: tx.actor, gen: tx.s.gen}
	account(tx, nil, row)
	tx.s.clients.set(tx.s.gen, id, row)
	return Result{Changed: true, IDs: []IDRange{{uint64(id), 1}}}, nil
}

// evictClients removes n clients: first those of the principal that has the most clients,
// longest silent first, so that no principal can use up the records of others. It removes
// several at a time, so that a flood of registrations does not scan all records each time.
// Sessions that hold keys stay: MaxSessions leaves enough other clients.
func (tx *Txn) evictClients(n int) {
	all, count := make([]*Client, 0, tx.s.clients.len()), map[string]int{}
	for _, c := range tx.s.clients.all {
		if !tx.s.sessions.has(c.ID) {
			all = append(all, c)
			count[c.Owner]++
		}
	}
	slices.SortFunc(all, func(a, b *Client) int {
		return cmp.Or(cmp.Compare(count[b.Owner], count[a.Owner]), cmp.Compare(a.ActiveAt, b.ActiveAt), cmp.Compare(a.ID, b.ID))
	})
	for _, c := range all[:n] {
		tx.deleteClient(c)
	}
}

func (tx *Txn) unregisterClient(c UnregisterClient) (Result, *Error) {
	row, ok := tx.ownClient(c.ID)
	switch {
	case ok:
		tx.deleteClient(row)
	case row != nil:
		return Result{}, SessionEnded(c.ID)
	}
	return Result{Changed: ok}, nil
}

func (tx *Txn) expireClients(c ExpireClients) (Result, *Error) {
	var r Result
	for _, a := range c.Clients {
		row, ok := tx.s.clients.get(a.ID)
		if !ok || row.ActiveAt != a.ActiveAt || tx.s.cluster.Lease-row.Active < row.TTL {
			continue
		}
		tx.deleteClient(row)
		r.Changed = true
	}
	return r, nil
}

// deleteClient removes a client record and its session keys.
func (tx *Txn) deleteClient(c *Client) {
	keys, _ := tx.s.sessions.get(c.ID)
	for _, k := range keys {
		v, _ := tx.s.kv.get(k)
		tx.deleteKeyValue(v)
	}
	for _, r := range c.results.all {
		tx.s.hash -= r.hash
		tx.charge(c, -resultSize(&r.Result))
	}
	account(tx, c, nil)
	tx.s.clients.delete(tx.s.gen, c.ID)
}

func (tx *Txn) cancelWrite(c CancelWrite) (Result, *Error) {
	if c.Refusal.Code != Done {
		return Result{}, &c.Refusal
	}
	return Result{}, refuse(ErrCancelled, "the write was cancelled before it was executed")
}
