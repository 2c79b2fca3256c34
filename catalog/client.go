package catalog

// These constants are the limits for clients and sessions.
const (
	// ClientTTL is the default and maximum TTL of a client, and MinClientTTL is the minimum. A
	// client expires after it has been inactive for its TTL, as measured by the lease clock.
	ClientTTL    Millis = 3_600_000
	MinClientTTL Millis = 1_000
)
