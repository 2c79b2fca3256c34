package state

const (
	stackServers = 16
)
