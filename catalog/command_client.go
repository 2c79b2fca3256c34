package catalog

// RegisterClient creates a client record. Result: IDs holds the client id. If there are
// already MaxClients, a hundredth of them is removed first: clients of the principal with
// the most clients, longest silent first, but none that hold session keys.
type RegisterClient struct {
	Name string
	// TTL is how long on the lease clock the client lives without a command or a renewal,
	// MinClientTTL to ClientTTL; 0 means ClientTTL.
	TTL Millis
}

// ClientActivity names a client and the last activity the proposer saw.
type ClientActivity struct {
	ID       ClientID
	ActiveAt Revision
}

// ExpireClients removes clients and their session keys, if the last activity of the
// client is still the one named and its TTL is over on the lease clock.
type ExpireClients struct{ Clients []ClientActivity }

// UnregisterClient removes the record of a client, if it exists, and its session keys. Later
// commands of that client are refused and never executed.
type UnregisterClient struct{ ID ClientID }

// CancelWrite takes the place of the command that its client sent under the same sequence.
// If that command was executed, its result is returned, as for every retry. Otherwise the
// answer is ErrCancelled, and the command will never be executed.
type CancelWrite struct {
	// Refusal, unless its code is 0, is returned instead of ErrCancelled. The leader uses it to
	// refuse a command through the log, because an earlier copy of the command may still be on
	// its way.
	Refusal Error
}
