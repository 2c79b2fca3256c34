package catalog

import "github.com/stavedb/stave/internal/msgpack"

// RegisterClient creates a client record. Result: IDs holds the client id. If there are
// already MaxClients, a hundredth of them is removed first: clients of the principal with
// the most clients, longest silent first, but none that hold session keys.
type RegisterClient struct {
	Name string
	// TTL is how long on the lease clock the client lives without a command or a renewal,
	// MinClientTTL to ClientTTL; 0 means ClientTTL.
	TTL Millis
}

func (v *RegisterClient) fields(c *msgpack.Codec) {
	c.Record(2)
	c.String(&v.Name)
	msgpack.Int(c, &v.TTL)
}

// ClientActivity names a client and the last activity the proposer saw.
type ClientActivity struct {
	ID       ClientID
	ActiveAt Revision
}

func (v *ClientActivity) fields(c *msgpack.Codec) {
	c.Record(2)
	msgpack.Uint(c, &v.ID)
	msgpack.Uint(c, &v.ActiveAt)
}

// ExpireClients removes clients and their session keys, if the last activity of the
// client is still the one named and its TTL is over on the lease clock.
type ExpireClients struct{ Clients []ClientActivity }

func (v *ExpireClients) fields(c *msgpack.Codec) {
	c.Record(1)
	records(c, &v.Clients)
}

// UnregisterClient removes the record of a client, if it exists, and its session keys. Later
// commands of that client are refused and never executed.
type UnregisterClient struct{ ID ClientID }

func (v *UnregisterClient) fields(c *msgpack.Codec) {
	c.Record(1)
	msgpack.Uint(c, &v.ID)
}

// CancelWrite takes the place of the command that its client sent under the same sequence.
// If that command was executed, its result is returned, as for every retry. Otherwise the
// answer is ErrCancelled, and the command will never be executed.
type CancelWrite struct {
	// Refusal, unless its code is 0, is returned instead of ErrCancelled. The leader uses it to
	// refuse a command through the log, because an earlier copy of the command may still be on
	// its way.
	Refusal Error
}

func (v *CancelWrite) fields(c *msgpack.Codec) {
	c.Record(7)
	msgpack.Int(c, &v.Refusal.Code)
	c.String(&v.Refusal.Message)
	msgpack.Uint(c, &v.Refusal.Current)
	msgpack.Uint(c, &v.Refusal.Limit)
	msgpack.Uint(c, &v.Refusal.Size)
	c.String((*string)(&v.Refusal.Reason))
	c.Uint64(&v.Refusal.Row)
}
