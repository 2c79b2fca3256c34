// Package costfuzz searches for commands that take too long to apply.
//
// A case is a short program. Each line names a command kind and sets parameters of its generator.
// The last line is measured, and the others build the state that it meets:
//
//	RegisterServer repeat=3 advance=1
//	CreateTable buckets=4096 replication=3 partitionKeys=1
//	CreatePartitions repeat=60 count=5
//	DropPartitions count=300
//
// The search mutates cases and keeps the most expensive ones of each command kind, as in MAP-Elites
// (Mouret and Clune, "Illuminating search spaces by mapping elites", 2015). Its findings are kept
// in testdata/corpus.txt. Run it with "make suite NAME=overload".
package costfuzz
