package state

// stackServers is the number of server IDs for which a caller of Placement.Unpack reserves stack space.
const stackServers = 16
