package catalog

// Grant gives a principal a right. The first right granted in a cluster must be
// Operator: from then on every caller except the cluster's own nodes needs a right. The
// database need not exist, and the right stays when the database is dropped.
type Grant struct {
	Principal string
	Right     Right
}

// Revoke removes a right or a token from a principal. If neither is set it removes all
// of them. A principal that loses its last right also loses its tokens. The last
// operator cannot be removed.
type Revoke struct {
	Principal string
	Right     Opt[Right]
	Token     string
}

// AddToken adds a token to a principal, which must have a right. The secret itself is
// never sent to the cluster.
type AddToken struct {
	Principal string
	// Hash is the SHA-256 of the secret, which is random and has 256 bits.
	Hash []byte
	// TTL is how long the token lives on the wall clock, up to MaxTokenTTL.
	TTL Millis
}
