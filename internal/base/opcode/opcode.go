// Package opcode lists the values of catalog.Kind. Each group of commands has a block of 16 values.
// The values are part of the log format: only append new values, and never reuse one.
package opcode

// Cluster commands.
const (
	NewTerm = 0x10 + iota
	ActivateIncarnation
	SetLimits
	SetFeatureLevel
	Checksum
	AnnounceMember
	ForgetMember
	BeginRestore
	RestorePart
	CommitRestore
	AbortRestore
	SetMemberSettings
)

// Database, table and partition commands.
const (
	CreateDatabase = 0x20 + iota
	AlterDatabase
	DropDatabase
	CreateTable
	AlterTable
	RescaleTable
	DropTable
	CreatePartitions
	DropPartitions
	ImportBatch
	ExpirePartitions
)

// Tablet server and placement commands.
const (
	RegisterServer = 0x30 + iota
	RenewLeases
	ExpireServers
	UnregisterServer
	TagServer
	AssignPending
	AdjustISR
	ElectLeaders
	Reassign
	StartRebalance
	StepRebalance
	CancelRebalance
	AckDeletion
	PurgeDropped
	StepFailover
	ReportLogs
)

// Client commands.
const (
	RegisterClient = 0x40 + iota
	ExpireClients
	UnregisterClient
	CancelWrite
)

// Key-value and counter commands.
const (
	PutKV = 0x50 + iota
	DeleteKV
	Txn
	AllocateIDs
)

// Remote storage commands.
const (
	CommitSnapshots = 0x60 + iota
	CommitLakeSnapshot
)

// Access control commands.
const (
	Grant = 0x70 + iota
	Revoke
	AddToken
)

// Znode commands.
const (
	AttachSession = 0x80 + iota
	WriteZnodes
	WriteZnodesPart
	ExpireZnodes
	ImportZnodes
	RepairZnodes
	MirrorZnodes
)
