package report

import "strings"

// labels maps the wording of stored results to the wording of reports. The stored strings are keys
// in results.json, so they cannot change.
var labels = strings.NewReplacer(
	WriteBatched, "durable write, batched",
	CreateBatched, "create a partition, batched",
	Rescale, "rescale with legacy partitions",
	StartUp, "startup until all nodes serve",
	MemoryEmpty, "node memory, empty",
	MemoryFilled, "node memory, populated",
	MemoryStarted, "node memory, after startup",
	Failover, "write downtime",
	Mixed, "mixed workload",
	"caller", "client",
	"refused already", "already rejected",
	"refused: ", "rejected: ",
)
