// Package opcode lists the values of catalog.Kind. They are part of the log format: only append new values, and never
// reuse one. A value says nothing about its command; see the flags in package state.
//
// Each constant has the name of its command's struct. "make generate" derives the Kind methods and the names from them.
package opcode

// Command kinds.
const (
	NewTerm             = 16
	ActivateIncarnation = 17
	SetLimits           = 18
	SetFeatureLevel     = 19
	Checksum            = 20
	AnnounceMember      = 21
	ForgetMember        = 22
	BeginRestore        = 23
	RestorePart         = 24
	CommitRestore       = 25
	AbortRestore        = 26
	SetMemberSettings   = 27
	CreateDatabase      = 32
	AlterDatabase       = 33
	DropDatabase        = 34
	CreateTable         = 35
	AlterTable          = 36
	RescaleTable        = 37
	DropTable           = 38
	CreatePartitions    = 39
	DropPartitions      = 40
	ImportBatch         = 41
	ExpirePartitions    = 42
	RegisterServer      = 48
	RenewLeases         = 49
	ExpireServers       = 50
	UnregisterServer    = 51
	TagServer           = 52
	AssignPending       = 53
	AdjustISR           = 54
	ElectLeaders        = 55
	Reassign            = 56
	StartRebalance      = 57
	StepRebalance       = 58
	CancelRebalance     = 59
	AckDeletion         = 60
	SweepDropped        = 61
	StepFailover        = 62
	ReportLogs          = 63
	RegisterClient      = 64
	ExpireClients       = 65
	UnregisterClient    = 66
	CancelWrite         = 67
	PutKV               = 80
	DeleteKV            = 81
	Txn                 = 82
	AllocateIDs         = 83
	CommitSnapshots     = 96
	CommitLakeSnapshot  = 97
	Grant               = 112
	Revoke              = 113
	AddToken            = 114
	AttachSession       = 128
	WriteZnodes         = 129
	WriteZnodesPart     = 130
	ExpireZnodes        = 131
	RepairZnodes        = 133
	MirrorZnodes        = 134
	ReportDamage        = 135
	ReportSealed        = 136
	ReportServer        = 137
	ReportUnassigned    = 138
	AckFeed             = 139
	ReportRollback      = 140
	ReshardTable        = 141
	ReportCopies        = 142
	StepReshard         = 143
	Undrop              = 144
	Purge               = 145
	ReportRemovals      = 146
	RecordPeriodSizes   = 147
)
