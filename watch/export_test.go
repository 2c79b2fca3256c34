package watch

// EventSize exposes the size estimate that the byte limits use.
var EventSize = eventSize
